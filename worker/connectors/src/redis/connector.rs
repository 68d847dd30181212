//! Plans and opens `redis` tables.

use super::lookup_options::parse_lookup_options;
use super::options::OPTIONS;
use super::sink_options::parse_sink_options;
use crate::connector::{Connector, ConnectorInfo, PlannedLookup, PlannedSink, TableDeclaration, TableUse};
use crate::guarantee::Guarantee;
use crate::lookup::options::{FORMAT, parse_json_format, skip_sink_options};
use ef_proto::connector::lookup::{LookupConnector, RedisLookupMode};
use ef_proto::connector::{OptionError, SinkConnector, SinkGuarantee, TableOptions};

const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    features: &["redis"],
    guarantees: &[
        &Guarantee::sink(SinkGuarantee::ExactlyOnce, "the default for strings and hashes"),
        &Guarantee::sink(SinkGuarantee::Idempotent, "strings and hashes with `'at-least-once'`")
            .with_remedy("set `'sink.delivery-guarantee' = 'exactly-once'`"),
        &Guarantee::sink(SinkGuarantee::AtLeastOnce, "streams and channels"),
    ],
    ..ConnectorInfo::new(
        "redis",
        &[TableUse::Written, TableUse::LookedUp],
        "Strings, hashes, streams and channels of Redis.",
    )
};

/// The sink and the lookup table of Redis.
pub struct RedisConnector;

impl Connector for RedisConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let (sink, format) = parse_sink_options(options, table.columns, table.primary_key)?;
        Ok(PlannedSink::Typed(SinkConnector::Redis(sink), format))
    }

    fn plan_lookup(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedLookup, OptionError> {
        let lookup = parse_lookup_options(options)?;
        let format = match (lookup.mode, FORMAT.peek(options)) {
            (_, None) => None,
            (RedisLookupMode::String, Some(_)) => Some(parse_json_format(options, table.columns)?),
            (RedisLookupMode::Hash, Some(format)) => {
                let what = format!(
                    "option 'format': found '{format}', but a Redis hash takes no format: its fields are text, so \
                     remove the option"
                );
                return Err(FORMAT.error(options, what));
            }
        };

        skip_sink_options(options);
        Ok(PlannedLookup::Typed(LookupConnector::Redis(lookup), format))
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    #[cfg(feature = "redis")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { opening, sink, schema, restore, .. } = arguments;
        let SinkConnector::Redis(options) = &sink.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(super::sink::RedisSinkWriter::open(options, sink, schema, opening.place, &restore)?))
    }

    #[cfg(feature = "redis")]
    fn open_lookup(
        &self,
        arguments: crate::connector::LookupArguments<'_>,
    ) -> crate::error::Result<Box<dyn FnOnce() + Send>> {
        let crate::connector::LookupArguments { opening, join, clock, channels } = arguments;
        let LookupConnector::Redis(options) = &join.connector else { return Err(opening.report_bad_plan()) };

        super::lookup::driver(options, join, opening.place, clock, channels)
    }
}
