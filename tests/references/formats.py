"""Compares the formats with their public test files and with their makers' encoders.

    python tests/references/formats.py EFCTL CLONES [CHECK…]    # needs cbor2, pandas, pyarrow, protobuf, protoc, mosquitto and go

CLONES holds clones of influxdata/line-protocol-corpus, cbor/test-vectors, apache/parquet-testing and eclipse-tahu/tahu.
"""

import base64
import contextlib
import datetime
import decimal
import http.client
import importlib
import json
import math
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import cbor2
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

EFCTL, CLONES = sys.argv[1], Path(sys.argv[2])
work = tempfile.TemporaryDirectory()
rng = random.Random(1)


def scratch():
    return Path(tempfile.mkdtemp(dir=work.name))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


@contextlib.contextmanager
def started(*command, **streams):
    process = subprocess.Popen(command, text=True, **streams)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def rows_of(path):
    return [json.loads(line) for file in sorted(path.glob("part-*")) for line in file.read_text().split("\n") if line]


def files(path, format):
    return f"WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = '{format}')"


def batch(sql):
    return subprocess.run([EFCTL, "run", "-", "--quiet"], input=sql, text=True, capture_output=True, timeout=120, check=False)


def decode(format, columns, messages, options="", paths=None):
    """Posts each message to a webhook. Returns the rows of each message, and the number of rows in the error table."""
    folder, port = scratch(), free_port()
    (folder / "job.sql").write_text(f"""SET 'execution.checkpointing.interval' = '200 ms';
        CREATE TABLE bad (error STRING) {files(folder / "bad", "json")};
        CREATE TABLE t ({columns}, path STRING METADATA) WITH ('connector' = 'http', 'listen' = '127.0.0.1:{port}',
          'listen.max-rate' = '100000', 'format' = '{format}', 'error.table' = 'bad' {options});
        CREATE TABLE o ({columns}, path STRING) {files(folder / "out", "json")};
        INSERT INTO o SELECT * FROM t;""")
    with started(EFCTL, "run", folder / "job.sql", "--quiet", "--state-dir", folder / "state", stderr=subprocess.DEVNULL) as job:
        link = http.client.HTTPConnection("127.0.0.1", port)
        while link.sock is None:
            assert job.poll() is None
            with contextlib.suppress(ConnectionRefusedError):
                time.sleep(0.2)
                link.connect()
        for at, message in enumerate(messages):
            link.request("POST", f"/{at}", message)
            response = link.getresponse()
            assert (response.status, response.read()) == (204, b"")
        time.sleep(3)
        assert job.poll() is None
    found = [[] for _ in messages]
    for row in rows_of(folder / "out"):
        found[int(row.pop("path")[1:])].append(row)
    return found, len(rows_of(folder / "bad"))


def line_protocol():
    def data(value):
        return value.encode() if isinstance(value, str) else base64.b64decode(value["binary"])

    cases = list(json.loads((CLONES / "line-protocol-corpus/corpus.json").read_text())["decode"].values())
    cases = [case for case in cases if case["input"]["precision"] == "1ns"]
    columns = "measurement STRING, tags MAP<STRING, STRING>, fields MAP<STRING, STRING>, `time` BIGINT"
    found, _ = decode("influx", columns, [data(case["input"]["text"]) for case in cases], ", 'influx.precision' = 'ns'")
    outcomes = Counter()
    for case, rows in zip(cases, found, strict=True):
        if "error" in case["output"]:
            assert not rows or "duplicate tag key" in case["output"]["error"], (case, rows)
            outcomes["read despite a repeated tag" if rows else "invalid and refused"] += 1
            continue
        if not rows and case["input"].get("about") == "non-printable character in tag value":
            outcomes["refused for a control character"] += 1
            continue
        points = case["output"].get("result") or []
        for row, point in zip(rows, points, strict=True):
            assert row["measurement"] == point["name"], (case, row)
            assert (row["tags"] or {}) == {tag["key"]: tag["value"] for tag in point.get("tags") or []}, (case, row)
            assert point["time"] in (row["time"], case["input"]["defaultTime"]), (case, row)
            assert row["fields"].keys() == {field["key"] for field in point["fields"]}, (case, row)
            for name, field in {field["key"]: field["value"] for field in point["fields"]}.items():
                [(kind, expected)] = field.items()
                read = {"int": int, "uint": int, "float": float, "bool": "true".__eq__, "string": str}[kind]
                assert read(row["fields"][name]) == expected, (case, row)
        outcomes["valid and equal"] += 1
    print("line protocol:", dict(outcomes))


