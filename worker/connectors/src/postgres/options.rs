//! The options of a table in PostgreSQL. Names are those of Flink's JDBC connector where it has one.

use super::name::TableName;
use super::url::{PostgresSslMode, PostgresUrl};
use crate::connector::TableDeclaration;
use crate::delivery::options::NAMES;
use ef_proto::connector::{
    OnClientError, OptionError, OptionSpec, TableOptions, parse_duration_ms, parse_memory_bytes,
};
use ef_proto::schema::DataType;
use ef_proto::secret::SecretTemplate;
use std::ops::RangeInclusive;

const URL: OptionSpec = OptionSpec::new(
    "url",
    "an address like 'postgresql://host:5432/database'",
    "Required: URL of the server and database.",
);
const TABLE: OptionSpec =
    OptionSpec::new("table-name", "a name like 'readings' or 'plant.readings'", "Required: name of the table or view.");
const USERNAME: OptionSpec = OptionSpec::new("username", "a name", "The role used for reading and writing.");
const PASSWORD: OptionSpec = OptionSpec::new("password", "'${secret:name}'", "The role's password.");
const CA: OptionSpec = OptionSpec::new(
    "tls.ca.pem",
    "PEM text",
    "CA certificates for verifying the server, or its own certificate. Defaults to the system's root certificates.",
);
const CONNECT: OptionSpec =
    OptionSpec::new("connect.timeout", "a duration like '5 s'", "Timeout for establishing a connection.").or("10 s");
const COMMAND: OptionSpec =
    OptionSpec::new("command.timeout", "a duration like '30 s'", "Timeout for a response from the server.").or("60 s");
const FLUSH_ROWS: OptionSpec = OptionSpec::new(
    "sink.buffer-flush.max-rows",
    OptionSpec::NUMBER,
    "Maximum number of rows per batch; 0 disables this limit.",
)
.or("5000");
const FLUSH_BYTES: OptionSpec =
    OptionSpec::new("sink.buffer-flush.max-bytes", "a size like '1 mb'", "Maximum size of a batch.").or("1 mb");
const FLUSH_MS: OptionSpec = OptionSpec::new(
    "sink.buffer-flush.interval",
    "a duration like '1 s'",
    "Maximum time before a batch is flushed with `at-least-once`. With 0, only the other limits and checkpoints flush it.",
)
.or("1 s");
const GUARANTEE: OptionSpec = OptionSpec::new(
    "sink.delivery-guarantee",
    "'exactly-once' or 'at-least-once'",
    "With `exactly-once`, rows are written after their checkpoint completes, in one transaction with a commit marker. With \
     `at-least-once`, they are written sooner, and again after a crash.",
)
.or("exactly-once");
const ALLOW_REWIND: OptionSpec = OptionSpec::new(
    "sink.allow-output-rewind",
    OptionSpec::FLAG,
    "Whether a job restored from an old checkpoint may insert rows a second time into a table without a PRIMARY KEY.",
)
.or("false");
const MARKS: OptionSpec = OptionSpec::new(
    "sink.marks-table",
    "the name of a table",
    "Table for the commit markers, in the schema of the target table.",
)
.or("edgeflow_marks");
const RETRIES: OptionSpec = OptionSpec::new(
    "sink.max-retries",
    "an integer, or unset to retry forever",
    "Maximum number of retries per batch while the server is unreachable.",
);
const SCAN_COLUMN: OptionSpec = OptionSpec::new(
    "scan.column",
    "the name of a column",
    "An increasing column that determines the read order. By default the column is derived from the PRIMARY \
     KEY and the WATERMARK.",
);
const SCAN_MODE: OptionSpec = OptionSpec::new(
    "scan.mode",
    "'append' or 'snapshot'",
    "With `snapshot`, a small table is compared with its previous contents at each `scan.interval`, so that updates and \
     deletes are read too.",
)
.or("append");
const SCAN_INTERVAL: OptionSpec = OptionSpec::new(
    "scan.interval",
    "a duration like '1 s'",
    "Polling interval for new rows. If unset, the table is read once, or every second in the mode `snapshot`.",
);
const SCAN_DELAY: OptionSpec = OptionSpec::new(
    "scan.delay",
    "a duration like '10 s'",
    "Delay before new rows are read, to allow for rows that are committed out of order. Required unless a sequence or \
     `now()` fills `scan.column`.",
);
const FETCH: OptionSpec =
    OptionSpec::new("scan.fetch-size", OptionSpec::NUMBER, "Number of rows fetched at a time; 0 selects the default.")
        .or("5000");
