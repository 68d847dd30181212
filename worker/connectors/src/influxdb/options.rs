//! The options of a table, which the planner checks and a worker reads again.

use crate::connector::{ConnectorInfo, TableDeclaration, TableUse};
use crate::delivery::names::NameTemplate;
use crate::delivery::options::{CA, NAMES, PASSWORD, TIME_ZONE, URL, USERNAME, WebSinkOptions};
use crate::guarantee::Guarantee;
use ef_proto::connector::{OnClientError, OptionError, OptionSpec, SinkGuarantee, TableOptions};
use ef_proto::schema::{DataType, TimestampUnit};
use ef_proto::secret::SecretTemplate;

const MEASUREMENT: OptionSpec = OptionSpec::new(
    "measurement",
    "text like 'readings' or 'plant-{site}'",
    "Measurement name of the points; defaults to the table's name. `{…}` is replaced by a column's value.",
);
const TAGS: OptionSpec = OptionSpec::new(
    "tags",
    "columns like 'device, site'",
    "Columns that identify a series; by default those of the PRIMARY KEY except the time.",
);
const TIME: OptionSpec = OptionSpec::new(
    "time",
    "a column of type TIMESTAMP",
    "Column with the timestamp of each point; defaults to the TIMESTAMP column of the PRIMARY KEY, or the \
     table's only TIMESTAMP column.",
);
const DATABASE: OptionSpec = OptionSpec::new("database", OptionSpec::TEXT, "Database of InfluxDB 1 (`/write?db=`).");
const BUCKET: OptionSpec =
    OptionSpec::new("bucket", OptionSpec::TEXT, "Bucket of InfluxDB 2 and later (`/api/v2/write`).");
const ORG: OptionSpec = OptionSpec::new("org", OptionSpec::TEXT, "Organization that owns the bucket.");
const TOKEN: OptionSpec = OptionSpec::new("token", OptionSpec::SECRET, "API token.");
const SERVER: OptionSpec = OptionSpec::new(
    "server",
    "'influxdb', 'influxdb1', 'influxdb2', 'influxdb3', 'questdb' or 'victoriametrics'",
    "Kind of server, which decides how backslashes in tags and line ends are written; if unset, values that \
     contain them are rejected.",
);
const COMPRESSION: OptionSpec =
    OptionSpec::new("compression", "'none' or 'gzip'", "Compression of requests.").or("none");

pub static INFO: ConnectorInfo = ConnectorInfo {
    name: "influxdb",
    help: "Points of InfluxDB, QuestDB or VictoriaMetrics, by the line protocol.",
    uses: &[TableUse::Written],
    options: &[
        &URL,
        &MEASUREMENT,
        &TIME_ZONE,
        &TAGS,
        &TIME,
        &DATABASE,
        &BUCKET,
        &ORG,
        &TOKEN,
        &USERNAME,
        &PASSWORD,
        &CA,
        &SERVER,
        &COMPRESSION,
        &NAMES.rows,
        &NAMES.bytes,
        &NAMES.interval,
        &NAMES.retries,
        &NAMES.refusal,
        &NAMES.connect,
        &NAMES.request,
    ],
    metadata: &[],
    guarantees: &[&Guarantee::sink(
        SinkGuarantee::Idempotent,
        "QuestDB and VictoriaMetrics need deduplication enabled",
    )],
    features: &["http"],
};

