"""Checks models on a device against the same jobs on the CPU, and under faults.

    python3 tests/references/devices.py --data DIR --efctl FILE [--device cuda] [--images N] [CHECK ...]

Needs the Python packages onnx and pillow, and EDGEFLOW_ONNXRUNTIME as in the manual. DIR has models/yolox_nano.onnx and images/.
With `--device openvino`, any x86 machine will do. Two checks are for NVIDIA's GPUs: `halves` needs the package onnxruntime-gpu,
and `full_memory` needs torch, with which it fills the GPU for some seconds.
"""

import argparse
import json
import os
import random
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path

import numpy
import onnx
import onnx.parser
from PIL import Image

os.environ["ORT_DISABLE_TELEMETRY"] = "1"
DETECTOR = "models/yolox_nano.onnx"
NO_RESTART = "SET 'restart-strategy.type' = 'none';"
SCORED = "ML_PREDICT(TABLE images, MODEL m, DESCRIPTOR(image))"


def start_job(args, sql, *flags):
    Path("job.sql").write_text(sql)
    command = [args.efctl, "run", "job.sql", "--quiet", *(flags if "--state-dir" in flags else ("-o", "json", *flags))]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def run_job(args, sql, *flags):
    process = start_job(args, NO_RESTART + sql, *flags)
    output, errors = process.communicate(timeout=120)
    assert process.returncode == 0, (process.returncode, errors)
    return [json.loads(line) for line in output.splitlines()]


def declare_images(path):
    return f"""CREATE TABLE images (image BYTES, name STRING METADATA FROM 'file.name')
        WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'image');"""


def declare_model(path, device, outputs="level FLOAT", preset="'imagenet'"):
    return f"""CREATE MODEL m INPUT (image BYTES) OUTPUT ({outputs})
        WITH ('provider' = 'onnx', 'path' = '{path}', 'preset' = {preset}, 'device' = '{device}');"""


def export(path, graph, **constants):
    model = onnx.parser.parse_model(f'<ir_version: 8, opset_import: ["": 13]> graph {graph}')
    for name, values in constants.items():
        model.graph.initializer.append(onnx.numpy_helper.from_array(numpy.asarray(values, numpy.float32), name))
    onnx.save(model, path)
    return path


def export_red_level(offset):
    """Gives the red of a plain image plus `offset`, so that each row shows which image and version it came from."""
    graph = """(float[N, 3, 32, 32] x) => (float[N, 1] y) {
        red = Conv(x, weights, bias) mean = GlobalAveragePool(red) y = Flatten(mean) }"""
    return export(f"level-{offset}.onnx", graph, weights=[[[[0.229 * 255]], [[0]], [[0]]]], bias=[0.485 * 255 + offset])


def write_plain_images(count):
    directory = Path(f"plain-{count}")
    if not directory.exists():
        directory.mkdir()
        for level in range(256):
            Image.new("RGB", (320, 240), (level, 0, 255)).save(directory / f"{level}.png")
        for number in range(256, count):
            os.link(directory / f"{number % 256}.png", directory / f"{number}.png")
    return directory


def read_published(directory):
    files = [path for path in Path(directory).glob("*") if not path.name.startswith(".")]
    return [json.loads(line) for path in files for line in path.read_text().splitlines()]


def wait_for_rows(process, directory, count):
    while sum(path.read_bytes().count(b"\n") for path in Path(directory).glob("[!.]*")) < count:
        assert process.poll() is None, process.communicate()
        time.sleep(0.02)


def assert_levels(rows, count, offset=lambda row: 0):
    assert Counter(row["name"] for row in rows) == Counter(f"{number}.png" for number in range(count)), len(rows)
    for row in rows:
        assert abs(row["level"] - offset(row) - int(row["name"].removesuffix(".png")) % 256) < 0.1, row


def compare_detections(args, path, tiles, tolerance):
    def detect(path, device):
        model = declare_model(path, device, "objects DETECTIONS", f"'yolox', 'image.tiles' = '{tiles}'")
        rows = run_job(args, f"{declare_images(args.data / 'images')} {model} SELECT name, objects FROM {SCORED};")
        return {row["name"]: row["objects"] for row in rows}

    def measure_distance(one, other):
        return max(abs(one[key] - other[key]) for key in ("score", "x1", "y1", "x2", "y2")) + (one["label"] != other["label"])

    on_cpu, on_device = detect(args.data / DETECTOR, "cpu"), detect(path, args.device)
    assert on_cpu.keys() == on_device.keys()
    distances = [
        min(measure_distance(one, other) for other in others[name])
        for ones, others in ((on_cpu, on_device), (on_device, on_cpu))
        for name, objects in ones.items()
        for one in objects
        if one["score"] > 0.25
    ]
    print(f"{path.name}, tiles {tiles}: {len(distances) // 2} objects differ by at most {max(distances):.1e}")
    assert max(distances) < tolerance


def detections(args):
    """YOLOX-Nano in 32 bits, with and without tiles."""
    for tiles in ("1x1", "3x2"):
        compare_detections(args, args.data / DETECTOR, tiles, 1e-4)


def halves(args):
    from onnxruntime.transformers.float16 import convert_float_to_float16

    onnx.save(convert_float_to_float16(onnx.load(args.data / DETECTOR)), "halves.onnx")
    compare_detections(args, Path("halves.onnx"), "1x1", 0.02)


