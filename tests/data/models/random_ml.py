"""Random operators of the domain ai.onnx.ml, over all their attributes.

Combinations that no exporter writes and for which onnxruntime contradicts the standard are left out, each with a comment.
"""

from typing import Any

import numpy as np
from builder import ROWS, Case, Correction, GraphBuilder
from onnx import numpy_helper

MODES = ["BRANCH_LEQ", "BRANCH_LT", "BRANCH_GTE", "BRANCH_GT", "BRANCH_EQ", "BRANCH_NEQ"]
# In the order of their numbers in the operator TreeEnsemble.
TRANSFORMS = ["NONE", "SOFTMAX", "LOGISTIC", "SOFTMAX_ZERO", "PROBIT"]
FEATURES = 3


def most_probable(classes: np.ndarray) -> Correction:
    """onnxruntime's label of a binary tree classifier is wrong if all leaves are positive, or both classes have weights."""
    return lambda outputs: [classes[outputs[1].argmax(axis=1)][:, None], outputs[1]]


def without_zero_division(post: str) -> Correction:
    """SOFTMAX_ZERO keeps a score of zero. If all scores are zero, onnxruntime divides by zero instead."""
    return lambda outputs: [*outputs[:-1], np.nan_to_num(outputs[-1]) if post == "SOFTMAX_ZERO" else outputs[-1]]


def labels(g: GraphBuilder, count: int, integers: str) -> tuple[np.ndarray, dict[str, Any]]:
    numbers = g.rng.permutation(20)[:count] - 5
    strings = np.array([f"class {number}" for number in numbers], object)
    return g.pick((numbers, {integers: numbers.tolist()}), (strings, {"classlabels_strings": strings.tolist()}))


def transform(g: GraphBuilder, scores: int) -> str:
    """onnxruntime ignores LOGISTIC on a regressor's single score."""
    return g.pick(*(name for name in TRANSFORMS if scores > 1 or name != "LOGISTIC"))


def thresholds_and_rows(g: GraphBuilder, count: int, dtype: str) -> tuple[np.ndarray, np.ndarray]:
    """Few distinct values, so that they often are equal. 64-bit values may differ by less than 32 bits can show."""

    def draw(*shape: int) -> np.ndarray:
        return (g.rng.integers(-2, 3, shape) / 2 + g.rng.integers(-1, 2, shape) * (dtype == "f8") * 1e-12).astype(dtype)

    rows = draw(ROWS, FEATURES)
    rows[1, 0], rows[2, 1] = np.inf, -np.inf
    return draw(count), g.with_gaps(rows) if g.pick(True, False) else rows


def shape_of_tree(g: GraphBuilder) -> list[tuple[int, int] | None]:
    """The children of each node, or None for a leaf. Branches may share a child, as in a split on several categories."""
    nodes: list[tuple[int, int] | None] = []

    def grow(depth: int, shared: int | None) -> int:
        at = len(nodes)
        nodes.append(None)
        if at == 0 or shared is not None or (depth < 3 and g.rng.random() < 0.6):
            yes = grow(depth + 1, None) if shared is None else shared
            nodes[at] = yes, grow(depth + 1, yes if g.rng.random() < 0.2 else None)
        return at

    grow(0, None)
    return nodes


