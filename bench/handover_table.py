"""Summarize the results of `bench.handover` as tables, and check them for faults.

The *failover* time runs from a fault until the surviving partition has quorum. The *overlap* is the
time during which two partitions have quorum. The *detection* time is the part of the failover that
Corosync itself needs to form the survivors' ring.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from decimal import ROUND_CEILING, Decimal
from typing import NamedTuple

from tests.e2e.lab.faults import ARBITRATOR_FAULTS, TWO_NODE_FAULTS, UNREACHABLE_AND_HUNG
from tests.e2e.lab.fleet import Result
from tests.e2e.lab.scene import Outcome
from tests.e2e.lab.settings import QUICK_TOKEN_MS
from tests.e2e.lab.watch import OVERLAP_RESOLUTION_S
from thirdvote.core.portable.quorum_device import DEFAULT_TOKEN_MS, RECOMMENDED_TIMEOUT_MS

FAULTS = (*TWO_NODE_FAULTS, *ARBITRATOR_FAULTS, UNREACHABLE_AND_HUNG)
POWER_CUT_FAULTS = ("node 1 without power", "node 2 without power")
ISOLATION_FAULTS = ("node 1 isolated (cable)", "node 2 isolated (packets dropped)")

# thirdvote does not promise to prevent an overlap after these faults.
UNGUARANTEED_FAULTS = frozenset({UNREACHABLE_AND_HUNG.name})

TOKEN_TIMEOUTS_MS = (DEFAULT_TOKEN_MS, QUICK_TOKEN_MS)

# How the nodes are set up: as `pvecm qdevice setup` leaves them, with the timeout that the
# enrolment command sets, or with `thirdvote node` instead of the stock daemon.
DEFAULT_NODES = "no setting"
TUNED_NODES = f"`timeout: {RECOMMENDED_TIMEOUT_MS}`"
THIRDVOTE_NODES = "our daemon"

# With the stock daemon, the arbitrator varies. "stock" is corosync-qnetd, and the others are
# thirdvote's handover policies. With `thirdvote node`, the nodes that run it vary.
SERVERS = ("stock", "safe", "fast")
DAEMON_PLACEMENTS = ("on both", "on node 1", "on node 2")
VARIANTS_BY_NODES = {
    DEFAULT_NODES: SERVERS,
    TUNED_NODES: SERVERS,
    THIRDVOTE_NODES: DAEMON_PLACEMENTS,
}

SETUP_LABELS = {
    (DEFAULT_NODES, "stock"): "corosync-qnetd",
    (DEFAULT_NODES, "safe"): "thirdvote",
    (DEFAULT_NODES, "fast"): 'thirdvote, `handover = "fast"`',
    (TUNED_NODES, "stock"): f"corosync-qnetd, {TUNED_NODES}",
    (TUNED_NODES, "safe"): f"thirdvote, {TUNED_NODES}",
    (TUNED_NODES, "fast"): f'thirdvote, {TUNED_NODES}, `handover = "fast"`',
    (THIRDVOTE_NODES, "on both"): "`thirdvote node` on both nodes",
    (THIRDVOTE_NODES, "on node 1"): "`thirdvote node` on node 1 only",
    (THIRDVOTE_NODES, "on node 2"): "`thirdvote node` on node 2 only",
}

# The baselines that a failover time is compared with.
QNETD = "corosync-qnetd"
DETECTION = "Corosync's own detection"

POWER_CUT_COLUMN = "power cut: quorum after"
RATIO_COLUMN = "compared with corosync-qnetd"
OVERLAP_COLUMN = "isolated node: overlap"
RATIOS_TITLE = "power cuts, compared with the targets"
MISSING = "–"

# The text of each cell, keyed by row label and then by column label.
Table = dict[str, dict[str, str]]


class OtherSideWonError(AssertionError):
    """Only one side got quorum, but not the expected one."""


class NoQuorumError(AssertionError):
    """No node got quorum."""


# How the tables count a run that ended with such an error. Any other error counts as "failed".
FAILURE_LABELS: dict[type[object], str] = {
    OtherSideWonError: "won by the other side",
    NoQuorumError: "without quorum",
}

# These outcomes are results, not faults. `fast` lets the other side win if a daemon answers late.
ALLOWED_FAILURES = {
    "stock": set(FAILURE_LABELS.values()),
    "fast": {FAILURE_LABELS[OtherSideWonError]},
}

# A ratio has regressed if it exceeds the published one by this factor. That is well over a second
# with the default token timeout.
RATIO_TOLERANCE = 1.2


def power_cuts_title(token_ms: int) -> str:
    """Return the title of the table that compares the setups after the loss of a node."""
    return f"power cuts, token {token_ms}"


def all_faults_title(token_ms: int) -> str:
    """Return the title of the table that has a row for each fault."""
    return f"all faults, token {token_ms}"


class Setup(NamedTuple):
    """A cluster configuration. `variant` is one of `VARIANTS_BY_NODES[node_type]`."""

    token_ms: int
    node_type: str
    variant: str

    @property
    def with_qnetd(self) -> Setup:
        """The equivalent setup with corosync-qnetd and the stock daemon.

        `thirdvote node` is compared with a stock daemon without settings, which it replaces.
        """
        node_type = DEFAULT_NODES if self.node_type == THIRDVOTE_NODES else self.node_type
        return Setup(self.token_ms, node_type, "stock")

    def __str__(self) -> str:
        return f"token {self.token_ms}, {self.node_type}, {self.variant}"


class Target(NamedTuple):
    """A limit on the mean failover after a power cut, as a multiple of `QNETD` or `DETECTION`."""

    setup: Setup
    max_ratio: float
    baseline: str


TARGETS = (
    Target(Setup(DEFAULT_TOKEN_MS, DEFAULT_NODES, "safe"), 1.4, QNETD),
    Target(Setup(DEFAULT_TOKEN_MS, TUNED_NODES, "safe"), 1.4, QNETD),
    Target(Setup(DEFAULT_TOKEN_MS, THIRDVOTE_NODES, "on both"), 1.05, QNETD),
    Target(Setup(DEFAULT_TOKEN_MS, THIRDVOTE_NODES, "on both"), 1.2, DETECTION),
    Target(Setup(DEFAULT_TOKEN_MS, DEFAULT_NODES, "fast"), 1.3, DETECTION),
    Target(Setup(QUICK_TOKEN_MS, DEFAULT_NODES, "safe"), 1.4, QNETD),
    Target(Setup(QUICK_TOKEN_MS, TUNED_NODES, "safe"), 1.8, DETECTION),
    Target(Setup(QUICK_TOKEN_MS, THIRDVOTE_NODES, "on both"), 1.2, DETECTION),
    Target(Setup(QUICK_TOKEN_MS, DEFAULT_NODES, "fast"), 1.3, DETECTION),
)


@dataclass(frozen=True)
class Summary:
    """The mean and range of a duration over several runs, in seconds."""

    mean: float
    minimum: float
    maximum: float

    @classmethod
    def from_values(cls, values: Iterable[float]) -> Summary | None:
        """Summarize the values, or return None if there are none."""
        samples = list(values)
        if not samples:
            return None
        return cls(sum(samples) / len(samples), min(samples), max(samples))

    def __str__(self) -> str:
        if self.maximum < OVERLAP_RESOLUTION_S:
            return "0"
        mean = f"{self.mean:.1f}"
        minimum = f"{self.minimum:.1f}"
        maximum = f"{self.maximum:.1f}"
        return mean if minimum == maximum else f"{mean} ({minimum} to {maximum})"


class Report:
    """The results of all runs, grouped by setup and by the name of the fault."""

    def __init__(self, results: Iterable[tuple[Setup, Result]]) -> None:
        self._outcomes: dict[tuple[Setup, str], list[Outcome]] = {}
        self._failure_counts: dict[tuple[Setup, str], Counter[str]] = {}
        for setup, result in results:
            key = (setup, result.fault.name)
            if result.outcome is not None:
                self._outcomes.setdefault(key, []).append(result.outcome)
            else:
                label = FAILURE_LABELS.get(type(result.error), "failed")
                self._failure_counts.setdefault(key, Counter())[label] += 1

    def build_tables(self) -> dict[str, Table]:
        """Return two tables for each measured token timeout, and the ratios for the targets."""
        measured = {setup.token_ms for setup, _ in (*self._outcomes, *self._failure_counts)}
        token_timeouts_ms = [token_ms for token_ms in TOKEN_TIMEOUTS_MS if token_ms in measured]
        tables = {}
        for token_ms in token_timeouts_ms:
            tables[power_cuts_title(token_ms)] = _drop_missing(self._power_cuts_table(token_ms))
        for token_ms in token_timeouts_ms:
            tables[all_faults_title(token_ms)] = _drop_missing(self._all_faults_table(token_ms))
        tables[RATIOS_TITLE] = self._ratios_table()
        return tables

    def find_faults(self, published_ratios: Table) -> Iterator[str]:
        """Yield a message for each forbidden overlap, failed run or regression."""
        if not self._outcomes and not self._failure_counts:
            yield "nothing was measured"

        for (setup, fault), outcomes in self._outcomes.items():
            is_safe_setup = setup.variant in ("safe", *DAEMON_PLACEMENTS)
            is_guaranteed = is_safe_setup and fault not in UNGUARANTEED_FAULTS
            overlap_s = max(outcome.overlap_s for outcome in outcomes)
            if is_guaranteed and overlap_s > OVERLAP_RESOLUTION_S:
                yield f"{setup}, {fault}: two sides had quorum for {overlap_s:.2f} s"

        for (setup, fault), counts in self._failure_counts.items():
            for label, count in counts.items():
                is_allowed = label in ALLOWED_FAILURES.get(setup.variant, ())
                # The ratios depend on the power cuts, which every setup must survive.
                if not is_allowed or fault in POWER_CUT_FAULTS:
                    yield f"{setup}, {fault}: {label} {count} times"

        for setup, _, baseline in TARGETS:
            ratio = self._ratio(setup, baseline)
            published = published_ratios.get(str(setup), {}).get(baseline)
            if ratio is None or published is None:
                continue
            if ratio > RATIO_TOLERANCE * float(published):
                yield f"{setup}: {ratio:.2f} times {baseline}, but {published} is published"

    def _power_cuts_table(self, token_ms: int) -> Table:
        table = {}
        for (node_type, variant), label in SETUP_LABELS.items():
            setup = Setup(token_ms, node_type, variant)
            failover = _format_summary(self._failover(setup, *POWER_CUT_FAULTS))
            overlap = _format_summary(self._overlap(setup, *ISOLATION_FAULTS))
            ratio = self._ratio(setup, QNETD)
            table[label] = {
                POWER_CUT_COLUMN: failover + self._failure_suffix(setup, *POWER_CUT_FAULTS),
                RATIO_COLUMN: MISSING if ratio is None else f"{ratio:.2f} x",
                OVERLAP_COLUMN: overlap + self._failure_suffix(setup, *ISOLATION_FAULTS),
            }
        detection = self._detection(token_ms, VARIANTS_BY_NODES, *POWER_CUT_FAULTS)
        table[DETECTION] = {POWER_CUT_COLUMN: _format_summary(detection)}
        return table

    def _all_faults_table(self, token_ms: int) -> Table:
        table = {}
        for fault in FAULTS:
            row = {
                label: self._format_fault_cell(Setup(token_ms, node_type, variant), fault.name)
                for (node_type, variant), label in SETUP_LABELS.items()
            }
            row[DETECTION] = _format_mean(self._detection(token_ms, VARIANTS_BY_NODES, fault.name))
            table[fault.name] = row
        return table

    def _ratios_table(self) -> Table:
        table: Table = {}
        for setup, _, baseline in TARGETS:
            ratio = self._ratio(setup, baseline)
            if ratio is not None:
                # Rounding up keeps a narrow miss above its limit.
                rounded = Decimal(str(ratio)).quantize(Decimal("0.01"), ROUND_CEILING)
                table.setdefault(str(setup), {})[baseline] = str(rounded)
        return table

    def _format_fault_cell(self, setup: Setup, fault: str) -> str:
        """Format the mean failover, followed by the mean overlap if there was any."""
        text = _format_mean(self._failover(setup, fault))
        overlap = _format_mean(self._overlap(setup, fault))
        if overlap not in ("0", MISSING):
            text += f" / {overlap}"
        return text + self._failure_suffix(setup, fault)

    def _failure_suffix(self, setup: Setup, *faults: str) -> str:
        counts: Counter[str] = Counter()
        for fault in faults:
            counts.update(self._failure_counts.get((setup, fault), ()))
        return "".join(f", {count} {label}" for label, count in counts.items())

    def _select(self, setup: Setup, faults: Iterable[str]) -> Iterator[Outcome]:
        for fault in faults:
            yield from self._outcomes.get((setup, fault), ())

    def _failover(self, setup: Setup, *faults: str) -> Summary | None:
        return Summary.from_values(outcome.handover_s for outcome in self._select(setup, faults))

    def _overlap(self, setup: Setup, *faults: str) -> Summary | None:
        return Summary.from_values(outcome.overlap_s for outcome in self._select(setup, faults))

    def _detection(self, token_ms: int, node_types: Iterable[str], *faults: str) -> Summary | None:
        """Summarize the detection time over all variants, since no arbitrator affects it."""
        outcomes: list[Outcome] = []
        for node_type in node_types:
            for variant in VARIANTS_BY_NODES[node_type]:
                outcomes += self._select(Setup(token_ms, node_type, variant), faults)
        return Summary.from_values(
            outcome.detected_s for outcome in outcomes if outcome.detected_s is not None
        )

    def _ratio(self, setup: Setup, baseline: str) -> float | None:
        """Return the mean failover after a power cut, as a multiple of the baseline."""
        failover = self._failover(setup, *POWER_CUT_FAULTS)
        if baseline == QNETD:
            reference = self._failover(setup.with_qnetd, *POWER_CUT_FAULTS)
        else:
            reference = self._detection(setup.token_ms, [setup.node_type], *POWER_CUT_FAULTS)
        if failover is None or reference is None:
            return None
        return failover.mean / reference.mean


def _format_summary(summary: Summary | None) -> str:
    return MISSING if summary is None else str(summary)


def _format_mean(summary: Summary | None) -> str:
    return MISSING if summary is None else str(Summary.from_values([summary.mean]))


def _drop_missing(table: Table) -> Table:
    """Remove cells and rows without a value, so that they do not overwrite stored results."""
    filtered = {}
    for label, row in table.items():
        cells = {column: text for column, text in row.items() if text != MISSING}
        if cells:
            filtered[label] = cells
    return filtered


def format_markdown(table: Table) -> str:
    """Format a table with all columns that occur in it."""
    header = list(dict.fromkeys(column for row in table.values() for column in row))
    lines = [["", *header], ["---"] * (len(header) + 1)]
    for label, row in table.items():
        lines.append([label, *(row.get(column, MISSING) for column in header)])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
