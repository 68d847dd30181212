//! Reads the options that describe the INPUT columns of a model that the job trains.
//!
//! Training needs a fixed number of numeric values per row. So a STRING input must list its categories, and an ARRAY
//! input needs a length. Q-learning has a table entry for each combination of inputs, so it needs their ranges.

use super::learner_options::WHOLE_MODEL;
use ef_proto::connector::{OptionError, OptionSpec, TableOptions};
use ef_proto::plan::{InputEncoding, ModelSpec};
use ef_proto::schema::{DataType, Field};
use std::collections::BTreeSet;

/// The most categories of one input, and the most items of an array.
const LENGTH_MAX: usize = 4096;

pub(super) const CATEGORIES: OptionSpec = OptionSpec::new(
    "categories.X",
    "1 to 4096 different values, separated by commas",
    "The values of the STRING input X.",
)
.required();
pub(super) const LENGTH: OptionSpec =
    OptionSpec::new("input.length", "a number from 1 to 4096", "The number of items of each ARRAY input.").required();
pub(super) const RANGE: OptionSpec = OptionSpec::new(
    "range.X",
    "the lowest and the highest value, like '0, 8'",
    "The values of the input X of Q-learning.",
)
.or("0, 15");

/// Parses a list of `count_min` to `count_max` different values.
pub fn parse_distinct_values(text: &str, count_min: usize, count_max: usize) -> Option<Vec<String>> {
    // One value beyond the maximum is enough to reject the list.
    let values: Vec<&str> = text.split(',').map(str::trim).take(count_max + 1).collect();
    let distinct: BTreeSet<&str> = values.iter().copied().filter(|value| !value.is_empty()).collect();
    let is_accepted = distinct.len() == values.len() && (count_min..=count_max).contains(&values.len());
    is_accepted.then(|| values.into_iter().map(Into::into).collect())
}

/// The encoding of each input, or none if all are numbers.
pub fn read_input_encodings(model: &ModelSpec, options: &mut TableOptions) -> Result<Vec<InputEncoding>, OptionError> {
    let mut encodings = Vec::new();
    // All arrays share one length. Reading an option consumes it, so it is read only at the first array.
    let mut array_length = None;
    for Field { name, ty, .. } in &model.inputs.fields {
        encodings.push(match ty {
            DataType::String => {
                let categories =
                    CATEGORIES.of_column(name).get(options, |text| parse_distinct_values(text, 1, LENGTH_MAX))?;
                InputEncoding { categories, length: 0 }
            }
            DataType::Array(item) if is_integer_or_float(item) => {
                let length = match array_length {
                    Some(length) => length,
                    None => LENGTH.get(options, parse_array_length)?,
                };
                array_length = Some(length);
                InputEncoding { categories: Vec::new(), length }
            }
            _ if is_integer_or_float(ty) || *ty == DataType::Boolean => InputEncoding::default(),
            _ => {
                let message = format!(
                    "INPUT `{name}` is {ty}, expected DOUBLE, FLOAT or an integer type, an ARRAY of these, BOOLEAN or \
                     STRING"
                );
                return Err(options.error(WHOLE_MODEL, message));
            }
        });
    }
    Ok(if encodings.iter().all(InputEncoding::is_number) { Vec::new() } else { encodings })
}

fn is_integer_or_float(ty: &DataType) -> bool {
    ty.is_numeric() && !matches!(ty, DataType::Decimal { .. })
}

fn parse_array_length(text: &str) -> Option<u32> {
    text.trim().parse().ok().filter(|length| (1..=LENGTH_MAX as u32).contains(length))
}

/// For each input of Q-learning, its lowest value and the number of its values.
pub fn read_input_ranges(model: &ModelSpec, options: &mut TableOptions) -> Result<(Vec<i64>, Vec<u32>), OptionError> {
    let mut lowest_values = Vec::new();
    let mut value_counts = Vec::new();
    for Field { name, ty, .. } in &model.inputs.fields {
        let (lowest, count) = match ty {
            DataType::Boolean => (0, 2),
            DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => {
                RANGE.of_column(name).get(options, parse_range_start_and_count)?
            }
            _ => {
                let message = format!("INPUT `{name}` is {ty}, but 'q-learning' needs an integer type or BOOLEAN");
                return Err(options.error(WHOLE_MODEL, message));
            }
        };
        lowest_values.push(lowest);
        value_counts.push(count);
    }
    Ok((lowest_values, value_counts))
}

/// Parses an inclusive range such as `0, 8`.
fn parse_range_start_and_count(text: &str) -> Option<(i64, u32)> {
    let (lowest, highest) = text.split_once(',')?;
    let lowest = i64::from(lowest.trim().parse::<i32>().ok()?);
    let highest = i64::from(highest.trim().parse::<i32>().ok()?);
    let count = u32::try_from(highest - lowest + 1).ok()?;
    (count > 0).then_some((lowest, count))
}
