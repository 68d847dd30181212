//! Parsers for single option values in Flink's syntax: durations, memory sizes, booleans, timestamps.
//!
//! The caller knows the option's key and builds the error message.

use chrono::NaiveDate;
use std::str::FromStr;

/// Parses a duration such as `5 s`, `5s`, `10 min`, `200ms`, `1 h` or `2 d`; a plain number is milliseconds. `None`:
/// not a duration, or finer than a millisecond.
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    let us = parse_duration_us(text)?;
    us.is_multiple_of(1_000).then_some(us / 1_000)
}

/// Parses a duration such as `5 s` or `250 us` into microseconds.
pub fn parse_duration_us(text: &str) -> Option<u64> {
    let (number, unit) = number_and_unit(text)?;
    let us: u64 = match unit.as_str() {
        "" | "ms" | "milli" | "millis" | "millisecond" | "milliseconds" => 1_000,
        "us" | "µs" | "micro" | "micros" | "microsecond" | "microseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000_000,
        "m" | "min" | "minute" | "minutes" => 60_000_000,
        "h" | "hour" | "hours" => 3_600_000_000,
        "d" | "day" | "days" => 86_400_000_000,
        _ => return None,
    };
    number.checked_mul(us)
}

/// Parses a size such as `256mb`, `64 kb`, `1 GiB` or `512MiB`; a plain number is bytes. As in Flink, `kb` is 1024
/// bytes, like `kib`.
pub fn parse_memory_bytes(text: &str) -> Option<u64> {
    let (number, unit) = number_and_unit(text)?;
    let shift = match unit.as_str() {
        "" | "b" | "byte" | "bytes" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return None,
    };
    number.checked_mul(1u64 << shift)
}

/// Minimum value of the memory budget for operator state.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// Describes the values that [`parse_state_memory`] accepts.
pub const MEMORY_ACCEPTED: &str = "a size like '512 mb', at least 1 mb, or a share of the machine's memory like '50 %'";

/// Parses the state memory of `--memory` and `SET 'worker.memory'`. A percentage refers to `machine_bytes`.
pub fn parse_state_memory(text: &str, machine_bytes: u64) -> Option<u64> {
    let Some(share) = text.trim().strip_suffix('%') else {
        return parse_memory_bytes(text).filter(|bytes| *bytes >= MEMORY_BYTES_MIN);
    };
    let share = share.trim().parse::<f64>().ok().filter(|share| *share > 0.0 && *share <= 100.0)?;
    Some(((machine_bytes as f64 * share / 100.0) as u64).max(MEMORY_BYTES_MIN))
}

pub fn parse_number<T: FromStr>(text: &str) -> Option<T> {
    text.trim().parse().ok()
}

/// Parses an integer of at least 1.
pub fn parse_count(text: &str) -> Option<u64> {
    parse_number(text).filter(|count| *count > 0)
}

/// `true` or `false`, in any case.
pub fn parse_boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" => Some(true),
        "false" => Some(false),
        _ => None,
    }
}

/// Parses `2026-03-14`, `2026-03-14 06:59:00` or `2026-03-14T06:59:00.273`, with an optional trailing `Z`, into UTC
/// milliseconds since 1970.
pub fn parse_instant_ms(text: &str) -> Option<i64> {
    let text = text.trim();
    let text = text.strip_suffix('Z').unwrap_or(text);
    let (date, time) = match text.split_once([' ', 'T']) {
        Some((date, time)) => (date, time),
        None => (text, "00:00:00"),
    };
    let mut parts = date.split('-');
    let year = digits(parts.next()?, 4)?;
    let month = digits(parts.next()?, 2)?;
    let day = digits(parts.next()?, 2)?;
    let (clock, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let mut clock = clock.split(':');
    let hour = digits(clock.next()?, 2)?;
    let minute = digits(clock.next()?, 2)?;
    let second = clock.next().map_or(Some(0), |second| digits(second, 2))?;
    if parts.next().is_some() || clock.next().is_some() || fraction.len() > 3 {
        return None;
    }

    let millis = digits(fraction, fraction.len())? * [1000, 100, 10, 1][fraction.len()];
    let date = NaiveDate::from_ymd_opt(year as i32, month, day)?;
    Some(date.and_hms_milli_opt(hour, minute, second, millis)?.and_utc().timestamp_millis())
}

fn digits(text: &str, count: usize) -> Option<u32> {
    (text.len() == count && count > 0 && text.bytes().all(|b| b.is_ascii_digit())).then(|| text.parse().ok()).flatten()
}

fn number_and_unit(text: &str) -> Option<(u64, String)> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    Some((text[..end].parse().ok()?, text[end..].trim().to_lowercase()))
}

/// Parses `host`, `host:port` or `[::1]:port`. The caller checks the characters of the host.
pub fn host_and_port(authority: &str, default_port: u16) -> Option<(&str, u16)> {
    let (host, port) = match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']')?,
        None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
    };
    let port = if port.is_empty() { default_port } else { port.strip_prefix(':')?.parse().ok()? };
    (port > 0).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_take_flinks_spellings() {
        for (text, ms) in [
            ("5 s", Some(5_000)),
            ("5s", Some(5_000)),
            ("10 min", Some(600_000)),
            ("200ms", Some(200)),
            ("1 h", Some(3_600_000)),
            ("2 d", Some(172_800_000)),
            ("250", Some(250)),
            ("2000 us", Some(2)),
            ("1 us", None),
            ("-5 s", None),
            ("1.5 s", None),
            ("5 parsecs", None),
            ("", None),
            ("99999999999999999 d", None),
        ] {
            assert_eq!(parse_duration_ms(text), ms, "{text}");
        }
    }

    #[test]
    fn memory_sizes_are_binary() {
        for (text, bytes) in [
            ("256mb", Some(256 << 20)),
            ("64kb", Some(64 << 10)),
            ("1 GiB", Some(1 << 30)),
            ("512MiB", Some(512 << 20)),
            ("17", Some(17)),
            ("17 b", Some(17)),
            ("1.5gb", None),
            ("mb", None),
            ("99999999999 tb", None),
        ] {
            assert_eq!(parse_memory_bytes(text), bytes, "{text}");
        }
    }

    #[test]
    fn instants_are_utc() {
        for (text, ms) in [
            ("1970-01-01", Some(0)),
            ("2026-03-14 06:59:00", Some(1_773_471_540_000)),
            ("2026-03-14T06:59:00.273Z", Some(1_773_471_540_273)),
            ("2024-02-29 00:00", Some(1_709_164_800_000)),
            ("1969-12-31 23:59:59.9", Some(-100)),
            ("2023-02-29", None),
            ("2026-13-01", None),
            ("2026-03-14 24:00:00", None),
            ("now", None),
        ] {
            assert_eq!(parse_instant_ms(text), ms, "{text}");
        }
    }
}
