"""Draws the README's chart, which has a bar for the ratio of each workload, on a logarithmic scale."""

import math
from xml.sax.saxutils import escape

from figures import choose_duckdb, mean_ratio, show
from runs import Output

WIDTH, LABEL_WIDTH, TOP, ROW_HEIGHT = 800, 370, 64, 28
# The scale runs from 1/100 to 100, so equal speed is in the middle.
DECADE_WIDTH = (WIDTH - LABEL_WIDTH - 30) / 4
FASTER, SLOWER, INK, GRID = "#0b7285", "#d9480f", "#212529", "#ced4da"


def list_bars() -> list[tuple[str, str, float]]:
    """Returns the workload, the peer and the ratio of each bar."""
    suite, panels, tpch = Output("suite"), Output("dashboards").table("query"), Output("tpch").table("query")
    loads, lines, changes = suite.table("load"), suite.table("line protocol").column("rows/CPU s"), Output("small").table("prepared")
    duckdb, insert, counters = choose_duckdb(panels, ", ms"), "INSERT of many rows", Output("live").table("1000 series")
    bars = [
        ("Multi-row INSERT with fsync", "PostgreSQL", loads.figure(insert, "ours /s") / loads.figure(insert, "PostgreSQL 15 /s")),
        ("Line protocol", "VictoriaMetrics", lines["Marigraph"] / lines["VictoriaMetrics"]),
        ("TSBS queries on 35 days", "DuckDB", mean_ratio(Output("year").table("query"), "ours", "DuckDB")),
        ("Dashboards on super tables", "PostgreSQL", mean_ratio(panels, "ours, ms", "PostgreSQL 15, ms")),
        ("Dashboards on super tables", "DuckDB", mean_ratio(panels, "ours, ms", duckdb)),
        ("Dashboards on hypertables", "DuckDB", mean_ratio(panels, "hypertables, ms", duckdb)),
        ("TPC-H", "DuckDB", mean_ratio(tpch, "ours, ms", "DuckDB, ms")),
        ("rate() over long series", "VictoriaMetrics", counters.figure("rate, ms", "VictoriaMetrics") / counters.figure("rate, ms", "ours")),
        ("UPDATE of one row", "PostgreSQL", changes.figure("UPDATE", "PostgreSQL 15") / changes.figure("UPDATE", "ours")),
    ]
    return sorted(bars, key=lambda bar: -bar[2])


def place_ratio(ratio: float) -> float:
    return LABEL_WIDTH + DECADE_WIDTH * (2 + min(max(math.log10(ratio), -2), 2))


def draw_text(x: float, y: float, text: str, anchor: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{style}>{escape(text)}</text>'


def draw_chart() -> str:
    """Returns an SVG image. It has its own background, so that it is readable in a dark theme."""
    bars = list_bars()
    bottom, middle = TOP + ROW_HEIGHT * len(bars), place_ratio(1)
    shapes = [
        f'<rect width="{WIDTH}" height="{bottom + 32}" rx="6" fill="white"/>',
        draw_text(16, 28, "Marigraph's speed as a multiple of another database's, on the same machine", "start", ' font-weight="bold"'),
        draw_text(middle - 10, TOP - 10, "← slower", "end", f' fill="{SLOWER}"'),
        draw_text(middle + 10, TOP - 10, "faster →", "start", f' fill="{FASTER}"'),
    ]
    for ratio in (0.01, 0.1, 1, 10, 100):
        shapes.append(f'<path d="M{place_ratio(ratio):.0f} {TOP}V{bottom}" stroke="{INK if ratio == 1 else GRID}"/>')
        shapes.append(draw_text(place_ratio(ratio), bottom + 18, f"{ratio}×", "middle"))
    for index, (workload, peer, ratio) in enumerate(bars):
        end, top = place_ratio(ratio), TOP + ROW_HEIGHT * index + 5
        color, offset, anchor = (FASTER, 6, "start") if ratio >= 1 else (SLOWER, -6, "end")
        shapes.append(draw_text(16, top + 14, workload, "start"))
        shapes.append(draw_text(230, top + 14, f"vs. {peer}", "start"))
        shapes.append(f'<rect x="{min(end, middle):.0f}" y="{top}" width="{abs(end - middle):.0f}" height="18" fill="{color}"/>')
        shapes.append(draw_text(end + offset, top + 14, f"{show(ratio)}×", anchor))
    size, font = f'width="{WIDTH}" viewBox="0 0 {WIDTH} {bottom + 32}"', f'font-family="sans-serif" font-size="13" fill="{INK}"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {size} {font}>', *shapes, "</svg>\n"])
