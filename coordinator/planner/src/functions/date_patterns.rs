//! Decides how a call with a date pattern, such as `DATE_FORMAT(ts, 'yyyy-MM-dd')`, is planned.
//!
//! An edition is a version of the planning rules. The third added a translation that handles time zones in patterns.
//! Using it changes the operator ids under which a job's state is stored. So a call keeps the early translation if
//! that is correct for its pattern, or if the job is planned in an earlier edition.

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use ef_connectors::time_pattern::pattern_letters;
use ef_proto::schema::TimestampUnit;

/// The letters that planner editions before the third accept, with how many times each may be repeated.
const EARLY_LETTERS: &[(&str, usize)] =
    &[("yu", usize::MAX), ("QqdHkKhms", 2), ("ML", 4), ("DX", 3), ("E", 4), ("ea", 1), ("S", 9)];

/// Whether a call gets the plan that handles time zones. `pattern` is `None` if it is not a literal. `is_misread` tests
/// for a letter that the earlier plan accepts but handles incorrectly.
pub fn needs_time_zone_handling(pattern: Option<&str>, is_misread: impl Fn(char) -> bool) -> bool {
    let Some(pattern) = pattern else { return is_edition_at_least(PlannerEdition::Third) };

    let was_accepted = pattern_letters(pattern).all(|(letter, count)| is_accepted_by_early_editions(letter, count));
    if !was_accepted {
        // No job of an earlier edition has state from a pattern that was rejected then.
        return true;
    }

    let has_misread_letter = pattern_letters(pattern).any(|(letter, _)| is_misread(letter));
    has_misread_letter && is_edition_at_least(PlannerEdition::Third)
}

fn is_accepted_by_early_editions(letter: char, count: usize) -> bool {
    EARLY_LETTERS.iter().any(|(letters, count_max)| letters.contains(letter) && count <= *count_max)
}

/// The unit of TO_TIMESTAMP_LTZ's result. As in Flink, it is finer than milliseconds if the pattern ends with more than
/// `SSS`.
pub fn timestamp_unit_for_pattern(pattern: &str) -> TimestampUnit {
    let fractional_digits = pattern.len() - pattern.trim_end_matches('S').len();
    match fractional_digits {
        digits @ 4.. if is_edition_at_least(PlannerEdition::Third) => TimestampUnit::of_precision(digits.min(9) as u8),
        _ => TimestampUnit::Milli,
    }
}
