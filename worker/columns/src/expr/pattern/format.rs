//! Writes a date and time as a compiled pattern describes it.

use super::items::{CalendarTime, DateTimePattern, Field, Item, OffsetStyle, PatternDialect, PatternZone, shortened};

/// The time that is being formatted.
struct ZonedTime<'a> {
    local: CalendarTime,
    /// Seconds since the epoch.
    instant: i64,
    /// Seconds east of UTC.
    offset: i64,
    /// `None` means UTC.
    zone: Option<&'a PatternZone>,
}

impl DateTimePattern {
    /// Appends a time in UTC, given in seconds since the epoch and the nanoseconds after them.
    pub fn format(&self, seconds: i64, nanos: u32, out: &mut Vec<u8>) {
        if self.layout().is_some_and(|layout| layout.format(seconds, nanos, out)) {
            return;
        }
        let time = ZonedTime { local: CalendarTime::new(seconds, nanos), instant: seconds, offset: 0, zone: None };
        self.write(&self.items, &time, out);
    }

    /// Appends a local time of `zone`, which is `offset` seconds east of UTC at that time.
    pub fn format_local(&self, (seconds, nanos): (i64, u32), offset: i64, zone: &PatternZone, out: &mut Vec<u8>) {
        if self.layout().is_some_and(|layout| layout.format(seconds, nanos, out)) {
            return;
        }
        let local = CalendarTime::new(seconds, nanos);
        let instant = seconds.saturating_sub(offset);
        self.write(&self.items, &ZonedTime { local, instant, offset, zone: Some(zone) }, out);
    }

    fn write(&self, items: &[Item], time: &ZonedTime<'_>, out: &mut Vec<u8>) {
        for item in items {
            match item {
                Item::Text(text) => out.extend_from_slice(text.as_bytes()),
                Item::Number(field, width) => {
                    let value = time.local.get(*field);
                    if value < 0 {
                        out.push(b'-');
                    } else if value > 9999 && self.has_plus(*field, *width, value) {
                        out.push(b'+');
                    }
                    push_digits(value.unsigned_abs(), *width, out);
                }
                Item::ShortYear(field) => push_digits(time.local.get(*field).unsigned_abs() % 100, 2, out),
                Item::Fraction(count) => {
                    push_digits(time.local.nanos.into(), 9, out);
                    out.truncate(out.len() - 9 + count);
                }
                Item::Name(field, length) => {
                    let (first, names) = field.names(*length);
                    let name = names[(time.local.get(*field) - first) as usize];
                    out.extend_from_slice(shortened(name, *length).as_bytes());
                }
                Item::Offset(style) if style.has_z && time.offset == 0 => out.push(b'Z'),
                Item::Offset(style) => push_offset(time.offset, *style, 2, out),
                Item::GmtOffset { full } => push_gmt_offset(time.offset, *full, out),
                Item::ZoneName => match time.zone {
                    None => out.extend_from_slice(b"UTC"),
                    Some(zone) => match zone.rules.abbreviation(time.instant.saturating_mul(1000)) {
                        Some(name) => out.extend_from_slice(name.as_bytes()),
                        None => push_gmt_offset(time.offset, true, out),
                    },
                },
                Item::ZoneId => out.extend_from_slice(time.zone.map_or("UTC", |zone| &zone.id).as_bytes()),
                Item::Padded(width, item) => {
                    let start = out.len();
                    self.write(std::slice::from_ref(item), time, out);
                    let spaces = (start + width).saturating_sub(out.len());
                    out.resize(out.len() + spaces, b' ');
                    out[start..].rotate_right(spaces);
                }
                Item::Optional(items) => self.write(items, time, out),
            }
        }
    }

    /// Whether a number starts with `+`, as a year does that has more digits than `yyyy` provides.
    fn has_plus(&self, field: Field, width: usize, value: i64) -> bool {
        self.dialect == PatternDialect::DateTimeFormatter
            && matches!(field, Field::Year | Field::YearOfEra | Field::WeekYear)
            && (4..=value.ilog10() as usize).contains(&width)
    }
}

#[inline]
fn push_digits(value: u64, width: usize, out: &mut Vec<u8>) {
    if width == 2 && value < 100 {
        return out.extend_from_slice(&[b'0' + (value / 10) as u8, b'0' + (value % 10) as u8]);
    }
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(value).as_bytes();
    out.extend(std::iter::repeat_n(b'0', width.saturating_sub(digits.len())));
    out.extend_from_slice(digits);
}

fn push_offset(offset: i64, style: OffsetStyle, hour_digits: usize, out: &mut Vec<u8>) {
    let seconds = offset.unsigned_abs();
    let parts = &[seconds / 3600, seconds / 60 % 60, seconds % 60][..style.parts_max];
    let needed = parts.iter().rposition(|part| *part != 0).map_or(0, |last| last + 1);
    out.push(if offset < 0 { b'-' } else { b'+' });
    push_digits(parts[0], hour_digits, out);
    for part in &parts[1..needed.max(style.parts_min)] {
        out.extend(style.has_colons.then_some(b':'));
        push_digits(*part, 2, out);
    }
}

fn push_gmt_offset(offset: i64, full: bool, out: &mut Vec<u8>) {
    out.extend_from_slice(b"GMT");
    if offset != 0 {
        let least = if full { 2 } else { 1 };
        push_offset(offset, OffsetStyle { parts_min: least, parts_max: 3, has_colons: true, has_z: false }, least, out);
    }
}
