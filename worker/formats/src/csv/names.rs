//! Matches the table's columns to the names in a header: in any order and letter case, with spaces and units around them.
//!
//! A name is matched exactly, else ignoring case and punctuation, else without the unit after it: `Temp, °C`,
//! `temperature [°C]`, `Temp (C)`. A column that matches two fields is left unmatched: nothing is guessed.

use super::units::is_unit;

/// The result of matching a table's columns to the names in a CSV header line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HeaderMatch {
    /// For each table column, the index of the CSV header field that matches it.
    pub fields: Vec<Option<usize>>,
    /// A column that matches two header fields: the indexes of the column and of both fields.
    pub twofold: Option<(usize, usize, usize)>,
}

impl HeaderMatch {
    pub fn found(&self) -> usize {
        self.fields.iter().flatten().count()
    }

    /// The CSV field index of every table column, or None if any column is missing from the header.
    pub fn all(&self) -> Option<Vec<usize>> {
        self.fields.iter().copied().collect()
    }
}

/// A pair of functions that normalize a column name and a CSV header name, so that the two can be compared.
///
/// Only a header name may have a unit that is ignored: the column `temp_c` does not match the header `temp`. The unit
/// may be part of the column name: the header `Flow l/h (mean)` matches the columns `Flow l/h` and `Flow`.
type NameNormalizers = (fn(&str) -> String, fn(&str) -> [String; 2]);
const WAYS: [NameNormalizers; 4] = [
    (trimmed, |name| [trimmed(name), String::new()]),
    (fold, |name| [fold(name), String::new()]),
    (fold, |name| [fold(without_brackets(name)), fold(without_unit(without_brackets(name)))]),
    (fold, |name| [fold(without_fraction(without_brackets(name))), String::new()]),
];

pub(super) fn places(columns: &[String], line: &[String]) -> HeaderMatch {
    let mut places = HeaderMatch { fields: vec![None; columns.len()], twofold: None };
    for (of_column, of_field) in WAYS {
        let line: Vec<[String; 2]> = line.iter().map(|name| of_field(name)).collect();
        let before = places.fields.clone();
        let mut found = vec![None; columns.len()];
        for column in (0..columns.len()).filter(|column| before[*column].is_none()) {
            let name = of_column(&columns[column]);
            let free =
                |field: &usize| !name.is_empty() && line[*field].contains(&name) && !before.contains(&Some(*field));
            let mut fields = (0..line.len()).filter(free);
            match (fields.next(), fields.next()) {
                (Some(first), Some(second)) => places.twofold = places.twofold.or(Some((column, first, second))),
                (first, _) => found[column] = first,
            }
        }

        if places.twofold.is_some() {
            break;
        }

        for (column, field) in found.iter().enumerate().filter(|(_, field)| field.is_some()) {
            // A header field that matches two columns is ambiguous too, and stays unmatched.
            if found.iter().filter(|other| *other == field).count() == 1 {
                places.fields[column] = *field;
            }
        }
    }
    places
}

fn trimmed(name: &str) -> String {
    name.trim().to_owned()
}

/// The letters and digits of a name in lower case; a name without any is unchanged.
fn fold(name: &str) -> String {
    let folded: String = name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect();
    if folded.is_empty() { name.trim().to_owned() } else { folded }
}

/// Strips brackets and anything after a comma: `Temp, °C (S/N: 17)` and `Temp [°C]` become `Temp`.
fn without_brackets(name: &str) -> &str {
    let name = name.trim();
    let end = name.find(['(', '[', '{', '<', ',']).filter(|end| *end > 0).unwrap_or(name.len());
    name[..end].trim_end()
}

/// Strips a unit: `Temp in °C`, `Temp °C` and `Temp/°C` become `Temp`; `Flow rate/hour` has no unit.
fn without_unit(name: &str) -> &str {
    let is_sign = |text: &str| text.contains(['°', '%', '²', '³', 'µ', 'Ω']);
    let is_short = |text: &str| text.split_once('/').is_some_and(|(above, below)| above.len() <= 3 && below.len() <= 3);
    if let Some((before, last)) = name.rsplit_once(' ')
        && (is_sign(last) || is_short(last) || (last.contains('/') && is_unit(last)))
    {
        let before = before.trim_end().trim_end_matches('/').trim_end();
        return before.strip_suffix(" in").unwrap_or(before);
    }
    match name.split_once('/') {
        Some((quantity, unit)) if is_unit(unit) => quantity.trim_end(),
        _ => name,
    }
}

/// Strips a last word with a slash, as a last resort: `Flow rate/hour` becomes `Flow`.
fn without_fraction(name: &str) -> &str {
    match name.rsplit_once(' ') {
        Some((before, last)) if last.contains('/') => before.trim_end(),
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(columns: &[&str], line: &[&str]) -> HeaderMatch {
        let own = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        places(&own(columns), &own(line))
    }

    #[test]
    fn names_are_found_in_any_order_case_and_with_units() {
        for (columns, line, expected) in [
            (&["ts", "temp"][..], &["ts", "temp"][..], &[0, 1][..]),
            (&["ts", "temp"], &["Remark", " TEMP ", "Ts"], &[2, 1]),
            (&["date_time", "temp"], &["#", "Date Time, GMT+01:00", "Temp, °C (S/N: 2)"], &[1, 2]),
            (&["temperature", "flow"], &["temperature [°C]", "Flow in m³/h"], &[0, 1]),
            (&["temp_c", "temp_f"], &["Temp (F)", "Temp (C)"], &[1, 0]),
            (&["temp", "temp_f"], &["Temp (C)", "Temp (F)"], &[0, 1]),
            (&["temp"], &["Temp (C)", "Temp"], &[1]),
            (&["T+", "T-"], &["T-", "T+"], &[1, 0]),
            (&["Volume Flow RateRMS"], &["Volume Flow Rate Rms"], &[0]),
            (&["größe"], &["GRÖSSE", "GRÖßE"], &[1]),
            (&["Fuel flow rate/hour"], &["Fuel flow rate/hour(l/hr)"], &[0]),
            (&["flow", "flow rate/hour"], &["Flow (l)", "Flow rate/hour (l/hr)"], &[0, 1]),
            (&["speed"], &["Speed km/h (GPS)"], &[0]),
            (&["speed km/h"], &["Speed km/h (GPS)"], &[0]),
            (&["t", "druck"], &["T/°C", "Druck / hPa"], &[0, 1]),
        ] {
            assert_eq!(found(columns, line).all().as_deref(), Some(expected), "{columns:?} in {line:?}");
        }
    }

    #[test]
    fn what_could_be_two_fields_or_is_another_one_is_not_found() {
        assert_eq!(found(&["temp"], &["Temp (C)", "Temp (F)"]).twofold, Some((0, 0, 1)));
        assert_eq!(found(&["temp"], &["Temp (C)", "Temp °F"]).twofold, Some((0, 0, 1)));
        assert_eq!(found(&["value"], &["value", "value"]).twofold, Some((0, 0, 1)));
        assert_eq!(found(&["a_b", "ab"], &["A-B", "c"]).found(), 0, "one field is not two columns");
        for (column, field) in [("temp_c", "Temp (F)"), ("temp", "Temperature"), ("speed", "km/h"), ("a", "")] {
            assert_eq!(found(&[column], &[field]).found(), 0, "{column} in {field}");
        }
    }
}
