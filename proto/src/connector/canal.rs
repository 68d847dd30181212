//! Options of `'format' = 'canal-json'`, with Flink's names.

use super::charset::CHARSET;
use super::format::IGNORE_ERRORS;
use super::json::{FAIL_ON_MISSING, TIMESTAMPS, json};
use super::options::{OptionError, TableOptions};
use super::time_parsing::{DATE_ORDER, EPOCH_UNIT};
use super::{JsonOptions, OptionSpec};
use serde::{Deserialize, Serialize};

const NAME: &str = "canal-json";
const DATABASE: OptionSpec =
    OptionSpec::new("database.include", "a regular expression", "Reads only the changes of matching databases.");
const TABLE: OptionSpec =
    OptionSpec::new("table.include", "a regular expression", "Reads only the changes of matching tables.");
pub const OPTIONS: &[&OptionSpec] =
    &[&DATABASE, &TABLE, &IGNORE_ERRORS, &FAIL_ON_MISSING, &CHARSET, &DATE_ORDER, &EPOCH_UNIT, &TIMESTAMPS];

/// Options of `canal-json`, whose change events look like `{"data":[…],"old":[…],"type":"UPDATE"}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CanalJsonOptions {
    pub json: JsonOptions,
    pub database_pattern: Option<String>,
    pub table_pattern: Option<String>,
}

pub(super) fn parse_options(options: &mut TableOptions) -> Result<CanalJsonOptions, OptionError> {
    Ok(CanalJsonOptions {
        database_pattern: DATABASE.of_format(NAME).take(options),
        table_pattern: TABLE.of_format(NAME).take(options),
        json: json(options, NAME)?,
    })
}
