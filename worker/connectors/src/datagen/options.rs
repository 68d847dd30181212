//! `'connector' = 'datagen'`: Flink's options, plus `seed`, `fields.X.distinct` and `fields.X.event-time.…`.

use ef_proto::connector::{DatagenField, DatagenOptions, OptionError, OptionSpec, TableOptions, units};
use ef_proto::schema::{DataType, Field, Schema};

pub const ROWS_PER_SECOND: OptionSpec =
    OptionSpec::new("rows-per-second", OptionSpec::COUNT, "Rows generated per second; if unset, as many as possible.");
const NUMBER_OF_ROWS: OptionSpec =
    OptionSpec::new("number-of-rows", OptionSpec::NUMBER, "The table ends after this many rows.");
pub const SEED: OptionSpec =
    OptionSpec::new("seed", OptionSpec::NUMBER, "The same seed generates the same rows.").or("0");
const KIND: OptionSpec = OptionSpec::new(
    "fields.X.kind",
    "'random' or 'sequence'",
    "Whether column X has random values, or consecutive integers.",
)
.or("random");
const START: OptionSpec = OptionSpec::new("fields.X.start", OptionSpec::NUMBER, "First number of a sequence.");
const END: OptionSpec =
    OptionSpec::new("fields.X.end", OptionSpec::NUMBER, "Last number of a sequence, after which the table ends.");
const MIN: OptionSpec =
    OptionSpec::new("fields.X.min", "a number", "Minimum random number; defaults to the minimum of the column's type.");
const MAX: OptionSpec =
    OptionSpec::new("fields.X.max", "a number", "Maximum random number; defaults to the maximum of the column's type.");
const DISTINCT: OptionSpec = OptionSpec::new(
    "fields.X.distinct",
    OptionSpec::COUNT,
    "Number of distinct values that are generated; if unset, there is no limit.",
);
const LENGTH: OptionSpec = OptionSpec::new(
    "fields.X.length",
    "an integer from 1 to 1048576",
    "Length of generated strings, bytes and collections; for collections the default is 3.",
)
.or("100");
const COLLECTION_LENGTH: OptionSpec = LENGTH.or("3");
const NULL_RATE: OptionSpec = OptionSpec::new("fields.X.null-rate", "a number from 0 to 1", "Share of NULLs.").or("0");
const MAX_PAST: OptionSpec = OptionSpec::new(
    "fields.X.max-past",
    OptionSpec::DURATION,
    "Generated timestamps lie up to this long before the current time.",
)
.or("0 s");
const TIME_START: OptionSpec = OptionSpec::new(
    "fields.X.event-time.start",
    "'now' or a time like '2026-03-14 00:00:00'",
    "Timestamp of the first row, for a column whose timestamps increase with each row.",
)
.or("now");
const TIME_STEP: OptionSpec = OptionSpec::new(
    "fields.X.event-time.step",
    "a duration like '10 ms', '250 us', '1 s'",
    "Time between one row and the next.",
)
.or("1 ms");
const TIME_DISORDER: OptionSpec = OptionSpec::new(
    "fields.X.event-time.max-disorder",
    OptionSpec::DURATION,
    "Maximum time by which generated rows are out of order.",
)
.or("0 s");

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &ROWS_PER_SECOND,
    &NUMBER_OF_ROWS,
    &SEED,
    &KIND,
    &START,
    &END,
    &MIN,
    &MAX,
    &DISTINCT,
    &LENGTH,
    &NULL_RATE,
    &MAX_PAST,
    &TIME_START,
    &TIME_STEP,
    &TIME_DISORDER,
];

/// Maximum length of generated values. A larger `'fields.X.length'` is assumed to be a mistake.
const LENGTH_MAX: u32 = 1 << 20;

pub fn parse_options(options: &mut TableOptions, physical: &Schema) -> Result<DatagenOptions, OptionError> {
    let rows_per_second = ROWS_PER_SECOND.read(options, units::parse_count)?;
    let mut number_of_rows = NUMBER_OF_ROWS.read(options, units::parse_number)?;
    let seed = SEED.number(options)?;
    let fields: Vec<_> = physical.fields.iter().map(|field| parse_field(options, field)).collect::<Result<_, _>>()?;

    // As in Flink, a `datagen` source ends when its shortest sequence column ends. Store that as the row limit now,
    // so that the limit remains if the planner prunes the column.
    for field in &fields {
        if let DatagenField::Sequence { start, end } = field {
            let rows = (*end as i128 - *start as i128 + 1).min(u64::MAX as i128) as u64;
            number_of_rows = Some(number_of_rows.map_or(rows, |n: u64| n.min(rows)));
        }
    }
    Ok(DatagenOptions { rows_per_second, number_of_rows, seed, fields })
}

