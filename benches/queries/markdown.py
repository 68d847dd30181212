"""Prints the results as Markdown, a row as soon as it is measured."""

import statistics


def row(*cells: object) -> None:
    print("|", " | ".join(str(cell) for cell in cells), "|", flush=True)


def header(*titles: str) -> None:
    row(*titles)
    print("|" + "---|" * len(titles))


def summary(title: str, ratios: dict[str, float], higher_is_better: bool = False) -> None:
    """A list item with the median and the worst of the jobs' ratios."""
    if ratios:
        worst = (min if higher_is_better else max)(ratios, key=lambda name: ratios[name])
        median = statistics.median(ratios.values())
        print(f"- {title} ({len(ratios)}): median {median:.2f}, worst {ratios[worst]:.2f} ({worst})")
