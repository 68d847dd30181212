//! `'connector' = 'nexmark'`: its options, and the columns that the auction model has.

use crate::datagen::options::{ROWS_PER_SECOND, SEED};
use ef_proto::connector::{NexmarkOptions, NexmarkTable, OptionError, OptionSpec, TableOptions, units};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};

const TABLE: OptionSpec = OptionSpec::new(
    "nexmark.table",
    "'person', 'auction' or 'bid'",
    "Kind of Nexmark event that the table contains; if unset, the table has event_type and a ROW column for \
     each kind.",
);
const EVENTS: OptionSpec = OptionSpec::new(
    "events.num",
    OptionSpec::NUMBER,
    "The table ends after this many events, counting persons, auctions and bids together.",
);
const EVENT_RATE: OptionSpec =
    OptionSpec::new("first-event.rate", OptionSpec::COUNT, "Number of events per second of event time.").or("10000");
const BASE_TIME: OptionSpec =
    OptionSpec::new("base-time", "a time like '2026-03-14 06:59:00'", "Event time of the first event, in UTC.")
        .or("2026-01-01 00:00:00");
const MAX_DISORDER: OptionSpec =
    OptionSpec::new("max-disorder", OptionSpec::DURATION, "Maximum time by which generated events are out of order.")
        .or("0 s");

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[&TABLE, &EVENTS, &ROWS_PER_SECOND, &EVENT_RATE, &BASE_TIME, &MAX_DISORDER, &SEED];

pub(super) fn parse_options(options: &mut TableOptions, physical: &Schema) -> Result<NexmarkOptions, OptionError> {
    let table = TABLE.one_of(
        options,
        [("person", NexmarkTable::Person), ("auction", NexmarkTable::Auction), ("bid", NexmarkTable::Bid)],
    )?;

    let nexmark = NexmarkOptions {
        table,
        events: EVENTS.read(options, units::parse_number)?,
        event_rate: EVENT_RATE.get(options, units::parse_count)?,
        rows_per_second: ROWS_PER_SECOND.read(options, units::parse_count)?,
        seed: SEED.number(options)?,
        base_time_ms: BASE_TIME.get(options, units::parse_instant_ms)?,
        disorder_ms: MAX_DISORDER.duration_ms(options)?,
    };

    let model = list_columns(table);
    for field in &physical.fields {
        check(&model, field).map_err(|what| options.error("connector", what))?;
    }
    Ok(nexmark)
}

/// All columns that a Nexmark table may declare. A table may omit columns, and fields of ROW columns.
pub fn list_columns(table: Option<NexmarkTable>) -> Vec<Field> {
    let columns = |fields: &[(&str, DataType)]| -> Vec<Field> {
        fields.iter().map(|(name, ty)| Field::new(*name, ty.clone(), true)).collect()
    };
    let number = DataType::Int64;
    let text = DataType::String;
    let time = DataType::Timestamp(TimestampUnit::Milli);

    match table {
        Some(NexmarkTable::Person) => columns(&[
            ("id", number),
            ("name", text.clone()),
            ("emailAddress", text.clone()),
            ("creditCard", text.clone()),
            ("city", text.clone()),
            ("state", text.clone()),
            ("dateTime", time),
            ("extra", text),
        ]),
        Some(NexmarkTable::Auction) => columns(&[
            ("id", number.clone()),
            ("itemName", text.clone()),
            ("description", text.clone()),
            ("initialBid", number.clone()),
            ("reserve", number.clone()),
            ("dateTime", time.clone()),
            ("expires", time),
            ("seller", number.clone()),
            ("category", number),
            ("extra", text),
        ]),
        Some(NexmarkTable::Bid) => columns(&[
            ("auction", number.clone()),
            ("bidder", number.clone()),
            ("price", number),
            ("channel", text.clone()),
            ("url", text.clone()),
            ("dateTime", time),
            ("extra", text),
        ]),
        None => columns(&[
            ("event_type", DataType::Int32),
            ("person", DataType::Row(list_columns(Some(NexmarkTable::Person)))),
            ("auction", DataType::Row(list_columns(Some(NexmarkTable::Auction)))),
            ("bid", DataType::Row(list_columns(Some(NexmarkTable::Bid)))),
        ]),
    }
}

fn check(model: &[Field], field: &Field) -> Result<(), String> {
    let Some(known) = model.iter().find(|known| known.name == field.name) else {
        let names: Vec<_> = model.iter().map(|known| format!("`{}`", known.name)).collect();
        return Err(format!("connector 'nexmark' has no column `{}`, expected {}", field.name, names.join(", ")));
    };
    match (&known.ty, &field.ty) {
        (DataType::Row(model), DataType::Row(fields)) => fields.iter().try_for_each(|field| check(model, field)),
        (known, declared) if known == declared => Ok(()),
        (known, declared) => {
            Err(format!("connector 'nexmark': column `{}` is declared {declared}, expected {known}", field.name))
        }
    }
}
