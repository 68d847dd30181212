//! The options of a table in PostgreSQL. Names are those of Flink's JDBC connector where it has one.

use super::name::TableName;
use crate::connector::TableDeclaration;
use ef_proto::connector::{OptionError, OptionSpec, TableOptions, parse_duration_ms, parse_memory_bytes};
use ef_proto::schema::DataType;
use ef_proto::secret::SecretTemplate;

const URL: OptionSpec = OptionSpec::new(
    "url",
    "an address like 'postgresql://host:5432/database'",
    "URL of the server and database. `?sslmode=verify-full` enables TLS.",
);
const TABLE: OptionSpec = OptionSpec::new(
    "table-name",
    "a name like 'readings' or 'plant.readings'",
    "Name of the table, used exactly as written.",
);
const USERNAME: OptionSpec = OptionSpec::new("username", "a name", "The role used for reading and writing.");
const PASSWORD: OptionSpec = OptionSpec::new("password", "'${secret:name}'", "The role's password.");
const CA: OptionSpec = OptionSpec::new(
    "tls.ca.pem",
    "PEM text",
    "CA certificates for verifying the server. Defaults to the system's root certificates.",
);
const CONNECT: OptionSpec =
    OptionSpec::new("connect.timeout", "a duration like '5 s'", "Timeout for establishing a connection.").or("10 s");
const COMMAND: OptionSpec =
    OptionSpec::new("command.timeout", "a duration like '30 s'", "Timeout for a response from the server.").or("60 s");
const DRIVER: OptionSpec = OptionSpec::new("driver", "anything", "Ignored; accepted for Flink compatibility.");
const FLUSH_ROWS: OptionSpec =
    OptionSpec::new("sink.buffer-flush.max-rows", "an integer greater than 0", "Maximum number of rows per batch.")
        .or("5000");
const FLUSH_BYTES: OptionSpec =
    OptionSpec::new("sink.buffer-flush.max-bytes", "a size like '1 mb'", "Maximum size of a batch.").or("1 mb");
const FLUSH_MS: OptionSpec = OptionSpec::new(
    "sink.buffer-flush.interval",
    "a duration like '1 s'",
    "Maximum time before a batch is flushed. With 0, only the other limits and checkpoints flush it.",
)
.or("1 s");
const GUARANTEE: OptionSpec = OptionSpec::new(
    "sink.delivery-guarantee",
    "'at-least-once' or 'exactly-once'",
    "With `exactly-once`, rows are written after their checkpoint completes, in one transaction with a commit marker.",
)
.or("at-least-once");
const MARKS: OptionSpec = OptionSpec::new(
    "sink.marks-table",
    "the name of a table",
    "Table for the commit markers, in the schema of the target table.",
)
.or("edgeflow_marks");
const RETRIES: OptionSpec = OptionSpec::new(
    "sink.max-retries",
    "an integer, or nothing to retry forever",
    "Maximum number of retries per batch while the server is unreachable.",
);
const SCAN_COLUMN: OptionSpec = OptionSpec::new(
    "scan.column",
    "the name of a column",
    "An increasing column that determines the read order. Defaults to the first PRIMARY KEY column.",
);
const SCAN_INTERVAL: OptionSpec = OptionSpec::new(
    "scan.interval",
    "a duration like '1 s'",
    "Polling interval for new rows. If unset, the table is read once.",
);
const SCAN_DELAY: OptionSpec = OptionSpec::new(
    "scan.delay",
    "a duration like '10 s'",
    "Delay before new rows are read, to allow for transactions that commit out of order.",
)
.or("0 s");
const FETCH: OptionSpec =
    OptionSpec::new("scan.fetch-size", "an integer greater than 0", "Number of rows fetched at a time.").or("5000");

