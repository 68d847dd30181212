"""Samples of operators, clusters and fleets."""

import json
import shutil
import time
from pathlib import Path

from harness import (
    REPOSITORY,
    await_running,
    await_stable,
    call,
    efctl,
    read_rows,
    settle,
    wait_until,
    write_file,
    write_numbers,
    write_placeholder_keys,
)


def compile_functions(scratch):
    for source in ["deploy/functions/rust/src", "tests/data/process"]:
        shutil.copytree(REPOSITORY / source, scratch / "src", dirs_exist_ok=True)
    flags = ["--edition=2024", "--crate-type=cdylib", "--target=wasm32-unknown-unknown", "-Copt-level=s", "-Cstrip=symbols"]
    flags += [f"--remap-path-prefix={folder}=." for folder in [scratch, Path.home()]]
    call("rustc", *flags, "-o", Path("cases.wasm").resolve(), scratch / "src/lib.rs", cwd=REPOSITORY)


def record_operators(it, backend, parallelism):
    it.copy("run.sql")
    compile_functions(it.scratch)
    rate = 100_000 if it.is_reference else 100
    it.start("run", f"efctl run run.sql -p {parallelism} -D backend={backend} -D rate={rate} --state-dir state")

    if it.is_reference:
        assert it.processes["run"].wait() == 0
    else:
        wait_until(lambda: Path("out/parquet/seq=1500").exists() and any("1500" in row for row in read_rows()), "rows")
    it.crash("run")
    it.save(f"run-{backend}")


def record_parts(it):
    it.copy("parts.sql")
    Path("in").mkdir()
    backend, memory = ("memory", "1gb") if it.is_reference else ("rocksdb", "4mb")
    it.start(
        "run", f"efctl run parts.sql -D backend={backend} --memory {memory} --state-dir state --listen 127.0.0.1:21702", 21702
    )
    for first in range(1, 6000, 2000):
        write_numbers("in", first, first + 1999)
        settle([21702])
    it.crash("run")

    write_numbers("in", 6001, 9000)
    if it.is_reference:
        settle([21702])
    it.save("parts")


def record_videos(it):
    it.copy("videos.sql")
    Path("videos").mkdir()
    for n in [1, 2, 10]:
        call("ffmpeg", "-f", "lavfi", "-i", "testsrc=size=32x32:rate=2:duration=8", "-c:v", "mjpeg", f"videos/clip{n}.avi")
    it.start("run", f"efctl run videos.sql -D speed={100 if it.is_reference else 1} --state-dir state")

    if it.is_reference:
        assert it.processes["run"].wait() == 0
    else:
        wait_until(lambda: len(read_rows()) > 20, "frames")
    it.crash("run")
    it.save("videos")


def record_cluster(it):
    it.copy("cluster.sql", "cluster-learner.sql")
    write_numbers("in", 1, 400)
    write_placeholder_keys("coordinator")
    it.start("coordinator", "ef-coordinator --data-dir coordinator --state state --listen 127.0.0.1:21700", 21700)
    for name, port in [("w1", 21706), ("w2", 21708)]:
        it.start(name, f"ef-worker --data-dir {name} --slots 20 --coordinator 127.0.0.1:21700 --data-listen 127.0.0.1:{port}")
    for name in ["running", "stopped"]:
        efctl(21700, "submit", "cluster.sql", "--name", name, "-D", f"name={name}", "-p", "16", "--until", "running")
    efctl(21700, "apply", "-f", "cluster-learner.sql")
    await_stable(read_rows)

    efctl(21700, "savepoint", "running", "--wait")
    if not it.is_reference:
        efctl(21700, "stop", "stopped", "--savepoint", "--wait")
    write_numbers("in", 401, 800)
    await_stable(read_rows, 10)
    it.crash("coordinator", "w1", "w2")

    write_numbers("in", 801, 1300)
    if it.is_reference:
        await_stable(read_rows, 10)
    it.save("cluster")


def record_fleet(it):
    it.copy("fleet.sql")
    write_file("limits.json", (json.dumps({"id": n, "most": 80 + n}) for n in range(5)))
    write_numbers("in", 1, 400)
    write_placeholder_keys("cloud")
    write_placeholder_keys("site")
    it.start("cloud", "efctl serve --data-dir cloud --slots 32 --listen 127.0.0.1:21700", 21700)
    labels = "--label role=pump --label input=in"
    it.start(
        "site",
        f"efctl serve --data-dir site --slots 32 --listen 127.0.0.1:21702 --parent 127.0.0.1:21700 --site plant-a {labels}",
        21702,
    )
    wait_until(lambda: "CONNECTED" in efctl(21700, "get", "sites"), "the site")
    efctl(21700, "model", "register", "health", REPOSITORY / "client/demo/pumps.onnx")
    efctl(21700, "submit", "fleet.sql", "-D", "limits=limits.json", "-D", "high=90", "-D", "cloud=out", "--until", "running")
    await_running(21702)
    await_stable(read_rows, 10)

    it.crash("cloud")
    write_numbers("in", 401, 800)
    await_stable(read_rows, 10)
    it.crash("site")

    write_numbers("in", 801, 1200)
    if it.is_reference:
        await_stable(read_rows, 10)
    it.save("fleet")


def record_bridge(it):
    it.copy("bridge-sender.sql", "bridge-receiver.sql")
    write_numbers("in", 1, 100)
    it.start("receiver", "efctl run bridge-receiver.sql --state-dir receiver", 21750)
    it.start("sender", "efctl run bridge-sender.sql --state-dir sender")
    wait_until(lambda: len(read_rows()) == 200, "the first rows")

    it.crash("receiver")
    write_numbers("in", 101, 200)
    wait_until(lambda: len(read_rows()) >= 300, "the backlog")
    time.sleep(2)
    it.crash("sender")

    write_numbers("in", 201, 300)
    if it.is_reference:
        wait_until(lambda: len(read_rows()) == 600, "all rows")
    it.save("bridge")