def numbers(args):
    """A network of numbers agrees with the CPU to 32 bits, and only a row with a NULL input gets NULL."""
    weights = numpy.random.default_rng(1).normal
    graph = "(float[N, 2] x) => (float[N, 1] y) { h = MatMul(x, first) r = Relu(h) y = MatMul(r, second) }"
    export("numbers.onnx", graph, first=weights(size=(2, 256)), second=weights(size=(256, 1)) / 256)
    Path("numbers.csv").write_text("".join(f"{number / 100},{number % 7 or ''}\n" for number in range(5000)))

    def score(device):
        sql = f"""CREATE TABLE t (a FLOAT, b FLOAT) WITH ('connector' = 'filesystem', 'path' = 'numbers.csv', 'format' = 'csv');
            CREATE MODEL m INPUT (a FLOAT, b FLOAT) OUTPUT (y FLOAT)
            WITH ('provider' = 'onnx', 'path' = 'numbers.onnx', 'device' = '{device}');
            SELECT y FROM ML_PREDICT(TABLE t, MODEL m, DESCRIPTOR(a, b));"""
        return [row["y"] for row in run_job(args, sql, "-p", "1")]

    on_cpu, on_device = score("cpu"), score(args.device)
    assert [value is None for value in on_device] == [number % 7 == 0 for number in range(5000)]
    distance = max(abs(one - other) for one, other in zip(on_cpu, on_device, strict=True) if one is not None)
    print(f"numbers differ by at most {distance:.1e}")
    assert distance < 1e-4


def full_memory(args):
    """With less and less free memory, a job gives all its rows or fails. It never gives NULL."""
    import torch

    sql = f"""{NO_RESTART} {declare_images(write_plain_images(1024))} {declare_model(export_red_level(0), args.device)}
        SELECT name, level FROM {SCORED};"""
    codes = []
    for free_mb in (1500, 900, 700, 600, 100):
        filler = torch.empty(torch.cuda.mem_get_info()[0] - (free_mb << 20), dtype=torch.uint8, device="cuda")
        process = start_job(args, sql)
        output, errors = process.communicate(timeout=120)
        del filler
        torch.cuda.empty_cache()

        rows = [json.loads(line) for line in output.splitlines()]
        print(f"{free_mb} MiB free: exit code {process.returncode}, {len(rows)} rows; {errors.strip()[:400]}")
        assert process.returncode >= 0 and all(row["level"] is not None for row in rows)
        if process.returncode == 0:
            assert_levels(rows, 1024)
        codes.append(process.returncode)
    assert codes[0] == 0 and codes[-1] != 0


def declare_copy(count, directory, columns):
    return f"""SET 'execution.checkpointing.interval' = '100 ms'; {declare_images(write_plain_images(count))}
        CREATE TABLE o WITH ('connector' = 'filesystem', 'path' = '{directory}', 'format' = 'json')
        AS SELECT {columns} FROM {SCORED};"""


def kills(args):
    """Each image gives one row, with its own result, across five kills."""
    sql = declare_model(export_red_level(0), args.device) + declare_copy(args.images, "killed", "name, level")
    choices = random.Random(1)
    for kill in range(1, 6):
        with start_job(args, sql, "--state-dir", "killed-state", "-p", "3") as process:
            wait_for_rows(process, "killed", kill * args.images // 10)
            time.sleep(choices.random() / 10)
            assert process.poll() is None
            process.kill()

    run_job(args, sql, "--state-dir", "killed-state", "-p", "3")
    assert_levels(read_published("killed"), args.images)
    print(f"{args.images} images gave as many right rows across five kills")


def switch(args):
    """A promotion takes effect at a barrier, while images are in flight."""
    registry = [args.efctl, "model", "--registry", "models"]
    for offset in (1000, 2000):
        subprocess.run([*registry, "register", "m", export_red_level(offset), "--preset", "imagenet"], check=True)

    model = f"""CREATE MODEL m INPUT (image BYTES) OUTPUT (level FLOAT, version BIGINT METADATA)
        WITH ('provider' = 'registry', 'device' = '{args.device}');"""
    sql = NO_RESTART + model + declare_copy(args.images, "switched", "name, level, version")
    with start_job(args, sql, "--state-dir", "switched-state", "--registry", "models", "-p", "1") as process:
        wait_for_rows(process, "switched", 1)
        subprocess.run([*registry, "promote", "m", "2"], check=True)
        _, errors = process.communicate(timeout=120)
        assert process.returncode == 0, errors

    rows = read_published("switched")
    assert_levels(rows, args.images, lambda row: 1000 * row["version"])
    for path in Path("switched").glob("[!.]*"):
        assert len({json.loads(line)["version"] for line in path.read_text().splitlines()}) == 1, "a checkpoint has one version"
    versions = Counter(row["version"] for row in rows)
    print(f"rows by version: {dict(versions)}")
    assert len(versions) == 2


def main():
    checks = {function.__name__: function for function in (detections, numbers, kills, switch, halves, full_memory)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=lambda path: Path(path).resolve(), required=True)
    parser.add_argument("--efctl", type=os.path.abspath, required=True)
    parser.add_argument("--device", default="cuda")
    parser.add_argument("--images", type=int, default=60_000, help="enough for some seconds of work")
    parser.add_argument("check", nargs="*", help=", ".join(checks))
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        for name in args.check or checks:
            checks[name](args)


if __name__ == "__main__":
    main()