const ON_RESET: OptionSpec = OptionSpec::new(
    "scan.on-reset",
    "'fail', 'restart' or 'continue'",
    "When the values of `scan.column` fall below the read position: `fail` the job, `restart` at the first \
     row, or `continue` at that position.",
)
.or("fail");
const RANGE_COLUMN: OptionSpec = OptionSpec::new(
    "scan.partition.column",
    "the name of a column",
    "As in Flink, only rows whose value in this numeric column is within the two bounds are read.",
);
const RANGE_LOWER: OptionSpec =
    OptionSpec::new("scan.partition.lower-bound", OptionSpec::NUMBER, "The smallest value that is read.");
const RANGE_UPPER: OptionSpec =
    OptionSpec::new("scan.partition.upper-bound", OptionSpec::NUMBER, "The largest value that is read.");

/// An option of Flink's JDBC connector that has no effect here.
const fn ignored(name: &'static str) -> OptionSpec {
    OptionSpec::new(name, "anything", "Ignored; accepted for Flink compatibility.")
}

const IGNORED: [OptionSpec; 6] = [
    ignored("driver"),
    ignored("compatible-mode"),
    ignored("connection.max-retry-timeout"),
    ignored("filter.handling.policy"),
    ignored("scan.auto-commit"),
    ignored("scan.partition.num"),
];

pub const ALL: &[&OptionSpec] = &[
    &URL,
    &TABLE,
    &USERNAME,
    &PASSWORD,
    &CA,
    &CONNECT,
    &COMMAND,
    &FLUSH_ROWS,
    &FLUSH_BYTES,
    &FLUSH_MS,
    &GUARANTEE,
    &ALLOW_REWIND,
    &MARKS,
    &RETRIES,
    &NAMES.refusal,
    &SCAN_MODE,
    &SCAN_COLUMN,
    &SCAN_INTERVAL,
    &SCAN_DELAY,
    &FETCH,
    &ON_RESET,
    &RANGE_COLUMN,
    &RANGE_LOWER,
    &RANGE_UPPER,
    &IGNORED[0],
    &IGNORED[1],
    &IGNORED[2],
    &IGNORED[3],
    &IGNORED[4],
    &IGNORED[5],
];

/// How often a table with `'scan.mode' = 'snapshot'` is polled by default.
const SNAPSHOT_INTERVAL_MS: u64 = 1_000;

/// The parsed options of a PostgreSQL table.
#[derive(Clone, Debug)]
pub struct PostgresSettings {
    pub server: PostgresServerOptions,
    pub table: TableName,
    pub sink: SinkSettings,
    pub scan: ScanSettings,
}

/// The options for connecting to a PostgreSQL server: address, TLS, login and timeouts.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "postgres"),
    expect(dead_code, reason = "without the PostgreSQL client library, no connection is ever opened")
)]
pub struct PostgresServerOptions {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub ssl_mode: PostgresSslMode,
    pub requires_channel_binding: bool,
    /// The schemas in which unqualified names are looked up. None: those that the server sets for the role.
    pub search_path: Option<String>,
    pub ca: Option<SecretTemplate>,
    pub username: Option<SecretTemplate>,
    pub password: Option<SecretTemplate>,
    pub connect_timeout_ms: u64,
    /// Maximum time without data while a response is awaited.
    pub command_timeout_ms: u64,
}

