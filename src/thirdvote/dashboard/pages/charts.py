"""Draw the charts over time: lanes, day bars and latency plots."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from markupsafe import Markup

from thirdvote.api.shapes import Health, RoundTrip
from thirdvote.dashboard.pages.lanes import (
    STATE_LABELS,
    EventMarker,
    Lane,
    LaneState,
    Span,
    TimeWindow,
)
from thirdvote.dashboard.pages.svg import element, image

# Lanes and plots are stretched to fit. Their names and times are HTML text next to the image.
STRIP_WIDTH = 1000.0
LANE_HEIGHT = 24.0
LANE_MIDDLE = LANE_HEIGHT / 2

# The height of a span's bar. States that are not listed are drawn as a thin line.
THICKNESS = {
    LaneState.VOTE: 12.0,
    LaneState.NO_VOTE: 12.0,
    LaneState.WAITING: 12.0,
    LaneState.RUNS: 4.0,
}

# Keeps very short spans visible.
MIN_SPAN_WIDTH = 2.0


def draw_lane(lane: Lane, listed: Collection[int]) -> Markup:
    """Draw a timeline lane. Markers of the event IDs in `listed` link to the event list."""
    markers = (_draw_marker(marker, marker.event.id in listed) for marker in lane.marks)
    return image(
        STRIP_WIDTH,
        LANE_HEIGHT,
        *map(_draw_span, lane.spans),
        *markers,
        class_="lane",
        stretched=True,
    )


def draw_key(state: LaneState) -> Markup:
    """Draw a short sample of a lane, for the legend."""
    return image(
        32.0,
        LANE_HEIGHT,
        _draw_span(Span(state, 0.0, 32.0 / STRIP_WIDTH)),
        class_="key",
        stretched=True,
    )


def _draw_span(span: Span) -> Markup:
    title = element("title", STATE_LABELS[span.state])
    begin = span.begin * STRIP_WIDTH
    end = span.end * STRIP_WIDTH
    if span.state not in THICKNESS:
        return element(
            "line",
            title,
            x1=begin,
            y1=LANE_MIDDLE,
            x2=end,
            y2=LANE_MIDDLE,
            class_=f"span {span.state}",
        )
    height = THICKNESS[span.state]
    width = max(MIN_SPAN_WIDTH, end - begin)
    return element(
        "rect",
        title,
        x=begin,
        y=LANE_MIDDLE - height / 2,
        width=width,
        height=height,
        class_=f"span {span.state}",
    )


def _draw_marker(marker: EventMarker, is_listed: bool) -> Markup:
    x = marker.at * STRIP_WIDTH
    line = element(
        "line",
        element("title", marker.event.text),
        x1=x,
        y1=2.0,
        x2=x,
        y2=LANE_HEIGHT - 2,
        class_=f"mark {marker.event.level}",
    )
    # The link is not focusable: keyboard and screen reader users have the list itself.
    return (
        element("a", line, href=f"#event-{marker.event.id}", tabindex="-1") if is_listed else line
    )


DAY_WIDTH = 8.0
DAY_HEIGHT = 16.0


def draw_days(days: Sequence[Health | None]) -> Markup:
    """Draw the availability bar, with one segment per day."""
    segments = (
        element(
            "rect",
            x=index * DAY_WIDTH,
            y=0.0,
            width=DAY_WIDTH - 2,
            height=DAY_HEIGHT,
            class_=health or "unknown",
        )
        for index, health in enumerate(days)
    )
    return image(len(days) * DAY_WIDTH, DAY_HEIGHT, *segments, class_="days", stretched=True)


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
        xs = (window.position(trip.time) * STRIP_WIDTH for trip in trips)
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
    return image(STRIP_WIDTH, PLOT_HEIGHT, *elements, class_="plot", stretched=True)