def trees(rng: np.random.Generator) -> Case:
    g = GraphBuilder(rng)
    kind, dtype = g.pick("regressor", "one score", "classes"), g.pick("f4", "f4", "f8")
    scores = {"regressor": g.between(1, 3), "one score": 1, "classes": g.between(2, 4)}[kind]
    nodes = [(tree, at, children) for tree in range(g.between(1, 3)) for at, children in enumerate(shape_of_tree(g))]
    thresholds, x = thresholds_and_rows(g, len(nodes), dtype)
    # onnxruntime supports a shared child only in a chain of tests of one feature for equality with a category.
    modes, features, missing = [], [], []
    allowed = g.pick(MODES, MODES[:4], [g.pick(*MODES)])
    for number, (tree, _, children) in enumerate(nodes):
        chain = [at for at, it in enumerate(nodes) if children and it[2] and (it[0], it[2][0]) == (tree, children[0])]
        modes.append("LEAF" if not children else "BRANCH_EQ" if len(chain) > 1 else g.pick(*allowed))
        is_continued = len(chain) > 1 and chain[0] < number
        features.append(features[chain[0]] if is_continued else g.between(0, FEATURES - 1))
        missing.append(missing[chain[0]] if is_continued else g.between(0, 1))
    # A classifier's leaves have a weight for each class; a regressor's may omit targets.
    leaves = [(tree, at, score) for tree, at, children in nodes if not children for score in range(scores)]
    is_sparse = kind == "regressor" and g.pick(True, False)
    leaves = [leaf for leaf in leaves if not is_sparse or leaf[2] == 0 or g.rng.random() < 0.8]
    weights = g.numbers(len(leaves), dtype=dtype)
    weights = g.pick(weights, abs(weights) / 8)
    # With two classes, onnxruntime derives one class's score from the other's if there are base values. It also
    # drops the base value of a target for which a row reaches no weight.
    base = None if is_sparse or (kind, scores) == ("classes", 2) else g.pick(None, g.numbers(scores, dtype=dtype) / 4)
    prefix = "target" if kind == "regressor" else "class"
    attributes: dict[str, Any] = {
        "nodes_treeids": [tree for tree, _, _ in nodes],
        "nodes_nodeids": [at for _, at, _ in nodes],
        "nodes_truenodeids": [children[0] if children else 0 for _, _, children in nodes],
        "nodes_falsenodeids": [children[1] if children else 0 for _, _, children in nodes],
        "nodes_featureids": features,
        "nodes_modes": modes,
        "nodes_missing_value_tracks_true": g.pick(None, missing),
        **{f"{prefix}_{name}": [leaf[at] for leaf in leaves] for at, name in enumerate(["treeids", "nodeids", "ids"])},
    }
    for name, values in {"nodes_values": thresholds, f"{prefix}_weights": weights, "base_values": base}.items():
        if values is not None:
            attributes |= {f"{name}_as_tensor": numpy_helper.from_array(values)} if dtype == "f8" else {name: values.tolist()}
    if kind == "regressor":
        attributes |= {"aggregate_function": g.pick("SUM", "AVERAGE", "MIN", "MAX"), "post_transform": transform(g, scores)}
        correct = without_zero_division(attributes["post_transform"])
        return g.case(x, [g.node("TreeEnsembleRegressor", "x", n_targets=scores, **attributes)], correct)
    classes, named = labels(g, max(scores, 2), "classlabels_int64s")
    # onnxruntime leaves the second column undefined for PROBIT on one score.
    post = g.pick(*TRANSFORMS[: 4 if scores == 1 else 5])
    if scores == 2:
        post = g.pick("NONE", "SOFTMAX", "LOGISTIC")
    outputs = g.many("TreeEnsembleClassifier", ["x"], 2, post_transform=post, **attributes, **named)
    has_wrong_label = scores == 2 or (scores, post) == (1, "LOGISTIC")
    return g.case(x, outputs, most_probable(classes) if has_wrong_label else without_zero_division(post))


def indexed_trees(rng: np.random.Generator) -> Case:
    """The operator TreeEnsemble of ai.onnx.ml 5."""
    g = GraphBuilder(rng, ml_opset=5)
    dtype, targets = g.pick("f4", "f8"), g.between(1, 3)
    branches: list[list[int]] = []
    leaves: list[int] = []

    def grow(depth: int) -> list[int]:
        if depth > 0 and (depth == 3 or g.rng.random() < 0.4):
            leaves.append(g.between(0, targets - 1))
            return [len(leaves) - 1, 1]
        at = len(branches)
        branches.append([])
        branches[at] = grow(depth + 1) + grow(depth + 1)
        return [at, 0]

    roots = [grow(0)[0] for _ in range(g.between(1, 3))]
    thresholds, x = thresholds_and_rows(g, len(branches), dtype)
    modes = g.rng.integers(7, size=len(branches), dtype="u1")
    members = [it for _ in range(sum(modes == 6)) for it in [*g.rng.permutation(5)[: g.between(1, 3)], np.nan]]
    # onnxruntime truncates a value before it looks it up in a set, and swaps the numbers of SOFTMAX and LOGISTIC.
    x = abs(np.nan_to_num(x, nan=np.nan, posinf=4, neginf=3) * 2).round() if members else x
    post = g.pick("NONE", "SOFTMAX_ZERO", "PROBIT")
    names = ["truenodeids", "trueleafs", "falsenodeids", "falseleafs"]
    output = g.node(
        "TreeEnsemble",
        "x",
        tree_roots=roots,
        n_targets=targets,
        aggregate_function=g.between(0, 3),
        post_transform=TRANSFORMS.index(post),
        leaf_targetids=leaves,
        leaf_weights=numpy_helper.from_array(g.numbers(len(leaves), dtype=dtype)),
        membership_values=numpy_helper.from_array(np.array(members, dtype)) if members else None,
        nodes_modes=numpy_helper.from_array(modes),
        nodes_splits=numpy_helper.from_array(thresholds),
        nodes_featureids=g.rng.integers(FEATURES, size=len(branches)).tolist(),
        nodes_missing_value_tracks_true=g.rng.integers(2, size=len(branches)).tolist(),
        **{f"nodes_{name}": [branch[at] for branch in branches] for at, name in enumerate(names)},
    )
    return g.case(x, [output], without_zero_division(post))


