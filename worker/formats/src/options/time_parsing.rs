//! Describes and parses the options of dates and epoch times.

use ef_proto::connector::DateOrder;
use ef_proto::connector::EpochUnit;
use ef_proto::connector::OptionSpec;
use ef_proto::connector::TimeParseOptions;
use ef_proto::connector::{OptionError, TableOptions};

pub(super) const DATE_ORDER: OptionSpec = OptionSpec::new(
    "date-order",
    "'day-first' or 'month-first'",
    "Order of day and month in a date like 01/02/2026; if unset, such a date is an error unless CSV detection \
     resolves it.",
);
pub(super) const EPOCH_UNIT: OptionSpec = OptionSpec::new(
    "epoch-unit",
    "'s', 'ms', 'us', 'ns' or 'spreadsheet'",
    "Unit of numeric (epoch) timestamps; if unset, it is inferred from their magnitude.",
);

/// Parses the time options. `format` is the format's name, which prefixes its options.
pub(super) fn spelling(options: &mut TableOptions, format: &str) -> Result<TimeParseOptions, OptionError> {
    let date_order = DATE_ORDER
        .of_format(format)
        .one_of(options, [("day-first", DateOrder::DayFirst), ("month-first", DateOrder::MonthFirst)])?;
    Ok(TimeParseOptions { date_order, epoch_unit: epoch_unit(options, format)? })
}

pub(super) const UNITS: [(&str, EpochUnit); 4] =
    [("s", EpochUnit::Seconds), ("ms", EpochUnit::Millis), ("us", EpochUnit::Micros), ("ns", EpochUnit::Nanos)];

pub(super) fn epoch_unit(options: &mut TableOptions, format: &str) -> Result<Option<EpochUnit>, OptionError> {
    let [s, ms, us, ns] = UNITS;
    EPOCH_UNIT.of_format(format).one_of(options, [s, ms, us, ns, ("spreadsheet", EpochUnit::SpreadsheetDays)])
}