pub const ALL: &[&OptionSpec] = &[
    &URL,
    &TABLE,
    &USERNAME,
    &PASSWORD,
    &CA,
    &CONNECT,
    &COMMAND,
    &DRIVER,
    &FLUSH_ROWS,
    &FLUSH_BYTES,
    &FLUSH_MS,
    &GUARANTEE,
    &MARKS,
    &RETRIES,
    &SCAN_COLUMN,
    &SCAN_INTERVAL,
    &SCAN_DELAY,
    &FETCH,
];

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
#[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "nothing is opened without the client library"))]
pub struct PostgresServerOptions {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub tls: bool,
    pub ca: Option<SecretTemplate>,
    pub username: Option<SecretTemplate>,
    pub password: Option<SecretTemplate>,
    pub connect_timeout_ms: u64,
    /// Maximum time without data while a response is awaited.
    pub command_timeout_ms: u64,
}

/// The options for writing a PostgreSQL table: batching, retries and delivery guarantee.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "nothing is opened without the client library"))]
pub struct SinkSettings {
    pub flush_rows: usize,
    pub flush_bytes: usize,
    /// Flush interval. 0: rows are not flushed by time.
    pub flush_interval_ms: u64,
    pub exactly_once: bool,
    pub marks: TableName,
    pub max_retries: Option<u32>,
}

/// The options for reading a PostgreSQL table: its ordering column and polling.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "nothing is opened without the client library"))]
pub struct ScanSettings {
    column: Option<String>,
    /// Poll interval. None: the table is read once.
    pub interval_ms: Option<u64>,
    pub delay_ms: u64,
    pub fetch_rows: usize,
}

impl PostgresSettings {
    pub fn parse(table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PostgresSettings, OptionError> {
        let server = PostgresServerOptions::parse(options)?;
        let name = TABLE.get(options, TableName::parse)?;
        DRIVER.read(options, |_| Some(()))?;
        let count = |text: &str| text.trim().parse().ok().filter(|count| *count > 0);
        let time = |text: &str| parse_duration_ms(text).filter(|ms| *ms > 0);
        let sink = SinkSettings {
            flush_rows: FLUSH_ROWS.get(options, count)?,
            flush_bytes: FLUSH_BYTES.get(options, |text| usize::try_from(parse_memory_bytes(text)?).ok())?,
            flush_interval_ms: FLUSH_MS.duration_ms(options)?,
            exactly_once: GUARANTEE.get(options, |text| match text {
                "at-least-once" => Some(false),
                "exactly-once" => Some(true),
                _ => None,
            })?,
            marks: name.beside(&MARKS.text(options)?),
            max_retries: RETRIES.read(options, |text| text.trim().parse().ok())?,
        };
        let scan = ScanSettings {
            column: SCAN_COLUMN.read(options, |text| Some(text.to_owned()))?,
            interval_ms: SCAN_INTERVAL.read(options, time)?,
            delay_ms: SCAN_DELAY.duration_ms(options)?,
            fetch_rows: FETCH.get(options, count)?,
        };
        if let Some(field) = table.columns.fields.iter().find(|field| !has_counterpart(&field.ty)) {
            let what = format!("column `{}` is {}, which PostgreSQL has no type for", field.name, field.ty);
            return Err(options.error("connector", what));
        }
        Ok(PostgresSettings { server, table: name, sink, scan })
    }

    /// The column in whose order the table is read.
    pub fn scan_column(&self, table: &TableDeclaration<'_>, options: &TableOptions) -> Result<String, OptionError> {
        let found = self.scan.column.as_ref().or(table.primary_key.first());
        let what = "option 'scan.column' is missing, expected a column that grows with every new row, or a PRIMARY KEY";
        found.cloned().ok_or_else(|| options.error(SCAN_COLUMN.name, what.into()))
    }

    /// Describes the server and the table for users.
    pub fn describe(&self) -> String {
        format!("{} {}", self.server.describe(), self.table)
    }

    /// Identifies the table by database and name, without the host, because a server may move.
    pub fn identity(&self) -> String {
        format!("{} {}", self.server.database, self.table)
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
            let what = "option 'url': found a user in the URL, expected 'username' and 'password' = '${secret:name}'";
            return Err(options.error(URL.name, what.into()));
        }
        let Some((host, port, database, tls)) = address(&url) else {
            let expected = format!("{}, with or without '?sslmode=verify-full'", URL.accepts);
            return Err(options.unaccepted(URL.name, &url, &expected));
        };
        let ca = CA.template(options)?;
        if ca.is_some() && !tls {
            let what = "option 'tls.ca.pem' is given, and 'url' has no '?sslmode=verify-full'";
            return Err(options.error(CA.name, what.into()));
        }
        let time = |text: &str| parse_duration_ms(text).filter(|ms| *ms > 0);
        Ok(PostgresServerOptions {
            host,
            port,
            database,
            tls,
            ca,
            username: USERNAME.template(options)?,
            password: PASSWORD.secret(options)?,
            connect_timeout_ms: CONNECT.get(options, time)?,
            command_timeout_ms: COMMAND.get(options, time)?,
        })
    }

