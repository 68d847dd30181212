//! Metrics of models, with scikit-learn's definitions.
//!
//! A metric is the mean of a loss (`ef_ml_loss`), or a function (`ef_ml_metric`) of the counts per cell (`ef_ml_cell`).
//! The aggregates in between support merging and retraction, so all metrics run in two phases and over changelogs.

use super::LiteralArguments;
use crate::expr::cast;
use crate::expr::value::{ColumnOrConstant, Kernel, build};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type};
use arrow_array::{BinaryArray, Float64Array};
use ef_proto::function::Builtin;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::Bins;
use ef_proto::schema::DataType;
use std::collections::BTreeMap;

/// The share assumed for an empty bin in the population stability index, whose logarithm would otherwise be infinite.
const SHARE_MIN: f64 = 1e-4;

/// A histogram of how often each integer occurred. It is the value of the aggregate ML_COUNTS, from which model metrics
/// are computed.
pub type MlCounts = BTreeMap<i64, i64>;

/// Serializes the counts as ascending (number, count) pairs of little-endian i64.
pub fn write(counts: &MlCounts) -> Vec<u8> {
    counts.iter().flat_map(|(number, count)| [*number, *count]).flat_map(i64::to_le_bytes).collect()
}

pub fn read(bytes: &[u8]) -> Result<MlCounts, String> {
    if !bytes.len().is_multiple_of(16) {
        return Err(format!("{} bytes are not a value of ML_COUNTS", bytes.len()));
    }
    let (words, _) = bytes.as_chunks();
    Ok(words.chunks(2).map(|pair| (i64::from_le_bytes(pair[0]), i64::from_le_bytes(pair[1]))).collect())
}

/// The population stability index of the counts against the expected shares. `None` if either is empty.
pub fn psi(counts: &[f64], shares: &[f64]) -> Option<f64> {
    let all: f64 = counts.iter().sum();
    let term = |(count, expected): (&f64, &f64)| {
        let found = (count / all).max(SHARE_MIN);
        let expected = expected.max(SHARE_MIN);
        (found - expected) * (found / expected).ln()
    };
    (all > 0.0 && !shares.is_empty()).then(|| counts.iter().zip(shares).map(term).sum())
}

/// A converter of a model metric's argument (labels or predictions) to numbers. Strings are hashed, which is enough to
/// compare classes.
struct Numbers(Option<Kernel>);

impl Numbers {
    fn new(ty: &DataType) -> Result<Numbers, String> {
        Ok(Numbers(match ty {
            DataType::String => None,
            DataType::Float64 => Some(Box::new(|args, rows| Ok(args[0].to_array(rows)))),
            ty => Some(cast::kernel(ty, &DataType::Float64, false)?),
        }))
    }

    fn of(&self, arg: &ColumnOrConstant, rows: usize) -> Result<Float64Array, String> {
        let column = arg.to_array(rows);
        let Some(cast) = &self.0 else {
            // Hash a string label to a class number that is never 0 or 1, because those would be taken for the classes
            // of a binary classifier.
            let class = |text: &str| f64::from(hash_bytes(text.as_bytes()) as i32 | 2);
            return Ok(column.as_string::<i32>().iter().map(|text| text.map(class)).collect());
        };
        Ok(cast(&[ColumnOrConstant::Array(column)], rows)?.as_primitive::<Float64Type>().clone())
    }
}

pub(super) fn kernel(function: Builtin, types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    let name = literals.text(0).ok_or("the first argument must be the name of a model metric")?.to_string();
    match function {
        Builtin::MlMetric => return Ok(of_counts(name, literals.text(2) == Some("macro"))),
        Builtin::MlDrift => return Ok(drift(name == "psi")),
        _ => {}
    }

    let takes_texts = matches!(name.as_str(), "ML_ACCURACY" | "ML_PRECISION" | "ML_RECALL" | "ML_F1");
    if !takes_texts && types[1..].contains(&DataType::String) {
        return Err(format!(
            "{name} takes numbers or booleans; turn a string label into a boolean by comparing it with a class, \
         as in label = 'fault'"
        ));
    }

    let numbers = [Numbers::new(&types[1])?, Numbers::new(&types[2])?];
    Ok(Box::new(move |args, rows| {
        let labels = numbers[0].of(&args[1], rows)?;
        let predictions = numbers[1].of(&args[2], rows)?;
        let mut pairs = labels.iter().zip(&predictions).map(|(label, prediction)| label.zip(prediction));
        let mut next = || pairs.next().flatten().filter(|(label, prediction)| !label.is_nan() && !prediction.is_nan());
        match function {
            Builtin::MlLoss => {
                build::<Float64Type>(rows, &DataType::Float64, |_| next().map(|pair| loss(&name, pair)).transpose())
            }
            _ => build::<Int64Type>(rows, &DataType::Int64, |_| next().map(|pair| cell(&name, pair)).transpose()),
        }
    }))
}