/// The options for writing a PostgreSQL table: batching, retries and delivery guarantee.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "postgres"),
    expect(dead_code, reason = "without the PostgreSQL client library, no connection is ever opened")
)]
pub struct SinkSettings {
    pub flush_rows: usize,
    pub flush_bytes: usize,
    /// Flush interval. 0: rows are not flushed by time.
    pub flush_interval_ms: u64,
    pub exactly_once: bool,
    pub allows_rewind: bool,
    pub marks: TableName,
    pub max_retries: Option<u32>,
    pub on_client_error: OnClientError,
}

/// The options for reading a PostgreSQL table: its ordering column and polling.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "postgres"),
    expect(dead_code, reason = "without the PostgreSQL client library, no connection is ever opened")
)]
pub struct ScanSettings {
    /// The whole table is read at each poll, and the source emits the differences.
    pub is_snapshot: bool,
    /// None: the column is chosen when the table is opened.
    pub column: Option<String>,
    /// Poll interval. None: the table is read once.
    pub interval_ms: Option<u64>,
    /// The longest time from assigning a value of the scan column to committing its row. None: the user has not stated it.
    pub delay_ms: Option<u64>,
    pub fetch_rows: usize,
    pub on_reset: OnScanReset,
    /// Only rows whose value in this column is within this range are read.
    pub range: Option<(String, RangeInclusive<i64>)>,
}

/// What a PostgreSQL source does when the values of its scan column have gone back, as after `TRUNCATE … RESTART IDENTITY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnScanReset {
    Fail,
    /// Reads the table again from its first row.
    Restart,
    /// Keeps the position, and so skips the new rows below it.
    Continue,
}

