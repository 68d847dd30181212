//! Templates for names, such as those of an index or a measurement, that are filled in from each row: `plant-{site}`,
//! `readings-{ts|yyyy-MM}`, `logs-{now()|yyyy-MM-dd}`.

use super::options::TIME_ZONE;
use crate::connector::TableDeclaration;
use crate::expr::pattern::{DateTimePattern, PatternZone};
use crate::format::encode::text::PlainTextFormatter;
use crate::format::encode::view::{TypedColumnView, TypedValuesView};
use crate::time::civil::split_ticks;
use ef_proto::connector::{OptionError, OptionSpec, TableOptions};
use ef_proto::schema::{DataType, Schema, TimestampUnit};

/// A template for a name, such as that of an index, with placeholders for a row's column values: `plant-{site}`.
#[derive(Clone, Debug)]
pub struct NameTemplate {
    pieces: Vec<Piece>,
    /// The time zone in which instants are formatted.
    zone: PatternZone,
    /// The processing time, in Unix milliseconds.
    now_ms: i64,
}

/// One piece of a name template: literal text, or a placeholder.
#[derive(Clone, Debug)]
enum Piece {
    Text(String),
    Column(usize),
    /// A date, time or timestamp column, formatted with the pattern.
    Time(usize, DateTimePattern),
    /// The processing time, formatted with the pattern.
    Now(DateTimePattern),
}

impl Piece {
    /// Parses the text between `{` and `}`.
    fn placeholder(inside: &str, columns: &Schema) -> Result<Piece, String> {
        let (name, pattern) = inside.split_once('|').map_or((inside, None), |(name, pattern)| (name, Some(pattern)));
        let at = columns.index_of(name);
        let is_now =
            matches!(name.replace(' ', "").as_str(), "now()" | "NOW()" | "current_timestamp" | "CURRENT_TIMESTAMP");
        let ty = match at {
            Some(at) => &columns.fields[at].ty,
            None if is_now && pattern.is_some() => &DataType::TimestampLtz(TimestampUnit::Milli),
            None => return Err(format!("found '{{{inside}}}', and the table has no column `{name}`")),
        };
        let pattern = match (pattern, at) {
            (None, Some(at)) => return Ok(Piece::Column(at)),
            (pattern, _) => pattern.unwrap_or_default(),
        };

        // An empty pattern has the same meaning as in Flink.
        let default = match ty {
            DataType::Date => "yyyy_MM_dd",
            DataType::Time => "HH_mm_ss",
            DataType::Timestamp(_) => "yyyy_MM_dd_HH_mm_ss",
            DataType::TimestampLtz(_) => "yyyy_MM_dd_HH_mm_ssX",
            _ => return Err(format!("column `{name}` is {ty}, expected a TIMESTAMP, DATE or TIME before '|'")),
        };

        let pattern = DateTimePattern::compile(if pattern.is_empty() { default } else { pattern })?;
        Ok(match at {
            Some(at) => Piece::Time(at, pattern),
            None => Piece::Now(pattern),
        })
    }
}

impl NameTemplate {
    /// Parses a template, and reads its time zone from `options`. `{…}` holds a column, or a temporal column or `now()`
    /// followed by `|` and a DATE_FORMAT pattern.
    pub fn parse(
        opt: &OptionSpec,
        text: &str,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<NameTemplate, OptionError> {
        let zone = TIME_ZONE.take(options).unwrap_or_else(|| "UTC".into());
        let zone = PatternZone::parse(&zone)
            .map_err(|why| TIME_ZONE.error(options, format!("option '{}': {why}", TIME_ZONE.name)))?;
        let wrong = |what: String| opt.error(options, format!("option '{}': {what}", opt.name));
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some((before, inside)) = rest.split_once('{') {
            let (inside, behind) =
                inside.split_once('}').ok_or_else(|| wrong(format!("'{text}' has no closing '}}'")))?;
            pieces.push(Piece::Text(before.to_owned()));
            pieces.push(Piece::placeholder(inside, table.columns).map_err(wrong)?);
            rest = behind;
        }

        pieces.push(Piece::Text(rest.to_owned()));
        Ok(NameTemplate { pieces, zone, now_ms: 0 })
    }

    /// Whether the name of a row depends on when the row is written.
    pub fn reads_clock(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Now(_)))
    }

    /// Whether the name depends on a column, so that rows can have different names at the same time.
    pub fn reads_row(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Column(_) | Piece::Time(..)))
    }

    pub fn on_clock(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
    }

    /// Appends the name for a row. Err: the index of a referenced column that is NULL.
    pub fn write(
        &self,
        texts: &PlainTextFormatter,
        views: &[TypedColumnView<'_>],
        row: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), usize> {
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
                Piece::Column(at) | Piece::Time(at, _) if views[*at].is_null(row) => return Err(*at),
                Piece::Column(at) => texts.write(views, *at, row, out),
                Piece::Now(pattern) => self.write_instant(pattern, split_ticks(self.now_ms, TimestampUnit::Milli), out),
                Piece::Time(at, pattern) => {
                    let (seconds, nanos) = match &views[*at].values {
                        TypedValuesView::Timestamp(ticks, unit, true) => {
                            self.write_instant(pattern, split_ticks(ticks[row], *unit), out);
                            continue;
                        }
                        TypedValuesView::Timestamp(ticks, unit, false) => split_ticks(ticks[row], *unit),
                        TypedValuesView::Date(days) => (i64::from(days[row]) * 86_400, 0),
                        TypedValuesView::Time(millis) => split_ticks(millis[row].into(), TimestampUnit::Milli),
                        _ => unreachable!("checked by `parse`"),
                    };
                    pattern.format(seconds, nanos, out);
                }
            }
        }
        Ok(())
    }

    fn write_instant(&self, pattern: &DateTimePattern, (seconds, nanos): (i64, u32), out: &mut Vec<u8>) {
        let offset = self.zone.rules.offset_ms(seconds.saturating_mul(1_000)) / 1_000;
        pattern.format_local((seconds + offset, nanos), offset, &self.zone, out);
    }
}

