"""Builds the tables of docs/benchmarks.md and of the README from the stored outputs."""

from collections.abc import Callable

from figures import (
    Row,
    choose_duckdb,
    compare_rates,
    compare_times,
    format_table,
    list_ratios,
    mean_ratio,
    mean_time,
    show,
)
from runs import Output

CLIENTS = ["time-series write", "read", "plain-table write"]
HANG = r"a hang of \d+ s"


def describe_machine() -> str:
    suite, versions = Output("suite"), Output("versions").text.strip()
    commit, day, machine = (suite.find(part) for part in (r"commit (\w+)", r", ([\d-]{10}) ", r"UTC, (.*), load"))
    return f"Commit {commit} was measured on {day}, on {machine}.\nThe peers were PostgreSQL 15, {versions}."


def tabulate_inserts() -> str:
    loads = Output("suite").table("load")
    rows = [compare_rates(form, rate, loads.figure(form, "PostgreSQL 15 /s")) for form, rate in loads.column("ours /s").items()]
    return format_table(["rows per second", "Marigraph", "PostgreSQL", "ratio"], rows)


def tabulate_collectors() -> str:
    lines, rows = Output("suite").table("line protocol").column("rows/CPU s"), []
    for peer in ("VictoriaMetrics", "InfluxDB 1"):
        name, *figures = compare_rates("line protocol, rows of ten fields", lines["Marigraph"], lines[peer])
        rows.append([name, peer, *figures])
    for series in ("1000", "20000", "100000"):
        table = Output("live").table(f"{series} series")
        ours, peer_rate = (1e6 / table.figure("remote write, µs a sample", engine) for engine in ("ours", "VictoriaMetrics"))
        name, *figures = compare_rates(f"remote write, samples of {int(series):,} series", ours, peer_rate)
        rows.append([name, "VictoriaMetrics", *figures])
    return format_table(["workload", "peer", "Marigraph, per CPU second", "peer, per CPU second", "ratio"], rows, text_columns=2)


def list_sizes() -> dict[str, float]:
    suite = Output("suite")
    return {
        "Marigraph": suite.figure("ours # bytes per row"),
        "PostgreSQL": suite.figure("PostgreSQL # bytes per row"),
        "DuckDB": min(suite.figure(f"{engine} loaded .* # bytes/row") for engine in ("DuckDB", "DuckDB sorted")),
        "ClickHouse": suite.figure("ClickHouse loaded .* # bytes/row"),
        "VictoriaMetrics": suite.table("line protocol").figure("VictoriaMetrics", "bytes/row"),
    }


def tabulate_sizes() -> str:
    sizes = list_sizes()
    return format_table(["", *sizes], [["bytes per row", *(show(size, 3) for size in sizes.values())]])


def tabulate_tsbs() -> str:
    small, large = Output("suite").table("query"), Output("year").table("query")
    columns = []
    for table, peers in [(small, ["PostgreSQL 15", choose_duckdb(small), "ClickHouse"]), (large, ["DuckDB"])]:
        columns.append({**table.column("ours"), "geometric mean": mean_time(table, "ours")})
        columns += [{**list_ratios(table, "ours", peer), "geometric mean": mean_ratio(table, "ours", peer)} for peer in peers]
    head = ["query", "small set, ms", "ratio to PostgreSQL", "to DuckDB", "to ClickHouse", "large set, ms", "ratio to DuckDB"]
    return format_table(head, [[query, *(show(column[query]) for column in columns)] for query in columns[0]])


def tabulate_dashboards() -> str:
    rows = []
    for run, zone in [("dashboards", "UTC"), ("dashboards-berlin", "Europe/Berlin")]:
        table = Output(run).table("query")
        duckdb = choose_duckdb(table, ", ms")
        for kind, ours in [("super tables", "ours, ms"), ("hypertables", "hypertables, ms")]:
            peers = ["PostgreSQL 15, ms", "ClickHouse, ms", duckdb]
            means = [show(mean_ratio(table, ours, peer)) if peer in table.head else "not run" for peer in peers]
            ratios = list_ratios(table, ours, duckdb).values()
            losses = f"{sum(ratio < 1 for ratio in ratios)} of {len(ratios)}"
            rows.append([f"{kind}, {zone}", show(mean_time(table, ours)), *means, losses, show(min(ratios))])
    head = ["tables and time zone", "CPU ms", "ratio to PostgreSQL", "to ClickHouse", "to DuckDB", "slower than DuckDB", "worst ratio to DuckDB"]
    return format_table(head, rows)