def cbor():
    vectors = json.loads((CLONES / "test-vectors/appendix_a.json").read_text())
    values = [(bytes.fromhex(vector["hex"]), vector["decoded"]) for vector in vectors if "decoded" in vector]

    def nested(depth):
        scalars = [None, True, rng.randint(-(2**63), 2**63 - 1), rng.randint(-30, 300), rng.gauss(0, 1e6), 0.5, 'é"\n' * rng.randint(0, 99)]
        if depth == 0:
            return rng.choice(scalars)
        items = [nested(rng.randrange(depth)) for _ in range(rng.randint(0, 5))]
        return rng.choice([items, {f"k{at}": item for at, item in enumerate(items)}])

    values += [(cbor2.dumps(value, canonical=rng.random() < 0.5), value) for value in (nested(4) for _ in range(1000))]
    # As the only element of an array, each value is read as JSON text.
    found, _ = decode("cbor", "v STRING", [b"\xa1\x61v\x81" + encoded for encoded, _ in values])
    for rows, (encoded, value) in zip(found, values, strict=True):
        assert [json.loads(row["v"]) for row in rows] == [[value]], (encoded.hex(), value, rows)
    moment = datetime.datetime(2026, 3, 14, 6, 59, 0, 500_000, datetime.UTC)
    row = {"t": moment, "d": decimal.Decimal("-273.15"), "b": b"\0\xff", 1: 2}
    messages = [cbor2.dumps(row, datetime_as_timestamp=as_number) for as_number in (False, True)]
    found, _ = decode("cbor", "t TIMESTAMP(3), d DECIMAL(9, 2), b BYTES, `1` INT", messages)
    assert found == [[{"t": "2026-03-14 06:59:00.500", "d": -273.15, "b": "AP8=", "1": 2}]] * 2, found
    others = [b"\xa1\x61v" + bytes.fromhex(vector["hex"]) for vector in vectors if "decoded" not in vector]
    found, refused = decode("cbor", "v STRING", others)
    assert sum(map(len, found)) + refused == len(others)
    print(f"CBOR: {len(values)} values agree; of {len(others)} vectors without a JSON value, {refused} are refused")


