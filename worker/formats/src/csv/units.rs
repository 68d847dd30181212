//! Recognises the lines below a CSV header that give each column's unit or kind of value, such as `°C`, `RN` (record
//! number) or `Avg`.

use super::cell::is_null_word;
use super::layout::{is_text, reads};
use ef_proto::schema::Field;

const UNITS: &[&str] = &[
    "-", "°C", "C", "°F", "F", "K", "%", "%RH", "bar", "mbar", "hPa", "kPa", "MPa", "Pa", "psi", "V", "mV", "kV", "A",
    "mA", "W", "kW", "MW", "Wh", "kWh", "MWh", "VA", "kVA", "Hz", "kHz", "rpm", "1/min", "U/min", "m", "mm", "µm",
    "cm", "km", "m/s", "km/h", "s", "ms", "min", "h", "g", "kg", "t", "N", "kN", "Nm", "l", "L", "ml", "l/min",
    "L/min", "l/h", "m3", "m³", "m3/h", "m³/h", "ppm", "ppb", "lx", "lux", "dB", "pH", "µS/cm", "Ohm", "Ω", "mm/s",
    "m/s2", "m/s²",
];

/// Words, in any letter case, that identify a line of units below a CSV header: units, data logger columns (time stamp,
/// record number) and aggregations.
const WORDS: &[&str] = &[
    "ts",
    "rn",
    "volt",
    "volts",
    "amps",
    "ampere",
    "watts",
    "deg",
    "deg c",
    "degc",
    "deg_c",
    "deg f",
    "degf",
    "degrees",
    "celsius",
    "fahrenheit",
    "kelvin",
    "percent",
    "second",
    "seconds",
    "sec",
    "minutes",
    "hours",
    "meters",
    "metres",
    "meters/second",
    "mbars",
    "inhg",
    "w/m2",
    "w/m^2",
    "kj/m^2",
    "unitless",
    "counts",
    "mph",
    "kph",
    "knots",
    "dd.mm.yyyy",
    "hh:mm:ss",
    "yyyy-mm-dd",
    "yyyy-mm-dd hh:mm:ss",
    "smp",
    "avg",
    "tot",
    "min",
    "max",
    "std",
    "tmx",
    "tmn",
    "wvc",
    "med",
];

/// Whether the string is a unit or a kind of value: `°C`, `[bar]`, `Volts`, `Avg`.
pub(super) fn is_unit(text: &str) -> bool {
    let text = text.trim();
    let bracketed = |open, close| text.len() > 2 && text.starts_with(open) && text.ends_with(close);
    UNITS.contains(&text) || WORDS.contains(&text.to_lowercase().as_str()) || bracketed('[', ']') || bracketed('(', ')')
}

/// Whether a line below a CSV header gives the columns' units. `below`: it follows another line of units.
///
/// Such a line has no valid value for any column. The first one must also contain a known unit, and in string columns
/// only known units, because any other word could be a value.
pub(super) fn is_units_line(fields: &[Field], place: impl Fn(usize) -> usize, texts: &[String], below: bool) -> bool {
    let is_known = |text: &str| text != "-" && is_unit(text);
    let at = |column: usize| texts.get(place(column)).map_or("", |text| text.trim());
    let typed = || fields.iter().enumerate().filter(|(_, field)| !is_text(&field.ty));
    let fits = |(column, field): (usize, &Field)| {
        let text = at(column);
        let may_be = || text.len() <= 24 && !is_null_word(text) && !reads(field, text.as_bytes());
        text.is_empty() || is_unit(text) || (!is_text(&field.ty) && may_be())
    };
    let is_word = |text: &String| text.trim().is_empty() || is_unit(text) || text.contains(char::is_alphabetic);
    let surely = below
        || typed().any(|(column, _)| is_known(at(column)))
        || (texts.iter().any(|text| is_known(text.trim())) && texts.iter().all(is_word));
    surely && typed().next().is_some() && fields.iter().enumerate().all(fits)
}
