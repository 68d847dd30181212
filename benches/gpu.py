"""Measures ResNet-50 in 16 bits on an NVIDIA GPU, each figure beside its reference.

    python3 benches/gpu.py --data DIR --weights FILE [--efctl FILE] [MEASUREMENT ...]

Needs the Python packages torch, torchvision, onnx, pillow and onnxruntime-gpu, and EDGEFLOW_ONNXRUNTIME as in the manual. DIR has
the photos images/full_hd.jpg and bricks/*/*. FILE has the weights of timm/resnet50.a1_in1k, as safetensors.
"""

import argparse
import http.client
import importlib
import json
import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from plant_floor import free_port, is_listening, running, until

os.environ["ORT_DISABLE_TELEMETRY"] = "1"
numpy, torch, torchvision, onnxruntime, Image, safetensors = (
    importlib.import_module(name) for name in ("numpy", "torch", "torchvision", "onnxruntime", "PIL.Image", "safetensors.torch")
)

DISTINCT_IMAGES = 512
TORCH_BATCH = 128
MODEL = """CREATE MODEL classes INPUT (image BYTES) OUTPUT (objects DETECTIONS) WITH ('provider' = 'onnx', 'path' = 'resnet50.onnx',
    'preset' = 'imagenet', 'device' = 'cuda', 'detect.min-score' = '0.001', 'detect.max' = '1');"""
SCORED = "ML_PREDICT(TABLE images, MODEL classes, DESCRIPTOR(image))"


def export_network(weights: Path) -> Any:
    network = torchvision.models.resnet50()
    network.load_state_dict(safetensors.load_file(weights))
    network = network.eval().half().cuda()
    sample = torch.zeros(2, 3, 224, 224).half().cuda()
    axes = {"x": {0: "n"}, "y": {0: "n"}}
    torch.onnx.export(network, (sample,), "resnet50.onnx", input_names=["x"], output_names=["y"], dynamic_axes=axes, dynamo=False)
    return network.to(memory_format=torch.channels_last)


def write_photos(data: Path, size: tuple[int, int], count: int) -> Path:
    """Random parts of the photos, as JPEG files of quality 90."""
    directory = Path(f"{size[0]}-{count}")
    if directory.exists():
        return directory
    directory.mkdir()
    choices = random.Random(1)
    bricks = sorted(data.glob("bricks/*/*"))
    for number in range(DISTINCT_IMAGES):
        photo = Image.open(choices.choice(bricks) if number % 2 else data / "images/full_hd.jpg").convert("RGB")
        left, top = (choices.random() * side / 2 for side in photo.size)
        part = (left, top, left + photo.width / 2, top + photo.height / 2)
        photo.resize(size, box=part).save(directory / f"{number}.jpg", quality=90)
    for number in range(DISTINCT_IMAGES, count):
        os.link(directory / f"{number % DISTINCT_IMAGES}.jpg", directory / f"{number}.jpg")
    return directory


def write_job(args: argparse.Namespace, photos: Path, parallelism: int = 1) -> list[str]:
    Path("job.sql").write_text(f"""CREATE TABLE images (image BYTES, name STRING METADATA FROM 'file.name')
        WITH ('connector' = 'filesystem', 'path' = '{photos}', 'format' = 'image'); {MODEL}
        SELECT name, objects[1].label AS label FROM {SCORED};""")
    return [args.efctl, "run", "job.sql", "--quiet", "-o", "json", "-p", str(parallelism)]


def classify_with_edgeflow(args: argparse.Namespace, photos: Path) -> tuple[float, dict[str, int]]:
    """The images per second from the first row to the last, and the class of each file."""
    with subprocess.Popen(write_job(args, photos), stdout=subprocess.PIPE) as process:
        assert process.stdout
        lines = [process.stdout.readline()]
        started = time.perf_counter()
        lines += process.stdout.readlines()
        seconds = time.perf_counter() - started
    assert process.returncode == 0
    return len(lines) / seconds, {row["name"]: int(row["label"]) for row in map(json.loads, lines)}


