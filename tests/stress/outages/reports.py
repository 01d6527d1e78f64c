"""Collect the reports of all user-facing sources (dashboard, commands, mail) at one moment."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.e2e.lab.terminal import Terminal
from tests.support.html_text import extract_text_lines

DASHBOARD_PORT = 5480
OPTIONS = ("--dashboard", f"127.0.0.1:{DASHBOARD_PORT}", "--dashboard-access", "open")

COMMANDS = {
    "status": ("status",),
    "clusters": ("clusters",),
    "history": ("history",),
    "doctor": ("doctor", "--here"),
}


@dataclass(frozen=True)
class Report:
    """The output of one source, and the monotonic time at which it was requested."""

    at: float
    lines: list[str]


class ReportCollector:
    """Queries the arbitrator, the `home` machine, and the nodes, which are the ground truth."""

    def __init__(self, cluster, home):
        self._cluster = cluster
        self._name = cluster.settings.cluster_name
        self._arbitrator = cluster.arbitrator
        self._home = home
        self._mails_seen = 0

    def collect(self, names=None):
        """Return a report for each named source, by default for all. Earlier mail is left out."""
        sources = {
            "the nodes": self._nodes,
            "page, overview": lambda: self._page("/"),
            "page, cluster": lambda: self._page(f"/clusters/{self._name}"),
            **{
                f"`thirdvote {name}`": lambda arguments=arguments: _command(
                    self._arbitrator, *arguments
                )
                for name, arguments in COMMANDS.items()
            },
            **{
                f"`thirdvote status` on {node.name}": lambda node=node: _command(node, "status")
                for node in self._cluster.nodes
                if node.on
            },
            "`thirdvote watch`": self._watch,
            "mail": self._mail,
            "Home Assistant": self._entities,
        }
        if names is not None:
            sources = {name: sources[name] for name in names}
        with ThreadPoolExecutor(len(sources)) as pool:
            futures = {
                name: pool.submit(lambda query: Report(time.monotonic(), query()), source)
                for name, source in sources.items()
            }
        return {name: future.result() for name, future in futures.items()}

    def _nodes(self):
        self._cluster.watch.read()
        return [f"node {node}: {state}" for node, state in sorted(self._cluster.watch.now.items())]

    def _page(self, path):
        page = self._arbitrator.run(
            "curl",
            "--silent",
            "--show-error",
            f"http://127.0.0.1:{DASHBOARD_PORT}{path}",
            check=False,
        )
        return extract_text_lines(page) if "<main" in page else ["(no answer)", *page.splitlines()]

    def _watch(self):
        """Return the first screen of `thirdvote watch`, or its error."""
        with Terminal(self._arbitrator) as terminal:
            terminal.type(f"{sys.executable} -m thirdvote watch\n")
            return _nonempty_lines(terminal.wait_for_frame() or terminal.screen)

    def _mail(self):
        mails = self._home.mails()
        new = mails[self._mails_seen :]
        self._mails_seen = len(mails)
        return [
            line
            for mail in new
            for line in (f"subject: {mail['subject']}", *_nonempty_lines(mail["text"]))
        ]

    def _entities(self):
        """Return one line for each Home Assistant device."""
        lines = []
        for device, states in sorted(self._home.entities().items()):
            parts = [
                f"{name}: {'unknown' if state is None else state}" for name, state in states.items()
            ]
            lines.append(f"{device}: {'; '.join(parts)}")
        return lines


def _command(machine, *arguments):
    """Run a thirdvote command, and return its output followed by its exit status."""
    line = 'thirdvote() { "$0" -m thirdvote "$@"; }; thirdvote "$@" 2>&1; echo "(exit status $?)"'
    return _nonempty_lines(machine.run("sh", "-c", line, sys.executable, *arguments))


def _nonempty_lines(text):
    """Return the non-empty lines without trailing whitespace."""
    return [line.rstrip() for line in text.splitlines() if line.strip()]
