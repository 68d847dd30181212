//! Compares expected rows with results as multisets. No I/O.
//!
//! An expected row may fit several results, because it lists only some columns or has a tolerance. So the pairs are a
//! maximum bipartite matching, and the order of rows never decides whether a test passes.

use crate::report::SinkDifference;
use crate::values::{PrintedRow, format_row};
use ef_proto::schema::{DataType, Field, OP_COLUMN};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, VecDeque};

pub struct RowComparison<'a> {
    pub fields: &'a [Field],
    pub tolerance: f64,
    pub expected: &'a [PrintedRow],
    pub found: &'a [PrintedRow],
}

impl RowComparison<'_> {
    pub fn find_difference(&self, sink: &str) -> Option<SinkDifference> {
        let mut partners = vec![None; self.found.len()];
        let missing: Vec<_> = (0..self.expected.len())
            .filter(|expected| !self.pair_row(*expected, &mut partners))
            .map(|expected| format_row(&self.expected[expected], self.fields))
            .collect();

        let unpaired = self.found.iter().zip(&partners).filter(|(_, partner)| partner.is_none());
        let mut extra: Vec<_> = unpaired.map(|(row, _)| format_row(row, self.fields)).collect();
        extra.sort_by(|row, other| row.get().cmp(other.get()));

        (!missing.is_empty() || !extra.is_empty()).then(|| SinkDifference { sink: sink.into(), missing, extra })
    }

    /// Searches for an augmenting path. `partners` has the expected row of each result.
    fn pair_row(&self, unpaired: usize, partners: &mut [Option<usize>]) -> bool {
        // Each claim is an expected row, and the result that it would give up.
        let mut claims = VecDeque::from([(unpaired, None)]);
        let mut claimed_by: BTreeMap<usize, (usize, Option<usize>)> = BTreeMap::new();

        while let Some(claim @ (expected, _)) = claims.pop_front() {
            let free = (0..partners.len()).find(|found| partners[*found].is_none() && self.fits(expected, *found));
            if let Some(free) = free {
                claimed_by.insert(free, claim);
                for found in std::iter::successors(Some(free), |found| claimed_by[found].1) {
                    partners[found] = Some(claimed_by[&found].0);
                }
                return true;
            }

            for (found, partner) in partners.iter().enumerate() {
                if let Some(partner) = partner
                    && !claimed_by.contains_key(&found)
                    && self.fits(expected, found)
                {
                    claimed_by.insert(found, claim);
                    claims.push_back((*partner, Some(found)));
                }
            }
        }
        false
    }

    fn fits(&self, expected: usize, found: usize) -> bool {
        let is_unmatched_retraction = self.found[found].contains_key(OP_COLUMN);
        !is_unmatched_retraction
            && self.fields.iter().all(|Field { name, ty, .. }| {
                // A row of an earlier revision may lack the column.
                let value = self.found[found].get(name).map_or("null", String::as_str);
                self.expected[expected].get(name).is_none_or(|wanted| self.are_equal(ty, wanted, value))
            })
    }

    fn are_equal(&self, ty: &DataType, wanted: &str, value: &str) -> bool {
        wanted == value || self.compare_parsed(ty, wanted, value).unwrap_or(false)
    }

    /// Fails or returns false if one of the values is NULL, NaN or infinite.
    fn compare_parsed(&self, ty: &DataType, wanted: &str, value: &str) -> serde_json::Result<bool> {
        Ok(match ty {
            DataType::Decimal { scale, .. } => {
                subtract_decimals(wanted, value, *scale).is_some_and(|difference| difference <= self.tolerance)
            }
            DataType::Float32 | DataType::Float64 => {
                (serde_json::from_str::<f64>(wanted)? - serde_json::from_str::<f64>(value)?).abs() <= self.tolerance
            }
            DataType::Array(item) => {
                let wanted: Vec<&RawValue> = serde_json::from_str(wanted)?;
                let items: Vec<&RawValue> = serde_json::from_str(value)?;
                wanted.len() == items.len()
                    && wanted.iter().zip(items).all(|(wanted, value)| self.are_equal(item, wanted.get(), value.get()))
            }
            DataType::Row(_) | DataType::Map(..) => {
                let wanted: BTreeMap<String, &RawValue> = serde_json::from_str(wanted)?;
                let members: BTreeMap<String, &RawValue> = serde_json::from_str(value)?;
                wanted.keys().eq(members.keys())
                    && wanted.iter().all(|(name, wanted)| {
                        find_member_type(ty, name)
                            .is_some_and(|ty| self.are_equal(ty, wanted.get(), members[name].get()))
                    })
            }
            _ => false,
        })
    }
}

/// The absolute difference of two printed values. As doubles, they would lose their last digits.
fn subtract_decimals(wanted: &str, value: &str, scale: i8) -> Option<f64> {
    let places = usize::try_from(scale).unwrap_or(0);
    let parse_unscaled = |text: &str| {
        // A row of an earlier revision may have another scale.
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let fraction = fraction.trim_end_matches('0');
        format!("{whole}{fraction:0<places$}").parse::<i128>().ok().filter(|_| fraction.len() <= places)
    };

    let difference = parse_unscaled(wanted)?.abs_diff(parse_unscaled(value)?);
    format!("{difference}e-{places}").parse().ok()
}

fn find_member_type<'a>(ty: &'a DataType, name: &str) -> Option<&'a DataType> {
    match ty {
        DataType::Row(fields) => fields.iter().find(|field| field.name == name).map(|field| &field.ty),
        DataType::Map(_, value) => Some(value),
        _ => None,
    }
}
