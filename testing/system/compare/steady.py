"""Warms up a JVM until its figures are steady.

A JVM compiles its code while it runs, so a cold Kafka is several times slower than a warm one. No fixed time suits
each machine and load. So all loads run again and again, until the last twelve rounds of each show no trend and no jump:

- the median of the last six is within 5 % of the median of the six before;
- each of the last three is within 10 % of the median of the last six.
"""

from statistics import median

WINDOW = 6
RECENT = 3
TREND_MAX = 0.05
SPREAD_MAX = 0.10


def is_steady(figures):
    if len(figures) < 2 * WINDOW:
        return False
    earlier = median(figures[-2 * WINDOW : -WINDOW])
    latest = median(figures[-WINDOW:])
    has_trend = abs(latest - earlier) > TREND_MAX * earlier
    has_jump = any(abs(figure - latest) > SPREAD_MAX * latest for figure in figures[-RECENT:])
    return latest > 0 and not has_trend and not has_jump


def warm_up(loads, measure, rounds_max):
    """Returns the figures of each load. The loads take turns, because one can undo what the JVM did for another."""
    figures = {load: [] for load in loads}
    for _ in range(rounds_max):
        if all(map(is_steady, figures.values())):
            break
        for load in loads:
            figures[load].append(measure(load))
    return figures