/// The parsed options of an InfluxDB table.
#[cfg_attr(
    not(feature = "http"),
    allow(dead_code, reason = "without this feature, options are only validated by the planner")
)]
pub struct InfluxDbOptions {
    pub common: WebSinkOptions,
    pub measurement: NameTemplate,
    /// Column indices of the tags and the time.
    pub tags: Vec<usize>,
    pub time: usize,
    /// The request path under the server's address.
    pub path: &'static str,
    pub query: Vec<(&'static str, String)>,
    pub token: Option<SecretTemplate>,
    pub server: Option<LineProtocolDialect>,
    pub gzip: bool,
}

pub fn parse(table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<InfluxDbOptions, OptionError> {
    let common =
        WebSinkOptions::read(options, &URL, &NAMES, &[("fail", OnClientError::Fail), ("drop", OnClientError::Drop)])?;
    let measurement = MEASUREMENT.take(options).unwrap_or_else(|| table.name.to_owned());
    let measurement = NameTemplate::parse(&MEASUREMENT, &measurement, table, options)?;
    let time = time(table, options)?;
    let tags = tags(table, time, options)?;
    let fields = &table.columns.fields;
    if fields.len() <= tags.len() + 1 {
        return Err(TAGS.error(options, "a point needs a column that is neither a tag nor the time"));
    }

    for (at, field) in fields.iter().enumerate().filter(|(at, _)| *at != time) {
        check(&field.name, &field.ty, tags.contains(&at))
            .map_err(|what| options.error("connector", format!("column `{}`: {what}", field.name)))?;
    }

    let precision = match fields[time].ty {
        DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => unit,
        _ => unreachable!("the time column has been checked to be a TIMESTAMP"),
    };
    let server = SERVER
        .read(options, |text| LineProtocolDialect::NAMES.iter().find(|(name, _)| *name == text).map(|(_, is)| *is))?;
    let gzip = COMPRESSION.get(options, |text| match text {
        "none" => Some(false),
        "gzip" => Some(true),
        _ => None,
    })?;
    let token = TOKEN.secret(options)?;
    if token.is_some() && common.login.is_some() {
        return Err(TOKEN.error(options, "found 'token' and 'username', expected one of them"));
    }

    let (path, query) = path(options, precision)?;
    Ok(InfluxDbOptions { common, measurement, tags, time, path, query, token, server, gzip })
}

fn time(table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<usize, OptionError> {
    let is_time =
        |at: &usize| matches!(table.columns.fields[*at].ty, DataType::Timestamp(_) | DataType::TimestampLtz(_));
    if let Some(time) = TIME.read(options, |name| table.columns.index_of(name).filter(is_time))? {
        return Ok(time);
    }
    let in_key = |at: &usize| table.primary_key.contains(&table.columns.fields[*at].name);
    let times: Vec<usize> = (0..table.columns.fields.len()).filter(is_time).collect();
    let keys: Vec<usize> = times.iter().copied().filter(in_key).collect();
    match (&keys[..], &times[..]) {
        ([time], _) | ([], [time]) => Ok(*time),
        _ => Err(TIME.missing(options)),
    }
}

/// The tag columns. Without tags all rows with the same time would be one point.
fn tags(table: &TableDeclaration<'_>, time: usize, options: &mut TableOptions) -> Result<Vec<usize>, OptionError> {
    let given = TAGS.read(options, |text| {
        let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.map(|name| table.columns.index_of(name).filter(|at| *at != time)).collect::<Option<Vec<_>>>()
    })?;

    match given {
        Some(tags) => Ok(tags),
        None if table.primary_key.is_empty() => {
            let what = "option 'tags' is missing, expected columns like 'device, site' that distinguish rows with the \
             same time, or a PRIMARY KEY";
            Err(TAGS.error(options, what))
        }
        None => Ok(table
            .primary_key
            .iter()
            .filter_map(|name| table.columns.index_of(name))
            .filter(|at| *at != time)
            .collect()),
    }
}

/// The request path under the server's address, and its query. Each API version has its own name for microseconds.
fn path(
    options: &mut TableOptions,
    precision: TimestampUnit,
) -> Result<(&'static str, Vec<(&'static str, String)>), OptionError> {
    let [database, bucket, org] = [DATABASE, BUCKET, ORG].map(|opt| opt.take(options));
    if database.is_some() && bucket.is_some() {
        return Err(BUCKET.error(options, "found 'database' and 'bucket', expected one of them"));
    }
    if org.is_some() && bucket.is_none() {
        return Err(BUCKET.missing(options));
    }

    let (path, words) = match bucket {
        Some(_) => ("/api/v2/write", ["ms", "us", "ns"]),
        None => ("/write", ["ms", "u", "n"]),
    };
    let word = match precision {
        TimestampUnit::Milli => words[0],
        TimestampUnit::Micro => words[1],
        TimestampUnit::Nano => words[2],
    };
    let given = [("db", database), ("bucket", bucket), ("org", org), ("precision", Some(word.to_owned()))];
    Ok((path, given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()))
}

/// The database product whose variant of InfluxDB's line protocol is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineProtocolDialect {
    /// Any version, so only what all of them read alike is written.
    InfluxDb,
    /// Also version 2, which has the same parser.
    InfluxDb1,
    InfluxDb3,
    QuestDb,
    VictoriaMetrics,
}

impl LineProtocolDialect {
    pub const NAMES: [(&str, LineProtocolDialect); 6] = [
        ("influxdb", LineProtocolDialect::InfluxDb),
        ("influxdb1", LineProtocolDialect::InfluxDb1),
        ("influxdb2", LineProtocolDialect::InfluxDb1),
        ("influxdb3", LineProtocolDialect::InfluxDb3),
        ("questdb", LineProtocolDialect::QuestDb),
        ("victoriametrics", LineProtocolDialect::VictoriaMetrics),
    ];
}

/// A DOUBLE represents every decimal number of up to this many digits without loss.
const DIGITS_MAX: u8 = 15;

/// Whether a column can be a tag or a field. Err: what is wrong with it.
fn check(name: &str, ty: &DataType, is_tag: bool) -> std::result::Result<(), String> {
    if name.contains(['\\', '\n', '"']) || name.is_empty() || name == "time" {
        return Err(
            "the line protocol does not allow this name for a tag or a field, expected another column name".into()
        );
    }
    match ty {
        DataType::Decimal { precision, .. } if *precision > DIGITS_MAX && !is_tag => Err(format!(
            "an InfluxDB field holds at most {DIGITS_MAX} digits of a DECIMAL, expected a lower precision, \
             DOUBLE or STRING"
        )),
        _ => Ok(()),
    }
}

#[cfg(all(test, feature = "http"))]
mod tests;