def sparkplug():
    folder = scratch()
    subprocess.run(["protoc", "-I", CLONES / "tahu/sparkplug_b", f"--python_out={folder}", "sparkplug_b.proto"], check=True)
    sys.path[:0] = [str(folder), str(CLONES / "tahu/python/core")]
    tahu, packer = importlib.import_module("sparkplug_b"), importlib.import_module("array_packer")
    makers = {f"Int{bits}": lambda bits=bits: rng.randrange(-(2 ** (bits - 1)), 2 ** (bits - 1)) for bits in (8, 16, 32, 64)}
    makers |= {f"UInt{bits}": lambda bits=bits: rng.randrange(2**bits) for bits in (8, 16, 32, 64)}
    makers |= {"Float": lambda: rng.randint(-9999, 9999) / 8, "Double": lambda: rng.gauss(0, 1e9)}
    # Tahu's Python packers of Boolean and String arrays depart from the specification, so only numbers are packed.
    arrays = {f"{name}Array": number for number, name in enumerate(makers, 22)}
    makers |= {"Boolean": lambda: rng.random() < 0.5, "String": lambda: "é" * rng.randint(0, 9)}
    messages, expected = [("NBIRTH/node", tahu.getNodeDeathPayload() and tahu.getNodeBirthPayload())], []
    for is_birth in [True] + [False] * 100:
        payload = tahu.getDeviceBirthPayload()
        for alias, name in enumerate([*makers, *arrays]):
            if name in arrays:
                value = [makers[name.removesuffix("Array")]() for _ in range(rng.randint(0, 5))]
                packed = getattr(packer, f"convert_to_packed_{name.removesuffix('Array').lower()}_array")(value)
                metric = tahu.addMetric(payload, name if is_birth else None, alias, tahu.MetricDataType.Bytes, packed)
                metric.datatype = arrays[name]
            else:
                value = makers[name]()
                metric = tahu.addMetric(payload, name if is_birth else None, alias, getattr(tahu.MetricDataType, name), value)
            if not is_birth and rng.random() < 0.5:
                metric.ClearField("datatype")
            expected.append((name, value))
        messages.append((f"{'DBIRTH' if is_birth else 'DDATA'}/node/press", payload))
    port = free_port()
    (folder / "job.sql").write_text(f"""CREATE TABLE t (device_id STRING, name STRING, `value` STRING)
        WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{port}', 'topic' = 'spBv1.0/#', 'format' = 'sparkplug');
        SELECT name, `value` FROM t WHERE device_id IS NOT NULL LIMIT {len(expected)};""")
    with started("mosquitto", "-v", "-p", str(port), stderr=subprocess.PIPE) as broker:
        next(line for line in broker.stderr if "running" in line)
        with started(EFCTL, "run", folder / "job.sql", "--quiet", stdout=(folder / "rows").open("w")):
            next(line for line in broker.stderr if "SUBACK" in line)
            threading.Thread(target=broker.stderr.read, daemon=True).start()
            for topic, payload in messages:
                command = ["mosquitto_pub", "-h", "127.0.0.1", "-p", str(port), "-q", "1", "-s", "-t", f"spBv1.0/plant/{topic}"]
                subprocess.run(command, input=payload.SerializeToString(), check=True)
            time.sleep(3)
    found = [json.loads(line) for line in (folder / "rows").read_text().splitlines()]
    for row, (name, value) in zip(found, expected, strict=True):
        assert (row["name"], row["value"] if name == "String" else json.loads(row["value"])) == (name, value), (row, value)
    print(f"Sparkplug B: {len(found)} metrics of {len(makers) + len(arrays)} types agree")


def edgex():
    module = scratch()
    shutil.copy(Path(__file__).with_name("edgex_events.go"), module)
    for step in ["mod init events", "get github.com/edgexfoundry/go-mod-messaging/v4@v4.0.1", "mod tidy", "run ."]:
        printed = subprocess.run(["go", *step.split()], cwd=module, text=True, stdout=subprocess.PIPE, check=True)
    messages = [bytes.fromhex(line) for line in printed.stdout.split()]
    numbers = {"Bool": 1, "Int8": -128, "Int64": -(2**53), "Uint32": 2**32 - 1, "Float32": 21.5, "Float64": -1.25e-7}
    for column, declared, expected in [
        ("value", "DOUBLE", numbers),
        ("value", "ARRAY<DOUBLE>", {"Int16Array": [-1, 2], "Float64Array": [0.5, -2]}),
        ("binaryValue", "BYTES", {"Binary": "AP8H"}),
        ("objectValue", "ROW<x INT>", {"Object": {"x": 1}}),
    ]:
        columns = f"deviceName STRING, resourceName STRING, origin BIGINT, tags MAP<STRING, STRING>, `{column}` {declared}"
        for message, rows in zip(messages, decode("edgex", columns, messages)[0], strict=True):
            assert len(rows) == 12, message
            assert {(row["deviceName"], row["origin"], row["tags"]["hall"]) for row in rows} == {("pump-1", 1773471540123456789, "north")}
            assert {row["resourceName"]: row[column] for row in rows if row[column] is not None} == expected, (message, rows)
    for rows in decode("edgex", "`value` STRING", messages)[0]:
        assert rows[1]["value"] == 'größer "1"'
    print(f"EdgeX: 12 readings agree in {len(messages)} encodings")


