//! Tests of each date and time format, and of random times formatted by chrono.

use super::*;
use chrono::{DateTime, Datelike, NaiveDate, Timelike};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const DAY: Option<DateOrder> = Some(DateOrder::DayFirst);
const MONTH: Option<DateOrder> = Some(DateOrder::MonthFirst);

/// Parses a string and formats the result in UTC as SQL does; only the date or the time if that is all there is.
fn read(text: &str, order: Option<DateOrder>) -> Result<String, DateParseError> {
    let ParsedDateTime { days, clock, offset } = parse(text.as_bytes(), order)?;
    let Some(days) = days else {
        let (second, nanos) = clock.expect("a time, if no day");
        return Ok(format!("{:02}:{:02}:{:02}.{nanos:09}", second / 3600, second / 60 % 60, second % 60));
    };
    let date = NaiveDate::default() + chrono::Duration::days(days);
    let Some((second, nanos)) = clock else { return Ok(date.to_string()) };
    let seconds = days * 86_400 + second as i64 - offset.unwrap_or(0);
    let utc = DateTime::from_timestamp(seconds, nanos).expect("in range").naive_utc();
    Ok(utc.to_string())
}

#[test]
fn every_month_name_is_read_in_english_and_german() {
    for names in [
        "January February March April May June July August September October November December",
        "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec",
        "Januar Februar März April Mai Juni Juli August September Oktober November Dezember",
        "Jan. Feb. Mär. Apr. Mai Jun. Jul. Aug. Sept. Okt. Nov. Dez.",
    ] {
        for (month, name) in (1..).zip(names.split(' ')) {
            assert_eq!(read(&format!("14. {name} 2026"), None), Ok(format!("2026-{month:02}-14")), "{name}");
        }
    }
}

#[test]
fn date_is_parsed_in_every_format_or_rejected_as_ambiguous() {
    let day = || Ok("2026-03-14".to_string());
    let ambiguous = || Ok("2026-02-01".to_string());
    for (text, order, expected) in [
        ("14/03/2026", None, day()),
        ("3/14/2026", None, day()),
        ("3/14/26", None, day()),
        ("2026/03/14", None, day()),
        ("2026.3.14", MONTH, day()),
        ("14-03-2026", None, day()),
        ("14.03.2026", None, day()),
        ("14. 3. 2026", None, day()),
        ("14.3.26", None, day()),
        ("14-Mar-2026", None, day()),
        ("14 March 2026", None, day()),
        ("14. März 2026", None, day()),
        ("14th of March 2026", None, Err(DateParseError::Form)),
        ("March 14th, 2026", None, day()),
        ("Mar 14 2026", None, day()),
        ("Sat, 14 Mar 2026", None, day()),
        ("2026-Mar-14", None, day()),
        ("20260314", None, day()),
        ("02/02/2026", None, Ok("2026-02-02".into())),
        // This date is ambiguous unless the order of day and month is configured.
        ("01/02/2026", None, Err(DateParseError::Order)),
        ("1-2-2026", None, Err(DateParseError::Order)),
        ("01/02/2026", DAY, ambiguous()),
        ("02/01/2026", MONTH, ambiguous()),
        ("01.02.2026", None, ambiguous()),
        ("02.01.2026", MONTH, ambiguous()),
        ("01/02/26", DAY, ambiguous()),
        ("01/02/26", None, Err(DateParseError::Order)),
        ("26/03/14", None, Err(DateParseError::Order)),
        ("14/03/69", DAY, Ok("1969-03-14".into())),
        // These dates are rejected: they contradict the configured order of day and month, or the day-first order that
        // dots imply.
        ("14/03/2026", MONTH, Err(DateParseError::Order)),
        ("03.14.2026", None, Err(DateParseError::Order)),
        ("03.14.2026", MONTH, day()),
        ("30/02/2026", None, Err(DateParseError::Form)),
        ("14/13/2026", None, Err(DateParseError::Form)),
        ("14/03.2026", None, Err(DateParseError::Form)),
        ("14/-3/2026", None, Err(DateParseError::Form)),
        ("14//3/2026", None, Err(DateParseError::Form)),
        ("2026-14-03", None, Err(DateParseError::Form)),
        ("Marsh 14 2026", None, Err(DateParseError::Form)),
        ("March 2026", None, Err(DateParseError::Form)),
        ("20261314", None, Err(DateParseError::Form)),
        ("14/03/2026x", None, Err(DateParseError::Form)),
        ("", None, Err(DateParseError::Form)),
    ] {
        assert_eq!(read(text, order), expected, "{text} {order:?}");
    }
}