fn parse_field(options: &mut TableOptions, field: &Field) -> Result<DatagenField, OptionError> {
    let own = |option: OptionSpec| option.of_column(&field.name);
    if own(KIND).choice(options, [("random", false), ("sequence", true)])? {
        return sequence(options, field);
    }

    if field.ty.is_timestamp() {
        let start = own(TIME_START);
        let step = own(TIME_STEP);
        let disorder = own(TIME_DISORDER);
        let grows = [&start, &step, &disorder].iter().any(|option| option.peek(options).is_some());
        let start_ms = start.get(options, |text| match text {
            "now" => Some(None),
            text => units::parse_instant_ms(text).map(Some),
        })?;
        let step_us = step.get(options, units::parse_duration_us)?;
        let disorder_ms = disorder.duration_ms(options)?;
        if grows {
            return Ok(DatagenField::EventTime { start_ms, step_us, disorder_ms });
        }
    }

    let of_nulls = own(NULL_RATE);
    let null_rate =
        of_nulls.get(options, |text| units::parse_number(text).filter(|rate| (0.0..=1.0).contains(rate)))?;
    if null_rate > 0.0 && !field.nullable {
        let what =
            format!("option '{}': column `{}` is NOT NULL, so its null rate must be 0", of_nulls.name, field.name);
        return Err(of_nulls.error(options, what));
    }

    let min = own(MIN);
    let max = own(MAX);
    Ok(match &field.ty {
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => {
            let (low, high) = integer_range(&field.ty);
            let expected = format!("an integer from {low} to {high}");
            let fits = |text: &str| text.trim().parse().ok().filter(|n| (low..=high).contains(n));
            let least = options.parsed(min.key(), &expected, fits)?.unwrap_or(low);
            let most = options.parsed(max.key(), &expected, fits)?.unwrap_or(high);
            let distinct = own(DISTINCT).read(options, units::parse_count)?;
            ordered(options, &min, &max, least <= most)?;
            DatagenField::Integer { min: least, max: most, distinct, null_rate }
        }
        DataType::Float32 | DataType::Float64 | DataType::Decimal { .. } => {
            let (low, high) = match &field.ty {
                DataType::Float32 => (f32::MIN as f64, f32::MAX as f64),
                DataType::Decimal { precision, scale } => {
                    let limit = 10f64.powi(*precision as i32 - *scale as i32);
                    (-limit, limit)
                }
                _ => (f64::MIN, f64::MAX),
            };

            let fits =
                |text: &str| text.trim().parse().ok().filter(|n: &f64| n.is_finite() && (low..=high).contains(n));
            let expected = format!("a number of type {}", field.ty);
            let least = options.parsed(min.key(), &expected, fits)?.unwrap_or(low);
            let most = options.parsed(max.key(), &expected, fits)?.unwrap_or(high);
            let distinct = own(DISTINCT).read(options, units::parse_count)?;
            ordered(options, &min, &max, least <= most)?;
            DatagenField::Float { min: least, max: most, distinct, null_rate }
        }
        DataType::String | DataType::Bytes => {
            let length = own(LENGTH).get(options, length)?;
            let distinct = own(DISTINCT).read(options, units::parse_count)?;
            DatagenField::Text { length, distinct, null_rate }
        }
        DataType::Date | DataType::Time | DataType::Timestamp(_) | DataType::TimestampLtz(_) => {
            let max_past_ms = own(MAX_PAST).duration_ms(options)?;
            DatagenField::Past { max_past_ms, null_rate }
        }
        DataType::Array(_) | DataType::Map(..) => {
            DatagenField::Any { length: own(COLLECTION_LENGTH).get(options, length)?, null_rate }
        }
        DataType::Null | DataType::Boolean | DataType::Interval | DataType::Row(_) => {
            let length = COLLECTION_LENGTH.default.and_then(length).expect("the default is a valid length");
            DatagenField::Any { length, null_rate }
        }
    })
}

fn sequence(options: &mut TableOptions, field: &Field) -> Result<DatagenField, OptionError> {
    let own = |option: OptionSpec| option.of_column(&field.name);
    let (low, high) = match &field.ty {
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => integer_range(&field.ty),
        // The range of integers that a float represents exactly.
        DataType::Float32 => (-(1 << 24), 1 << 24),
        DataType::Float64 => (-(1 << 53), 1 << 53),
        DataType::Decimal { precision, scale } => {
            let limit = 10i64.saturating_pow((*precision as i32 - *scale as i32).max(0) as u32) - 1;
            (-limit, limit)
        }
        DataType::String => (i64::MIN, i64::MAX),
        other => {
            let kind = own(KIND);
            let what =
                format!("option '{}': a sequence cannot be of type {other}; use 'random' for this column", kind.name);
            return Err(kind.error(options, what));
        }
    };

    let expected = format!("an integer from {low} to {high}");
    let mut bound = |option: &OptionSpec<String>| {
        let text = options.require(option.key(), &expected)?;
        let bound: Option<i64> = units::parse_number(&text);
        bound.filter(|n| (low..=high).contains(n)).ok_or_else(|| options.unaccepted(option.key(), &text, &expected))
    };
    let first = own(START);
    let last = own(END);
    let start = bound(&first)?;
    let end = bound(&last)?;
    ordered(options, &first, &last, start <= end)?;
    Ok(DatagenField::Sequence { start, end })
}

fn length(text: &str) -> Option<u32> {
    units::parse_number(text).filter(|length| (1..=LENGTH_MAX).contains(length))
}

fn ordered(
    options: &TableOptions,
    low: &OptionSpec<String>,
    high: &OptionSpec<String>,
    in_order: bool,
) -> Result<(), OptionError> {
    if in_order {
        return Ok(());
    }
    let what =
        format!("option '{}' is greater than '{}', but must be less than or equal to that option", low.name, high.name);
    Err(low.error(options, what))
}

fn integer_range(ty: &DataType) -> (i64, i64) {
    match ty {
        DataType::Int8 => (i8::MIN as i64, i8::MAX as i64),
        DataType::Int16 => (i16::MIN as i64, i16::MAX as i64),
        DataType::Int32 => (i32::MIN as i64, i32::MAX as i64),
        _ => (i64::MIN, i64::MAX),
    }
}
