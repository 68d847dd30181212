//! The options that describe the INPUT columns of a learner: categories, lengths of arrays, and ranges of integers.

use ef_proto::connector::{OptionError, OptionSpec, TableOptions};
use ef_proto::plan::{InputEncoding, ModelSpec};
use ef_proto::schema::{DataType, Field};
use std::collections::BTreeSet;

/// The most categories of one input, and the most items of an array.
const LENGTH_MAX: usize = 4096;

const CATEGORIES: OptionSpec = OptionSpec::new(
    "categories.X",
    "1 to 4096 different values, separated by commas",
    "The values of the STRING input X.",
)
.required();
const LENGTH: OptionSpec =
    OptionSpec::new("input.length", "a number from 1 to 4096", "The number of items of each ARRAY input.").required();
const RANGE: OptionSpec = OptionSpec::new(
    "range.X",
    "the lowest and the highest value, like '0, 8'",
    "The values of the input X of Q-learning.",
)
.or("0, 15");

#[cfg(test)]
pub const OPTIONS: &[&OptionSpec] = &[&CATEGORIES, &LENGTH, &RANGE];

/// Parses a list of `least` to `most` different values.
pub fn distinct(text: &str, least: usize, most: usize) -> Option<Vec<String>> {
    let values: Vec<&str> = text.split(',').map(str::trim).take(most + 1).collect();
    let distinct: BTreeSet<&str> = values.iter().copied().filter(|value| !value.is_empty()).collect();
    let is_accepted = distinct.len() == values.len() && (least..=most).contains(&values.len());
    is_accepted.then(|| values.into_iter().map(Into::into).collect())
}

/// The encoding of each input, or none if all are numbers.
pub fn encodings(model: &ModelSpec, options: &mut TableOptions) -> Result<Vec<InputEncoding>, OptionError> {
    let is_number = |ty: &DataType| ty.is_numeric() && !matches!(ty, DataType::Decimal { .. });
    let mut all = Vec::new();
    let mut length = 0;
    for Field { name, ty, .. } in &model.inputs.fields {
        all.push(match ty {
            DataType::String => {
                let categories = CATEGORIES.of_column(name).get(options, |text| distinct(text, 1, LENGTH_MAX))?;
                InputEncoding { categories, length: 0 }
            }
            DataType::Array(item) if is_number(item) => {
                if length == 0 {
                    length = LENGTH.get(options, |text| text.trim().parse().ok().filter(|it| (1..=LENGTH_MAX as u32).contains(it)))?;
                }
                InputEncoding { categories: Vec::new(), length }
            }
            _ if is_number(ty) || *ty == DataType::Boolean => InputEncoding::default(),
            _ => {
                let what = format!("INPUT `{name}` is {ty}, expected DOUBLE, FLOAT or an integer type, an ARRAY of these, BOOLEAN or STRING");
                return Err(options.error("", what));
            }
        });
    }
    Ok(if all.iter().all(InputEncoding::is_number) { Vec::new() } else { all })
}

/// For each input of Q-learning, its lowest value and the number of its values.
pub fn ranges(model: &ModelSpec, options: &mut TableOptions) -> Result<(Vec<i64>, Vec<u32>), OptionError> {
    let parse = |text: &str| {
        let (lowest, highest) = text.split_once(',')?;
        let [lowest, highest] = [lowest, highest].map(|bound| bound.trim().parse::<i32>().ok().map(i64::from));
        Some((lowest?, u32::try_from(highest? - lowest? + 1).ok().filter(|count| *count > 0)?))
    };

    let range = |Field { name, ty, .. }: &Field| match ty {
        DataType::Boolean => Ok((0, 2)),
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => {
            RANGE.of_column(name).get(options, parse)
        }
        _ => {
            Err(options.error("", format!("INPUT `{name}` is {ty}, but 'q-learning' needs an integer type or BOOLEAN")))
        }
    };
    model.inputs.fields.iter().map(range).collect()
}
