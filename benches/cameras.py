"""Measures detection, tracking and cameras, each beside its reference.

    python3 benches/cameras.py --data DIR [--efctl FILE] [--mediamtx FILE] [MEASUREMENT ...]

Needs ffmpeg and the Python packages numpy, onnx and onnxruntime. DIR has models/yolox_nano.onnx, models/yolox_nano_int8.onnx,
video/shop.mp4 and images/plain.png. Times are CPU time on one core: the median of five runs, alternating with the reference.
"""

import argparse
import importlib
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from plant_floor import cpu_seconds, free_port, job, running, until

os.environ["ORT_DISABLE_TELEMETRY"] = "1"
numpy, onnx, onnxruntime = (importlib.import_module(name) for name in ("numpy", "onnx", "onnxruntime"))

FLOATS, INT8 = "yolox_nano.onnx", "yolox_nano_int8.onnx"
DISCARD = "CREATE TABLE o WITH ('connector' = 'blackhole') AS"
SEEN = "CREATE VIEW seen AS SELECT * FROM ML_PREDICT(TABLE frames, MODEL detector, DESCRIPTOR(image));"
TRACKS = "CREATE VIEW tracks AS SELECT * FROM TRACK(TABLE seen PARTITION BY camera, DESCRIPTOR(ts), DESCRIPTOR(objects));"
COUNTS = f"""{DISCARD} SELECT camera, direction
    FROM CROSSINGS(TABLE tracks PARTITION BY (camera, track), DESCRIPTOR(ts), DESCRIPTOR(x, y), '0.8,0 0.8,1');"""


def ffmpeg(source: Path, arguments: str) -> list[str]:
    return ["ffmpeg", "-v", "error", "-nostdin", "-y", "-threads", "1", "-i", str(source), *arguments.split()]


def detector(path: Path) -> str:
    return f"""CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS)
        WITH ('provider' = 'onnx', 'path' = '{path}', 'preset' = 'yolox', 'runtime' = 'onnxruntime');"""


def cameras(urls: list[str], options: str) -> str:
    listed = "".join(f", 'url.c{number}' = '{url}'" for number, url in enumerate(urls))
    return f"""CREATE TABLE frames (image BYTES, camera STRING METADATA, ts TIMESTAMP_LTZ(3) METADATA FROM 'time',
        WATERMARK FOR ts AS ts) WITH ('connector' = 'camera' {listed} {options});"""


def jpeg_job(args: argparse.Namespace, model: Path, count: int) -> list[str]:
    """Detects objects in `count` copies of a JPEG of 768 x 432 pixels."""
    directory = Path(f"jpeg-{count}")
    if not directory.exists():
        directory.mkdir()
        subprocess.run(ffmpeg(args.data / "images/plain.png", f"-s 768x432 -q:v 3 {directory}/0.jpg"), check=True)
        for number in range(1, count):
            os.link(directory / "0.jpg", directory / f"{number}.jpg")
    table = f"CREATE TABLE frames (image BYTES) WITH ('connector' = 'filesystem', 'path' = '{directory}', 'format' = 'image');"
    return job(args, f"{model.stem}-{count}", f"{table} {detector(model)} {SEEN} {DISCARD} SELECT objects FROM seen;")


@contextmanager
def on_one_core() -> Iterator[None]:
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {0})
    yield
    os.sched_setaffinity(0, cores)


