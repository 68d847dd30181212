"""Random graphs of standard ONNX operators: small programs on tensors, and networks as PyTorch exports them."""

from collections.abc import Callable
from typing import Any

import numpy as np
from builder import ROWS, Case, Correction, GraphBuilder
from onnx import TensorProto

ACTIVATIONS = ["Relu", "Sigmoid", "Tanh", "LeakyRelu", "Elu", "Selu", "Softplus", "Softsign", "HardSigmoid", "Erf"]
REDUCTIONS = ["Sum", "Mean", "Prod", "Max", "Min", "SumSquare", "L1", "L2", "LogSumExp"]

# The name of a tensor, and its shape without the row axis.
Value = tuple[str, list[int]]


def activation(g: GraphBuilder, x: str) -> str:
    name = g.pick(*ACTIVATIONS, *(["HardSwish", "Mish", "Gelu"] if g.opset >= 20 else []))
    attributes = {
        "LeakyRelu": {"alpha": 0.25},
        "Elu": {"alpha": 0.5},
        "Selu": {"alpha": 1.5, "gamma": 0.75},
        "HardSigmoid": {"alpha": 0.25, "beta": 0.375},
        "Gelu": {"approximate": "tanh"},
    }
    return g.node(name, x, **g.pick({}, attributes.get(name, {})))


def axis_of(g: GraphBuilder, shape: list[int]) -> tuple[int, int]:
    """An axis other than that of the rows: as the node names it, and as an index into `shape`."""
    at = g.between(0, len(shape) - 1)
    return g.pick(at + 1, at - len(shape)), at


def with_axes(g: GraphBuilder, op_type: str, x: str, axes: list[int], input_since: int, **attributes: Any) -> str:
    return g.node(op_type, x, axes, **attributes) if g.opset >= input_since else g.node(op_type, x, axes=axes, **attributes)


