//! Reads the JSON or UBJSON document of XGBoost's `save_model`, from version 1.0 on. The result predicts as the object that saved
//! the file does: a scikit-learn estimator or a `Booster`.

mod trees;

use super::booster::{self, Booster, CATEGORIES_MAX, Link, Margins};
use super::document::{DocumentValue, index, json_number, limited, quoted};
use super::json;
use crate::model::tensor::TensorValues;
use crate::model::write::InputColumn;

/// XGBoost's major, minor and patch version.
type Version = [usize; 3];

/// The newest XGBoost release, as major and minor version, whose predictions were compared with ours.
const NEWEST: [usize; 2] = [3, 4];

/// XGBoost keeps the base score of a logistic objective this far from 0 and 1.
const PROBABILITY_MIN: f32 = 1e-6;

/// Parses `document`, whose field `learner` has the model.
pub fn parse(learner: &DocumentValue, document: &DocumentValue) -> Result<Booster, String> {
    let version = document.numbers("version")?.into_iter().map(index).collect::<Option<Vec<usize>>>();
    let version: Version = version.and_then(|it| it.try_into().ok()).ok_or("`version` is not three integers")?;
    let attributes = learner.field("attributes")?;
    // The scikit-learn interface describes its estimator in JSON inside a string.
    let estimator = attributes.get("scikit_learn").and_then(DocumentValue::as_text);
    let estimator = estimator.map(|text| json::parse(text.as_bytes())).transpose();
    let estimator = estimator.map_err(|why| format!("`scikit_learn` is not valid JSON: {why}"))?;
    let setting = |name: &str| estimator.as_ref()?.get(name);

    let parameters = learner.field("learner_model_param")?;
    let feature_count = parameters.count("num_feature")?.unwrap_or(0);
    let outputs = parameters.count("num_class")?.max(parameters.count("num_target")?).unwrap_or(0).max(1);
    let objective = learner.field("objective")?.text("name")?;
    let is_classifier = setting("_estimator_type").and_then(DocumentValue::as_text) == Some("classifier");
    let link = link(objective, outputs, is_classifier, version)?;
    booster::check_shape(feature_count, outputs, link)?;
    let mut intercepts = intercepts(parameters.text("base_score")?, outputs, objective, link, version)?;
    let names = learner.get("feature_names").and_then(DocumentValue::as_texts);
    let mut features = booster::features(feature_count, names.unwrap_or_default());

    let mut notices = Vec::new();
    if version[..2] > NEWEST[..] {
        notices.push(format!(
            "XGBoost {}.{} is newer than the versions that this EdgeFlow release knows; compare some \
             predictions with XGBoost's",
            version[0], version[1]
        ));
    }
    let booster = learner.field("gradient_booster")?;
    let margins = match booster.text("name")? {
        "gblinear" => linear(booster.field("model")?, feature_count, &mut intercepts)?,
        name @ ("gbtree" | "dart") => {
            let model = if name == "dart" { booster.field("gbtree")? } else { booster }.field("model")?;
            add_categories(model, &mut features, version)?;
            let trees = used_trees(model, attributes, estimator.as_ref(), outputs, &mut notices)?;
            // The weights of DART's trees moved into the model in version 3.4.
            let weights = [booster, model].into_iter().find(|it| it.get("weight_drop").is_some());
            let weights = weights.map(|it| it.numbers("weight_drop")).transpose()?.unwrap_or_default();
            Margins::Trees(trees::parse(trees, &model.numbers("tree_info")?, &weights, feature_count, outputs)?)
        }
        other => {
            return Err(format!("its booster {} is not supported; `gbtree`, `dart` and `gblinear` are", quoted(other)));
        }
    };
    // Only the estimators of version 1 save these two settings.
    let missing_value = setting("missing").and_then(DocumentValue::as_number).filter(|value| !value.is_nan());
    let labels = setting("_le").and_then(|encoder| encoder.get("classes_")).and_then(labels);
    let missing_value = missing_value.map(|value| value as f32);
    Ok(Booster { library: "XGBoost", features, missing_value, margins, intercepts, link, labels, notices })
}

