"""Lets running systems take short turns at a load, as `cargo xtask bench` does. Prints a table."""

import sys
from collections.abc import Callable
from statistics import median, quantiles

# Measures one turn of a system, and returns its messages a second.
Turn = Callable[[], float]


def print_head(names: list[str]) -> None:
    ratios = [f"over {name}" for name in names[1:]]
    print(f"| messages a second | {' | '.join(names + ratios)} |")
    print("|---|" + "--:|" * len(names + ratios), flush=True)


def print_row(title: str, systems: dict[str, Turn], rounds: int) -> None:
    """Prints the median rates, and the first system over each other one. The first turn of each
    system is a warm-up. Rounds change direction, and the first system is in their middle."""
    names = list(systems)
    order = names[1:2] + names[:1] + names[2:]
    rates: dict[str, list[float]] = {name: [] for name in names}
    for _ in range(1 + rounds):
        for name in order:
            rates[name].append(systems[name]())
            print(f"{title}, {name}: {rates[name][-1]:.0f}", file=sys.stderr)
        order.reverse()
    ours, *others = columns = [rates[name][1:] for name in names]
    cells = [f"{median(column):.0f}" for column in columns]
    cells += [spread([a / b for a, b in zip(ours, other, strict=True)]) for other in others]
    print(f"| {title} | {' | '.join(cells)} |", flush=True)


def spread(ratios: list[float]) -> str:
    """The median, and the range of the middle half."""
    low, middle, high = quantiles(ratios, method="inclusive") if ratios[1:] else ratios * 3
    return f"{middle:.2f} ({low:.2f} to {high:.2f})"
