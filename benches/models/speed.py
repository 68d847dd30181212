"""Measures scoring against onnxruntime, learning, and switches under load.

    pip install onnx onnxruntime
    python benches/models/speed.py score trees.onnx network.onnx    # models with six inputs
    python benches/models/speed.py learn
    python benches/models/speed.py switch MEGABYTES SWITCHES

Expected: a switch holds up no row, because the new version is loaded on a thread of its own.
"""

import os
import resource
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import numpy as np
import onnx
import onnxruntime
from onnx import TensorProto, helper, numpy_helper

from jobs import command, declared, efctl

BATCH = 1024
# The inputs of AI4I.
RANGES = [(295, 305), (305, 314), (1200, 2000), (20, 70), (0, 250), (0, 2)]
NAMES = [f"x{at}" for at in range(len(RANGES))]
LOAD_ROWS_PER_SECOND = 20_000
SUBTASKS = 8


def source(rows: int, kind: str) -> str:
    ranges = "".join(
        f", 'fields.{name}.min' = '{low}', 'fields.{name}.max' = '{high}'" for name, (low, high) in zip(NAMES, RANGES)
    )
    options = f"'connector' = 'datagen', 'rows-per-second' = '1000000000', 'number-of-rows' = '{rows}'{ranges}"
    return f"CREATE TABLE t ({declared(NAMES, kind)}) WITH ({options});"


def seconds(work: Path, sql: str) -> float:
    """The least processor time of three runs of the whole process."""

    def used() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    times = []
    for _ in range(3):
        before = used()
        subprocess.run(command(work, sql), check=True)
        times.append(used() - before)
    return min(times)


def score(work: Path, files: list[str]) -> None:
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    low, high = np.array(RANGES).T
    batches = np.random.default_rng(1).uniform(low, high, (200, BATCH, len(RANGES))).astype(np.float32)
    for number, file in enumerate(files):
        session = onnxruntime.InferenceSession(file, options)
        times = []
        for _ in range(3):
            before = time.process_time()
            for batch in batches:
                session.run(None, {session.get_inputs()[0].name: batch})
            times.append(time.process_time() - before)
        theirs = len(batches) * BATCH / min(times)
        rows = int(3 * theirs)
        efctl("model", "--registry", work / "registry", "register", f"m{number}", file)
        sink = f"CREATE TABLE o ({declared([*NAMES, 'p'], 'FLOAT')}) WITH ('connector' = 'blackhole');"
        model = f"CREATE MODEL m{number} INPUT ({declared(NAMES, 'FLOAT')}) OUTPUT (p FLOAT) WITH ('provider' = 'registry');"
        text = f"{source(rows, 'FLOAT')} {sink} {model} INSERT INTO o SELECT"
        whole = seconds(work, f"{text} * FROM ML_PREDICT(TABLE t, MODEL m{number}, DESCRIPTOR({', '.join(NAMES)}));")
        without = seconds(work, f"{text} *, x0 AS p FROM t;")
        ours = f"ML_PREDICT {rows / (whole - without):,.0f} rows/s, the whole job {rows / whole:,.0f}"
        print(f"{Path(file).name}: {ours}, onnxruntime {theirs:,.0f}")


def learn(work: Path) -> None:
    rows, inputs = 20_000_000, NAMES[:5]
    sql = f"""{source(rows, "DOUBLE")} CREATE TABLE o (p DOUBLE) WITH ('connector' = 'blackhole');
      CREATE MODEL m INPUT ({declared(inputs)}) OUTPUT (p DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'logistic-regression');
      INSERT INTO o SELECT p FROM ML_LEARN(TABLE (SELECT *, x3 + x5 > 60 AS y FROM t), MODEL m, DESCRIPTOR(y), DESCRIPTOR({", ".join(inputs)}));"""
    print(f"ML_LEARN, logistic regression of five inputs: the whole job {rows / seconds(work, sql):,.0f} rows/s")


