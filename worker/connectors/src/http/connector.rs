//! Plans and opens `http` tables.

use super::lookup_options::parse_lookup_options;
use super::options::OPTIONS;
use super::sink_options::parse_sink_options;
use super::source::options::{HttpInput, HttpSourceOptions, LISTEN, METADATA, metadata_refused};
use crate::connector::{
    Connector, ConnectorInfo, PlannedLookup, PlannedSink, PlannedSource, SourceProperties, TableDeclaration,
    TableTraits, TableUse,
};
use crate::guarantee::Guarantee;
use crate::lookup::options::{parse_json_format, skip_sink_options};
use ef_proto::connector::lookup::LookupConnector;
use ef_proto::connector::{OptionError, SinkConnector, SinkGuarantee, SourceConnector, TableOptions};
use ef_proto::schema::Field;
use std::collections::BTreeMap;

const WEBHOOK: Guarantee = Guarantee::source(
    SinkGuarantee::AtLeastOnce,
    "a webhook: each acknowledged request counts once, but a sender repeats one whose response was lost",
)
.with_remedy("deduplicate by an id in the message, with `ROW_NUMBER()`");
const POLLING: Guarantee = Guarantee::source(
    SinkGuarantee::None,
    "`'scan.interval'`: each response counts once, but changes between two requests are missed",
);
const ONE_REQUEST: Guarantee = Guarantee::source(SinkGuarantee::ExactlyOnce, "a URL without `'scan.interval'`");

const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    metadata: METADATA,
    features: &["http"],
    guarantees: &[
        &WEBHOOK,
        &POLLING,
        &ONE_REQUEST,
        &Guarantee::sink(SinkGuarantee::AtLeastOnce, "requests have idempotency keys"),
    ],
    ..ConnectorInfo::new(
        "http",
        &[TableUse::Read, TableUse::Written, TableUse::LookedUp],
        "A web service, or a webhook.",
    )
};

/// The source, the sink and the lookup table of web services.
pub struct HttpConnector;

impl Connector for HttpConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let source = HttpSourceOptions::parse(options, table.columns)?;
        let (text, bounded) = match &source.input {
            HttpInput::Webhook(webhook) => (format!("http webhook at {}", webhook.address), false),
            HttpInput::Poll(poll) => (format!("http '{}'", poll.url.as_str()), poll.interval_ms.is_none()),
        };

        // The position refers to the log, so the address may change.
        let identity = "ingest log".into();
        Ok(PlannedSource::Described(SourceProperties {
            text,
            identity,
            bounded,
            changelog: false,
            format: Some(source.format),
        }))
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let (sink, format) = parse_sink_options(options, table.columns)?;
        Ok(PlannedSink::Typed(SinkConnector::Http(sink), Some(format)))
    }

    fn plan_lookup(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedLookup, OptionError> {
        let lookup = parse_lookup_options(options, table.columns)?;
        let format = parse_json_format(options, table.columns)?;

        skip_sink_options(options);
        Ok(PlannedLookup::Typed(LookupConnector::Http(lookup), Some(format)))
    }

    fn check_metadata(&self, key: &str, field: &Field) -> Option<&'static str> {
        metadata_refused(key, field)
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    fn describe_source(&self, source: &SourceConnector, _: Option<&str>) -> TableTraits {
        let guarantee = if is_webhook(source) {
            &WEBHOOK
        } else if source.is_bounded() {
            &ONE_REQUEST
        } else {
            &POLLING
        };
        TableTraits { has_local_log: true, ..INFO.derive_traits(guarantee) }
    }

    fn isolate_source(
        &self,
        source: &mut SourceConnector,
        _: &mut BTreeMap<String, String>,
    ) -> Result<(), &'static str> {
        if is_webhook(source) { Err("a webhook would acknowledge real requests") } else { Ok(()) }
    }

    #[cfg(feature = "http")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { mut opening, source, restored, clock } = arguments;
        let options = HttpSourceOptions::parse(&mut opening.options, opening.table.columns)?;

        super::source::reader::open(options, source, opening.place, restored, clock)
            .map_err(|error| error.with_message(format!("table \"{}\": {}", source.table, error.message)))
    }

    #[cfg(feature = "http")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { opening, sink, schema, restore, .. } = arguments;
        let SinkConnector::Http(options) = &sink.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(super::sink::HttpSinkBuffer::open(options, sink, schema, opening.place, restore.permit.as_ref())?))
    }

    #[cfg(feature = "http")]
    fn open_lookup(
        &self,
        arguments: crate::connector::LookupArguments<'_>,
    ) -> crate::error::Result<Box<dyn FnOnce() + Send>> {
        let crate::connector::LookupArguments { opening, join, channels, .. } = arguments;
        let LookupConnector::Http(options) = &join.connector else { return Err(opening.report_bad_plan()) };

        super::lookup::driver(options, join, opening.place, channels)
    }
}

fn is_webhook(source: &SourceConnector) -> bool {
    matches!(source, SourceConnector::Described(source) if source.connector.options.contains_key(LISTEN.name))
}