def tabulate_selective() -> str:
    selective = Output("selective")
    queries = selective.table("query")
    batches = selective.table("batch")
    descriptions = {
        "newest with names, hypertable": "The newest 50 readings with their devices' names",
        "device by join, hypertable": "Six hours of a device that a join chooses",
        "latest by join, hypertable": "The latest reading of each of 20 devices, by a join",
        "last five of each, hypertable": "The last five readings of each of 20 devices",
        "reading before each event, hypertable": "The reading before each of ten events",
        "panel of a series, hypertable": "The peak in each of 145 windows from `generate_series`",
        "sum of each batch, hypertable": "The sum of each batch, by a join of 500,000 readings on a range of time",
        "order details": "A join of four tables by key",
        "page by an indexed text": "A page ordered by an indexed text",
        "UPDATE FROM": "UPDATE … FROM of 100 rows in a million",
    }

    columns = ["Marigraph, ms", "PostgreSQL, ms", "growth"]
    rows = [[text, *(show(queries.figure(query, column)) for column in columns)] for query, text in descriptions.items()]
    # Microseconds for each row are also milliseconds for a thousand rows.
    for batch in batches.rows:
        times = (show(batches.figure(batch, f"{engine}, µs a row")) for engine in ("Marigraph", "PostgreSQL"))
        rows.append([f"A batch of 1,000 {batch}", *times, ""])
    table = format_table(["query", "Marigraph, ms", "PostgreSQL, ms", "our time over that on a tenth of the history"], rows)

    mean = selective.figure("few rows: a geometric mean of #")
    worst = selective.figure(r"few rows: .*, and # at worst")
    return (
        f"{table}\n\nWith 1 ms added to both sides for a network, the geometric mean of the ratios is {mean:.2f} for the queries that need\n"
        f"few rows, and the worst is {worst:.2f}."
    )


def tabulate_refresh() -> str:
    table = Output("live").table("90 days")
    rows = [compare_times(panel, time, table.figure(panel, "first run")) for panel, time in table.column("refresh, CPU ms").items()]
    return format_table(["panel", "refresh, CPU ms", "first run, CPU ms", "first run / refresh"], rows)


def tabulate_series() -> str:
    table = Output("cardinality").table("series")
    columns = ["tables created/s", "rows/s", "MiB of memory", "bytes/row"]
    rows = [[series, *(show(table.figure(series, column), 3) for column in columns)] for series in table.rows]
    return format_table(["series", "tables created per second", "rows per second", "memory, MiB", "bytes per row"], rows)


def find_longest_wait(fault: str, client: str) -> float:
    return Output("failover").figure(f"{fault}, {client}: longest wait # s")


def tabulate_failover() -> str:
    faults = {"crash (kill -9)": "SIGKILL", "planned restart": "SIGTERM", "hang": HANG}
    rows = [[name, *(show(find_longest_wait(fault, client)) for client in CLIENTS)] for name, fault in faults.items()]
    return format_table(["longest wait, s", *CLIENTS], rows)


def tabulate_partitions() -> str:
    faults = {
        "a closed port": "The cluster port of a dnode drops all packets",
        "lost large packets": "A wrong MTU drops the large packets of a dnode",
        "a cut link": "The link between two of three dnodes is cut",
        "a cut link beside an arbitrator": "The same with two replicas and an arbitrator",
        "a full disk": "The disk of a dnode is full",
    }
    rows = [[text, Output("partitions").find(rf"{fault}: the longest wait was ([\d.]+) s")] for fault, text in faults.items()]
    return format_table(["fault", "longest wait, s"], rows)


def tabulate_healing() -> str:
    healing = Output("healing")
    steps = {
        "rolling restart": "Restart of each dnode in turn, which stays down for 15 s",
        "rebuild of a wiped dnode": "Rebuild of the replica on a dnode whose disk was wiped",
        "rebalancing to a fourth dnode": "Move of a replica to a fourth dnode",
    }
    rows = [[text, healing.find(rf"{step}: (\d+) s"), healing.find(rf"{step}: .* was ([\d.]+) s")] for step, text in steps.items()]
    table = format_table(["operation", "seconds", "longest wait of a write, s"], rows)
    return f"{table}\n\nBy the end, the vnode had grown to {show(healing.figure('vnodes of # MiB') / 1024)} GiB."


def tabulate_recovery() -> str:
    year, remote, standby, regions = (Output(name) for name in ("year", "remote", "standby", "regions"))
    phases = year.table("phase").column("s")
    history, written = (f"{show(rows / 1e6)} million rows" for rows in (year.figure("# rows, "), remote.figure("# rows in batches")))
    lost_rows = regions.figure(r"# of \d+ acknowledged rows are lost")
    operations = [
        ("Restart after kill -9", history, "none", year.figure("counted # s after")),
        ("Full backup", history, "", phases["backup"]),
        ("Restore from that backup", history, "writes after the backup", phases["restore"]),
        ("Takeover from a remote WAL", f"{written} in the WAL", "none", remote.figure(r"RPO 0; RTO # s with \d+ MiB of log")),
        ("Takeover from a remote WAL", f"{written} in the base backup", "none", remote.figure("RPO 0; RTO # s with the same rows")),
        ("Promotion of a standby", "`ARCHIVE_INTERVAL 10`", f"the last {show(standby.figure('RPO # s'))} s", standby.figure("RTO # s")),
        ("Loss of one of three regions", "30 ms of latency each way", f"{lost_rows:.0f} rows" if lost_rows else "none", regions.figure("to # s, by")),
    ]
    rows = [[name, setting, loss, show(seconds)] for name, setting, loss, seconds in operations]
    return format_table(["operation", "conditions", "data lost", "seconds"], rows, text_columns=3)


