//! `'connector' = 'redis'` as a sink: the server, and how rows are stored.
//!
//! Strings and hashes are upserted by the table's PRIMARY KEY and accept updates and deletions; streams and channels
//! accept only inserts. Option names are those of Flink's JDBC sink where they mean the same.

use super::options::{parse_key_layout, parse_server_options};
use ef_formats::options as format_options;
use ef_proto::connector::{
    MAX_RETRIES, OnClientError, OptionError, OptionSpec, RedisMode, RedisSinkOptions, TableFormat, TableOptions, units,
};
use ef_proto::schema::Schema;

pub(super) const MODE: OptionSpec = OptionSpec::new(
    "mode",
    "'string', 'hash', 'stream' or 'pubsub'",
    "How a row is stored; for a table that is only looked up, the default is string.",
)
.required();
pub(super) const KEY: OptionSpec = OptionSpec::new(
    "key",
    "a name",
    "Name of a single Redis stream or channel for all rows of a table without a PRIMARY KEY.",
);
pub(super) const KEY_FROM_PRIMARY_KEY: OptionSpec = OptionSpec::new(
    "key.from-primary-key",
    "'true'",
    "Has no effect: each PRIMARY KEY value has its own Redis stream or channel.",
);
pub(super) const TTL: OptionSpec = OptionSpec::new(
    "ttl",
    "a duration of at least 1 ms like '10 min', '7 d'",
    "A key expires if it is not written again for this long.",
);
pub(super) const STREAM_MAXLEN: OptionSpec = OptionSpec::new(
    "stream.maxlen",
    OptionSpec::COUNT,
    "Approximate maximum number of entries kept in a Redis stream.",
);
pub(super) const FLUSH_ROWS: OptionSpec = OptionSpec::new(
    "sink.buffer-flush.max-rows",
    OptionSpec::COUNT,
    "A batch is sent when this many rows are buffered.",
)
.or("1000");
pub(super) const FLUSH_INTERVAL: OptionSpec = OptionSpec::new(
    "sink.buffer-flush.interval",
    OptionSpec::DURATION,
    "Longest time that rows are buffered before a batch is sent; '0 s' disables this limit.",
)
.or("1 s");
pub(super) const GUARANTEE: OptionSpec = OptionSpec::new(
    "sink.delivery-guarantee",
    "'exactly-once' or 'at-least-once'",
    "With exactly-once, the default for strings and hashes, rows are written when their checkpoint has completed. With \
     at-least-once, they are written in batches as they arrive.",
);

pub(super) fn parse_mode(text: &str) -> Option<RedisMode> {
    let all = [RedisMode::String, RedisMode::Hash, RedisMode::Stream, RedisMode::Pubsub];
    all.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(text))
}

/// Parses the Redis sink's options. `schema` excludes the row kind column `_op`; `primary_key` holds the columns of
/// the table's PRIMARY KEY.
pub(super) fn parse_sink_options(
    options: &mut TableOptions,
    schema: &Schema,
    primary_key: &[String],
) -> Result<(RedisSinkOptions, Option<TableFormat>), OptionError> {
    let server = parse_server_options(options)?;
    let mode = MODE.get(options, parse_mode)?;
    let (key_prefix, key_separator) = parse_key_layout(options)?;
    let key_from_primary_key = !mode.upserts() && !primary_key.is_empty();
    if KEY_FROM_PRIMARY_KEY.read(options, units::parse_boolean)?.is_some_and(|given| given != key_from_primary_key) {
        let what = "option 'key.from-primary-key': a stream or channel is named by the PRIMARY KEY if the table has one, and \
                    otherwise by 'key'; remove the option";
        return Err(KEY_FROM_PRIMARY_KEY.error(options, what));
    }
    let key_columns = primary_key.iter().filter_map(|name| schema.fields.iter().position(|field| field.name == *name));

    let sink = RedisSinkOptions {
        server,
        mode,
        key: KEY.take(options),
        primary_key: if key_from_primary_key { key_columns.collect() } else { Vec::new() },
        key_from_primary_key,
        key_prefix,
        key_separator,
        ttl_ms: TTL.read(options, |text| units::parse_duration_ms(text).filter(|ms| (1..=1 << 52).contains(ms)))?,
        stream_maxlen: STREAM_MAXLEN.read(options, units::parse_count)?,
        flush_rows: FLUSH_ROWS.get(options, units::parse_count)?,
        flush_interval_ms: FLUSH_INTERVAL.duration_ms(options)?,
        exactly_once: GUARANTEE
            .one_of(options, [("at-least-once", false), ("exactly-once", true)])?
            .unwrap_or(mode.upserts()),
        max_retries: MAX_RETRIES.read(options, units::parse_number)?,
        on_client_error: OnClientError::parse(options)?,
    };

    // Ignore the `lookup.` options here: the same table may also serve lookup joins, and that parser checks them.
    options.with_prefix("lookup.");
    check_key(&sink, options, schema, primary_key)?;
    check_mode(&sink, options)?;

    let format = parse_format(&sink, options, schema, primary_key)?;
    Ok((sink, format))
}