def sql_type(arrow):
    if pa.types.is_map(arrow):
        return f"MAP<{sql_type(arrow.key_type)}, {sql_type(arrow.item_type)}>"
    if pa.types.is_list(arrow):
        return f"ARRAY<{sql_type(arrow.value_type)}>"
    if pa.types.is_struct(arrow):
        return f"ROW<{sql_columns(arrow)}>"
    if pa.types.is_decimal(arrow):
        return f"DECIMAL({arrow.precision}, {arrow.scale})"
    if pa.types.is_timestamp(arrow):
        return "TIMESTAMP_LTZ(6)" if arrow.tz else "TIMESTAMP(6)"
    names = {"bool": "BOOLEAN", "uint64": "DECIMAL(20, 0)", "float": "FLOAT", "double": "DOUBLE", "halffloat": "FLOAT", "date32[day]": "DATE"}
    names |= {"string": "STRING", "large_string": "STRING", "null": "STRING"}
    return names.get(str(arrow), "BIGINT" if pa.types.is_integer(arrow) else "BYTES")


def sql_columns(fields):
    return ", ".join(f"`{field.name}` {sql_type(field.type)}" for field in fields)


def comparable(value):
    if isinstance(value, dict):
        return [comparable(item) for item in value.values()]
    if isinstance(value, list | tuple):
        return [comparable(item) for item in value]
    return "NaN" if isinstance(value, float) and math.isnan(value) else value


def copied(path, columns, partitions=""):
    out = scratch()
    tables = f"CREATE TABLE t ({columns}) {files(path, 'parquet')}; CREATE TABLE o ({columns}) {partitions} {files(out, 'parquet')};"
    return batch(tables + "INSERT INTO o SELECT * FROM t;"), out


def parquet():
    """Each file is copied by a job, and pyarrow must read the same values from the copy."""
    outcomes = Counter()
    for path in sorted((CLONES / "parquet-testing").glob("*data/**/*.parquet*")):
        columns, expected = "x INT", None
        with contextlib.suppress(OSError, pa.ArrowException, ValueError, OverflowError):
            columns = sql_columns(pq.read_schema(path))
            if "large_string_map" not in path.name:
                expected = pq.read_table(path, page_checksum_verification=True, coerce_int96_timestamp_unit="us").to_pylist()
        job, out = copied(path, columns)
        assert job.returncode >= 0 and "panicked" not in job.stderr, (path.name, job.stderr)
        if job.returncode != 0:
            assert path.name in job.stderr, (path.name, job.stderr)
            outcome = "refused by both" if expected is None else "refused by EdgeFlow only"
        elif expected is None:
            outcome = "refused by pyarrow only"
        else:
            assert comparable(pq.read_table(out).to_pylist() if expected else []) == comparable(expected), path.name
            outcome = "equal"
        outcomes[outcome] += 1
        if outcome.endswith("only"):
            print(f"  {path.name}: {outcome} {job.stderr.strip()[:300]}")
    print("Parquet:", dict(outcomes))


def pandas():
    times = pd.date_range("2026-03-14", periods=5000, freq="min")
    frame = pd.DataFrame({"n": range(5000), "local": times, "utc": times.tz_localize("UTC")})
    frame["v"] = [rng.choice([None, rng.random()]) for _ in times]
    frame["wave"] = [[rng.random()] * rng.randint(0, 3) for _ in times]
    frame["site"] = pd.Categorical([rng.choice(["north", "a/b=c", "größer 1%"]) for _ in times])
    written = scratch()
    frame.to_parquet(written, partition_cols=["site"])
    columns = "n BIGINT, `local` TIMESTAMP(3), utc TIMESTAMP_LTZ(3), v DOUBLE, wave ARRAY<DOUBLE>, site STRING"
    job, out = copied(written, columns, "PARTITIONED BY (site)")
    assert job.returncode == 0, job.stderr
    found, expected = (pd.read_parquet(path).astype({"site": str}).sort_values("n", ignore_index=True) for path in (out, written))
    pd.testing.assert_frame_equal(found, expected, check_dtype=False)
    print(f"pandas: {len(found)} rows in partition folders agree")


for name in sys.argv[3:] or ["line_protocol", "cbor", "sparkplug", "edgex", "parquet", "pandas"]:
    globals()[name]()
