//! Date patterns and time zones, against the results that `tests/data/flink/TimePatterns.java` recorded from Flink.
//! `EDGEFLOW_TIME_PATTERNS` names a longer recording to check instead of the committed one.

use super::*;
use crate::time::civil;
use Builtin::*;

/// The pattern letters that are documented as not supported.
const REFUSED: [&str; 4] = ["`zzzz", "`v", "`B", "`F"];

fn nanos(iso: &str) -> Option<i128> {
    let (whole, fraction) = iso.trim_end_matches('Z').split_once('.').unwrap_or((iso, ""));
    let millis = civil::parse_timestamp(whole.trim_start_matches('+').as_bytes(), TimestampUnit::Milli)?;
    Some(i128::from(millis) * 1_000_000 + format!("{fraction:0<9}").parse::<i128>().ok()?)
}

/// The value of a recorded call. `None` if an argument or the result is outside the range of a timestamp in nanoseconds.
fn evaluated(function: &str, zone: &str, argument: &str, pattern: &str) -> Option<Result<String>> {
    let instant = DataType::TimestampLtz(TimestampUnit::Nano);
    let (argument_text, zone, letters) = (text(argument), text(zone), text(pattern));
    Some(value(&match function {
        "DATE_FORMAT" => {
            let ticks = LiteralValue::Int(nanos(argument).expect("an instant").try_into().ok()?);
            call(DateFormat, vec![Expr::literal(ticks, instant), letters, zone])
        }
        "DATE_FORMAT_STRING" => call(DateFormat, vec![argument_text, letters]),
        "FROM_UNIXTIME" => call(FromUnixtime, vec![int(argument.parse().expect("seconds")), letters, zone]),
        "TO_TIMESTAMP" => call(ToLocalTimestamp, vec![argument_text, letters]),
        "TO_TIMESTAMP_LTZ" if pattern.ends_with("SSSS") => {
            Expr { ty: instant, ..call(ToTimestampLtz, vec![argument_text, letters, zone]) }
        }
        "TO_TIMESTAMP_LTZ" => call(ToTimestampLtz, vec![argument_text, letters, zone]),
        "UNIX_TIMESTAMP" => call(UnixTimestamp, vec![argument_text, letters, zone]),
        "TO_DATE" => call(ToDate, vec![argument_text, letters]),
        "CONVERT_TZ" => call(ConvertTz, vec![argument_text, zone, letters]),
        other => panic!("no function {other}"),
    }))
}

#[test]
fn patterns_give_the_results_that_flink_gave() {
    let longer = std::env::var("EDGEFLOW_TIME_PATTERNS").map(|path| std::fs::read_to_string(path).expect("readable"));
    let recorded = longer.as_deref().unwrap_or(include_str!("time_patterns.tsv"));
    let (mut same, mut wrong) = (0, Vec::new());
    for line in recorded.lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        let [function, zone, argument, pattern, expected, source] = fields[..] else { panic!("six fields: {line}") };
        let is_timestamp = function.starts_with("TO_TIMESTAMP") && expected != "NULL";
        let is_beyond_nanos = || pattern.ends_with("SSSS") && nanos(expected).is_none_or(|n| i64::try_from(n).is_err());
        match evaluated(function, zone, argument, pattern) {
            None => {}
            Some(Ok(found)) if found == expected || (is_timestamp && nanos(&found) == nanos(expected)) => same += 1,
            // Flink rolls an invalid date over into a valid one.
            Some(Ok(found)) if found == "NULL" && (source == "damaged" || (is_timestamp && is_beyond_nanos())) => {}
            Some(Err(error)) if REFUSED.iter().any(|letters| error.message.contains(letters)) => {}
            Some(found) => wrong.push(format!("{line}\tfound {found:?}")),
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong[..wrong.len().min(60)].join("\n"));
    assert!(same * 10 > recorded.lines().count() * 9, "only {same} are the same");
}

