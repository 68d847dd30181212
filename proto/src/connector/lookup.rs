//! Options of lookup tables: `JOIN t FOR SYSTEM_TIME AS OF o.proc_time AS d ON …`. The key columns follow from the
//! options, the primary key and the join's comparisons. Option names are Flink's where Flink has one.
//!
//! Only the worker checks whether the server is reachable.

use super::option::word_in_any_case;
use super::options::{OptionError, TableOptions};
use super::{LookupSpec, OptionSpec, RedisServerOptions, TableFormat, units};
use crate::schema::Schema;
use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

/// Flink's defaults for `SET 'table.exec.async-lookup.buffer-capacity'` and `.timeout`.
pub const CAPACITY_DEFAULT: u32 = 100;

pub const TIMEOUT_MS_DEFAULT: u64 = 3 * 60 * 1_000;

const CACHE: OptionSpec =
    OptionSpec::new("lookup.cache", "'NONE' or 'PARTIAL'", "With PARTIAL, the results of lookups are cached.")
        .or("NONE");

const CACHE_ROWS: OptionSpec = OptionSpec::new(
    "lookup.partial-cache.max-rows",
    OptionSpec::COUNT,
    "Maximum rows in the cache; the least recently used are evicted first.",
);

const CACHE_BYTES: OptionSpec = OptionSpec::new(
    "lookup.partial-cache.max-bytes",
    OptionSpec::SIZE,
    "Maximum memory of the lookup cache; the least recently used rows are evicted first.",
)
.or("16 mb");

const EXPIRE_AFTER_WRITE: OptionSpec = OptionSpec::new(
    "lookup.partial-cache.expire-after-write",
    OptionSpec::DURATION,
    "How long a lookup result stays cached after it was fetched; if unset, until it is evicted.",
);

const EXPIRE_AFTER_ACCESS: OptionSpec = OptionSpec::new(
    "lookup.partial-cache.expire-after-access",
    OptionSpec::DURATION,
    "How long a lookup result stays cached after its last use; if unset, until it is evicted.",
);

const CACHE_MISSING: OptionSpec = OptionSpec::new(
    "lookup.partial-cache.cache-missing-key",
    OptionSpec::FLAG,
    "Whether lookups that found no row are cached too.",
)
.or("true");

const OLD_CACHE_ROWS: OptionSpec = OptionSpec::new(
    "lookup.cache.max-rows",
    OptionSpec::NUMBER,
    "Flink's legacy option that enables a PARTIAL cache of at most this many rows; needs lookup.cache.ttl.",
);

const OLD_CACHE_TTL: OptionSpec = OptionSpec::new(
    "lookup.cache.ttl",
    OptionSpec::DURATION,
    "Flink's older name for lookup.partial-cache.expire-after-write; needs lookup.cache.max-rows.",
);

const OLD_CACHE_MISSING: OptionSpec = OptionSpec::new(
    "lookup.cache.caching-missing-key",
    OptionSpec::FLAG,
    "Flink's older name for lookup.partial-cache.cache-missing-key.",
)
.or("true");

const MAX_RETRIES: OptionSpec =
    OptionSpec::new("lookup.max-retries", "an integer of at least 0", "Maximum number of retries of a failed lookup.")
        .or("3");

const CAPACITY: OptionSpec = OptionSpec::new(
    "lookup.async.buffer-capacity",
    "an integer from 1 to 100000",
    "Concurrent lookups per subtask; defaults to SET 'table.exec.async-lookup.buffer-capacity'.",
);

const TIMEOUT: OptionSpec = OptionSpec::new(
    "lookup.async.timeout",
    OptionSpec::DURATION,
    "Timeout for one lookup, including its retries after errors; defaults to SET 'table.exec.async-lookup.timeout'. \
     Redis and PostgreSQL check it between attempts.",
);

const MISSING_RETRIES: OptionSpec = OptionSpec::new(
    "lookup.missing.max-retries",
    "an integer of at least 0",
    "Maximum number of retries of a lookup that found no row.",
)
.or("0");