def classify_with_torch(network: Any, photos: Path) -> tuple[float, dict[str, int]]:
    """A thread reads ahead; nvJPEG decodes each batch, and the GPU scales it as one tensor."""
    paths = sorted(photos.iterdir())
    batches = [paths[at : at + TORCH_BATCH] for at in range(0, len(paths), TORCH_BATCH)]
    mean, std = (torch.tensor(values).cuda().view(1, 3, 1, 1) * 255 for values in ([0.485, 0.456, 0.406], [0.229, 0.224, 0.225]))
    resize = torchvision.transforms.functional
    classes = []
    with ThreadPoolExecutor(1) as reader, torch.inference_mode():
        for files in reader.map(lambda batch: [torchvision.io.read_file(str(path)) for path in batch], batches):
            images = torch.stack(torchvision.io.decode_jpeg(files, device="cuda")).float()
            images = resize.center_crop(resize.resize(images, 256, antialias=True), 224)
            classes.append(network(((images - mean) / std).half().contiguous(memory_format=torch.channels_last)).argmax(1))
            if len(classes) == 1:
                torch.cuda.synchronize()
                started = time.perf_counter()
    found = torch.cat(classes).tolist()
    return len(paths) / (time.perf_counter() - started), {path.name: label for path, label in zip(paths, found, strict=True)}


def throughput(args: argparse.Namespace) -> None:
    for size, count in (((500, 375), 25_600), ((1280, 720), 7_680)):
        photos = write_photos(args.data, size, count)
        rounds = [(classify_with_edgeflow(args, photos), classify_with_torch(args.network, photos)) for _ in range(args.rounds)]
        ours, theirs = (statistics.median(pair[side][0] for pair in rounds) for side in (0, 1))
        (_, our_classes), (_, their_classes) = rounds[0]
        assert our_classes.keys() == their_classes.keys()
        same = statistics.mean(label == their_classes[name] for name, label in our_classes.items())
        print(f"{size}: {ours:.0f} images/s, PyTorch {theirs:.0f}, ratio {ours / theirs:.2f}; the same class for {same:.1%}")


def memory(args: argparse.Namespace) -> None:
    photos = write_photos(args.data, (500, 375), 25_600)
    for parallelism in (1, 16):
        free = least = torch.cuda.mem_get_info()[0]
        with running(write_job(args, photos, parallelism)) as process:
            while process.poll() is None:
                least = min(least, torch.cuda.mem_get_info()[0])
                time.sleep(0.05)
        assert process.returncode == 0
        print(f"parallelism {parallelism}: {(free - least) >> 20} MiB of GPU memory")


def measure_milliseconds(call: Callable[[], object]) -> float:
    """The median of calls that come as a camera's frames do."""
    times = []
    for _ in range(100):
        time.sleep(0.033)
        started = time.perf_counter()
        call()
        times.append(time.perf_counter() - started)
    return 1000 * statistics.median(times)


def post_frame(connection: http.client.HTTPConnection, frame: bytes, process: subprocess.Popen[bytes]) -> None:
    connection.request("POST", "/", frame)
    connection.getresponse().read()
    assert process.stdout and process.stdout.readline()


def latency(args: argparse.Namespace) -> None:
    """From a posted frame to its row, with and without the model."""
    Image.open(args.data / "images/full_hd.jpg").resize((640, 360)).save("frame.ppm")
    times = []
    for query in (f"SELECT objects FROM {SCORED}", "SELECT IMAGE_WIDTH(image) FROM images"):
        port = free_port()
        Path("job.sql").write_text(f"""CREATE TABLE images (image BYTES)
            WITH ('connector' = 'http', 'listen' = '127.0.0.1:{port}', 'format' = 'image'); {MODEL} {query};""")
        command = [args.efctl, "run", "job.sql", "--quiet", "-o", "json", "-p", "1", "--state-dir", f"state-{port}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                until(partial(is_listening, port))
                connection = http.client.HTTPConnection("127.0.0.1", port)
                times.append(measure_milliseconds(partial(post_frame, connection, Path("frame.ppm").read_bytes(), process)))
            finally:
                process.kill()

    session = onnxruntime.InferenceSession("resnet50.onnx", providers=["CUDAExecutionProvider"])
    bare = measure_milliseconds(partial(session.run, None, {"x": numpy.zeros((1, 3, 224, 224), numpy.float16)}))
    print(f"one camera: {times[0]:.2f} ms, without the model {times[1]:.2f} ms, the bare call {bare:.2f} ms")


def main() -> None:
    measurements = {function.__name__: function for function in (throughput, memory, latency)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=lambda path: Path(path).resolve(), required=True)
    parser.add_argument("--weights", type=lambda path: Path(path).resolve(), required=True)
    parser.add_argument("--efctl", type=os.path.abspath, default="target/release/efctl")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("measurement", nargs="*", help=", ".join(measurements))
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        args.network = export_network(args.weights)
        for name in args.measurement or measurements:
            measurements[name](args)


if __name__ == "__main__":
    main()
