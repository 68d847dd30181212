//! Tests how a number's time unit is inferred, what the options change, and the wording of errors.

use super::*;
use crate::literal;

const MILLI: TimestampUnit = TimestampUnit::Milli;

fn by(order: Option<DateOrder>, unit: Option<EpochUnit>) -> ValueNotation {
    ValueNotation::new("json", connector::TimeParseOptions { date_order: order, epoch_unit: unit })
}

/// The timestamp as `efctl` shows it.
fn shown(spelling: &ValueNotation, text: &str) -> Result<String, TimeRejection> {
    let mut out = Vec::new();
    let ticks = spelling.timestamp(text.as_bytes(), MILLI)?;
    civil::write_timestamp(&mut out, ticks, MILLI, b' ', civil::FractionDigits::Short);
    Ok(String::from_utf8(out).expect("digits"))
}

#[test]
fn magnitude_determines_the_unit_when_unambiguous() {
    for (text, expected) in [
        ("1705314225", Ok("2024-01-15 10:23:45")),
        ("1705314225.5", Ok("2024-01-15 10:23:45.5")),
        ("1.705314225273e9", Ok("2024-01-15 10:23:45.273")),
        ("1705314225273", Ok("2024-01-15 10:23:45.273")),
        ("1705314225273.9", Ok("2024-01-15 10:23:45.273")),
        ("1529507596945104", Ok("2018-06-20 15:13:16.945")),
        ("1529507596945104999", Ok("2018-06-20 15:13:16.945")),
        // Small numbers of test data, and times far in the past or future (birthdays, "never"), are read as milliseconds.
        ("0", Ok("1970-01-01 00:00:00")),
        ("1000", Ok("1970-01-01 00:00:01")),
        ("259200000", Ok("1970-01-04 00:00:00")),
        ("-1", Ok("1969-12-31 23:59:59.999")),
        ("-315619200000", Ok("1960-01-01 00:00:00")),
        ("157766400000", Ok("1975-01-01 00:00:00")),
        ("253402300799999", Ok("9999-12-31 23:59:59.999")),
        // Digits that form a calendar date.
        ("20260314070000", Ok("2026-03-14 07:00:00")),
        ("20260314", Err(TimeRejection::Unit)),
        ("202603140700", Err(TimeRejection::Unit)),
        ("2026031407", Err(TimeRejection::Unit)),
        ("2026031424", Ok("2034-03-15 10:30:24")),
        ("2026131407", Ok("2034-03-16 14:16:47")),
        // Ambiguous: microseconds of 1973, or milliseconds of the year 5138.
        ("100000000000000", Err(TimeRejection::Unit)),
        // Ambiguous: seconds of the nineties, or milliseconds of January 1970.
        ("700000000", Err(TimeRejection::Unit)),
        ("-700000000", Err(TimeRejection::Unit)),
        // A spreadsheet's date number (days since 1900) must not be read as an epoch time.
        ("46095.2916666667", Err(TimeRejection::Unit)),
        // Ambiguous: microseconds of the year 2200, or nanoseconds of 1970.
        ("7258118400000000", Err(TimeRejection::Unit)),
        ("99999999999999999999", Err(TimeRejection::Unit)),
        ("17o5314225", Err(TimeRejection::Form)),
    ] {
        assert_eq!(shown(&by(None, None), text).as_deref(), expected.as_ref().map(|text| *text), "{text}");
    }
}

#[test]
fn option_sets_the_unit_of_every_number() {
    for (unit, text) in [
        (EpochUnit::Seconds, "700000000.25"),
        (EpochUnit::Millis, "700000000250"),
        (EpochUnit::Micros, "700000000250000"),
        (EpochUnit::Nanos, "700000000250000000"),
    ] {
        let spelling = by(None, Some(unit));
        assert_eq!(shown(&spelling, text).as_deref(), Ok("1992-03-07 20:26:40.25"), "{unit:?}");
        assert_eq!(spelling.millis(700_000_000_250).is_some(), unit == EpochUnit::Millis);
    }
    assert_eq!(shown(&by(None, Some(EpochUnit::Seconds)), "99999999999999999999"), Err(TimeRejection::Form));
}

#[test]
fn fast_path_for_numbers_agrees_with_the_slow_path() {
    let spelling = by(None, None);
    let mut number = 1i64;
    while number < i64::MAX / 3 {
        number += number / 20 + 1;
        for number in [number, -number] {
            if let Some(millis) = spelling.millis(number) {
                assert_eq!(spelling.timestamp(number.to_string().as_bytes(), MILLI), Ok(millis));
            }
        }
    }
    assert_eq!(spelling.millis(1_773_471_540_273), Some(1_773_471_540_273));
    assert_eq!(spelling.millis(1_773_471_540), Some(1_773_471_540_000));
    assert_eq!(spelling.millis(1_773_471_540_273_000), None);
    assert_eq!(spelling.millis(2_026_031_407), None);
}

#[test]
fn dates_are_days_and_times_are_times() {
    let spelling = by(Some(DateOrder::DayFirst), None);
    for text in ["14/03/2026", "14.3.2026 00:00", "20260314", "2026-03-14T00:00:00Z", "1773446400", "1773446400000"] {
        assert_eq!(spelling.date(text.as_bytes()), Ok(20_526), "{text}");
    }
    for text in ["14/03/2026 07:00", "2026-03-14T00:00:00+01:00", "20526", "7:00"] {
        assert!(spelling.date(text.as_bytes()).is_err(), "{text}");
    }
    assert_eq!(spelling.time(b"7:05 PM"), Ok(68_700_000));
    assert_eq!(spelling.time(b"07:05:09,5"), Ok(25_509_500));
    for text in ["24:00", "14/03/2026 07:00", "25200000", ""] {
        assert!(spelling.time(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn a_refusal_names_the_option_that_would_help() {
    let time = DataType::Timestamp(MILLI);
    let unknown = by(None, None);
    let words =
        |spelling: &ValueNotation, ty: &DataType, text: &str| spelling.expected(ty, text.as_bytes()).into_owned();
    assert_eq!(
        words(&unknown, &time, "01/02/2026 07:00"),
        "a date whose order of day and month is set by 'json.date-order' = 'day-first' or 'month-first'"
    );
    assert_eq!(
        words(&unknown, &time, "700000000"),
        "a number whose unit is set by 'json.epoch-unit' = 's', 'ms', 'us' or 'ns'"
    );
    assert!(
        words(&unknown, &time, "2026031407")
            .ends_with("or a date with separators between its parts, as in 2026-03-14 07:00")
    );
    assert!(words(&unknown, &time, "41610.875").contains("a spreadsheet's serial number"));
    assert_eq!(
        words(&by(Some(DateOrder::MonthFirst), None), &DataType::Date, "14/03/2026"),
        "a date with its month first, as 'json.date-order' specifies"
    );
    assert_eq!(words(&unknown, &time, "soon"), "a timestamp");
    assert_eq!(words(&unknown, &DataType::Int32, "01/02/2026"), literal::expected(&DataType::Int32));
    assert_eq!(words(&ValueNotation::default(), &time, "01/02/2026"), "a timestamp");
}

#[test]
fn numbers_without_format_options_are_milliseconds() {
    // Without options a small number is milliseconds, like the modification time of a file from a device whose clock
    // starts at 1970.
    assert_eq!(shown(&ValueNotation::default(), "1300000000").as_deref(), Ok("1970-01-16 01:06:40"));
}
