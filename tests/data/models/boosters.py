"""Records XGBoost and LightGBM model files with the predictions of the installed library, for the tests of the importers.

    python boosters.py record xgboost|lightgbm FOLDER [SEED [SIZE]]
    python boosters.py check EFCTL FOLDER

`record` writes FOLDER/LIBRARY-VERSION.jsonl.zst, with one case per line, and skips the cases that the version cannot train. SIZE
multiplies the numbers of trees, leaves and rows. Run it once for each version of a library. The recordings for CI are in
worker/models/src/model/import/testdata; with EDGEFLOW_BOOSTER_RECORDINGS=FOLDER, the unit tests read others.
`check` converts each recorded file with efctl, and runs the result in ONNX Runtime.

Needs the `zstd` command, pandas and scikit-learn; `check` needs onnx and onnxruntime.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

os.environ.update(OMP_NUM_THREADS="1", ORT_DISABLE_TELEMETRY="1")
warnings.filterwarnings("ignore")

import numpy as np
import pandas as pd

Case = dict[str, Any]
TRAINING_ROWS = 1200


class Data:
    """Simulated parts, with a target for each kind of objective. `value` and `label` are also the names of graph outputs."""

    def __init__(self, seed: int, size: int) -> None:
        self.rng, self.size = np.random.default_rng(seed), size
        rng, count = self.rng, TRAINING_ROWS + 24 * size
        z = rng.normal(size=(count, 3))
        codes = {name: rng.integers(n, size=count) for name, n in [("kind", 4), ("line", 40), ("grade", 3), ("city", 3)]}
        self.frame = pd.DataFrame({
            "torque": (40 + 10 * z[:, 0]).round(1),
            "value": np.where(rng.random(count) < 0.15, np.nan, z[:, 1].round(3)),
            "label": np.where(rng.random(count) < 0.3, 0, z[:, 2].round(2)),
            "seconds": 1.8e9 + rng.integers(1000, size=count),
            "kind": pd.Categorical.from_codes(codes["kind"], ["pump", 'a "fan"', "mill", "Pump"]),
            "line": pd.Categorical.from_codes(np.where(rng.random(count) < 0.1, -1, codes["line"]), range(100, 300, 5)),
            "serial": pd.Categorical.from_codes(codes["kind"], [2**40 + n for n in range(4)]),
            "grade": pd.Categorical.from_codes(codes["grade"], ["low", "mid", "high"], ordered=True),
            "city": pd.Categorical.from_codes(codes["city"], ["Köln", "Oslo", "東京"]),
            "code": codes["line"].astype(float),
        })  # fmt: skip
        risk = z[:, 0] + z[:, 1] * z[:, 2] + 2 * (self.frame.label == 0) + self.frame.value.isna() - 3
        risk += (self.frame.seconds > 1.8e9 + 400) + codes["kind"] % 2 + (codes["line"] % 3 == 0) + codes["grade"] / 2
        risk = (risk + codes["city"] % 2).to_numpy()
        self.targets = {
            "real": risk, "two": (risk > 0).astype(int), "three": np.digitize(risk, [-1, 1]), "positive": np.exp(risk / 3),
            "share": 1 / (1 + np.exp(-risk)), "reals": np.c_[risk, z[:, 0]], "flags": np.c_[risk > 0, z[:, 0] > 0].astype(int),
            "names": np.array(["ok", "heat", "wear"])[np.digitize(risk, [-1, 1])],
        }  # fmt: skip

    def features(self, columns: str, dtype: str) -> Any:
        frame = self.frame[columns.split()]
        return frame.astype({name: dtype for name in frame if frame[name].dtype == float})

    def probes(self, frame: Any, splits: list[tuple[int, float]]) -> Any:
        """The rows that were not trained on, then copies with a value at or next to a threshold, or with a special value."""
        rows = frame[TRAINING_ROWS:]
        numeric = [at for at, dtype in enumerate(rows.dtypes) if dtype.kind == "f"]
        splits = [(at, threshold) for at, threshold in splits if at in numeric and abs(threshold) < 1e30]
        changes = [(at, value) for at in numeric for value in (np.nan, 0.0, -0.5, -1.0, 3.5, 1000.0)]
        for pick in self.rng.permutation(len(splits))[: 6 * self.size]:
            at, threshold = splits[pick]
            near = rows.dtypes.iloc[at].type
            changes += [(at, near(threshold))] + [(at, np.nextafter(near(threshold), near(to))) for to in (-np.inf, np.inf)]
        changed = rows.iloc[self.rng.integers(len(rows), size=len(changes))].copy()
        for row, (at, value) in enumerate(changes):
            changed.iloc[row, at] = value
        return pd.concat([rows, changed.astype(rows.dtypes)], ignore_index=True)


def case(name: str, file: bytes, rows: Any, **expected: Any) -> Case:
    """The file is stored with one character per byte. A missing value is null."""
    inputs = [[column, [None if pd.isna(it) else it for it in rows[column].astype(object)]] for column in rows]
    if "scores" in expected:
        expected["scores"] = np.reshape(expected["scores"], (len(rows), -1)).astype(float).round(7)
    return {"name": name, "file": file.decode("latin-1"), "inputs": inputs, **{k: np.array(v).tolist() for k, v in expected.items()}}


def version_of(library: Any) -> tuple[int, ...]:
    return tuple(int(part) for part in library.__version__.split(".")[:2])


NUMBERS = "torque value label"


def xgboost_cases(data: Data) -> Iterator[Case]:
    import xgboost as xgb

    version, rounds = version_of(xgb), 3 * data.size

    def saved(model: Any, ending: str) -> bytes:
        with tempfile.TemporaryDirectory() as folder:
            model.save_model(f"{folder}/model.{ending}")
            return Path(f"{folder}/model.{ending}").read_bytes()

    def probes(model: Any, frame: Any) -> Any:
        booster = json.loads(saved(model, "json"))["learner"]["gradient_booster"]
        trees = booster.get("gbtree", booster)["model"].get("trees", [])
        nodes = [node for it in trees for node in zip(it["left_children"], it["split_indices"], it["split_conditions"])]
        return data.probes(frame, [(feature, threshold) for left, feature, threshold in nodes if left != -1])

    def of_booster(name: str, since: tuple[int, int], target: str, columns: str = NUMBERS, **settings: Any) -> Iterator[Case]:
        if version < since:
            return
        frame, y = data.features(columns, "f4"), data.targets[target][:TRAINING_ROWS]
        codes = {"feature_types": ["q", "c"], "enable_categorical": True} if "code" in columns else {}
        train = xgb.DMatrix(frame.to_numpy()[:TRAINING_ROWS], y, **codes)
        if name.startswith("rank"):
            train.set_group([20] * (TRAINING_ROWS // 20))
        if name == "survival:aft":
            train.set_info(label_lower_bound=y, label_upper_bound=y + 1)
        settings = {"objective": name.split()[0], "max_depth": 2 + min(data.size, 5), **settings}
        stop = {"evals": [(xgb.DMatrix(frame.to_numpy()[:99], -y[:99]), "other")], "early_stopping_rounds": 2, "verbose_eval": False}
        model = xgb.train(settings, train, 0 if "untrained" in name else rounds, **(stop if "stopped" in name else {}))
        rows = probes(model, frame)
        found = model.predict(xgb.DMatrix(rows.to_numpy(), **codes))
        expected = {"scores": found}
        if name in ("binary:hinge", "multi:softmax"):
            expected = {"labels": found.astype(int)}
        yield case(name, saved(model, "json"), rows, **expected)

    def of_estimator(name: str, since: tuple[int, int], target: str, columns: str = NUMBERS, **settings: Any) -> Iterator[Case]:
        if version < since:
            return
        frame, y = data.features(columns, "f8"), data.targets[target]
        kind = ("XGBRF" if "forest" in name else "XGB") + ("Regressor" if "real" in target else "Classifier")
        fit: dict[str, Any] = {}
        if "stopped" in name:
            fit = {"eval_set": [(frame[:99], y[:99].max() - y[:99])], "verbose": False}
            (settings if version >= (1, 6) else fit)["early_stopping_rounds"] = 2
        if settings.get("booster") != "gblinear":
            settings["max_depth"] = 3 + min(data.size, 5)
        model = getattr(xgb, kind)(n_estimators=rounds + 1, **settings).fit(frame[:TRAINING_ROWS], y[:TRAINING_ROWS], **fit)
        rows = probes(model, frame)
        expected = {"scores": model.predict(rows) if "real" in target else model.predict_proba(rows)}
        if target in ("two", "three", "names"):
            expected["labels"] = model.predict(rows)
        if "city" in columns and version < (3, 4):
            expected = {"refused": "are not ASCII"}
        if version < (3, 1):
            rows = rows.apply(lambda column: column.cat.codes.replace(-1, np.nan) if column.dtype == "category" else column)
        yield case(name, saved(model, "ubj" if version >= (1, 6) else "json"), rows, **expected)

    first = (1, 0)
    for objective in ["reg:squarederror", "count:poisson", "reg:gamma", "reg:tweedie", "reg:squaredlogerror", "survival:cox"]:
        yield from of_booster(objective, first, "positive")
    for objective in ["binary:logitraw", "binary:hinge", "rank:pairwise", "rank:ndcg", "rank:map"]:
        yield from of_booster(objective, first, "two")
    yield from of_booster("reg:logistic", first, "share", base_score=0.2)
    yield from of_booster("binary:logitraw with base", first, "two", base_score=0.2)
    yield from of_booster("multi:softmax", first, "three", num_class=3)
    yield from of_booster("multi:softprob of two", first, "two", num_class=2)
    yield from of_booster("survival:aft", (1, 4), "positive")
    yield from of_booster("reg:pseudohubererror", (1, 1), "real")
    yield from of_booster("reg:absoluteerror", (1, 7), "real")
    yield from of_booster("reg:quantileerror", (2, 0), "real", quantile_alpha=0.9)
    yield from of_booster("reg:expectileerror", (3, 3), "real", expectile_alpha=0.9)
    yield from of_booster("reg:quantileerror of three", (2, 0), "real", quantile_alpha=[0.45, 0.5, 0.55])
    yield from of_booster("reg:squarederror pruned", first, "real", tree_method="exact", gamma=60, max_depth=6)
    yield from of_booster("reg:squarederror stopped", (1, 4), "real")
    yield from of_booster("reg:squarederror untrained", (2, 0), "real")
    yield from of_booster("reg:squarederror codes", (1, 7), "real", "torque code", tree_method="hist")
    yield from of_booster("count:poisson linear", first, "positive", booster="gblinear")
    yield from of_estimator("binary", first, "two", NUMBERS + " seconds", base_score=0.3)
    yield from of_estimator("three classes", first, "three")
    yield from of_estimator("binary stopped", first, "two")
    yield from of_estimator("three classes stopped", (1, 4), "three", num_parallel_tree=2)
    yield from of_estimator("dart", (1, 4), "two", booster="dart", rate_drop=0.5, one_drop=1)
    yield from of_estimator("forest", first, "three")
    yield from of_estimator("linear", (1, 4), "three", booster="gblinear")
    yield from of_estimator("one feature", first, "real", "torque")
    yield from of_estimator("two targets", (1, 6), "reals")
    yield from of_estimator("two labels", (1, 6), "flags")
    yield from of_estimator("vector leaves", (2, 0), "reals", multi_strategy="multi_output_tree")
    yield from of_estimator("vector leaves of classes", (2, 0), "three", multi_strategy="multi_output_tree")
    categorical = {"enable_categorical": True, "tree_method": "hist"}
    yield from of_estimator("categories", (1, 7), "two", "kind torque line grade", **categorical)
    yield from of_estimator("large categories", (3, 1), "real", "serial torque", **categorical)
    yield from of_estimator("categories beyond ASCII", (3, 1), "real", "city torque", **categorical)
    if version < (1, 6):
        yield from of_estimator("named classes", first, "names")
    if version < (2, 0):
        yield from of_estimator("zero is missing", (1, 4), "real", missing=0.0)


def lightgbm_cases(data: Data) -> Iterator[Case]:
    import lightgbm as lgb

    def train(name: str, target: str, columns: str = NUMBERS, dtype: str = "f8", **settings: Any) -> Case:
        frame, y = data.features(columns, dtype), data.targets[target][:TRAINING_ROWS]
        features = (lambda rows: rows.to_numpy()) if "matrix" in name else (lambda rows: rows)
        objective = name.split()[0]
        group = [20] * (TRAINING_ROWS // 20) if "rank" in objective else None
        rows = lgb.Dataset(features(frame[:TRAINING_ROWS]), y, group=group, categorical_feature=settings.pop("declared", "auto"))
        more: dict[str, Any] = {"categorical_feature": rows.categorical_feature} if version_of(lgb) < (4, 0) else {}
        if "stopped" in name:
            more.update(valid_sets=[rows.create_valid(frame[:99], -y[:99])], callbacks=[lgb.early_stopping(2, verbose=False)])
        defaults = {"objective": objective, "num_leaves": 7 * data.size, "learning_rate": 0.5, "min_data_per_group": 5}
        model = lgb.train({**defaults, "verbose": -1, **settings}, rows, 3 * data.size, **more)
        text = model.model_to_string()
        lists = re.findall(r"^split_feature=(.*)\n.*\nthreshold=(.*)\ndecision_type=(.*)", text, re.MULTILINE)
        splits = [split for tree in lists for split in zip(*(words.split() for words in tree))]
        # An odd decision type is a categorical split, whose "threshold" only numbers its set of categories.
        probes = data.probes(frame, [(int(at), float(threshold)) for at, threshold, kind in splits if int(kind) % 2 == 0])
        if "kind" in columns:
            probes["kind"] = probes.kind.cat.add_categories("unseen")
            probes.loc[0, "kind"] = "unseen"
        scores = model.predict(features(probes))
        if objective.startswith("multiclass"):
            return case(name, text.encode(), probes, scores=scores, labels=scores.argmax(axis=1))
        if objective == "binary":
            return case(name, text.encode(), probes, scores=np.c_[1 - scores, scores], labels=(scores > 0.5).astype(int))
        return case(name, text.encode(), probes, scores=scores)

    version = version_of(lgb)
    for objective in ["regression", "regression_l1", "huber", "fair", "quantile", "mape", "poisson", "gamma", "tweedie"]:
        yield train(objective, "positive")
    for objective in ["cross_entropy", "cross_entropy_lambda"]:
        yield train(objective, "share")
    for objective in ["lambdarank", "rank_xendcg"][: 2 if version >= (3, 0) else 1]:
        yield train(objective, "three")
    yield train("binary", "two", NUMBERS + " seconds")
    yield train("binary steep", "two", sigmoid=2.5)
    yield train("binary matrix", "two")
    yield train("binary matrix of floats", "two", dtype="f4")
    yield train("binary of floats", "two", dtype="f4")
    yield train("multiclass", "three", num_class=3)
    yield train("multiclass of two", "two", num_class=2)
    yield train("multiclassova", "three", num_class=3, sigmoid=0.7)
    yield train("regression of roots", "real", reg_sqrt=True)
    yield train("regression where zero is missing", "real", "label value", zero_as_missing=True)
    yield train("regression where nothing is missing", "real", use_missing=False)
    yield train("regression dart", "real", boosting="dart", drop_rate=0.5, skip_drop=0)
    yield train("multiclass forest", "three", num_class=3, boosting="rf", bagging_freq=1, bagging_fraction=0.6)
    yield train("regression stopped", "real")
    yield train("regression of one leaf", "real", min_gain_to_split=1e9)
    yield train("binary with categories", "two", "kind torque line city", num_leaves=15 * data.size)
    yield train("regression with large categories", "real", "serial torque")
    yield train("regression with ordered categories", "real", "torque grade kind")
    yield train("regression with codes and categories", "real", "code kind", declared=["code", "kind"])
    yield train("regression matrix with codes", "real", "torque code", declared=[1])
    if version >= (3, 2):
        yield {**train("regression with linear trees", "real", linear_tree=True), "refused": "linear trees are not supported"}


def record(library: str, folder: str, seed: str = "1", size: str = "1") -> None:
    cases = {"xgboost": xgboost_cases, "lightgbm": lightgbm_cases}[library](Data(int(seed), int(size)))
    lines = "".join(json.dumps(it, default=float, separators=(",", ":")) + "\n" for it in cases)
    path = f"{folder}/{library}-{sys.modules[library].__version__}.jsonl.zst"
    subprocess.run(["zstd", "-q", "-f", "-15", "-o", path], input=lines.encode(), check=True)


def is_right(efctl: str, recorded: Case) -> bool:
    import onnx
    import onnxruntime

    with tempfile.TemporaryDirectory() as work:
        Path(f"{work}/saved").write_bytes(recorded["file"].encode("latin-1"))
        for command in (["register", "m", "saved"], ["pull", "m"]):
            subprocess.run([efctl, "model", "--registry", "registry", *command], cwd=work, check=True, capture_output=True)
        onnx.checker.check_model(f"{work}/m-1.onnx", full_check=True)
        session = onnxruntime.InferenceSession(f"{work}/m-1.onnx")
    ports, columns = session.get_inputs(), [values for _, values in recorded["inputs"]]
    types = {"tensor(float)": "f4", "tensor(double)": "f8", "tensor(int64)": "i8", "tensor(string)": "str"}
    parts = [columns] if len(ports) == 1 else [[column] for column in columns]
    found = session.run(None, {port.name: np.array(part, types[port.type]).T for port, part in zip(ports, parts)})
    scores = np.array(recorded.get("scores", found[-1]))
    is_close = np.allclose(found[-1][:, -scores.shape[1] :] if scores.ndim == 2 else scores, scores, rtol=2e-5, atol=2e-5)
    return bool(is_close) and found[0].tolist() == recorded.get("labels", found[0].tolist())


def check(efctl: str, folder: str) -> None:
    results = {}
    for path in sorted(Path(folder).glob("*.jsonl.zst")):
        for recorded in map(json.loads, subprocess.check_output(["zstd", "-dc", path]).splitlines()):
            if "refused" not in recorded:
                results[f"{path.name}: {recorded['name']}"] = is_right(os.path.abspath(efctl), recorded)
    print(f"{sum(results.values())} of {len(results)} right", *(name for name in results if not results[name]), sep="\n")
    sys.exit(not all(results.values()))


if __name__ == "__main__":
    if sys.argv[1:2] == ["record"]:
        record(*sys.argv[2:])
    elif sys.argv[1:2] == ["check"]:
        check(*sys.argv[2:])
    else:
        sys.exit(__doc__)