    pub fn describe(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        format!("postgres '{host}:{}/{}'", self.port, self.database)
    }
}

/// Parses host, port, database, and whether TLS is used. The certificate is verified with every `sslmode` that encrypts.
fn address(url: &str) -> Option<(String, u16, String, bool)> {
    let url = url.strip_prefix("jdbc:").unwrap_or(url);
    let rest = url.strip_prefix("postgresql://").or(url.strip_prefix("postgres://"))?;
    let (rest, mode) = rest.split_once('?').unwrap_or((rest, "sslmode=disable"));
    let tls = match mode.strip_prefix("sslmode=")? {
        "disable" => false,
        "require" | "verify-ca" | "verify-full" => true,
        _ => return None,
    };
    let (authority, database) = rest.split_once('/')?;
    let (host, port) = match authority.strip_prefix('[') {
        Some(six) => six.split_once(']').map(|(host, port)| (host, port.strip_prefix(':')))?,
        None => authority.split_once(':').map_or((authority, None), |(host, port)| (host, Some(port))),
    };
    let port = port.map_or(Some(5432), |port| port.parse().ok().filter(|port| *port > 0))?;
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':');
    let is_whole =
        !host.is_empty() && host.chars().all(legal) && !database.is_empty() && !database.contains(['/', '%']);
    is_whole.then(|| (host.to_owned(), port, database.to_owned(), tls))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::{Field, Schema};

    #[test]
    fn addresses_are_those_of_libpq_and_of_jdbc() {
        for (url, expected) in [
            ("postgresql://db/plant", Some(("db", 5432, "plant", false))),
            ("jdbc:postgresql://10.0.0.1:6432/plant", Some(("10.0.0.1", 6432, "plant", false))),
            ("postgres://[::1]:1/p?sslmode=require", Some(("::1", 1, "p", true))),
            ("postgresql://db/plant?sslmode=disable", Some(("db", 5432, "plant", false))),
            ("postgresql://db/plant?sslmode=prefer", None),
            ("postgresql://db/plant?currentSchema=x", None),
            ("postgresql://db", None),
            ("postgresql://db/", None),
            ("postgresql://a,b/plant", None),
            ("postgresql://db:0/plant", None),
            ("mysql://db/plant", None),
        ] {
            let found = address(url);
            let found = found.as_ref().map(|(host, port, database, tls)| (&**host, *port, &**database, *tls));
            assert_eq!(found, expected, "{url}");
        }
    }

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
        assert!(!settings.sink.exactly_once && settings.scan.interval_ms.is_none());
        assert_eq!(settings.sink.marks.to_string(), "\"edgeflow_marks\"");
        assert_eq!(settings.describe(), "postgres 'db:5432/plant' \"readings\"");
    }

    #[test]
    fn manual_has_each_option_with_its_default() {
        let row = |opt: &&OptionSpec| {
            let default = opt.default.map(|text| format!("`{text}`")).unwrap_or_default();
            format!("| `{}` | {default} | {} |\n", opt.name, opt.help)
        };
        let table: String = ALL.iter().map(row).collect();
        let page = include_str!("../../../../docs/postgres.md");
        assert!(page.contains(&table), "the table in docs/postgres.md is to be:\n{table}");
    }

    #[test]
    fn passwords_are_secrets_and_are_not_repeated() {
        for (key, text) in [("password", "hunter2"), ("url", "postgresql://u:hunter2@db/plant")] {
            let error = parse(&[(key, text)]).expect_err("in plain text");
            assert!(error.message.contains("${secret:name}") && !error.message.contains("hunter2"), "{error}");
        }
    }
}
