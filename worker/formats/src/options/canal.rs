//! Describes and parses the options of `canal-json`.

use super::charset::CHARSET;
use super::common::IGNORE_ERRORS;
use super::json::{FAIL_ON_MISSING, TIMESTAMPS, json};
use super::time_parsing::{DATE_ORDER, EPOCH_UNIT};
use ef_proto::connector::CanalJsonOptions;
use ef_proto::connector::OptionSpec;
use ef_proto::connector::{OptionError, TableOptions};

const NAME: &str = "canal-json";
const DATABASE: OptionSpec =
    OptionSpec::new("database.include", "a regular expression", "Reads only the changes of matching databases.");
const TABLE: OptionSpec =
    OptionSpec::new("table.include", "a regular expression", "Reads only the changes of matching tables.");
pub const OPTIONS: &[&OptionSpec] =
    &[&DATABASE, &TABLE, &IGNORE_ERRORS, &FAIL_ON_MISSING, &CHARSET, &DATE_ORDER, &EPOCH_UNIT, &TIMESTAMPS];

pub(super) fn parse_options(options: &mut TableOptions) -> Result<CanalJsonOptions, OptionError> {
    Ok(CanalJsonOptions {
        database_pattern: DATABASE.of_format(NAME).take(options),
        table_pattern: TABLE.of_format(NAME).take(options),
        json: json(options, NAME)?,
    })
}