fn check_key(
    sink: &RedisSinkOptions,
    options: &TableOptions,
    schema: &Schema,
    primary_key: &[String],
) -> Result<(), OptionError> {
    let mode = sink.mode.name();
    match (&sink.key, primary_key) {
        (Some(_), _) if sink.mode.upserts() => {
            let what = format!(
                "option 'key': the mode '{mode}' takes the Redis key from the PRIMARY KEY; remove the \
                 option, or use 'key.prefix' instead"
            );
            return Err(KEY.error(options, what));
        }
        (None, []) if sink.mode.upserts() => {
            let what =
                format!("option 'mode': '{mode}' needs to know the rows' keys; declare a PRIMARY KEY (…) NOT ENFORCED");
            return Err(MODE.error(options, what));
        }
        (None, []) => {
            let what = format!("option 'key' is missing, expected the name of a {mode} in Redis, or a PRIMARY KEY");
            return Err(KEY.error(options, what));
        }
        (Some(_), [_, ..]) => {
            let what = "option 'key': a table with a PRIMARY KEY takes its Redis keys from 'key.prefix'; remove the \
             option or the PRIMARY KEY";
            return Err(KEY.error(options, what));
        }
        (Some(key), []) if key.is_empty() => return Err(KEY.unaccepted(options, key)),
        (Some(_), []) | (None, _) => {}
    }

    let keys = schema.fields.iter().filter(|field| primary_key.contains(&field.name));
    match keys.clone().find(|field| !field.ty.has_text()) {
        Some(field) => {
            let what = format!(
                "PRIMARY KEY column `{}` is {}, which cannot be written as text in a Redis key",
                field.name, field.ty
            );
            Err(options.error("connector", what))
        }
        None => Ok(()),
    }
}

fn check_mode(sink: &RedisSinkOptions, options: &TableOptions) -> Result<(), OptionError> {
    let mode = sink.mode.name();
    if sink.stream_maxlen.is_some() && sink.mode != RedisMode::Stream {
        let what = format!(
            "option 'stream.maxlen' limits the length of a Redis stream and needs 'mode' = 'stream', but \
             the mode is '{mode}'"
        );
        return Err(STREAM_MAXLEN.error(options, what));
    }

    if sink.exactly_once && !sink.mode.upserts() {
        let what = format!(
            "option 'sink.delivery-guarantee': exactly-once needs rows with keys, but the Redis mode \
             '{mode}' has no keys; use 'at-least-once'"
        );
        return Err(GUARANTEE.error(options, what));
    }

    if sink.ttl_ms.is_some() && sink.mode == RedisMode::Pubsub {
        let what = "option 'ttl': a channel keeps nothing that could expire; use 'ttl' only with 'string', 'hash' \
         or 'stream' as the Redis mode";
        return Err(TTL.error(options, what));
    }
    Ok(())
}

/// Parses the format of a whole row. `None`: each column is written as text.
fn parse_format(
    sink: &RedisSinkOptions,
    options: &mut TableOptions,
    schema: &Schema,
    primary_key: &[String],
) -> Result<Option<TableFormat>, OptionError> {
    let mode = sink.mode.name();
    let found = format_options::FORMAT.peek(options).map(str::to_owned);
    let Some(found) = found else {
        let values = schema.fields.iter().filter(|field| !primary_key.contains(&field.name));
        let names: Vec<&str> = values.map(|field| field.name.as_str()).collect();
        let what = match sink.mode {
            RedisMode::String | RedisMode::Pubsub if names.len() != 1 => format!(
                "option 'format' is missing: without a format, a Redis '{mode}' holds the text of one \
                 column, but there are {} ({}) besides the key; set 'format' = 'json'",
                names.len(),
                names.join(", ")
            ),
            RedisMode::Hash if names.is_empty() => {
                "option 'mode': 'hash' needs columns besides the PRIMARY KEY; add a column, or use the \
                 mode 'string' with a 'format'"
                    .into()
            }
            _ => return Ok(None),
        };

        let wrong = if sink.mode == RedisMode::Hash { MODE } else { format_options::FORMAT };
        return Err(wrong.error(options, what));
    };

    if sink.mode == RedisMode::Hash {
        let what = format!(
            "option 'format': found '{found}', but a Redis hash takes no format: its fields are text, so \
             remove the option"
        );
        return Err(format_options::FORMAT.error(options, what));
    }

    if matches!(found.as_str(), "changelog-json" | "debezium-json" | "debezium-avro-confluent" | "canal-json") {
        return Err(format_options::FORMAT
            .accepting("a format of the row itself like 'json'")
            .unaccepted(options, &found));
    }
    format_options::sink(options, schema, false).map(Some)
}

#[cfg(test)]
mod tests;
