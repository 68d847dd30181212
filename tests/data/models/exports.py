"""Models trained on simulated rows and exported to ONNX with each tool's default settings. `record.py` records them."""

from collections.abc import Iterator
from typing import Any

import numpy as np
import onnx
import onnxmltools
import pandas as pd
from lightgbm import LGBMClassifier, LGBMRegressor
from onnxmltools.convert.common.data_types import FloatTensorType
from skl2onnx import to_onnx
from sklearn import (
    calibration,
    cluster,
    compose,
    decomposition,
    discriminant_analysis,
    ensemble,
    feature_selection,
    impute,
    linear_model,
    mixture,
    multiclass,
    multioutput,
    naive_bayes,
    neighbors,
    neural_network,
    preprocessing,
    svm,
    tree,
)
from sklearn.base import is_classifier
from sklearn.pipeline import make_pipeline
from xgboost import XGBClassifier, XGBRegressor, XGBRFClassifier

Feeds = dict[str, np.ndarray]
NUMBERS = ["a", "b", "c"]
TRAINING_ROWS = 120


def simulate(rng: np.random.Generator, rows: int) -> pd.DataFrame:
    """Three numbers, the same with gaps, a string, an integer code and a flag; and the targets."""
    z, code = rng.normal(size=(rows, 3)).round(2), rng.integers(4, size=rows)
    risk = z[:, 0] * z[:, 1] + z[:, 2] + code % 2 + rng.normal(0, 0.3, rows)
    frame = pd.DataFrame(z.astype("f4"), columns=NUMBERS)
    for name in NUMBERS:
        frame[f"{name}_gaps"] = frame[name].where(rng.random(rows) > 0.2)
    frame["kind"] = pd.Series(np.array(list("LMHX"))[code], dtype=object)
    frame["kind_gaps"] = frame.kind.where(rng.random(rows) > 0.2, "")
    frame["code"], frame["flag"] = code, z[:, 1] > 0
    frame["two"], frame["three"] = (risk > 0.7).astype(int), np.digitize(risk, [0, 1]) * 5
    frame["cause"] = pd.Series(np.array(["none", "heat", "load"])[frame.three // 5], dtype=object)
    frame["state"] = pd.Series(np.where(risk > 0.7, "bad", "ok"), dtype=object)
    frame["life"], frame["failed"] = np.exp(-risk / 4), risk > 0.7
    return frame


def classifiers() -> dict[str, Any]:
    def forest() -> Any:
        return ensemble.RandomForestClassifier(2, max_depth=2)

    def logistic() -> Any:
        return linear_model.LogisticRegression()

    voters = [("forest", forest()), ("logistic", logistic())]
    return {
        "tree": tree.DecisionTreeClassifier(max_depth=3),
        "forest": forest(),
        "extra-trees": ensemble.ExtraTreesClassifier(2, max_depth=2),
        "boosting": ensemble.GradientBoostingClassifier(n_estimators=2, max_depth=2),
        "histogram": ensemble.HistGradientBoostingClassifier(max_iter=2, max_depth=2),
        "adaboost": ensemble.AdaBoostClassifier(n_estimators=2),
        "bagging": ensemble.BaggingClassifier(tree.DecisionTreeClassifier(max_depth=2), 2, max_features=2),
        "voting": ensemble.VotingClassifier(voters, voting="soft", flatten_transform=False),
        "hard-voting": ensemble.VotingClassifier(voters, flatten_transform=False),
        "stacking": ensemble.StackingClassifier(voters, cv=2),
        "calibrated": calibration.CalibratedClassifierCV(forest(), cv=2),
        "isotonic": calibration.CalibratedClassifierCV(logistic(), cv=2, method="isotonic"),
        "logistic": logistic(),
        "ridge": linear_model.RidgeClassifier(),
        "sgd": linear_model.SGDClassifier(loss="log_loss"),
        "huber": linear_model.SGDClassifier(loss="modified_huber"),
        "perceptron": linear_model.Perceptron(),
        "linear-svc": svm.LinearSVC(),
        "one-vs-rest": multiclass.OneVsRestClassifier(logistic()),
        "one-vs-one": multiclass.OneVsOneClassifier(logistic()),
        "lda": discriminant_analysis.LinearDiscriminantAnalysis(),
        "qda": discriminant_analysis.QuadraticDiscriminantAnalysis(),
        "gaussian-bayes": naive_bayes.GaussianNB(),
        "bernoulli-bayes": naive_bayes.BernoulliNB(),
        "mlp": neural_network.MLPClassifier(hidden_layer_sizes=(4,), max_iter=20),
        "neighbours": neighbors.KNeighborsClassifier(3),
        "svc": svm.SVC(),
        "svc-probability": svm.SVC(kernel="poly", probability=True),
        "nu-svc": svm.NuSVC(nu=0.2, kernel="sigmoid"),
    }


def regressors() -> dict[str, Any]:
    voters = [("tree", tree.DecisionTreeRegressor(max_depth=2)), ("ridge", linear_model.Ridge())]
    return {
        "forest": ensemble.RandomForestRegressor(2, max_depth=2),
        "boosting": ensemble.GradientBoostingRegressor(n_estimators=2, max_depth=2),
        "histogram": ensemble.HistGradientBoostingRegressor(max_iter=2, max_depth=2),
        "adaboost": ensemble.AdaBoostRegressor(n_estimators=3),
        "bagging": ensemble.BaggingRegressor(tree.DecisionTreeRegressor(max_depth=2), 2),
        "voting": ensemble.VotingRegressor(voters),
        "stacking": ensemble.StackingRegressor(voters, cv=2),
        "linear": linear_model.LinearRegression(),
        "bayesian-ridge": linear_model.BayesianRidge(),
        "poisson": linear_model.PoissonRegressor(),
        "linear-svr": svm.LinearSVR(),
        "svr": svm.SVR(),
        "mlp": neural_network.MLPRegressor(hidden_layer_sizes=(4,), activation="tanh", max_iter=20),
        "neighbours": neighbors.KNeighborsRegressor(3),
    }


def transformers() -> dict[str, Any]:
    return {
        "standard": preprocessing.StandardScaler(),
        "min-max": preprocessing.MinMaxScaler(clip=True),
        "robust": preprocessing.RobustScaler(),
        "max-abs": preprocessing.MaxAbsScaler(),
        "normalizer": preprocessing.Normalizer(),
        "binarizer": preprocessing.Binarizer(),
        "bins": preprocessing.KBinsDiscretizer(3, encode="onehot-dense"),
        "ordinal-bins": preprocessing.KBinsDiscretizer(3, encode="ordinal"),
        "polynomial": preprocessing.PolynomialFeatures(),
        "power": preprocessing.PowerTransformer(),
        "pca": decomposition.PCA(2, whiten=True),
        "svd": decomposition.TruncatedSVD(2),
        "select": feature_selection.SelectKBest(k=2),
    }


def encoders() -> dict[str, tuple[Any, list[str]]]:
    one_hot, ordinal = preprocessing.OneHotEncoder, preprocessing.OrdinalEncoder
    filled = impute.SimpleImputer(missing_values="", strategy="most_frequent")
    return {
        "one-hot": (one_hot(), ["kind"]),
        "one-hot-unknown": (one_hot(categories=[["L", "M"]], handle_unknown="ignore"), ["kind"]),
        "one-hot-dropped": (one_hot(drop="first"), ["kind"]),
        "one-hot-integers": (one_hot(), ["code"]),
        "one-hot-two-columns": (one_hot(sparse_output=False), ["kind", "kind_gaps"]),
        "one-hot-imputed": (make_pipeline(filled, one_hot(handle_unknown="ignore")), ["kind_gaps"]),
        "ordinal": (ordinal(), ["kind"]),
        "ordinal-unknown": (ordinal(categories=[["L", "M"]], handle_unknown="use_encoded_value", unknown_value=-1), ["kind"]),
        "target": (preprocessing.TargetEncoder(), ["kind"]),
        "imputer": (impute.SimpleImputer(), ["a_gaps", "b_gaps"]),
        "integers": (preprocessing.StandardScaler(), ["code"]),
    }


def boosters() -> dict[str, tuple[Any, str]]:
    small: dict[str, Any] = {"n_estimators": 2, "max_depth": 2, "n_jobs": 1}
    light = {**small, "verbose": -1, "min_child_samples": 5}
    positive = {"max_depth": 1, "learning_rate": 0.1, "base_score": 0.5, "scale_pos_weight": 200}
    return {
        "xgboost-two": (XGBClassifier(**small), "two"),
        "xgboost-positive-leaves": (XGBClassifier(**{**small, **positive}), "two"),
        "xgboost-forest": (XGBRFClassifier(**small), "two"),
        "xgboost-four": (XGBClassifier(**small), "code"),
        "xgboost-life": (XGBRegressor(**small), "life"),
        "xgboost-poisson": (XGBRegressor(**small, objective="count:poisson"), "life"),
        "lightgbm-two": (LGBMClassifier(**light), "two"),
        "lightgbm-cause": (LGBMClassifier(**light), "cause"),
        "lightgbm-forest": (LGBMClassifier(**light, boosting_type="rf", subsample=0.8, subsample_freq=1), "two"),
        "lightgbm-life": (LGBMRegressor(**light), "life"),
        "lightgbm-poisson": (LGBMRegressor(**light, objective="poisson"), "life"),
        "lightgbm-categories": (LGBMRegressor(**light, max_cat_to_onehot=2, min_data_per_group=5, cat_smooth=1), "life"),
    }


def exports(seed: int, rows: int) -> Iterator[tuple[str, onnx.ModelProto, Feeds]]:
    """Yields the name of each export, its graph, and `rows` rows to score."""
    frame = simulate(np.random.default_rng(seed), TRAINING_ROWS + rows)
    train, test = frame[:TRAINING_ROWS], frame[TRAINING_ROWS:]

    def matrix(model: Any, target: str | list[str] | None, dtype: str = "f4") -> tuple[onnx.ModelProto, Feeds]:
        # scikit-learn's estimators draw from NumPy's global generator.
        np.random.seed(seed)
        x = train[NUMBERS].to_numpy(dtype)
        model.fit(x, None if target is None else train[target].to_numpy())
        # onnxruntime has no ZipMap for 64-bit floats.
        options = {"zipmap": False} if dtype == "f8" and is_classifier(model) else None
        graph = to_onnx(model, x[:1], target_opset={"": 21, "ai.onnx.ml": 3}, options=options)
        return graph, {"X": test[NUMBERS].to_numpy(dtype)}

    for target in ["two", "cause"]:
        for name, model in classifiers().items():
            yield f"{name}-{target}", *matrix(model, target)
    for name in ["forest", "logistic", "mlp"]:
        for target in ["three", "state", "failed"]:
            yield f"{name}-{target}", *matrix(classifiers()[name], target)
        yield f"{name}-doubles-two", *matrix(classifiers()[name], "two", "f8")
    for name, model in regressors().items():
        yield f"{name}-life", *matrix(model, "life")
    for name in ["forest", "linear", "mlp"]:
        yield f"{name}-doubles-life", *matrix(regressors()[name], "life", "f8")
        yield f"{name}-two-targets", *matrix(regressors()[name], ["life", "two"])
    yield "multi-output", *matrix(multioutput.MultiOutputRegressor(linear_model.Ridge()), ["life", "two"])
    for name, step in transformers().items():
        yield f"step-{name}", *matrix(make_pipeline(step, linear_model.LogisticRegression()), "two")
    yield "step-standard-doubles", *matrix(make_pipeline(transformers()["standard"], classifiers()["logistic"]), "cause", "f8")
    yield "one-class-svm", *matrix(svm.OneClassSVM(nu=0.1), None)
    yield "isolation-forest", *matrix(ensemble.IsolationForest(n_estimators=2, max_samples=8), None)
    yield "local-outlier-factor", *matrix(neighbors.LocalOutlierFactor(3, novelty=True), None)
    yield "k-means", *matrix(cluster.KMeans(3), None)
    yield "gaussian-mixture", *matrix(mixture.GaussianMixture(2), None)
    for name, (step, columns) in encoders().items():
        np.random.seed(seed)
        steps = compose.ColumnTransformer([("encoded", step, columns), ("scaled", preprocessing.StandardScaler(), NUMBERS)])
        model = make_pipeline(steps, linear_model.LogisticRegression()).fit(train[columns + NUMBERS], train.two)
        feeds = {column: test[[column]].to_numpy() for column in columns + NUMBERS}
        yield f"columns-{name}", to_onnx(model, train[columns + NUMBERS][:1]), feeds
    for name, (model, target) in boosters().items():
        x, scored = (part[["a_gaps", "b_gaps", "c_gaps", "code"]].to_numpy("f4") for part in (train, test))
        model.fit(x, train[target].to_numpy(), **({"categorical_feature": [3]} if name.endswith("categories") else {}))
        convert = onnxmltools.convert_xgboost if name.startswith("xgboost") else onnxmltools.convert_lightgbm
        yield name, convert(model, initial_types=[("X", FloatTensorType([None, 4]))]), {"X": scored}