const MISSING_DELAY: OptionSpec = OptionSpec::new(
    "lookup.missing.retry-delay",
    OptionSpec::DURATION,
    "Delay before a lookup that found no row is retried.",
)
.or("1 s");

/// Options of every lookup table.
pub const OPTIONS: &[&OptionSpec] = &[
    &CACHE,
    &CACHE_BYTES,
    &CACHE_ROWS,
    &EXPIRE_AFTER_WRITE,
    &EXPIRE_AFTER_ACCESS,
    &CACHE_MISSING,
    &OLD_CACHE_ROWS,
    &OLD_CACHE_TTL,
    &OLD_CACHE_MISSING,
    &MAX_RETRIES,
    &CAPACITY,
    &TIMEOUT,
    &MISSING_RETRIES,
    &MISSING_DELAY,
];

/// The connector of a lookup table, with its typed options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LookupConnector {
    Redis(RedisLookupOptions),
    Http(HttpLookupOptions),
    Described(LookupSpec),
}

/// Options of a Redis lookup table. Each row is one value or hash, under a key built from the row's key columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RedisLookupOptions {
    pub server: RedisServerOptions,
    pub mode: RedisLookupMode,
    /// `'key.prefix'`: the text that precedes the key columns' values in the Redis key.
    pub key_prefix: String,
    /// `'key.separator'`: the text between the key columns' values in the Redis key.
    pub key_separator: String,
}

/// The Redis data type that holds each row of a lookup table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedisLookupMode {
    /// `GET`: the value holds the non-key columns in the table's format, or the only non-key column as text.
    String,
    /// `HMGET`: each non-key column is a field of the hash, as text.
    Hash,
}

/// Options of an HTTP lookup table: a service that answers `GET url` with a JSON object (one row), an array of objects, or 404.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HttpLookupOptions {
    /// `{column}` is replaced by a key column's value. Without placeholders, key columns become query parameters.
    pub url: SecretTemplate,
    /// The HTTP request headers, from the options `'headers.<name>'` or `'http.header.<name>'`.
    pub headers: Vec<(String, SecretTemplate)>,
    /// `'tls.ca.pem'`. `None`: the system's root certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<SecretTemplate>,
    pub connect_timeout_ms: u64,
    /// Timeout of one attempt.
    pub request_timeout_ms: u64,
    pub response_bytes_max: u64,
}

/// Options common to all lookup tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupOptions {
    /// The cache of lookup responses. `None` if `'lookup.cache' = 'NONE'`.
    pub cache: Option<LookupCacheOptions>,
    /// Retries after the first failed attempt.
    pub max_retries: u32,
    /// Maximum concurrent lookups per subtask.
    pub capacity: u32,
    /// Timeout for one lookup, including its retries after errors.
    pub timeout_ms: u64,
    /// Maximum number of retries of a lookup that found no row. The next field is the delay before each.
    #[serde(default)]
    pub missing_retries: u32,
    #[serde(default)]
    pub missing_delay_ms: u64,
}

/// Options of a lookup table's LRU cache of responses, which `'lookup.cache' = 'PARTIAL'` enables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupCacheOptions {
    pub rows_max: Option<u64>,
    pub bytes_max: u64,
    pub expire_after_write_ms: Option<u64>,
    pub expire_after_access_ms: Option<u64>,
    /// Whether the cache also remembers the keys for which the lookup found no row.
    pub missing_keys: bool,
}

impl LookupCacheOptions {
    /// Parses the cache options of Flink's JDBC connector from before `'lookup.cache'`. A size or TTL of 0 disables the cache.
    fn parse_older_names(
        options: &mut TableOptions,
        bytes_max: u64,
        missing_keys: bool,
    ) -> Result<Option<Self>, OptionError> {
        let rows = OLD_CACHE_ROWS.read(options, units::parse_number::<i64>)?;
        let ttl_ms = OLD_CACHE_TTL.read(options, units::parse_duration_ms)?;
        match (rows, ttl_ms) {
            (Some(rows @ 1..), Some(ttl_ms @ 1..)) => Ok(Some(LookupCacheOptions {
                rows_max: Some(rows.unsigned_abs()),
                bytes_max,
                expire_after_write_ms: Some(ttl_ms),
                expire_after_access_ms: None,
                missing_keys,
            })),
            (Some(_), None) => Err(OLD_CACHE_TTL.missing(options)),
            (None, Some(_)) => Err(OLD_CACHE_ROWS.missing(options)),
            (Some(_), Some(_)) | (None, None) => Ok(None),
        }
    }
}

