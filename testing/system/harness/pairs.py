"""Compares the speed of two loads. They run directly after each other, so a change of the machine affects both."""

import statistics


def alternate(measured, reference, rounds):
    """The results of both in each round. The reference begins the first round, and then they take turns."""
    orders = [-((-1) ** number) for number in range(rounds)]
    return [[load() for load in (measured, reference)[::order]][::order] for order in orders]


def median_ratio(name, pairs):
    """Prints the medians of pairs of records per second."""
    ratios = [one / other for one, other in pairs]
    one, other, ratio = map(statistics.median, (*zip(*pairs), ratios))
    print(f"\n{name}: {one:,.0f} / {other:,.0f} records/s = {ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    return ratio
