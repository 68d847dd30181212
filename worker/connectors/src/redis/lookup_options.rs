//! Parses the options of a `redis` lookup table.

use super::options::{parse_key_layout, parse_server_options};
use super::sink_options::{self, parse_mode};
use ef_proto::connector::lookup::{RedisLookupMode, RedisLookupOptions};
use ef_proto::connector::{OptionError, OptionSpec, RedisMode, TableOptions};

const MODE: OptionSpec =
    sink_options::MODE.accepting("'string' or 'hash' (for a table that is looked up)").or("string");

pub fn parse_lookup_options(options: &mut TableOptions) -> Result<RedisLookupOptions, OptionError> {
    let server = parse_server_options(options)?;
    let mode = MODE.get(options, |text| match parse_mode(text)? {
        RedisMode::String => Some(RedisLookupMode::String),
        RedisMode::Hash => Some(RedisLookupMode::Hash),
        RedisMode::Stream | RedisMode::Pubsub => None,
    })?;
    let (key_prefix, key_separator) = parse_key_layout(options)?;
    Ok(RedisLookupOptions { server, mode, key_prefix, key_separator })
}
