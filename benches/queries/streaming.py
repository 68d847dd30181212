"""Writes a job as Flink SQL, which EdgeFlow and Flink both run."""

from pathlib import Path

from inputs import Input


class JobFailed(Exception):
    """An engine did not finish a job, or its result is wrong."""


def literal(path: Path) -> str:
    return "'" + str(path).replace("'", "''") + "'"


def file_options(path: Path, format_name: str) -> str:
    return f"'connector' = 'filesystem', 'path' = {literal(path)}, 'format' = '{format_name}'"


def declare(source: Input) -> str:
    table = source.table
    columns = [f"{name} {sql_type}" for name, sql_type in table.columns.items()]
    if table.delay:
        if "ts" not in table.columns:
            columns.append("ts AS TO_TIMESTAMP_LTZ(ms, 3)")
        columns += ["arrival AS PROCTIME()", f"WATERMARK FOR ts AS ts - INTERVAL {table.delay}"]
    return f"CREATE TABLE {source.name} ({', '.join(columns)})\nWITH ({file_options(source.path, source.format)});\n"


def script(sources: list[Input], sql: str, sink: str | None) -> str:
    """The last statement of `sql` writes to a table with the options `sink`, or to standard output."""
    *views, query = sql.strip().split(";\n")
    target = f"CREATE TABLE sink WITH ({sink}) AS\n" if sink else ""
    return "".join([*map(declare, sources), *(f"{view};\n" for view in views), f"{target}{query};\n"])


def sink_options(output: str | None, directory: Path) -> str:
    return file_options(directory, output) if output else "'connector' = 'blackhole'"
