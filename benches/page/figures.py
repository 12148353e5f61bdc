"""Formats figures, and derives those that the page, the README and the chart share."""

import math
from collections.abc import Iterable
from statistics import geometric_mean

from runs import Table

Row = list[str]


def show(figure: float, digits: int = 2) -> str:
    """Rounds to significant digits, because a second run would differ in the others."""
    if figure == 0:
        return "0"
    decimals = digits - 1 - math.floor(math.log10(float(f"{figure:.{digits}g}")))
    return f"{round(figure, decimals):,.{max(decimals, 0)}f}"


def compare_rates(name: str, ours: float, peer: float) -> Row:
    return [name, show(ours, 3), show(peer, 3), show(ours / peer)]


def compare_times(name: str, ours: float, peer: float) -> Row:
    return [name, show(ours, 3), show(peer, 3), show(peer / ours)]


def format_table(head: Row, rows: Iterable[Row], text_columns: int = 1) -> str:
    """Returns a Markdown table in which all but the first `text_columns` are right-aligned."""
    rule = ["---" if index < text_columns else "---:" for index in range(len(head))]
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, rule, *rows])


def mean_time(table: Table, column: str) -> float:
    return geometric_mean(table.column(column).values())


def choose_duckdb(table: Table, suffix: str = "") -> str:
    """Returns the column of the row order with which DuckDB is faster on the whole table."""
    return min((f"{engine}{suffix}" for engine in ("DuckDB", "DuckDB sorted")), key=lambda column: mean_time(table, column))


def list_ratios(table: Table, ours: str, peer: str) -> dict[str, float]:
    """Returns the peer's time divided by ours, for each query."""
    return {query: time / table.figure(query, ours) for query, time in table.column(peer).items()}


def mean_ratio(table: Table, ours: str, peer: str) -> float:
    return geometric_mean(list_ratios(table, ours, peer).values())