impl PostgresSettings {
    pub fn parse(table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PostgresSettings, OptionError> {
        let server = PostgresServerOptions::parse(options)?;
        let name = TABLE.get(options, TableName::parse)?;
        for option in &IGNORED {
            option.take(options);
        }

        let time = |text: &str| parse_duration_ms(text).filter(|ms| *ms > 0);
        let sink = SinkSettings {
            flush_rows: Some(FLUSH_ROWS.number(options)?).filter(|rows| *rows > 0).unwrap_or(usize::MAX),
            flush_bytes: FLUSH_BYTES.get(options, |text| usize::try_from(parse_memory_bytes(text)?).ok())?,
            flush_interval_ms: FLUSH_MS.duration_ms(options)?,
            exactly_once: GUARANTEE.get(options, |text| match text {
                "at-least-once" => Some(false),
                "exactly-once" => Some(true),
                _ => None,
            })?,
            allows_rewind: ALLOW_REWIND.flag(options)?,
            marks: name.beside(&MARKS.text(options)?),
            max_retries: RETRIES.read(options, |text| text.trim().parse().ok())?,
            on_client_error: OnClientError::parse(options)?,
        };

        let is_snapshot = SCAN_MODE.choice(options, [("append", false), ("snapshot", true)])?;
        if is_snapshot && table.primary_key.is_empty() {
            let what = "option 'scan.mode' is 'snapshot', which compares rows by key, and the table has no PRIMARY KEY";
            return Err(SCAN_MODE.error(options, what));
        }

        let scan = ScanSettings {
            is_snapshot,
            column: SCAN_COLUMN.read(options, |text| Some(text.to_owned()))?,
            interval_ms: SCAN_INTERVAL.read(options, time)?.or(is_snapshot.then_some(SNAPSHOT_INTERVAL_MS)),
            delay_ms: SCAN_DELAY.read(options, parse_duration_ms)?,
            fetch_rows: FETCH.limit(options, |text| text.trim().parse::<u32>().ok().map(u64::from))? as usize,
            on_reset: ON_RESET.choice(
                options,
                [("fail", OnScanReset::Fail), ("restart", OnScanReset::Restart), ("continue", OnScanReset::Continue)],
            )?,
            range: range(options)?,
        };

        if let Some(field) = table.columns.fields.iter().find(|field| !has_counterpart(&field.ty)) {
            let what = format!("column `{}` is {}, which PostgreSQL has no type for", field.name, field.ty);
            return Err(options.error("connector", what));
        }
        Ok(PostgresSettings { server, table: name, sink, scan })
    }

    /// Rejects following a key like `(device, time)` by its string, which would skip the new rows of all devices but the last.
    pub fn check_scan_column(&self, table: &TableDeclaration<'_>, options: &TableOptions) -> Result<(), OptionError> {
        let (Some(column), Some(_)) = (&self.scan.column, self.scan.interval_ms) else { return Ok(()) };
        let key = || table.columns.fields.iter().filter(|field| table.primary_key.contains(&field.name));
        let is_string = key().any(|field| field.name == *column && field.ty == DataType::String);
        let time = key().find(|field| matches!(field.ty, DataType::Timestamp(_) | DataType::TimestampLtz(_)));
        match time.filter(|_| is_string) {
            Some(time) => {
                let expected =
                    format!("a column that grows with every new row, such as '{}', and not a STRING", time.name);
                Err(options.unaccepted(SCAN_COLUMN.name, column, &expected))
            }
            None => Ok(()),
        }
    }

    /// Describes the server and the table for users.
    pub fn describe(&self) -> String {
        format!("{} {}", self.server.describe(), self.table)
    }

    /// Identifies the table by database and name, without the host, because a server may move.
    pub fn identity(&self) -> String {
        let schemas = self.server.search_path.as_ref().map(|path| format!(" in {path}")).unwrap_or_default();
        format!("{} {}{schemas}", self.server.database, self.table)
    }
}

fn range(options: &mut TableOptions) -> Result<Option<(String, RangeInclusive<i64>)>, OptionError> {
    let bound = |text: &str| text.trim().parse::<i64>().ok();
    match (RANGE_COLUMN.take(options), RANGE_LOWER.read(options, bound)?, RANGE_UPPER.read(options, bound)?) {
        (None, None, None) => Ok(None),
        (Some(column), Some(lower), Some(upper)) if lower <= upper => Ok(Some((column, lower..=upper))),
        (Some(_), Some(lower), Some(upper)) => {
            Err(options.unaccepted(RANGE_UPPER.name, &upper.to_string(), &format!("at least the lower bound, {lower}")))
        }
        (None, ..) => Err(RANGE_COLUMN.missing(options)),
        (_, None, _) => Err(RANGE_LOWER.missing(options)),
        (.., None) => Err(RANGE_UPPER.missing(options)),
    }
}

fn has_counterpart(ty: &DataType) -> bool {
    match ty {
        DataType::Null | DataType::Interval => false,
        DataType::Array(item) => has_counterpart(item),
        _ => true,
    }
}

impl PostgresServerOptions {
    fn parse(options: &mut TableOptions) -> Result<PostgresServerOptions, OptionError> {
        let url = URL.text(options)?;
        // The part before an `@` may be a password, so the error does not quote the URL.
        if url.contains('@') || url.contains("password=") {
            let what = "option 'url': found a user in the URL, expected the options 'username' and 'password' = \
             '${secret:name}'";
            return Err(options.error(URL.name, what.into()));
        }

        let parsed = PostgresUrl::parse(&url).map_err(|expected| options.unaccepted(URL.name, &url, &expected))?;
        let ca = CA.template(options)?;
        // An optional check protects nothing on a network, where an impostor can answer that it has no TLS.
        let is_verified = ca.is_some() || !parsed.is_loopback();
        let implied = if is_verified { PostgresSslMode::VerifyFull } else { PostgresSslMode::Prefer };
        let ssl_mode = parsed.ssl_mode.unwrap_or(implied);
        if ca.is_some() && matches!(ssl_mode, PostgresSslMode::Disable | PostgresSslMode::Prefer) {
            let what = "option 'tls.ca.pem' is given, and 'url' has no '?sslmode=verify-full'";
            return Err(options.error(CA.name, what.into()));
        }

        let user = parsed.user.map(|user| SecretTemplate::parse(&user)).transpose();
        let user = user.map_err(|error| URL.error(options, format!("option 'url': {error}")))?;
        // An option takes precedence over the URL's parameter, and that over the option's default.
        let timeout_ms = |option: &OptionSpec, options: &mut TableOptions, in_url: Option<u64>| {
            let in_url = in_url.filter(|_| option.peek(options).is_none());
            let own = option.get(options, |text| parse_duration_ms(text).filter(|ms| *ms > 0));
            own.map(|own| in_url.unwrap_or(own))
        };

        Ok(PostgresServerOptions {
            host: parsed.host,
            port: parsed.port,
            database: parsed.database,
            ssl_mode,
            requires_channel_binding: parsed.requires_channel_binding,
            search_path: parsed.search_path,
            ca,
            username: USERNAME.template(options)?.or(user),
            password: PASSWORD.secret(options)?,
            connect_timeout_ms: timeout_ms(&CONNECT, options, parsed.connect_timeout_ms)?,
            command_timeout_ms: timeout_ms(&COMMAND, options, parsed.socket_timeout_ms)?,
        })
    }