#[cfg(all(test, feature = "http"))]
mod tests {
    use super::*;
    use crate::delivery::testing::{options, schema};
    use arrow_array::RecordBatch;

    /// 2026-03-13 22:00 UTC, which is 14 March, 07:00 in Tokyo.
    const EVENING_MS: i64 = 1_773_439_200_000;

    /// The name of a row in which each column holds `EVENING_MS`.
    fn name(text: &str, zone: &str) -> Result<String, String> {
        let (local, instant) =
            (DataType::Timestamp(TimestampUnit::Milli), DataType::TimestampLtz(TimestampUnit::Micro));
        let columns = schema(&[
            ("ts", local),
            ("ltz", instant),
            ("d", DataType::Date),
            ("t", DataType::Time),
            ("n", DataType::Int64),
        ]);
        let table = TableDeclaration { name: "t", columns: &columns, primary_key: &[], changelog: false };
        let index = OptionSpec::new("index", OptionSpec::TEXT, "");
        let parsed = NameTemplate::parse(&index, text, &table, &mut options(&[(TIME_ZONE.name, zone)]));
        let mut template = parsed.map_err(|error| error.message)?;
        template.on_clock(EVENING_MS);
        let arrow = columns.to_arrow();
        let values = [EVENING_MS, EVENING_MS * 1_000, EVENING_MS / 86_400_000, EVENING_MS % 86_400_000, 7];
        let column = |(field, value): (&arrow_schema::FieldRef, i64)| {
            let (wide, narrow) =
                (arrow_array::Int64Array::from(vec![value]), arrow_array::Int32Array::from(vec![value as i32]));
            let is_narrow = field.data_type().primitive_width() == Some(4);
            arrow_cast::cast(if is_narrow { &narrow } else { &wide }, field.data_type()).expect("the same width")
        };
        let batch = RecordBatch::try_new(arrow.clone(), arrow.fields().iter().zip(values).map(column).collect());
        let (batch, texts, mut out) = (batch.expect("columns match"), PlainTextFormatter::new(&columns), Vec::new());
        template.write(&texts, &texts.views(&batch).expect("types match"), 0, &mut out).expect("no NULL");
        Ok(String::from_utf8(out).expect("text"))
    }

    #[test]
    fn instants_are_formatted_in_the_time_zone_and_local_values_as_they_are() {
        for (text, zone, expected) in [
            ("x-{ltz|yyyy-MM-dd}", "Asia/Tokyo", "x-2026-03-14"),
            ("x-{ltz|yyyy-MM-dd}", "UTC", "x-2026-03-13"),
            ("{ltz|}", "Asia/Tokyo", "2026_03_14_07_00_00+09"),
            ("{ltz|HH.mm}", "GMT-03:30", "18.30"),
            ("{now()|dd.HH}-{ CURRENT_TIMESTAMP |dd}", "Asia/Tokyo", "14.07-14"),
            ("{ts|dd.HH}-{d|yyyy.MM.dd}-{t|HH}-{n}", "Asia/Tokyo", "13.22-2026.03.13-22-7"),
            ("{ts|} {d|} {t|}", "Asia/Tokyo", "2026_03_13_22_00_00 2026_03_13 22_00_00"),
        ] {
            assert_eq!(name(text, zone).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_templates_are_refused() {
        for (text, zone, expected) in [
            ("{n|yyyy}", "UTC", "expected a TIMESTAMP, DATE or TIME"),
            ("{now()}", "UTC", "no column `now()`"),
            ("x", "Mars/Olympus", "option 'sink.local-time-zone'"),
        ] {
            assert!(name(text, zone).is_err_and(|message| message.contains(expected)), "{text}");
        }
    }
}