def bare_call(model: Path, calls: int = 100) -> float:
    """The CPU seconds of one call of ONNX Runtime with a prepared tensor."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(str(model), options)
    [declared] = session.get_inputs()
    inputs = {declared.name: numpy.random.default_rng(1).uniform(0, 255, declared.shape).astype("float32")}
    with on_one_core():
        session.run(None, inputs)
        began = time.thread_time()
        for _ in range(calls):
            session.run(None, inputs)
        return (time.thread_time() - began) / calls


def compare(what: str, ours: Callable[[], float], reference: Callable[[], float]) -> None:
    rounds = [(ours(), reference()) for _ in range(5)]
    times = [1000 * statistics.median(column) for column in zip(*rounds, strict=True)]
    ratios = sorted(a / b for a, b in rounds)
    print(f"{what}: {times[0]:.3f} ms, reference {times[1]:.3f} ms, ratio {ratios[2]:.4f} ({ratios[0]:.4f} to {ratios[4]:.4f})")


def detections(args: argparse.Namespace) -> None:
    def measure(model: Path) -> None:
        one, many = jpeg_job(args, model, 1), jpeg_job(args, model, 151)
        compare(f"JPEG, {model.name}", lambda: (cpu_seconds(many) - cpu_seconds(one)) / 150, lambda: bare_call(model))

    for name in (FLOATS, INT8):
        measure(args.data / "models" / name)


def video(args: argparse.Namespace) -> None:
    model, source, frames = args.data / "models" / INT8, args.data / "video/shop.mp4", 697
    table = cameras([str(source)], ", 'width' = '768', 'still.interval' = '0 s'")
    ours = job(args, "video", f"{table} {detector(model)} {SEEN} {TRACKS} {COUNTS}")
    alone = ffmpeg(source, "-vf fps=5,format=rgb24 -threads 1 -c:v ppm -f image2pipe -")
    compare("video to counts", lambda: cpu_seconds(ours), lambda: cpu_seconds(alone) + frames * bare_call(model, 300))


def track(args: argparse.Namespace) -> None:
    frames = 20_000
    with open("seen.json", "w") as out:
        for frame in range(frames):
            corners = [((at % 5) / 6 + abs(frame % 40 - 20) / 200, (at // 5) / 5) for at in range(20)]
            objects = [{"label": "person", "score": 0.9, "x1": x, "y1": y, "x2": x + 0.05, "y2": y + 0.15} for x, y in corners]
            print(json.dumps({"camera": "door", "ms": frame * 200, "objects": objects}), file=out)
    table = """CREATE TABLE seen (camera STRING, ms BIGINT, objects DETECTIONS, ts AS TO_TIMESTAMP_LTZ(ms, 3),
        WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'path' = 'seen.json', 'format' = 'json');"""
    tracked = job(args, "tracked", f"{table} {TRACKS} {DISCARD} SELECT camera, track, x, y FROM tracks;")
    read = job(args, "read", f"{table} {DISCARD} SELECT * FROM seen;")
    model = args.data / "models" / INT8
    compare("TRACK of 20 objects", lambda: (cpu_seconds(tracked) - cpu_seconds(read)) / frames, lambda: bare_call(model))


def small_model(args: argparse.Namespace) -> Path:
    """The INT8 model with an input of 320 x 320 pixels."""
    model = onnx.load(args.data / "models" / INT8)
    for side in model.graph.input[0].type.tensor_type.shape.dim[2:]:
        side.dim_value = 320
    model.graph.output[0].type.tensor_type.shape.dim[1].dim_value = sum((320 // stride) ** 2 for stride in (8, 16, 32))
    del model.graph.value_info[:]
    onnx.save(model, "small.onnx")
    return Path("small.onnx")


def inspection(args: argparse.Namespace) -> None:
    command, rates = jpeg_job(args, small_model(args), 1_000), []
    for _ in range(5):
        began = time.monotonic()
        subprocess.run(["taskset", "-c", "0,1", *command], check=True)
        rates.append(1_000 / (time.monotonic() - began))
    print(f"JPEGs per second on two cores: {statistics.median(rates):.0f} ({min(rates):.0f} to {max(rates):.0f})")


@contextmanager
def rtsp_camera(args: argparse.Namespace, filters: str) -> Iterator[str]:
    """Serves a minute of the shop in H.264 at 640 x 360 pixels, 5 frames a second and 256 kbit/s, for ever."""
    encoding = f"-t 60 -vf fps=5,scale=640:360{filters} -c:v libx264 -preset veryfast -b:v 256k -g 10 -bf 0 loop.mp4"
    subprocess.run(ffmpeg(args.data / "video/shop.mp4", encoding), check=True)
    address = f"127.0.0.1:{free_port()}"
    others = "".join(f"{protocol}: no\n" for protocol in ("rtmp", "hls", "webrtc", "srt"))
    Path("mediamtx.yml").write_text(f"rtspAddress: {address}\nrtspTransports: [tcp]\n{others}paths: {{door: {{}}}}\n")
    publisher = f"ffmpeg -v error -nostdin -re -stream_loop -1 -i loop.mp4 -c copy -rtsp_transport tcp -f rtsp rtsp://{address}/door"
    with running([args.mediamtx, "mediamtx.yml"], "mediamtx.log"):
        until(lambda: "[RTSP]" in Path("mediamtx.log").read_text())
        with running(publisher.split()):
            until(lambda: "is publishing" in Path("mediamtx.log").read_text())
            yield f"rtsp://{address}/door"


def memory_mb(pid: int) -> float:
    return int(re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1000


def tree_cpu_seconds(pid: int) -> tuple[float, float]:
    """The CPU time of a process, and that of its running children."""
    own = children = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = path.read_text().rsplit(")", 1)[1].split()
        except OSError:
            continue
        own += (int(fields[11]) + int(fields[12])) * (path.parent.name == str(pid))
        children += (int(fields[11]) + int(fields[12])) * (fields[1] == str(pid))
    return own / os.sysconf("SC_CLK_TCK"), children / os.sysconf("SC_CLK_TCK")


def dropped_frames(port: int) -> int:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}/metrics") as response:
        return sum(map(int, re.findall(r"^edgeflow_job_dropped_frames_total\S* (\d+)", response.read().decode(), re.MULTILINE)))


def watch(args: argparse.Namespace, table: str, model: Path, cores: str, seconds: int) -> None:
    """Counts at a line for `seconds` after a warm-up, and prints frames, lag, CPU time and memory."""
    printed = "SELECT camera, ts, objects IS NULL AS is_offline FROM seen;"
    port, sql = free_port(), f"SET 'table.local-time-zone' = 'UTC'; {table} {detector(model)} {SEEN} {TRACKS} {COUNTS} {printed}"
    command = ["taskset", "-c", cores, *job(args, "watch", sql), "--http", f"127.0.0.1:{port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        began = time.time() + 30
        next(line for line in process.stdout if time.time() >= began)
        cpu, dropped = tree_cpu_seconds(process.pid), dropped_frames(port)
        frames: Counter[str] = Counter()
        memory: list[int] = []
        lags, offline = [], 0
        for line in process.stdout:
            row, now = json.loads(line), time.time()
            offline += row["is_offline"]
            frames[row["camera"]] += not row["is_offline"]
            lags.append(now - datetime.fromisoformat(row["ts"]).replace(tzinfo=UTC).timestamp())
            if now >= began + len(memory) * seconds / 5:
                memory.append(round(memory_mb(process.pid)))
            if now >= began + seconds:
                break
        own, decoders = ((after - before) / seconds for before, after in zip(cpu, tree_cpu_seconds(process.pid), strict=True))
        dropped = dropped_frames(port) - dropped
        process.kill()
    lags.sort()
    print(f"{len(frames)} cameras, {seconds} s: {frames.total()} frames ({min(frames.values())} to {max(frames.values())} each),")
    print(f"  {dropped} dropped, {offline} offline rows; lag p50 {lags[len(lags) // 2]:.2f} s, greatest {lags[-1]:.2f} s;")
    print(f"  cores: {own:.2f} EdgeFlow, {decoders:.2f} ffmpeg; memory without ffmpeg: {memory} MB")


def still(args: argparse.Namespace) -> None:
    """Cameras whose image changes in 3 s of each minute, and has the noise of a sensor otherwise."""
    with rtsp_camera(args, ",trim=start=10:end=13,setpts=PTS-STARTPTS,tpad=stop=-1:stop_mode=clone,noise=alls=4:allf=t") as url:
        for count, interval, seconds in ((1, 1, 5), (50, 1, 60), (100, 5, 60)):
            watch(args, cameras([url] * count, f", 'still.interval' = '{interval} s'"), small_model(args), "0,1", seconds)


def overload(args: argparse.Namespace) -> None:
    model = args.data / "models" / FLOATS
    count = round(2 / (5 * bare_call(model)))
    with rtsp_camera(args, "") as url:
        watch(args, cameras([url] * count, ", 'still.interval' = '0 s'"), model, "0", args.seconds)


def main() -> None:
    measurements = {function.__name__: function for function in (detections, video, track, inspection, still, overload)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=lambda path: Path(path).resolve(), required=True)
    parser.add_argument("--efctl", type=os.path.abspath, default="target/release/efctl")
    parser.add_argument("--mediamtx", default="mediamtx")
    parser.add_argument("--seconds", type=int, default=600, help="the duration of overload")
    parser.add_argument("measurement", nargs="*", help=", ".join(measurements))
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        for name in args.measurement or measurements:
            measurements[name](args)


if __name__ == "__main__":
    main()
