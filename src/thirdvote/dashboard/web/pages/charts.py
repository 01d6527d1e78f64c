"""Draw the charts over time: lanes, day bars and latency plots."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from markupsafe import Markup

from thirdvote.api.shapes import Health, RoundTrip
from thirdvote.dashboard.web.pages.svg import element, image
from thirdvote.dashboard.web.pages.timeline import LaneState, Span
from thirdvote.dashboard.web.pages.window import DAY, TimeWindow


class BarStyle(NamedTuple):
    """How a bar looks. States that the legend does not distinguish share a style."""

    css_class: str
    # Empty if the legend leaves it out.
    legend: str
    height_percent: int


ONLINE_BAR = BarStyle("online", "Online", 50)
OFF_BAR = BarStyle("planned", "Off", 12)
EMPTY_BAR = BarStyle("unknown", "", 24)
PROBLEM_BAR = BarStyle("failed", "Problem", 84)
NO_QUORUM_BAR = BarStyle("no-quorum", "No quorum", 84)

# The style and the tooltip of each state. Later states are drawn on top.
SPAN_STYLES = {
    LaneState.ONLINE: (ONLINE_BAR, "Online"),
    LaneState.SHUT_DOWN: (OFF_BAR, "Shut down"),
    LaneState.DAEMON_STOPPED: (OFF_BAR, "Off or daemon stopped"),
    LaneState.UNKNOWN: (EMPTY_BAR, "Unknown"),
    LaneState.FAILED: (PROBLEM_BAR, "Problem"),
    LaneState.NO_QUORUM: (NO_QUORUM_BAR, "Online, but no quorum"),
    LaneState.DOWN: (NO_QUORUM_BAR, "Problem, and no quorum"),
}
ARBITRATOR_HEIGHT_PERCENT = 24

# These states are drawn with a minimum width, however briefly they lasted.
MARKED_STATES = frozenset({LaneState.NO_QUORUM, LaneState.FAILED, LaneState.DOWN})
MIN_MARK_WIDTH_PX = 4

# About one pixel, as a fraction of a lane. This limits the size of a page if a node is flapping.
RESOLUTION = 0.001

# The share of the axis that the label of a day needs.
MIN_LABEL_WIDTH = 0.06


def draw_lane(spans: Sequence[Span], window: TimeWindow, *, is_arbitrator: bool) -> Markup:
    """Draw a lane. Its shapes are positioned in percent, so that it fits any width."""
    ticks = [_percent(window.position(tick)) for tick in window.ticks]
    grid = element("g", *(element("line", x1=x, x2=x, y2="100%") for x in ticks), class_="grid")
    bars = []
    for state, (style, _) in SPAN_STYLES.items():
        height = style.height_percent
        bar_height = min(height, ARBITRATOR_HEIGHT_PERCENT) if is_arbitrator else height
        if positions := _place_bars(spans, state, window):
            bars.append(_draw_bars(state, positions, bar_height))
    return element("svg", grid, *bars)


def _place_bars(
    spans: Iterable[Span], state: LaneState, window: TimeWindow
) -> list[tuple[float, float]]:
    """Return where the visible bars of a state begin and end, from 0.0 to 1.0."""
    since = window.since.timestamp()
    length_s = window.until.timestamp() - since
    is_marked = state in MARKED_STATES
    bars: list[tuple[float, float]] = []
    for span in spans:
        if span.state is not state:
            continue
        begin = (span.since - since) / length_s
        end = (span.until - since) / length_s
        if is_marked and bars and begin - bars[-1][1] < RESOLUTION:
            begin, _ = bars.pop()
        if is_marked or end - begin >= RESOLUTION:
            bars.append((begin, end))
    return bars


def _draw_bars(state: LaneState, positions: Sequence[tuple[float, float]], height: int) -> Markup:
    sizes = [(begin, _percent(end - begin)) for begin, end in positions]
    if state in MARKED_STATES:
        # The width in pixels is unknown here, so a narrow bar goes beneath each one.
        sizes = [(begin, str(MIN_MARK_WIDTH_PX)) for begin, _ in positions] + sizes
    # There can be hundreds of bars, and numbers need no escaping.
    shape = f'y="{50 - height // 2}%" height="{height}%" rx="2"'
    bars = "".join(f'<rect x="{_percent(x)}" width="{width}" {shape}/>' for x, width in sizes)
    style, tooltip = SPAN_STYLES[state]
    title = element("title", tooltip)
    return element("g", title, Markup(bars), class_=f"span {style.css_class}")  # noqa: S704


def draw_legend(lanes: Iterable[Sequence[Span]], window: TimeWindow) -> Markup:
    """Draw a list item for each style that is visible, unless Online would be the only one."""
    spans = [span for lane in lanes for span in lane]
    items: dict[BarStyle, Markup] = {}
    for state, (style, _) in SPAN_STYLES.items():
        if style.legend and style not in items and _place_bars(spans, state, window):
            sample = _draw_bars(state, [(0.0, 1.0)], style.height_percent)
            items[style] = element("li", element("svg", sample), style.legend)
    return Markup() if list(items) == [ONLINE_BAR] else Markup().join(items.values())


def draw_axis(window: TimeWindow) -> Markup:
    """Draw the labels of the ticks in UTC. page.js draws them again in local time."""
    interval = window.tick_interval
    labels = []
    for tick in window.ticks:
        x = window.position(tick)
        if interval != DAY:
            text = f"{tick:%H:%M}" if interval < DAY else f"{tick:%b} {tick.day}"
            labels.append(element("text", text, x=_percent(x), y="75%", class_="tick-label"))
        elif x <= 1 - MIN_LABEL_WIDTH:
            middle = _percent((x + window.position(tick + DAY)) / 2)
            weekday = element("tspan", f"{tick:%a} ", class_="weekday")
            labels.append(element("text", weekday, str(tick.day), x=middle, y="75%"))
    return element(
        "svg",
        *labels,
        class_="axis",
        data_since=window.since.isoformat(timespec="milliseconds"),
        data_until=window.until.isoformat(timespec="milliseconds"),
        data_minutes=interval.total_seconds() / 60,
    )


def format_moment(at: float, show: str) -> Markup:
    """Return a `time` element that fits a narrow column, also without JavaScript."""
    moment = datetime.fromtimestamp(at, UTC)
    return Markup('<time datetime="{}" data-show="{}">{}</time>').format(
        moment.isoformat(timespec="seconds"), show, f"{moment:%b %-d, %H:%M} UTC"
    )


def format_range(since: float, until: float) -> Markup:
    """Return a `time` element for a range of days."""
    moments = [datetime.fromtimestamp(at, UTC) for at in sorted((since, until))]
    days = dict.fromkeys(f"{moment:%b %-d}" for moment in moments)
    return Markup('<time datetime="{}" data-until="{}" data-show="range">{}</time>').format(
        *(moment.isoformat(timespec="seconds") for moment in moments), "\N{EN DASH}".join(days)
    )


def _percent(fraction: float) -> str:
    return f"{fraction:.2%}"


DAY_PITCH = 15
DAY_WIDTH = 12

# The height repeats the colour, for those who cannot tell the colours apart.
DAY_HEIGHTS = {None: 2, Health.GOOD: 8, Health.ODD: 14, Health.BAD: 20}


def draw_days(days: Sequence[Health | None]) -> Markup:
    """Draw one bar per day."""
    full_height = DAY_HEIGHTS[Health.BAD]
    bars = "".join(
        f'<rect class="{health or "off"}" x="{index * DAY_PITCH}" width="{DAY_WIDTH}" rx="2" '
        f'y="{full_height - DAY_HEIGHTS[health]}" height="{DAY_HEIGHTS[health]}"/>'
        for index, health in enumerate(days)
    )
    label = f"Days with incidents: {days.count(Health.ODD) + days.count(Health.BAD)}"
    if None in days:
        label += f", unknown: {days.count(None)}"
    return element(
        "svg",
        Markup(bars),  # noqa: S704
        class_="days",
        viewBox=f"0 0 {len(days) * DAY_PITCH} {full_height}",
        role="img",
        aria_label=label,
    )


PLOT_WIDTH = 1000.0
PLOT_HEIGHT = 40.0
PLOT_PADDING = 2.0

# A smaller vertical range would magnify clock noise.
MIN_PLOT_RANGE_S = 0.002


def draw_plot(trips: Sequence[RoundTrip], window: TimeWindow) -> Markup:
    """Plot one node's round trips, which must be sorted oldest first.

    The mean is a line, inside a band from the minimum to the maximum.
    """
    max_s = max([MIN_PLOT_RANGE_S, *(trip.longest_s for trip in trips)])

    def to_points(values: Sequence[float]) -> list[str]:
        xs = (window.position(trip.time) * PLOT_WIDTH for trip in trips)
        ys = (
            PLOT_HEIGHT - PLOT_PADDING - value / max_s * (PLOT_HEIGHT - 2 * PLOT_PADDING)
            for value in values
        )
        return [f"{x:.1f},{y:.1f}" for x, y in zip(xs, ys, strict=True)]

    # The outline of the band runs along the maxima, and back along the minima.
    band = [
        *to_points([trip.longest_s for trip in trips]),
        *reversed(to_points([trip.shortest_s for trip in trips])),
    ]
    mean = to_points([trip.mean_s for trip in trips])
    elements = (
        element("polygon", points=" ".join(band), class_="band"),
        element("polyline", points=" ".join(mean), class_="mean"),
    )
    return image(PLOT_WIDTH, PLOT_HEIGHT, *elements, class_="plot", stretched=True)