def linear(rng: np.random.Generator) -> Case:
    g = GraphBuilder(rng)
    scores, x = g.between(1, 4), g.numbers(ROWS, FEATURES, dtype=g.pick("f4", "f4", "f8", "i8"))
    weights = {"coefficients": (g.numbers(scores * FEATURES) / 4).tolist(), "intercepts": g.numbers(scores).tolist()}
    if x.dtype == "f4" and g.pick(True, False):
        weights |= g.pick({}, {"intercepts": None})
        return g.case(x, [g.node("LinearRegressor", "x", targets=scores, post_transform=transform(g, scores), **weights)])
    weights |= labels(g, max(scores, 2), "classlabels_ints")[1]
    post = g.pick(*TRANSFORMS[: 4 if scores == 1 else 5])
    return g.case(x, g.many("LinearClassifier", ["x"], 2, post_transform=post, multi_class=g.between(0, 1), **weights))


def svm(rng: np.random.Generator) -> Case:
    g = GraphBuilder(rng)
    per_class = [g.between(1, 3) for _ in range(g.between(2, 4))]
    classes, count, x = len(per_class), sum(per_class), g.numbers(ROWS, FEATURES)
    pairs = classes * (classes - 1) // 2
    attributes: dict[str, Any] = {
        "kernel_type": g.pick("LINEAR", "POLY", "RBF", "SIGMOID"),
        "kernel_params": [g.pick(0.125, 0.25), g.pick(0.0, 0.5), g.pick(2.0, 3.0)],
        "support_vectors": g.numbers(count * FEATURES).tolist(),
    }

    def normal(count: int) -> list[float]:
        return g.rng.normal(size=count).round(3).tolist()

    if g.rng.random() < 0.4:
        attributes |= g.pick({"n_supports": count, "coefficients": normal(count)}, {"coefficients": normal(FEATURES)})
        return g.case(x, [g.node("SVMRegressor", "x", rho=normal(1), one_class=g.between(0, 1), **attributes)])
    attributes |= labels(g, classes, "classlabels_ints")[1] | g.pick({}, {"prob_a": normal(pairs), "prob_b": normal(pairs)})
    attributes |= {"coefficients": normal(count * (classes - 1)), "rho": normal(pairs), "vectors_per_class": per_class}
    return g.case(x, g.many("SVMClassifier", ["x"], 2, post_transform=g.pick(*TRANSFORMS[:3]), **attributes))


def encoders(rng: np.random.Generator) -> Case:
    g = GraphBuilder(rng, ml_opset=4)
    lists = {
        "int64": np.array([3, -1, 0, 7]),
        "float": np.array([0.5, np.nan, 0, -2], "f4"),
        "string": np.array(["a", "", "ü", "A"], object),
    }
    key, value, width = g.pick(*lists), g.pick(*lists), g.between(1, FEATURES)
    x = lists[key][g.rng.integers(4, size=(ROWS, width))]
    per_column = g.pick(1, width)
    tables = {f"keys_{key}s": lists[key][:3].tolist(), f"values_{value}s": lists[value][1:].tolist()}
    tables |= g.pick({}, {f"default_{value}": lists[value].tolist()[0]})
    tensors = {"keys_tensor": lists[key][:3], "values_tensor": lists[value][1:], "default_tensor": lists[value][:1]}
    choices: list[tuple[str, dict[str, Any]]] = [
        ("LabelEncoder", tables),
        ("LabelEncoder", {name: numpy_helper.from_array(values) for name, values in tensors.items()}),
    ]
    if key != "float":
        choices += [
            ("OneHotEncoder", {f"cats_{key}s": lists[key][:3].tolist()}),
            ("OneHotEncoder", {f"cats_{key}s": lists[key].tolist(), "zeros": 0}),
            ("CategoryMapper", {"cats_strings": ["a", "ü"], "cats_int64s": [0, 3], "default_int64": 9, "default_string": "?"}),
        ]
    if key != "string":
        imputed = g.numbers(per_column, dtype=lists[key].dtype.str).tolist()
        choices += [
            ("Imputer", {f"imputed_value_{key}s": imputed, f"replaced_value_{key}": g.pick(*lists[key].tolist())}),
            ("Scaler", {"offset": g.numbers(per_column).tolist(), "scale": g.numbers(per_column).tolist()}),
            ("Normalizer", {"norm": g.pick("MAX", "L1", "L2")}),
        ]
    op_type, attributes = g.pick(*choices)
    if key == "float" and g.rng.random() < 0.2:
        x, op_type, attributes = np.nan_to_num(x), "Binarizer", {"threshold": g.pick(0.0, 0.5, -1.0)}
    output = g.node(op_type, "x", **attributes)
    # A STRING column holds one value.
    if (op_type, key) == ("CategoryMapper", "int64") or (op_type, value) == ("LabelEncoder", "string"):
        output = g.node("ArrayFeatureExtractor", output, [width - 1])
    return g.case(x, [output])