#[test]
fn time_after_a_date_is_parsed_in_every_format() {
    for text in [
        "2026-03-14 07:00:00",
        "2026-03-14 07:00:00,000",
        "2026-03-14T07:00:00 +00:00",
        "2026-03-14 07:00:00 UTC",
        "2026-03-14 09:00:00 UTC+0200",
        "2026-03-14T08:00:00+01:00[Europe/Berlin]",
        "14.03.2026 07:00",
        "14.03.2026, 07:00",
        "3/14/2026 7:00 AM",
        "3/14/2026 07:00:00 a.m.",
        "3/14/2026 7 am",
        "14-Mar-2026 07:00",
        "Sat Mar 14 07:00:00 2026",
        "Sat Mar 14 07:00:00 UTC 2026",
        "Sat, 14 Mar 2026 08:00:00 +0100",
        "14/Mar/2026:07:00:00 +0000",
        "20260314T070000Z",
        "20260314 0700",
        "20260314070000",
        "202603140700",
    ] {
        assert_eq!(read(text, None).as_deref(), Ok("2026-03-14 07:00:00"), "{text}");
    }
    for (text, expected) in [
        ("3/14/2026 12:00 AM", "2026-03-14 00:00:00"),
        ("3/14/2026 12:30 PM", "2026-03-14 12:30:00"),
        ("14.03.2026 24:00", "2026-03-15 00:00:00"),
        ("14.03.2026 07:00:00,25", "2026-03-14 07:00:00.250"),
        ("2026-03-14T07:00:00.1234567891Z", "2026-03-14 07:00:00.123456789"),
        ("7:05 PM", "19:05:00.000000000"),
        ("07:05:09,5", "07:05:09.500000000"),
    ] {
        assert_eq!(read(text, None).as_deref(), Ok(expected), "{text}");
    }
    for text in [
        "14.03.2026 25:00",
        "14.03.2026 24:01",
        "14.03.2026 07:60",
        "14.03.2026 13:00 PM",
        "14.03.2026 0:00 AM",
        "14.03.2026 07",
        "14.03.2026 07:00 CET",
        "14.03.2026 07:00 Uhr",
        "14.03.2026 07:00:00,",
        "Mar 14 07:00:00",
        "2026-03-14-07:00",
    ] {
        assert_eq!(read(text, None), Err(DateParseError::Form), "{text}");
    }
}

#[test]
fn random_times_from_chrono_are_parsed_correctly_or_rejected() {
    let mut rng = SmallRng::seed_from_u64(5);
    for _ in 0..20_000 {
        let seconds = rng.random_range(0..4_102_444_800);
        let utc =
            DateTime::from_timestamp(seconds, rng.random_range(0..1000) * 1_000_000).expect("in range").naive_utc();
        for (form, order) in [
            ("%d/%m/%Y %H:%M:%S%.3f", DAY),
            ("%m/%d/%Y %I:%M:%S%.3f %p", MONTH),
            ("%-d.%-m.%Y %H:%M:%S%.3f", None),
            ("%d-%b-%Y %H:%M:%S%.3f", None),
            ("%B %-d, %Y %I:%M:%S%.3f%P", None),
            ("%Y/%m/%d %H:%M:%S%.3f +0000", None),
            ("%a, %d %b %Y %H:%M:%S%.3f GMT", None),
            ("%Y%m%dT%H%M%S%.3fZ", None),
        ] {
            let text = utc.format(form).to_string();
            assert_eq!(read(&text, order), Ok(utc.to_string()), "{text}");
        }
        // Without a configured order of day and month, parsing must give the right date or report an ambiguity, never a
        // wrong date.
        let whole = utc.with_nanosecond(0).expect("a second has it");
        for form in ["%d/%m/%Y %H:%M:%S", "%m/%d/%Y %H:%M:%S", "%m/%d/%y %H:%M:%S", "%d-%m-%Y %H:%M:%S"] {
            if form.contains("%y") && whole.year() >= 2000 + CENTURY_TURNS as i32 {
                continue;
            }
            let text = whole.format(form).to_string();
            let found = read(&text, None);
            assert!(found == Ok(whole.to_string()) || found == Err(DateParseError::Order), "{text}: {found:?}");
        }
    }
}

#[test]
fn no_bytes_make_the_parser_panic() {
    let mut rng = SmallRng::seed_from_u64(11);
    let pieces = [
        "1", "12", "2026", "20260314", ":", "/", ".", "-", " ", "T", "Z", "PM", "Mar", "+", "[", "]", ",", "ä",
        "\u{130}",
    ];
    for _ in 0..200_000 {
        let mut text: Vec<u8> = Vec::new();
        for _ in 0..rng.random_range(0..10) {
            text.extend(pieces[rng.random_range(0..pieces.len())].bytes());
        }
        text.truncate(rng.random_range(0..=text.len()));
        let _ = parse(&text, [None, DAY, MONTH][rng.random_range(0..3)]);
    }
}