fn is_positive(metric: &str, label: f64) -> Result<bool, String> {
    match label {
        0.0 | 1.0 => Ok(label == 1.0),
        other => Err(format!("{metric} has the label {other} in its input; accepted: 0 and 1, or a BOOLEAN")),
    }
}

fn loss(metric: &str, (label, prediction): (f64, f64)) -> Result<f64, String> {
    Ok(match metric {
        "ML_ACCURACY" => f64::from(label == prediction),
        "ML_MAE" => (label - prediction).abs(),
        "ML_RMSE" => (label - prediction).powi(2),
        _ if !(0.0..=1.0).contains(&prediction) => {
            return Err(format!("{metric} has the probability {prediction} in its input; accepted: 0 to 1"));
        }
        _ => {
            let right = if is_positive(metric, label)? { prediction } else { 1.0 - prediction };
            -right.clamp(f64::EPSILON, 1.0 - f64::EPSILON).ln()
        }
    })
}

fn cell(metric: &str, (label, prediction): (f64, f64)) -> Result<i64, String> {
    if metric == "ML_ROC_AUC" {
        return Ok(2 * bin(prediction) + i64::from(is_positive(metric, label)?));
    }

    let class = |value: f64| {
        if f64::from(value as i32) == value {
            Ok(value as i32)
        } else {
            Err(format!(
                "{metric} has the class {value} in its input; accepted: booleans, strings, and integers that fit INT"
            ))
        }
    };
    Ok(i64::from(class(label)?) << 32 | i64::from(class(prediction)? as u32))
}

/// Maps a prediction score to a histogram bin for ROC AUC, monotonically. Probabilities of rare failures are close to
/// 0, so bins are uniform in log odds near 0.5, and widen slowly from there. Probabilities use at most 3,000 bins.
fn bin(score: f64) -> i64 {
    const EDGE: f64 = 2048.0;
    let place = match score {
        ..=0.0 => -EDGE + 256.0 * score.asinh(),
        1.0.. => EDGE + 256.0 * (score - 1.0).asinh(),
        _ => 256.0 * (score / (1.0 - score)).ln().asinh(),
    };
    place.clamp(-1e6, 1e6).round() as i64
}

fn of_counts(metric: String, is_macro: bool) -> Kernel {
    Box::new(move |args, rows| {
        let all = args[1].cells::<BinaryArray>();
        build::<Float64Type>(rows, &DataType::Float64, |row| {
            let Some(counts) = all.get(row).map(read).transpose()? else { return Ok(None) };
            Ok(if metric == "ML_ROC_AUC" { roc_auc(&counts) } else { of_classes(&metric, &counts, is_macro) })
        })
    })
}

/// The area under the ROC curve. `None` if a class is missing. Scores in the same bin count as ties.
fn roc_auc(counts: &MlCounts) -> Option<f64> {
    let mut negatives = 0.0;
    let mut positives = 0.0;
    let mut ordered = 0.0;
    for (cell, count) in counts {
        if cell & 1 == 0 {
            negatives += *count as f64;
            continue;
        }
        let equal = counts.get(&(cell - 1)).copied().unwrap_or(0) as f64;
        ordered += *count as f64 * (negatives - equal / 2.0);
        positives += *count as f64;
    }
    (negatives > 0.0 && positives > 0.0).then(|| ordered / (negatives * positives))
}