def tabulate_statements() -> str:
    prepared = Output("small").table("prepared")
    rows = [compare_times(name, time, prepared.figure(name, "PostgreSQL 15")) for name, time in prepared.column("ours").items()]
    return format_table(["prepared statement", "Marigraph, µs", "PostgreSQL, µs", "ratio"], rows)


def tabulate_statement_workloads() -> str:
    workloads = {
        "prepared": "The statements above",
        "synced": "Their writes, with fsync",
        "text": "As text with literals",
        "parsed each time": "With a Parse for each execution",
        "after scattered updates": "After 100,000 scattered updates",
        "three replicas": "With `REPLICA 3` and fsync, beside a primary with two standbys",
        "ORM": "Statements of an ORM, with joins, constraints and transactions",
        "pages": "Pages of up to 150 rows, with 1 ms added to both times",
        "pipelines": "Writes in batches of 200",
        "connections": "A new connection",
    }
    small = Output("small")
    rows = [[name, show(small.table(f"{title}, CPU").figure("geometric mean", "peer / ours"))] for title, name in workloads.items()]
    commit = small.find(r"commit (\w+)")
    return format_table(["workload", "ratio to PostgreSQL, geometric mean"], rows) + f"\n\nThese two tables are of commit {commit}."


def tabulate_slow_queries() -> str:
    tpch, scans, rows = Output("tpch").table("query"), Output("scan").table("median"), []

    def add_row(name: str, peer: str, ours: float, theirs: float) -> None:
        rows.append([name, peer, *compare_times(name, ours, theirs)[1:]])

    for peer, column in [("DuckDB", "DuckDB, ms"), ("PostgreSQL", "PostgreSQL 15, ms")]:
        add_row("TPC-H, geometric mean", peer, mean_time(tpch, "ours, ms"), mean_time(tpch, column))
    ratios = list_ratios(tpch, "ours, ms", "PostgreSQL 15, ms")
    worst = min(ratios, key=ratios.__getitem__)
    add_row(f"TPC-H, worst query ({worst})", "PostgreSQL", tpch.figure(worst, "ours, ms"), tpch.figure(worst, "PostgreSQL 15, ms"))
    for name, scan in [("sum of every value", "sum, statistics off"), ("maximum of every value", "max, statistics off")]:
        add_row(name, "DuckDB", scans.figure(scan, "ours"), min(scans.figure(scan, peer) for peer in ("DuckDB", "DuckDB sorted")))
    for series, samples in [("20000", "40"), ("1000", "3,000")]:
        table = Output("live").table(f"{series} series")
        times = (table.figure("rate, ms", engine) for engine in ("ours", "VictoriaMetrics"))
        add_row(f"`rate` of {int(series):,} series with {samples} samples each", "VictoriaMetrics", *times)
    return format_table(["query", "peer", "Marigraph, ms", "peer, ms", "ratio"], rows, text_columns=2)


def tabulate_headlines() -> str:
    """Returns the README's table, which has the figures that are not ratios."""
    year, waits = Output("year"), [show(find_longest_wait("SIGKILL", client)) for client in CLIENTS]
    hang = max(find_longest_wait(HANG, client) for client in (CLIENTS[0], CLIENTS[2]))
    rows: list[Row] = [
        ["One of three servers crashes", f"Writes to time series waited up to {waits[0]} s, and those to plain tables {waits[2]} s."],
        ["One of three servers hangs", f"Writes through the other two waited up to {show(hang)} s."],
        ["One of three regions is lost", f"Writes resumed within {show(Output('regions').figure('to # s, by'))} s."],
        ["A backup on the same disk is restored", f"{show(year.figure('# rows, ') / 1e6)} million rows took {show(year.table('phase').figure('restore', 's'))} s."],
    ]
    return format_table(["Event", "Time"], rows, text_columns=2)


# The generated parts of the pages, by the name in their marker.
PARTS: dict[str, Callable[[], str]] = {
    "machine": describe_machine,
    "inserts": tabulate_inserts,
    "collectors": tabulate_collectors,
    "sizes": tabulate_sizes,
    "tsbs": tabulate_tsbs,
    "dashboards": tabulate_dashboards,
    "selective": tabulate_selective,
    "refresh": tabulate_refresh,
    "series": tabulate_series,
    "failover": tabulate_failover,
    "partitions": tabulate_partitions,
    "healing": tabulate_healing,
    "recovery": tabulate_recovery,
    "statements": tabulate_statements,
    "statement-workloads": tabulate_statement_workloads,
    "slow-queries": tabulate_slow_queries,
    "headlines": tabulate_headlines,
}
