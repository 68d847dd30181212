//! The options of a table, with the names that Flink gives them.

use crate::connector::{ConnectorInfo, TableDeclaration, TableUse};
use crate::delivery::names::NameTemplate;
use crate::delivery::options::{CA, NAMES, PASSWORD, TIME_ZONE, USERNAME, WebOptionNames, WebSinkOptions};
use crate::guarantee::Guarantee;
use ef_proto::connector::{
    JsonOptions, OnClientError, OptionError, OptionSpec, SinkGuarantee, TableOptions, TimestampFormat,
    parse_duration_ms,
};
use ef_proto::schema::DataType;
use ef_proto::secret::SecretTemplate;

const HOSTS: OptionSpec = OptionSpec::new(
    "hosts",
    "one address like 'https://host:9200', of a node or a load balancer",
    "Address of the service, or a secret that holds one.",
)
.required();
const INDEX: OptionSpec = OptionSpec::new(
    "index",
    "text like 'readings' or 'readings-{ts|yyyy-MM-dd}'",
    "Index or data stream. `{…}` is replaced by a column's value, or by a time column or now() formatted with a \
     pattern.",
)
.required();
const DELIMITER: OptionSpec = OptionSpec::new(
    "document-id.key-delimiter",
    OptionSpec::TEXT,
    "Separates the values of the PRIMARY KEY in a document's id.",
)
.or("_");
const ID_FORMAT: OptionSpec = OptionSpec::new(
    "document-id.format",
    "'escaped' or 'flink'",
    "How the PRIMARY KEY becomes a document's id: 'escaped' gives different keys different ids, 'flink' \
     gives the same ids as Flink.",
)
.or("escaped");
const OP_TYPE: OptionSpec = OptionSpec::new(
    "sink.op-type",
    "'index' or 'create'",
    "With 'index', a row replaces the document that has the same id; a data stream needs 'create', the \
     default without a PRIMARY KEY.",
);
const PATH_PREFIX: OptionSpec =
    OptionSpec::new("connection.path-prefix", "a path like '/search'", "Prefix for the URL path of each request.");
const DELAY: OptionSpec =
    OptionSpec::new("sink.bulk-flush.backoff.delay", OptionSpec::DURATION, "Shortest wait before a retry.");
const GUARANTEE: OptionSpec = OptionSpec::new(
    "sink.delivery-guarantee",
    "'none', 'at-least-once', or 'exactly-once' with a PRIMARY KEY",
    "Accepted for Flink compatibility. Whatever the value, a checkpoint waits until all preceding rows are \
     written.",
)
.or("at-least-once");
const NO_EFFECT: &str = "Accepted as in Flink, but has no effect.";
const STRATEGY: OptionSpec =
    OptionSpec::new("sink.bulk-flush.backoff.strategy", "'DISABLED', 'NONE', 'CONSTANT' or 'EXPONENTIAL'", NO_EFFECT);
const FLUSH_ON_CHECKPOINT: OptionSpec = OptionSpec::new("sink.flush-on-checkpoint", OptionSpec::FLAG, NO_EFFECT);
const POOL_TIMEOUT: OptionSpec = OptionSpec::new("connection.request-timeout", OptionSpec::DURATION, NO_EFFECT);
const CONFLICTS: OptionSpec = OptionSpec::new("sink.retry-on-conflicts", OptionSpec::NUMBER, NO_EFFECT);
const BUFFERED: OptionSpec = OptionSpec::new("sink.bulk-flush.max-buffered-actions", OptionSpec::NUMBER, NO_EFFECT);
const IN_FLIGHT: OptionSpec = OptionSpec::new("sink.bulk-flush.max-in-flight-actions", OptionSpec::NUMBER, NO_EFFECT);
const API_KEY: OptionSpec =
    OptionSpec::new("api-key", OptionSpec::SECRET, "API key, used instead of username and password.");
const FORMAT: OptionSpec = OptionSpec::new("format", "'json'", "Documents are JSON.").or("json");
const TIMESTAMPS: OptionSpec = OptionSpec::new(
    "json.timestamp-format.standard",
    "'SQL' or 'ISO-8601'",
    "Text format of the timestamps in a document.",
)
.or("ISO-8601");
const BULK: WebOptionNames = WebOptionNames {
    rows: OptionSpec { name: "sink.bulk-flush.max-actions", ..NAMES.rows }.or("1000"),
    bytes: OptionSpec { name: "sink.bulk-flush.max-size", ..NAMES.bytes }.or("2 mb"),
    interval: OptionSpec { name: "sink.bulk-flush.interval", ..NAMES.interval },
    retries: OptionSpec { name: "sink.bulk-flush.backoff.max-retries", ..NAMES.retries },
    refusal: OptionSpec { name: "failure-handler", accepts: "'fail', 'ignore' or 'retry-rejected'", ..NAMES.refusal },
    connect: OptionSpec { name: "connection.timeout", ..NAMES.connect },
    request: OptionSpec { name: "socket.timeout", ..NAMES.request },
    limits_turn_off: true,
};

/// Values of `'failure-handler'`. Items that are rejected because the service is busy are always retried.
const REFUSAL: [(&str, OnClientError); 3] =
    [("fail", OnClientError::Fail), ("ignore", OnClientError::Drop), ("retry-rejected", OnClientError::Fail)];

