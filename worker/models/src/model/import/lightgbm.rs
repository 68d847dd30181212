//! Reads the text file of LightGBM's `save_model`: a header and the trees, each a section of `key=value` lines, followed by the
//! training parameters and, if Python wrote the file, the categories of the data frame.
//!
//! LightGBM compares 64-bit floats. A feature that was trained on 32-bit floats gets a 32-bit input, so that a DOUBLE column is
//! rounded as the training data was.

mod categories;
mod section;
mod trees;

use super::booster::{self, Booster, Link, Margins};
use super::document::quoted;
use super::forest::Forest;
use section::Section;

const END_OF_TREES: &str = "end of trees";

pub fn is_model(text: &[u8]) -> bool {
    text.strip_prefix(b"tree").and_then(<[u8]>::first).is_some_and(u8::is_ascii_whitespace)
}

pub fn parse(text: &[u8]) -> Result<Booster, String> {
    let text = str::from_utf8(text).map_err(|error| format!("byte {} is not UTF-8", error.valid_up_to()))?;
    let (body, trailer) = text
        .split_once(&format!("\n{END_OF_TREES}"))
        .ok_or("the file is cut short in the section that lists the trees")?;
    let mut sections = body.split("\nTree=").map(Section::parse);
    let header = sections.next().expect("`split` returns at least one part")?;
    match header.text("version")? {
        "v2" | "v3" | "v4" => {}
        other => return Err(format!("its format {} is not supported; `v2` to `v4` are", quoted(other))),
    }
    let feature_count = header.count("max_feature_idx")? + 1;
    let outputs = header.count("num_tree_per_iteration")?;
    // A model that was trained with a custom objective has none in its file, and predicts margins.
    let link = link(header.get("objective").unwrap_or("custom"))?;
    booster::check_shape(feature_count, outputs, link)?;
    let names = header.words("feature_names", feature_count)?.into_iter().map(String::from).collect();
    let mut features = booster::features(feature_count, names);
    let ranges = header.words("feature_infos", feature_count)?;
    for (feature, range) in features.iter_mut().zip(&ranges) {
        let bounds = categories::numeric_range(range).unwrap_or_default();
        feature.is_double = bounds.into_iter().any(|bound| f64::from(bound as f32) != bound);
    }

    let mut forest = Forest::new(feature_count, outputs);
    let mut count = 0;
    for tree in sections {
        let added = tree.and_then(|tree| trees::add(&tree, count % outputs, &mut forest, &mut features));
        added.map_err(|why| format!("tree {count} cannot be used: {why}"))?;
        count += 1;
    }
    let listed = header.get("tree_sizes").map_or(count, |sizes| sizes.split_ascii_whitespace().count());
    if count != listed || count % outputs != 0 {
        return Err(format!(
            "the number of its trees, {count}, does not match `tree_sizes` and `num_tree_per_iteration`"
        ));
    }
    // A random forest predicts the mean of its trees.
    if header.get("average_output").is_some() {
        forest.weights.iter_mut().for_each(|leaf| leaf.weight /= (count / outputs) as f32);
    }
    categories::add(trailer, &ranges, &mut features)?;
    Ok(Booster {
        library: "LightGBM",
        features,
        missing_value: None,
        margins: Margins::Trees(forest),
        intercepts: vec![0.0; outputs],
        link,
        labels: None,
        notices: Vec::new(),
    })
}

/// Reads a line such as `binary sigmoid:1`: the objective's name, and its settings that affect predictions.
fn link(objective: &str) -> Result<Link, String> {
    let unsupported = || format!("its objective {} is not supported", quoted(objective));
    let mut words = objective.split_ascii_whitespace();
    let name = words.next().unwrap_or_default();
    let mut slope = None;
    let mut is_root = false;

    for word in words {
        match word.split_once(':') {
            Some(("sigmoid", number)) => slope = number.parse::<f32>().ok().filter(|it| it.is_finite() && *it > 0.0),
            Some(("num_class", _)) => {}
            None if word == "sqrt" => is_root = true,
            _ => return Err(unsupported()),
        }
    }

    Ok(match (name, slope.map(f64::from), is_root) {
        ("binary", Some(slope), false) => Link::Binary { slope },
        ("multiclassova", Some(slope), false) => Link::OneVersusRest { slope },
        ("multiclass", None, false) => Link::Softmax,
        ("regression" | "regression_l1" | "huber" | "fair" | "quantile" | "mape", None, _) => {
            if is_root {
                Link::SignedSquare
            } else {
                Link::Identity
            }
        }
        ("lambdarank" | "rank_xendcg" | "custom", None, false) => Link::Identity,
        ("poisson" | "gamma" | "tweedie", None, false) => Link::Exp,
        ("cross_entropy" | "xentropy", None, false) => Link::Sigmoid,
        ("cross_entropy_lambda" | "xentlambda", None, false) => Link::Softplus,
        _ => return Err(unsupported()),
    })
}