    pub fn describe(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        format!("postgres '{host}:{}/{}'", self.port, self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::{Field, Schema};

    fn parse(more: &[(&str, &str)]) -> Result<PostgresSettings, OptionError> {
        let given = [("url", "postgresql://db/plant"), ("table-name", "readings")];
        let map = given.iter().chain(more).map(|(key, text)| (key.to_string(), text.to_string())).collect();
        let columns = Schema::new(vec![Field::new("id", DataType::Int64, false)]);
        let table = TableDeclaration { name: "t", columns: &columns, primary_key: &[], changelog: false };
        let mut options = TableOptions::new("t", map);
        let settings = PostgresSettings::parse(&table, &mut options)?;
        options.finish().map(|()| settings)
    }

    #[test]
    fn defaults_are_those_that_the_manual_shows() {
        let settings = parse(&[]).expect("complete");
        assert_eq!((settings.sink.flush_rows, settings.sink.flush_bytes), (5000, 1 << 20));
        assert!(settings.sink.exactly_once && settings.scan.interval_ms.is_none());
        assert_eq!(settings.sink.marks.to_string(), "\"edgeflow_marks\"");
        assert_eq!(settings.describe(), "postgres 'db:5432/plant' \"readings\"");
    }

    #[test]
    fn server_on_another_machine_is_verified_unless_the_url_opts_out() {
        use PostgresSslMode::{Disable, Prefer, VerifyFull};

        for (address, expected) in [
            ("db/plant", VerifyFull),
            ("10.0.0.1/plant?ssl=false", VerifyFull),
            ("localhost.example.com/plant", VerifyFull),
            ("db/plant?sslmode=prefer", Prefer),
            ("db/plant?sslmode=disable", Disable),
            ("localhost/plant", Prefer),
            ("127.0.0.1:5433/plant", Prefer),
            ("[::1]/plant", Prefer),
        ] {
            let settings = parse(&[("url", &format!("postgresql://{address}"))]).expect(address);
            assert_eq!(settings.server.ssl_mode, expected, "{address}");
        }
    }

    #[test]
    fn options_of_flink_are_accepted() {
        let range = [
            ("scan.partition.column", "id"),
            ("scan.partition.lower-bound", "-5"),
            ("scan.partition.upper-bound", "9"),
        ];
        let others = [
            ("scan.partition.num", "4"),
            ("connection.max-retry-timeout", "60s"),
            ("scan.auto-commit", "false"),
            ("scan.fetch-size", "0"),
            ("sink.buffer-flush.max-rows", "0"),
        ];
        let settings = parse(&[&range[..], &others[..]].concat()).expect("all are known");
        assert_eq!((settings.scan.fetch_rows, settings.sink.flush_rows), (5000, usize::MAX));
        assert_eq!(settings.scan.range, Some(("id".into(), -5..=9)));
        assert_eq!(parse(&range[..2]).expect_err("incomplete").key, "scan.partition.upper-bound");
    }

    #[test]
    fn passwords_are_secrets_and_are_not_repeated() {
        for (key, text) in [("password", "hunter2"), ("url", "postgresql://u:hunter2@db/plant")] {
            let error = parse(&[(key, text)]).expect_err("in plain text");
            assert!(error.message.contains("${secret:name}") && !error.message.contains("hunter2"), "{error}");
        }
    }
}