fn link(objective: &str, outputs: usize, is_classifier: bool, version: Version) -> Result<Link, String> {
    Ok(match objective {
        "reg:logistic" if !is_classifier => Link::Sigmoid,
        "binary:logistic" | "reg:logistic" if outputs > 1 => Link::MultiLabel,
        "binary:logistic" | "reg:logistic" => Link::Binary { slope: 1.0 },
        "binary:hinge" => Link::Hinge,
        "multi:softprob" | "multi:softmax" => Link::Softmax,
        "count:poisson" | "reg:gamma" | "reg:tweedie" | "survival:cox" | "survival:aft" => Link::Exp,
        "reg:quantileerror" if outputs > 1 && version >= [3, 4, 0] => Link::Sorted,
        "reg:squarederror"
        | "reg:linear"
        | "reg:squaredlogerror"
        | "reg:pseudohubererror"
        | "reg:absoluteerror"
        | "reg:quantileerror"
        | "binary:logitraw"
        | "rank:pairwise"
        | "rank:ndcg"
        | "rank:map" => Link::Identity,
        // With several expectiles, the later margins are increments.
        "reg:expectileerror" if outputs == 1 => Link::Identity,
        other => return Err(format!("its objective {} is not supported", quoted(other))),
    })
}

/// Converts `base_score` to margins. It is on the scale of the predictions, except for multi-class objectives, and it is one
/// number or, since version 3.1, a list.
fn intercepts(text: &str, outputs: usize, objective: &str, link: Link, version: Version) -> Result<Vec<f64>, String> {
    let is_probability = matches!(link, Link::Sigmoid | Link::Binary { .. } | Link::MultiLabel)
        || (objective == "binary:logitraw" && version < [1, 3, 1]);
    let margin = |number: &str| {
        let score = json_number(number.as_bytes())? as f32;
        let margin = if is_probability {
            let probability =
                (0.0..=1.0).contains(&score).then(|| score.clamp(PROBABILITY_MIN, 1.0 - PROBABILITY_MIN))?;
            -(1.0 / probability - 1.0).ln()
        } else if link == Link::Exp {
            score.ln()
        } else {
            score
        };
        margin.is_finite().then_some(f64::from(margin))
    };

    match limited(text.trim_matches(['[', ']']).split(',').map(margin)) {
        Some(margins) if margins.len() == outputs => Ok(margins),
        Some(margins) if margins.len() == 1 => Ok(vec![margins[0]; outputs]),
        _ => Err(format!(
            "its `base_score` {} is not valid for {outputs} outputs and the objective `{objective}`",
            quoted(text)
        )),
    }
}

/// Reads a linear booster, and adds its biases to `intercepts`. The file has all outputs' weights for each feature in turn,
/// and then the biases.
fn linear(model: &DocumentValue, features: usize, intercepts: &mut [f64]) -> Result<Margins, String> {
    let weights = model.numbers("weights")?;
    let outputs = intercepts.len();
    if weights.len() != (features + 1) * outputs || weights.iter().any(|weight| !(*weight as f32).is_finite()) {
        return Err(format!("`weights` is not a list of {} finite numbers", (features + 1) * outputs));
    }
    let (weights, biases) = weights.split_at(features * outputs);
    // XGBoost's linear booster uses the first base score for every output.
    let base = intercepts[0];
    intercepts.iter_mut().zip(biases).for_each(|(intercept, bias)| *intercept = base + bias);
    Ok(Margins::Linear((0..outputs).flat_map(|output| weights[output..].iter().step_by(outputs).copied()).collect()))
}