impl LookupOptions {
    /// `capacity` and `timeout_ms` are the job's defaults, for tables that do not set these options.
    pub fn parse(options: &mut TableOptions, capacity: u32, timeout_ms: u64) -> Result<LookupOptions, OptionError> {
        let partial = CACHE.get(options, word_in_any_case([("NONE", false), ("PARTIAL", true)]))?;
        let of_cache = [CACHE_ROWS, CACHE_BYTES, EXPIRE_AFTER_WRITE, EXPIRE_AFTER_ACCESS, CACHE_MISSING];
        let given = of_cache.iter().find(|option| option.peek(options).is_some());
        if let Some(option) = given.filter(|_| !partial) {
            let key = option.name;
            let cache = CACHE.name;
            let what =
                format!("option '{key}' is set and '{cache}' is not; enable the cache with '{cache}' = 'PARTIAL'");
            return Err(option.error(options, what));
        }

        let has_missing_keys_option = CACHE_MISSING.peek(options).is_some();
        let rows_max = CACHE_ROWS.read(options, units::parse_count)?;
        let bytes_max = CACHE_BYTES.memory_bytes(options)?;
        let expire_after_write_ms = EXPIRE_AFTER_WRITE.read(options, units::parse_duration_ms)?.filter(|ms| *ms > 0);
        let expire_after_access_ms = EXPIRE_AFTER_ACCESS.read(options, units::parse_duration_ms)?.filter(|ms| *ms > 0);
        let missing_keys = CACHE_MISSING.flag(options)?;
        let older_missing_keys = OLD_CACHE_MISSING.flag(options)?;
        let older = LookupCacheOptions::parse_older_names(options, bytes_max, older_missing_keys)?;

        // A legacy option applies unless its newer counterpart is set.
        let cache = LookupCacheOptions {
            rows_max: rows_max.or(older.as_ref().and_then(|older| older.rows_max)),
            bytes_max,
            expire_after_write_ms: expire_after_write_ms
                .or(older.as_ref().and_then(|older| older.expire_after_write_ms)),
            expire_after_access_ms,
            missing_keys: if has_missing_keys_option { missing_keys } else { older_missing_keys },
        };

        let max_retries = MAX_RETRIES.number(options)?;
        let own_capacity =
            CAPACITY.read(options, |text| units::parse_number(text).filter(|n| (1..=100_000).contains(n)))?;
        let own_timeout = TIMEOUT.read(options, units::parse_duration_ms)?.filter(|ms| *ms > 0);
        let missing_retries = MISSING_RETRIES.number(options)?;
        let missing_delay_ms = MISSING_DELAY.duration_ms(options)?;

        Ok(LookupOptions {
            cache: partial.then_some(cache).or(older),
            max_retries,
            capacity: own_capacity.unwrap_or(capacity),
            timeout_ms: own_timeout.unwrap_or(timeout_ms),
            missing_retries,
            missing_delay_ms: if missing_retries > 0 { missing_delay_ms } else { 0 },
        })
    }
}

impl LookupConnector {
    /// The connector's name, as in the table option `'connector'`.
    pub fn name(&self) -> &str {
        match self {
            LookupConnector::Redis(_) => "redis",
            LookupConnector::Http(_) => "http",
            LookupConnector::Described(lookup) => &lookup.connector.name,
        }
    }