pub static INFO: ConnectorInfo = ConnectorInfo {
    name: "elasticsearch",
    help: "Documents of Elasticsearch or OpenSearch.",
    uses: &[TableUse::Written],
    options: &[
        &HOSTS,
        &INDEX,
        &TIME_ZONE,
        &OP_TYPE,
        &DELIMITER,
        &ID_FORMAT,
        &USERNAME,
        &PASSWORD,
        &API_KEY,
        &CA,
        &FORMAT,
        &TIMESTAMPS,
        &BULK.rows,
        &BULK.bytes,
        &BULK.interval,
        &BULK.retries,
        &DELAY,
        &BULK.refusal,
        &BULK.connect,
        &BULK.request,
        &PATH_PREFIX,
        &GUARANTEE,
        &STRATEGY,
        &FLUSH_ON_CHECKPOINT,
        &POOL_TIMEOUT,
        &CONFLICTS,
        &BUFFERED,
        &IN_FLIGHT,
    ],
    metadata: &[],
    guarantees: &[
        &Guarantee::sink(
            SinkGuarantee::AtLeastOnce,
            "without a PRIMARY KEY, or with the clock in the name of the index",
        )
        .with_remedy("declare a PRIMARY KEY, and name the index after columns only"),
        &Guarantee::sink(SinkGuarantee::Idempotent, "with a PRIMARY KEY"),
    ],
    features: &["http"],
};

/// The parsed options of an Elasticsearch table.
#[cfg_attr(
    not(feature = "http"),
    allow(dead_code, reason = "without this feature, options are only validated by the planner")
)]
pub struct ElasticsearchOptions {
    pub common: WebSinkOptions,
    /// The `'index'` option as the user wrote it.
    pub index_text: String,
    pub index: NameTemplate,
    /// Empty, or a path that starts with a slash and does not end with one.
    pub path_prefix: String,
    /// Whether the action is `create` rather than `index`.
    pub creates: bool,
    pub delimiter: String,
    pub id_format: DocumentIdFormat,
    pub api_key: Option<SecretTemplate>,
    pub json: JsonOptions,
}

/// How the values of a PRIMARY KEY become the id of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DocumentIdFormat {
    /// Plain text, with delimiters within values escaped.
    Escaped,
    /// As Java writes the values, without escapes.
    Flink,
}

pub fn parse(table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<ElasticsearchOptions, OptionError> {
    let mut common = WebSinkOptions::read(options, &HOSTS, &BULK, &REFUSAL)?;
    common.retry_delay_ms = DELAY.read(options, parse_duration_ms)?;
    let index_text = INDEX.take(options).filter(|text| !text.is_empty()).ok_or_else(|| INDEX.missing(options))?;
    let index = NameTemplate::parse(&INDEX, &index_text, table, options)?;
    let delimiter =
        DELIMITER.get(options, |text| (!text.is_empty() && !text.contains('\\')).then(|| text.to_owned()))?;
    let api_key = API_KEY.secret(options)?;
    if api_key.is_some() && common.login.is_some() {
        return Err(API_KEY.error(options, "found 'api-key' and 'username', expected one of them"));
    }

    FORMAT.get(options, |text| (text == "json").then_some(()))?;
    let timestamps = TIMESTAMPS.get(options, |text| match text {
        "SQL" => Some(TimestampFormat::Sql),
        "ISO-8601" => Some(TimestampFormat::Iso8601),
        _ => None,
    })?;
    let is_keyed = !table.primary_key.is_empty();
    check_options_without_effect(is_keyed && !index.reads_clock(), options)?;

    Ok(ElasticsearchOptions {
        path_prefix: PATH_PREFIX.read(options, path_prefix)?.unwrap_or_default(),
        creates: OP_TYPE.one_of(options, [("index", false), ("create", true)])?.unwrap_or(!is_keyed),
        id_format: id_format(table, options)?,
        common,
        index_text,
        index,
        delimiter,
        api_key,
        json: JsonOptions { timestamps, ..JsonOptions::default() },
    })
}

fn path_prefix(text: &str) -> Option<String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-._~%:@".contains(c);
    let segments = text.split('/').filter(|segment| !segment.is_empty());
    text.chars().all(is_plain).then(|| segments.flat_map(|segment| ["/", segment]).collect())
}

fn id_format(table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<DocumentIdFormat, OptionError> {
    let format =
        ID_FORMAT.choice(options, [("escaped", DocumentIdFormat::Escaped), ("flink", DocumentIdFormat::Flink)])?;
    let mut keys = table.columns.fields.iter().filter(|field| table.primary_key.contains(&field.name));
    match keys
        .find(|field| matches!(field.ty, DataType::Bytes | DataType::Array(_) | DataType::Map(..) | DataType::Row(_)))
    {
        Some(field) if format == DocumentIdFormat::Flink => {
            let what = format!(
                "option '{}': Flink defines no document id format for key column `{}` of type {}",
                ID_FORMAT.name, field.name, field.ty
            );
            Err(ID_FORMAT.error(options, what))
        }
        _ => Ok(format),
    }
}

/// Checks the options of Flink that change nothing here. `is_idempotent`: a row that is sent again is the same document.
fn check_options_without_effect(is_idempotent: bool, options: &mut TableOptions) -> Result<(), OptionError> {
    // Flink reads the values of an enum in any case.
    let word = |text: &str| text.trim().to_ascii_lowercase().replace('_', "-");
    GUARANTEE.get(options, |text| match word(text).as_str() {
        "none" | "at-least-once" => Some(()),
        "exactly-once" => is_idempotent.then_some(()),
        _ => None,
    })?;

    STRATEGY.read(options, |text| {
        ["disabled", "none", "constant", "exponential"].contains(&word(text).as_str()).then_some(())
    })?;

    FLUSH_ON_CHECKPOINT.read(options, |text| word(text).parse::<bool>().ok())?;
    POOL_TIMEOUT.read(options, parse_duration_ms)?;
    for option in [CONFLICTS, BUFFERED, IN_FLIGHT] {
        option.read(options, |text| text.trim().parse::<i32>().ok())?;
    }
    Ok(())
}

#[cfg(all(test, feature = "http"))]
mod tests;
