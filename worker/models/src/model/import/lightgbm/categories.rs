//! Finds the features that LightGBM's `pandas_categorical` line describes. That line lists the categories of each column of the
//! dtype `category`, in column order, but does not name the columns. They are usually the categorical features. But an ordered
//! category is a numeric feature, and a categorical feature may be a column of integers.

use crate::model::import::booster::{self, CATEGORIES_MAX};
use crate::model::import::document::DocumentValue;
use crate::model::import::json;
use crate::model::tensor::TensorValues;
use crate::model::write::InputColumn;

/// What the training data of a feature shows about its categories.
#[derive(Clone, Copy)]
enum Evidence {
    /// A categorical feature, with its greatest code.
    Categorical(f64),
    /// A numeric feature, with its least and greatest value.
    Numeric([f64; 2]),
    /// A feature that is constant or was ignored.
    Unused,
}

/// Tests whether a feature may have a list of that many categories, from the likeliest case to every possible one.
const FITS: [fn(Evidence, f64) -> bool; 4] = [
    |evidence, count| matches!(evidence, Evidence::Categorical(code) if code == count - 1.0),
    |evidence, count| matches!(evidence, Evidence::Categorical(code) if code < count),
    |evidence, count| match evidence {
        Evidence::Categorical(code) => code < count,
        Evidence::Numeric(range) => range == [0.0, count - 1.0],
        Evidence::Unused => false,
    },
    |evidence, count| match evidence {
        Evidence::Categorical(code) => code < count,
        Evidence::Numeric(range) => range.iter().all(|code| code.fract() == 0.0 && (0.0..count).contains(code)),
        Evidence::Unused => true,
    },
];

/// Sets the categories of `features`. `trailer` is the file after its trees; `ranges` are the entries of `feature_infos`.
pub fn add(trailer: &str, ranges: &[&str], features: &mut [InputColumn]) -> Result<(), String> {
    let line = |start: &str| trailer.split_once(start).map(|(_, rest)| rest.lines().next().unwrap_or_default());
    if line("\nparameters:").is_some() && line("\nend of parameters").is_none() {
        return Err("the file is cut short in the section that lists the parameters".into());
    }

    let Some(lists) = line("\npandas_categorical:") else { return Ok(()) };
    let lists = parse_lists(lists).map_err(|why| format!("`pandas_categorical` is invalid: {why}"))?;
    let mut evidence: Vec<Evidence> = ranges.iter().map(|range| Evidence::of(range)).collect();

    // The parameters also list categorical features that are constant.
    let declared = line("\n[categorical_feature: ").unwrap_or_default().trim_end().trim_end_matches(']').split(',');
    for at in declared.take(ranges.len()).filter_map(|at| at.parse::<usize>().ok()) {
        if let Some(unused @ Evidence::Unused) = evidence.get_mut(at) {
            *unused = Evidence::Categorical(-1.0);
        }
    }

    let counts: Vec<f64> = lists.iter().map(|list| list.len() as f64).collect();
    let columns = columns(&evidence, &counts).ok_or(
        "it does not show which features the lists in `pandas_categorical` belong to; give all categorical features, \
         and only those, the unordered dtype `category`",
    )?;
    for (column, list) in columns.into_iter().zip(lists).filter(|(_, list)| list.len() > 0) {
        (features[column].categories, features[column].is_double) = (Some(list), false);
    }
    booster::check_categories(features)
}

/// Reads an entry of `feature_infos` for a numeric feature: `[least:greatest]`.
pub fn numeric_range(range: &str) -> Option<[f64; 2]> {
    let (least, greatest) = range.strip_prefix('[')?.strip_suffix(']')?.split_once(':')?;
    Some([least.parse().ok()?, greatest.parse().ok()?])
}

impl Evidence {
    fn of(range: &str) -> Evidence {
        let greatest_code = || range.split(':').map_while(|code| code.parse().ok()).max_by(f64::total_cmp);
        let categorical = || greatest_code().map_or(Evidence::Unused, Evidence::Categorical);
        numeric_range(range).map_or_else(categorical, Evidence::Numeric)
    }
}

fn parse_lists(text: &str) -> Result<Vec<TensorValues>, String> {
    let document = json::parse(text.as_bytes())?;
    if let DocumentValue::Null = document {
        return Ok(Vec::new());
    }

    let mut lists = Vec::new();
    let mut total = 0;
    for list in document.as_list().ok_or("it is not a list of lists")? {
        let is_mixed = list.as_list().is_some_and(|items| items.iter().any(|item| item.as_text().is_some()));
        let numbers = || Some(booster::numeric_categories(&list.as_numbers().filter(|_| !is_mixed)?));
        let list = list.as_texts().map(TensorValues::Text).or_else(numbers);
        let list = list.ok_or("the categories of a column must be all strings or all numbers")?;
        total += list.len() + 1;
        if total > CATEGORIES_MAX {
            return Err(format!("it has more than {CATEGORIES_MAX} categories"));
        }
        lists.push(list);
    }
    Ok(lists)
}

/// The feature of each list, given the lists' lengths. None if no assignment fits, or if several fit equally well.
fn columns(evidence: &[Evidence], counts: &[f64]) -> Option<Vec<usize>> {
    for fits in FITS {
        // The assignment is unique if searching from the front and from the back give the same one.
        let mut rest = 0..evidence.len();
        let first = counts.iter().map(|count| rest.find(|at| fits(evidence[*at], *count)));
        let Some(first) = first.collect::<Option<Vec<usize>>>() else { continue };
        let mut rest = 0..evidence.len();
        let last = counts.iter().rev().filter_map(|count| rest.rfind(|at| fits(evidence[*at], *count)));
        return last.eq(first.iter().rev().copied()).then_some(first);
    }
    None
}
