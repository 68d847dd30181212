"""Records onnxruntime's outputs for exported and random models. The worker's unit tests replay them in each engine.

    pip install onnx onnxruntime scikit-learn skl2onnx xgboost-cpu lightgbm onnxmltools pandas    # and Debian's zstd
    python tests/data/models/record.py tests/data/models/recorded.zst                                       # the committed recording
    python tests/data/models/record.py /tmp/long.zst --seed 2 --count 1000
    EDGEFLOW_MODEL_RECORDING=/tmp/long.zst make check CRATE=worker TEST=recorded FULL=1

The file is compressed with zstd. It holds two messages per case, each after its length in four little-endian bytes: the
model, and a GraphProto with the case's name, whose initializers are the inputs and then the expected outputs.
"""

import argparse
import os
import subprocess
import warnings
from collections.abc import Iterator

os.environ.update(ORT_DISABLE_TELEMETRY="1", OMP_NUM_THREADS="1")

import numpy as np
import onnx
import onnxruntime
import random_graphs
import random_ml
from builder import Case
from exports import exports
from onnx import helper, numpy_helper

FAMILIES = {
    "trees": random_ml.trees,
    "indexed-trees": random_ml.indexed_trees,
    "linear": random_ml.linear,
    "svm": random_ml.svm,
    "encoders": random_ml.encoders,
    "graph": random_graphs.graph,
    "dense": random_graphs.dense,
    "sequence": random_graphs.sequence,
}


def outputs(case: Case) -> list[np.ndarray]:
    """Scores each row alone, because a row's result must not depend on its batch."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads, options.log_severity_level = 1, 4
    options.graph_optimization_level = onnxruntime.GraphOptimizationLevel.ORT_DISABLE_ALL
    session = onnxruntime.InferenceSession(case.model.SerializeToString(), options)
    size = case.model.graph.input[0].type.tensor_type.shape.dim[0].dim_value or 1
    zipped = [node for node in case.model.graph.node if node.op_type == "ZipMap"]
    classes = helper.get_attribute_value(zipped[0].attribute[0]) if zipped else []
    keys = [key.decode() if isinstance(key, bytes) else key for key in classes]
    rows = []
    for row in range(len(next(iter(case.feeds.values())))):
        found = session.run(None, {name: values[[row] * size] for name, values in case.feeds.items()})
        found = [np.array([[it[0][key] for key in keys]], "f4") if isinstance(it, list) else it for it in found]
        rows.append([np.reshape(output, (size, -1))[0] for output in found])
    return case.correct([np.stack(output) for output in zip(*rows)])


def cases(seed: int, count: int) -> Iterator[tuple[str, Case]]:
    for name, model, feeds in exports(seed, rows=10):
        case = Case(model, feeds)
        if name.startswith("xgboost") and len(model.graph.output) == 2:
            case.correct = random_ml.most_probable(np.arange(4))
        yield f"export {name}", case
    for number in range(count):
        for at, (family, generate) in enumerate(FAMILIES.items()):
            yield f"{family} {seed}/{number}", generate(np.random.default_rng([seed, number, at]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=30, help="random models per family")
    args = parser.parse_args()
    warnings.filterwarnings("ignore")
    recording, recorded = bytearray(), 0
    for name, case in cases(args.seed, args.count):
        try:
            expected = outputs(case)
        except Exception as error:  # noqa: BLE001 (onnxruntime's errors have no common class)
            print(f"{name}: onnxruntime refuses it: {str(error)[-160:]!r}")
            continue
        inputs = [case.feeds[port.name] for port in case.model.graph.input]
        data = onnx.GraphProto(name=name, initializer=[numpy_helper.from_array(values) for values in inputs + expected])
        # Exporters give each graph a random name.
        case.model.graph.name = "model"
        for message in (case.model.SerializeToString(), data.SerializeToString()):
            recording += len(message).to_bytes(4, "little") + message
        recorded += 1
    subprocess.run(["zstd", "-q", "-f", "-15", "-o", args.file], input=bytes(recording), check=True)
    print(f"{recorded} cases, recorded with onnxruntime {onnxruntime.__version__}")


if __name__ == "__main__":
    main()