def rearrange(g: GraphBuilder, x: str, shape: list[int], dtype: str) -> Value:
    """A step that only moves values."""
    (axis, at), size = axis_of(g, shape), int(np.prod(shape))

    def resized(length: int) -> list[int]:
        return [*shape[:at], length, *shape[at + 1 :]]

    indexes = g.rng.integers(-shape[at], shape[at], g.between(1, 3))
    start, end, step = g.between(-5, 5), g.pick(g.between(-5, 5), 2**63 - 1, -(2**63)), g.pick(1, 1, 2, -1, -2)
    sliced, order = len(range(shape[at])[start:end:step]), g.rng.permutation(len(shape)).tolist()
    steps: list[Callable[[], Value]] = [
        lambda: (g.node("Flatten", x, axis=g.pick(None, -len(shape))), [size]),
        lambda: (g.node("Reshape", x, g.pick([0, -1, shape[0]], [-1, size // shape[0], shape[0]])), [size // shape[0], shape[0]]),
        lambda: (g.node("Transpose", x, perm=[0] + [it + 1 for it in order]), [shape[it] for it in order]),
        lambda: (g.node("Gather", x, indexes, axis=axis), resized(len(indexes))),
        lambda: (g.node("Concat", x, g.node("Neg", x), axis=axis), resized(2 * shape[at])),
        lambda: (with_axes(g, "Squeeze", with_axes(g, "Unsqueeze", x, [1, -1], 13), [-1], 13), [1, *shape]),
        lambda: (g.node("Expand", with_axes(g, "Unsqueeze", x, [-1], 13), [2]), [*shape, 2]),
        lambda: (g.node("Add", x, g.node("Cast", g.node("ConstantOfShape", g.node("Shape", x)), to=element(dtype))), shape),
    ]
    if sliced and start >= -shape[at]:
        steps += [lambda: (g.node("Slice", x, [start], [end], [axis], [step]), resized(sliced))] * 2
    if shape[at] > 1:
        parts = [1, shape[at] - 1]
        inputs, attribute = ([x, parts], None) if g.opset >= 13 else ([x], parts)
        steps.append(lambda: (g.many("Split", inputs, 2, axis=axis, split=attribute)[1], resized(parts[1])))
    return g.pick(*steps)()


def element(dtype: str) -> int:
    return TensorProto.FLOAT if dtype == "f4" else TensorProto.DOUBLE


def decide(g: GraphBuilder, x: str, shape: list[int], dtype: str) -> Value:
    """A step that is not continuous, so its input must be exact."""
    axis, at = axis_of(g, shape)
    k, other = g.between(1, shape[at]), g.numbers(*g.pick([], shape[-1:]), dtype=dtype)
    comparisons = ["Less", "Greater", "Equal", *(["LessOrEqual", "GreaterOrEqual"] if g.opset >= 12 else [])]
    last = {"select_last_index": g.between(0, 1)} if g.opset >= 12 else {}

    def numbers(name: str) -> str:
        return g.node("Cast", name, to=element(dtype))

    def compare() -> str:
        return g.node(g.pick(*comparisons), x, other)

    def resized(length: int) -> list[int]:
        return [*shape[:at], length, *shape[at + 1 :]]

    def top() -> list[str]:
        return g.many("TopK", [x, [k]], 2, axis=axis, largest=g.between(0, 1))

    steps: list[Callable[[], Value]] = [
        lambda: (g.node(g.pick("Floor", "Ceil", "Round", "Sign"), x), shape),
        lambda: (numbers(g.node("Cast", x, to=g.pick(TensorProto.INT64, TensorProto.INT32, TensorProto.BOOL))), shape),
        lambda: (g.node("Where", compare(), x, other), shape),
        lambda: (numbers(g.node(g.pick("And", "Or", "Xor"), compare(), g.node("Not", compare()))), shape),
        lambda: (numbers(g.node(g.pick("ArgMax", "ArgMin"), x, axis=axis, **last)), resized(1)),
        lambda: (numbers(g.pick(*top())), resized(k)),
        lambda: (g.node("GatherElements", x, top()[1], axis=axis), resized(k)),
    ]
    return g.pick(*steps)()


def compute(g: GraphBuilder, x: str, shape: list[int], dtype: str) -> Value:
    """A continuous step."""
    axis, at = axis_of(g, shape)
    other, width = g.numbers(*g.pick([], [1], shape[-1:], shape, [1, *shape]), dtype=dtype), g.between(1, 3)
    reduction, keeps = g.pick(*REDUCTIONS), len(shape) == 1 or g.pick(True, False)
    one, half = np.array(1, dtype), np.array(0.5, dtype)

    def positive() -> str:
        return g.node("Add", g.node("Abs", x), half)

    def reduced() -> Value:
        name = with_axes(g, f"Reduce{reduction}", x, [axis], 13 if reduction == "Sum" else 18, keepdims=int(keeps))
        return name, [*shape[:at], *[1] * keeps, *shape[at + 1 :]]

    steps: list[Callable[[], Value]] = [
        lambda: (g.node(g.pick("Add", "Sub", "Mul", "Max", "Min", "Sum"), *g.pick((x, other), (other, x))), shape),
        lambda: (g.node("Div", other, positive()), shape),
        lambda: (g.node(g.pick("Log", "Sqrt", "Reciprocal"), positive()), shape),
        lambda: (g.node("Pow", positive(), g.pick(half, -one, one + one)), shape),
        lambda: (g.node("Exp", g.node("Neg", positive())), shape),
        lambda: (g.node(g.pick("Softmax", "LogSoftmax"), x, axis=g.pick(None, axis)), shape),
        lambda: (g.node("CumSum", x, np.array(axis), exclusive=g.between(0, 1), reverse=g.between(0, 1)), shape),
        lambda: (g.node("LpNormalization", positive(), axis=axis, p=g.between(1, 2)), shape),
        lambda: (g.node("MatMul", x, g.numbers(shape[-1], width, dtype=dtype)), [*shape[:-1], width]),
        reduced,
        reduced,
    ]
    if dtype == "f4":
        steps += [
            lambda: (activation(g, x), shape),
            lambda: (g.node("Clip", x, g.pick("", -half), one), shape),
            lambda: (g.node("Mean", x, positive(), x), shape),
            lambda: (g.node("PRelu", x, g.numbers(shape[-1])), shape),
        ]
    return g.pick(*steps)()


def graph(rng: np.random.Generator) -> Case:
    g = GraphBuilder(rng)
    g.opset, dtype = g.pick(11, 13, 18, 21), g.pick("f4", "f4", "f8")
    shape = [g.between(1, 4) for _ in range(g.between(1, 2))]
    x, name = g.numbers(ROWS, *shape, dtype=dtype), "x"
    for step in [rearrange, decide, rearrange, compute, compute]:
        if g.rng.random() < 0.6:
            name, shape = step(g, name, shape, dtype)
    # Some graphs mix the rows of their batch.
    if g.rng.random() < 0.1:
        name = g.node("Add", name, with_axes(g, "ReduceSum", name, [0], 13))
    return g.case(x, [g.node("Identity", name)])


def layer(g: GraphBuilder, x: str, inputs: int, outputs: int) -> str:
    weights, bias = g.numbers(inputs, outputs) / 2, g.numbers(*g.pick([outputs], [1, outputs], []))
    steps: list[Callable[[], str]] = [
        lambda: g.node("Add", g.node("MatMul", x, weights), bias),
        lambda: g.node("Gemm", x, weights.T.copy(), bias, transB=1),
        lambda: g.node("Gemm", x, weights, *g.pick([], [bias]), **g.pick({}, {"alpha": 0.5, "beta": 2.0})),
    ]
    return g.pick(*steps)()


def nan_rows(x: np.ndarray) -> Correction:
    """A NaN in a row makes a network's outputs NaN, as in PyTorch. onnxruntime loses it in some operators."""
    has_nan = np.isnan(x.reshape(len(x), -1)).any(axis=1, keepdims=True)
    return lambda outputs: [np.where(has_nan, np.float32("nan"), output) for output in outputs]


def dense(rng: np.random.Generator) -> Case:
    g = GraphBuilder(rng, opset=20)
    width, batch = g.between(1, 5), g.pick(None, None, 1, 4)
    x, name = g.with_gaps(g.numbers(ROWS, width)), "x"
    for op_type in g.pick([], ["Sub", "Mul"], ["Div"]):
        name = g.node(op_type, name, abs(g.numbers(width)) + 1)
    for _ in range(g.between(1, 3)):
        inputs, width = width, g.between(3, 9)
        name, parameters = layer(g, name, inputs, width), [g.numbers(width) for _ in range(3)]
        normalization = g.pick(None, None, None, "batch", "layer", "dropout", "residual")
        if normalization == "batch":
            name = g.node("BatchNormalization", name, *parameters, abs(g.numbers(width)) + 1, epsilon=g.pick(None, 0.125))
        elif normalization == "layer":
            name = g.node("LayerNormalization", name, *parameters[: g.between(1, 2)], epsilon=0.125)
        elif normalization == "dropout":
            name = g.node("Dropout", name)
        elif normalization == "residual":
            name = g.node("Add", name, layer(g, name, width, width))
        name = g.pick(lambda it: g.node(g.pick(*ACTIVATIONS[:3]), it), lambda it: activation(g, it))(name)
    outputs = g.between(1, 3)
    name = layer(g, name, width, outputs)
    name = g.node(g.pick("Identity", "Sigmoid", "Tanh", "Softmax" if outputs > 1 else "Relu"), name)
    # An export with a fixed batch has its size in the graph.
    if batch:
        name = g.node("Reshape", name, [batch, -1])
    return g.case(x, [g.node("Squeeze", name) if outputs == 1 and g.pick(True, False) else name], nan_rows(x), batch)


def sequence(rng: np.random.Generator) -> Case:
    """Convolutional, recurrent and dynamically quantized networks, which need tract."""
    g = GraphBuilder(rng, opset=20)
    kind, steps, channels, hidden = g.pick("Conv", "LSTM", "GRU", "RNN", "quantized"), 4, 2, 3
    x, batch = g.with_gaps(g.numbers(ROWS, steps, channels)), g.pick(None, 1, 4)
    if kind == "Conv":
        name = g.node("Conv", g.node("Transpose", "x", perm=[0, 2, 1]), g.numbers(hidden, channels, 3), pads=[1, 1])
        pools: list[Callable[[str], str]] = [
            lambda it: g.node(g.pick("MaxPool", "AveragePool"), it, kernel_shape=[steps]),
            lambda it: g.node(g.pick("GlobalMaxPool", "GlobalAveragePool"), it),
            lambda it: g.node(g.pick("ReduceMax", "ReduceMin"), it, [2]),
        ]
        name = g.node("Flatten", g.pick(*pools)(activation(g, name)))
    elif kind == "quantized":
        # Values that are not on a grid, so that none is rounded from exactly between two integers.
        x = g.with_gaps(g.rng.normal(size=x.shape).astype("f4"))
        integers, scale, zero = g.many("DynamicQuantizeLinear", [g.node("Flatten", "x")], 3)
        weights = g.rng.integers(-60, 60, (steps * channels, hidden), dtype="i1")
        name = g.node("Cast", g.node("MatMulInteger", integers, weights, zero, np.int8(0)), to=TensorProto.FLOAT)
        name = g.node("Mul", name, g.node("Mul", scale, np.float32(0.01)))
    else:
        gates = {"LSTM": 4, "GRU": 3, "RNN": 1}[kind] * hidden
        weights = [g.numbers(1, gates, channels), g.numbers(1, gates, hidden) / 2, g.numbers(1, 2 * gates)]
        attributes = {"linear_before_reset": g.between(0, 1)} if kind == "GRU" else {}
        every, last = g.many(kind, [g.node("Transpose", "x", perm=[1, 0, 2]), *weights], 2, hidden_size=hidden, **attributes)
        name = g.node("Squeeze", g.node("Gather", every, np.array(-1)) if g.pick(True, False) else last, [0])
    return g.case(x, [g.node("Sigmoid", layer(g, name, hidden, 1))], nan_rows(x), batch)