def embedding(path: Path, megabytes: int, version: int) -> None:
    """A network that looks its input up in a large table. Its score is the version."""
    nodes = [
        helper.make_node("Cast", ["x"], ["place"], to=TensorProto.INT64),
        helper.make_node("Gather", ["table", "place"], ["found"]),
        helper.make_node("ReduceMean", ["found"], ["y"], axes=[2], keepdims=0),
    ]
    table = numpy_helper.from_array(np.full((megabytes * 1_000_000 // 16, 4), version, dtype=np.float32), "table")
    x, y = (helper.make_tensor_value_info(name, TensorProto.FLOAT, ["N", 1]) for name in "xy")
    graph = helper.make_graph(nodes, "embedding", [x], [y], [table])
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8), path)


def switch(work: Path, megabytes: int, switches: int) -> None:
    """Eight subtasks score at a fixed rate. A row's latency is the time from when it was due until this process has read it."""
    # A version that is no longer used is freed, so each switch loads its file anew.
    versions = min(switches + 1, 1000 // megabytes)
    for version in range(1, versions + 1):
        embedding(work / "m.onnx", megabytes, version)
        efctl("model", "--registry", work / "registry", "register", "m", work / "m.onnx")
    sql = f"""CREATE TABLE t (n BIGINT, x AS CAST(MOD(n, 1000) AS FLOAT)) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence',
        'fields.n.start' = '0', 'fields.n.end' = '1000000000', 'rows-per-second' = '{LOAD_ROWS_PER_SECOND}');
      CREATE MODEL m INPUT (x FLOAT) OUTPUT (y FLOAT, version BIGINT METADATA) WITH ('provider' = 'registry');
      SELECT n, version, CAST(y AS BIGINT) AS y FROM ML_PREDICT(TABLE t, MODEL m, DESCRIPTOR(x)) WHERE MOD(n, 23) = 0 OR y <> version;"""
    listen = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
    arrivals: list[tuple[float, int, int, int]] = []
    with subprocess.Popen(
        command(work, sql, SUBTASKS) + listen, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as job:
        assert job.stdout and job.stderr
        out, address = job.stdout, job.stderr.readline().split()[1].removeprefix("grpc=")

        def read() -> None:
            for line in out:
                n, version, y = (int(field.split(":")[1].rstrip("}\n")) for field in line.split(","))
                arrivals.append((time.monotonic(), n, version, y))

        def resident() -> float:
            time.sleep(2)
            return int(Path(f"/proc/{job.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 1e6

        threading.Thread(target=read, daemon=True).start()
        time.sleep(5)
        calm = (time.monotonic(), time.monotonic() + 15)
        time.sleep(15)
        spans, memory = [], {}
        try:
            for number in range(1, switches + 1):
                version, start = 1 + number % versions, time.monotonic()
                efctl("--coordinator", f"http://{address}", "model", "promote", "m", str(version))
                while arrivals[-1][2] != version and job.poll() is None:
                    time.sleep(0.005)
                spans.append((start, time.monotonic() + 0.05))
                if number in (10, switches):
                    memory[number] = resident()
        finally:
            job.kill()
    at, n, version_of, y = np.array(arrivals).T
    # The subtasks of the source take blocks of rows in turn, and each starts at a time of its own.
    subtask, place = n // BATCH % SUBTASKS, n // (BATCH * SUBTASKS) * BATCH + n % BATCH
    late = 1000 * (at - place * SUBTASKS / LOAD_ROWS_PER_SECOND)
    for one in range(SUBTASKS):
        late[subtask == one] -= late[(subtask == one) & (at > calm[0])].min()
    during = np.any([(start <= at) & (at <= end) for start, end in spans], axis=0)
    usual, switching = np.percentile(late[(calm[0] <= at) & (at <= calm[1])], 99), np.percentile(late[during], 99)
    print(f"{switches} switches among {versions} versions of {megabytes} MB, each in {np.median(np.diff(spans)) - 0.05:.2f} s")
    print(f"p99 latency: usually {usual:.1f} ms, during switches {switching:.1f} ms")
    print(f"resident MB after so many switches: {memory}; rows with the score of another version: {int(np.sum(y != version_of))}")


def main() -> None:
    what, *args = sys.argv[1:]
    with tempfile.TemporaryDirectory() as work:
        if what == "switch":
            return switch(Path(work), int(args[0]), int(args[1]))
        os.sched_setaffinity(0, {0})
        return score(Path(work), args) if what == "score" else learn(Path(work))


if __name__ == "__main__":
    main()