/// Precision, recall or F1: of class 1 if the classes are 0 and 1, else the mean over all classes. A ratio with a zero
/// denominator counts as 0.
fn of_classes(metric: &str, counts: &MlCounts, is_macro: bool) -> Option<f64> {
    // By class: rows predicted correctly, rows with that label, rows with that prediction.
    let mut classes: BTreeMap<i32, [f64; 3]> = BTreeMap::new();
    for (cell, count) in counts {
        let label = (cell >> 32) as i32;
        let prediction = *cell as i32;
        let count = *count as f64;
        classes.entry(label).or_default()[0] += if label == prediction { count } else { 0.0 };
        classes.entry(label).or_default()[1] += count;
        classes.entry(prediction).or_default()[2] += count;
    }

    let of_class = |[right, labelled, predicted]: &[f64; 3]| match metric {
        _ if *right == 0.0 => 0.0,
        "ML_PRECISION" => right / predicted,
        "ML_RECALL" => right / labelled,
        _ => 2.0 * right / (labelled + predicted),
    };

    match !is_macro && classes.keys().all(|class| matches!(class, 0 | 1)) {
        _ if classes.is_empty() => None,
        true => Some(classes.get(&1).map_or(0.0, of_class)),
        false => Some(classes.values().map(of_class).sum::<f64>() / classes.len() as f64),
    }
}

fn drift(is_psi: bool) -> Kernel {
    Box::new(move |args, rows| {
        let all = args[1].cells::<BinaryArray>();
        let profiles = args[2].cells::<BinaryArray>();
        build::<Float64Type>(rows, &DataType::Float64, |row| {
            let Some(counts) = all.get(row).map(read).transpose()? else { return Ok(None) };
            let count = |bin: i64| counts.get(&bin).copied().unwrap_or(0) as f64;
            if !is_psi {
                return Ok(Some(count(Bins::MISSING) / counts.values().sum::<i64>() as f64));
            }
            let (shares, _) = profiles.get(row).unwrap_or_default().as_chunks();
            let shares: Vec<f64> = shares.iter().copied().map(f64::from_le_bytes).collect();
            Ok(psi(&(0..shares.len() as i64).map(count).collect::<Vec<_>>(), &shares))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::keys::hash_u64;

    fn counted(metric: &str, pairs: &[(f64, f64)]) -> MlCounts {
        let mut counts = MlCounts::new();
        pairs.iter().for_each(|pair| *counts.entry(cell(metric, *pair).unwrap()).or_default() += 1);
        read(&write(&counts)).unwrap()
    }

    #[test]
    fn binned_auc_is_that_of_all_pairs_wherever_the_scores_lie() {
        let chance = |seed: u64| (hash_u64(seed) >> 11) as f64 / (1u64 << 53) as f64;
        let spreads: [fn(f64) -> f64; 4] = [|x| x, |x| x.powi(30), |x| 0.45 + x / 10.0, |x| 200.0 * x - 100.0];
        for spread in spreads {
            let pair = |i: u64| (f64::from(chance(i + 9_999) < chance(i).powi(3)), spread(chance(i)));
            let pairs: Vec<(f64, f64)> = (1..1_500).map(pair).collect();
            let (positives, negatives): (Vec<(f64, f64)>, Vec<_>) = pairs.iter().partition(|(label, _)| *label == 1.0);
            let above = |(_, score): &(f64, f64)| negatives.iter().filter(|(_, other)| other < score).count();
            let exact = positives.iter().map(above).sum::<usize>() as f64 / (positives.len() * negatives.len()) as f64;
            let binned = roc_auc(&counted("ML_ROC_AUC", &pairs)).unwrap();
            assert!((binned - exact).abs() < 1e-3, "{binned}, {exact}");
        }
        assert_eq!(roc_auc(&counted("ML_ROC_AUC", &[(1.0, 0.3), (0.0, 0.3)])), Some(0.5));
        assert_eq!(roc_auc(&counted("ML_ROC_AUC", &[(1.0, f64::INFINITY)])), None);
    }

    #[test]
    fn macro_f1_is_the_mean_of_the_classes_and_binary_f1_is_that_of_class_1() {
        let three = counted("ML_F1", &[(0., 0.), (1., -2.), (-2., 1.), (0., 0.), (1., 0.), (-2., 1.)]);
        assert_eq!(of_classes("ML_F1", &three, false), Some(0.8 / 3.0));
        let two = counted("ML_F1", &[(0., 0.), (1., 1.), (0., 1.), (0., 0.)]);
        assert_eq!(of_classes("ML_PRECISION", &two, false), Some(0.5));
        assert_eq!(of_classes("ML_PRECISION", &two, true), Some(0.75));
        assert!(cell("ML_F1", (1.0, 0.7)).is_err(), "a probability is no class");
    }
}