    /// Returns a lookup table's key columns in order: those in its URL, else its PRIMARY KEY, else the join keys.
    /// `compared` lists the columns that the join tests for equality, in declared order, and `joined` those of them
    /// that it compares with stream columns rather than constants. Tests of non-key columns become join filters. Fails
    /// with the name of a key column that the join does not test.
    pub fn keys(&self, primary_key: &[String], compared: &[String], joined: &[String]) -> Result<Vec<String>, String> {
        let named = match self {
            LookupConnector::Http(http) => http.placeholders(),
            LookupConnector::Redis(_) => Vec::new(),
            LookupConnector::Described(lookup) => lookup.keys.clone(),
        };

        // If the lookup join compares the table's columns only with constants, those columns form the lookup key.
        let joined = if joined.is_empty() { compared } else { joined };
        let wanted = [&named[..], primary_key, joined].into_iter().find(|names| !names.is_empty());
        let wanted = wanted.unwrap_or_default().to_vec();
        match wanted.iter().find(|name| !compared.contains(name)) {
            Some(missing) => Err(missing.clone()),
            None => Ok(wanted),
        }
    }

    /// The lookup table's settings that affect the job's plan: the key columns in an HTTP URL, and the Redis data type.
    pub fn shape(&self) -> (Vec<String>, Option<RedisLookupMode>) {
        match self {
            LookupConnector::Http(http) => (http.placeholders(), None),
            LookupConnector::Redis(redis) => (Vec::new(), Some(redis.mode)),
            LookupConnector::Described(lookup) => (lookup.keys.clone(), None),
        }
    }

    /// Checks that a lookup response can be read as plain text into the non-key columns `values`, if the table has no format.
    pub fn fits(&self, format: Option<&TableFormat>, values: &Schema) -> Result<(), String> {
        let LookupConnector::Redis(redis) = self else { return Ok(()) };
        if format.is_some() {
            return Ok(());
        }

        if redis.mode == RedisLookupMode::String && values.len() > 1 {
            let names: Vec<&str> = values.fields.iter().map(|field| field.name.as_str()).collect();
            return Err(format!(
                "a single text value cannot fill the columns {}; set 'format' = 'json'",
                names.join(", ")
            ));
        }

        match values.fields.iter().find(|field| !field.ty.has_text()) {
            Some(field) => Err(format!("column `{}` of type {} cannot be read from text", field.name, field.ty)),
            None => Ok(()),
        }
    }

    /// Describes the connector for users: `redis 'redis://…'`. Secrets are shown by name, never by value.
    pub fn describe(&self) -> String {
        match self {
            LookupConnector::Redis(redis) => format!("redis '{}'", redis.server.describe()),
            LookupConnector::Http(http) => format!("http '{}'", http.url),
            LookupConnector::Described(lookup) => lookup.connector.text.clone(),
        }
    }
}

/// A piece of an HTTP lookup table's URL: literal text, or a `{column}` placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UrlPiece {
    /// Literal text, which may reference secrets.
    Text(String),
    /// Placeholder for a key column's value.
    Column(String),
}

impl HttpLookupOptions {
    /// The key columns in the URL, without duplicates.
    fn placeholders(&self) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for piece in url_pieces(self.url.as_str()).unwrap_or_default() {
            if let UrlPiece::Column(name) = piece
                && !names.contains(&name)
            {
                names.push(name);
            }
        }
        names
    }
}

/// Splits an address at its `{column}`s. `${…}` is a secret and remains part of the text.
pub fn url_pieces(url: &str) -> Result<Vec<UrlPiece>, String> {
    let mut pieces = Vec::new();
    let mut text = String::new();
    let mut rest = url;
    while let Some(at) = rest.find('{') {
        let Some(end) = rest[at..].find('}').map(|end| at + end) else {
            return Err(format!("the URL '{url}' has a '{{' without a closing '}}'"));
        };

        if rest[..at].ends_with('$') {
            text.push_str(&rest[..=end]);
        } else {
            text.push_str(&rest[..at]);
            if !text.is_empty() {
                pieces.push(UrlPiece::Text(std::mem::take(&mut text)));
            }
            pieces.push(UrlPiece::Column(rest[at + 1..end].to_owned()));
        }
        rest = &rest[end + 1..];
    }

    text.push_str(rest);
    if !text.is_empty() {
        pieces.push(UrlPiece::Text(text));
    }
    Ok(pieces)
}