#[test]
fn a_zone_letter_reads_every_form_of_a_zone() {
    for letters in ["X", "XXX", "xx", "Z", "O", "z", "VV"] {
        let pattern = format!("yyyy-MM-dd HH:mm {letters}");
        for (zone, utc) in [
            ("Z", "12:00"),
            ("GMT", "12:00"),
            ("+02", "10:00"),
            ("+0530", "06:30"),
            ("-03:30", "15:30"),
            ("GMT+2", "10:00"),
            ("CEST", "10:00"),
            ("Asia/Tokyo", "03:00"),
            ("Etc/GMT+3", "15:00"),
        ] {
            let args = vec![text(&format!("2026-07-01 12:00 {zone}")), text(&pattern), text("America/Denver")];
            check(call(ToTimestampLtz, args), &format!("2026-07-01 {utc}:00.000"));
        }
        for invalid in ["+19:00", "+02:60", "+2", "+020", "-", "é", "Europe/Nowhere", "noon"] {
            check(call(ToTimestampLtz, vec![text(&format!("2026-07-01 12:00 {invalid}")), text(&pattern)]), "NULL");
        }
    }
}

#[test]
fn an_ambiguous_abbreviation_is_that_of_the_default_zone_or_an_error() {
    let parsed = |name, zone| {
        call(ToTimestampLtz, vec![text(&format!("2026-01-01 12 {name}")), text("yyyy-MM-dd HH z"), text(zone)])
    };
    check(parsed("CST", "Asia/Shanghai"), "2026-01-01 04:00:00.000");
    check(parsed("CST", "UTC"), "2026-01-01 18:00:00.000");
    check(parsed("IST", "Asia/Kolkata"), "2026-01-01 06:30:00.000");
    check_fails(parsed("IST", "UTC"), "time zone 'IST' is not known");
}

#[test]
fn stored_plans_never_drop_an_offset() {
    let instant = |at| call(ToInstant, vec![call(ToTimestamp, vec![text(at), text("yyyy-MM-dd HHX")]), text("UTC")]);
    let (schema, row) = batch(vec![]);
    for (at, expected) in [("2026-07-01 12Z", "2026-07-01 12:00:00.000"), ("2026-07-01 12+02", "NULL")] {
        let expr = instant(at);
        assert_eq!(shown(&evaluate(&expr, &schema, &row).expect("a value"), &expr.ty), [expected]);
    }
}

#[test]
fn documented_differences_from_flink() {
    let timestamp = |at, pattern| call(ToLocalTimestamp, vec![text(at), text(pattern)]);
    check(timestamp("14.03.2026 07:05", "dd.MM.yyyy hh:mm"), "2026-03-14 07:05:00.000");
    check(timestamp("14.03.2026 13:05", "dd.MM.yyyy hh:mm"), "NULL");
    check(timestamp("[14.03.2026]", "[dd.MM.yyyy]"), "2026-03-14 00:00:00.000");
    check(timestamp("2026 3", "yyyy Q"), "2026-07-01 00:00:00.000");
    check(call(UnixTimestamp, vec![text("1970 01.123456"), text("yyyy ss.SSSSSS")]), "1");
    check(call(ToDate, vec![text("01.01.50"), text("dd.MM.yy")]), "1950-01-01");
    check(call(FromUnixtime, vec![int(0), text("u uuuu")]), "4 1970");
    check(
        call(ConvertTz, vec![text("2026-07-01 12:00:00+02:00"), text("Asia/Tokyo"), text("UTC")]),
        "2026-07-01 10:00:00",
    );
    check(call(ToTimestampLtz, vec![null(DataType::Null), int(3)]), "NULL");
}

#[test]
fn unsupported_letters_are_refused_by_name() {
    let deep = "[".repeat(100_000);
    for (pattern, part) in [
        ("YYYY-MM-dd", "`YYYY` is the week-based year"),
        ("yyyy ww", "`ww` can be formatted, but not parsed"),
        ("MMMMM", "`MMMMM` is a one-letter name"),
        ("zzzz", "`zzzz` is not supported"),
        ("yyyy-MM-ddTHH", "`T` is not known"),
        ("'open", "a quote is not closed"),
        ("p", "`p` must be followed"),
        (&deep, "nest more than 16 deep"),
    ] {
        check_fails(call(ToLocalTimestamp, vec![text(""), text(pattern)]), part);
    }
}