/// The trees that `predict` uses. After early stopping, an estimator stops at the best round, and a `Booster` does not.
fn used_trees<'a, 'b>(
    model: &'a DocumentValue<'b>,
    attributes: &DocumentValue,
    estimator: Option<&DocumentValue>,
    outputs: usize,
    notices: &mut Vec<String>,
) -> Result<&'a [DocumentValue<'b>], String> {
    let trees = model.list("trees")?;
    let parameters = model.field("gbtree_model_param")?;
    if parameters.count("num_trees")? != Some(trees.len()) {
        return Err(format!("`num_trees` does not match the number of trees in the file, {}", trees.len()));
    }

    let Some(rounds) = attributes.count("best_iteration")?.map(|best| best + 1) else { return Ok(trees) };
    let best = if model.get("iteration_indptr").is_some() {
        model.numbers("iteration_indptr")?.get(rounds).copied().and_then(index)
    } else {
        // Before version 1.6, the number of trees per round and output is not among the model's parameters.
        let of_limit = attributes.count("best_ntree_limit")?.map(|limit| limit / rounds);
        let of_estimator = estimator.and_then(|it| it.count("num_parallel_tree").ok().flatten());
        let parallel = parameters.count("num_parallel_tree")?.or(of_limit).or(of_estimator).unwrap_or(1);
        rounds.checked_mul(parallel).and_then(|trees| trees.checked_mul(outputs))
    };

    let all = trees.len();
    match (best.filter(|best| *best <= all), estimator) {
        (None, Some(_)) => Err(format!("its `best_iteration`, {}, is not one of its boosting rounds", rounds - 1)),
        (Some(best), Some(_)) if best < all => {
            notices.push(format!(
                "training stopped early: the first {best} of {all} trees are used, as XGBoost's `predict` does"
            ));
            Ok(&trees[..best])
        }
        (Some(best), None) if best < all => {
            notices.push(format!(
                "training stopped early, but all {all} trees are used, as XGBoost's `Booster.predict` does; \
                 for the best round, save `booster[:{rounds}]`"
            ));
            Ok(trees)
        }
        _ => Ok(trees),
    }
}

/// Reads the categories of a data frame's columns, which XGBoost saves since version 3.1. Without them, inputs are codes.
fn add_categories(model: &DocumentValue, features: &mut [InputColumn], version: Version) -> Result<(), String> {
    let Some(columns) = model.get("cats").map(|cats| cats.list("enc")).transpose()? else { return Ok(()) };
    if !columns.is_empty() && columns.len() != features.len() {
        return Err(format!("`cats` describes {} of {} features", columns.len(), features.len()));
    }

    let mut total = 0;
    for (feature, column) in features.iter_mut().zip(columns) {
        let values = column.numbers("values")?;
        let offsets = column.get("offsets").map(|_| column.numbers("offsets")).transpose()?;
        total += offsets.as_ref().map_or(values.len(), |offsets| offsets.len().max(values.len() / 16));
        if total > CATEGORIES_MAX {
            return Err(format!("it has more than {CATEGORIES_MAX} categories"));
        }
        let categories = match offsets {
            None => booster::numeric_categories(&values),
            Some(offsets) => category_names(&values, &offsets, version)
                .map_err(|why| format!("the categories of feature {} {why}", quoted(&feature.name)))?,
        };
        feature.categories = Some(categories).filter(|categories| categories.len() > 0);
    }
    booster::check_categories(features)
}

/// Splits the signed `bytes` of all names at `offsets`.
fn category_names(bytes: &[f64], offsets: &[f64], version: Version) -> Result<TensorValues, &'static str> {
    let bytes: Vec<u8> = bytes.iter().map(|byte| *byte as i64 as u8).collect();
    // These versions count characters instead of bytes, and so lose the end of the list.
    if version < [3, 4, 0] && !bytes.is_ascii() {
        return Err("are not ASCII, and XGBoost before 3.4 saves such names incompletely; \
                    train with a newer XGBoost, or with ASCII names");
    }
    let name = |ends: &[f64]| Some(str::from_utf8(bytes.get(index(ends[0])?..index(ends[1])?)?).ok()?.to_string());
    offsets.windows(2).map(name).collect::<Option<_>>().map(TensorValues::Text).ok_or("are damaged")
}

/// The class labels, if they are strings or integers.
fn labels(classes: &DocumentValue) -> Option<TensorValues> {
    let integer = |number: f64| (number.fract() == 0.0).then_some(number as i64);
    let integers = || classes.as_numbers()?.into_iter().map(integer).collect::<Option<_>>().map(TensorValues::Int64);
    classes.as_texts().map(TensorValues::Text).or_else(integers)
}
