//! The connectors that link the jobs of a child site and its parent. A `bridge` table forwards rows up to the parent. A
//! broadcast table is copied down to the sites that join with it.

use super::options::{METADATA, OPTIONS, parse_sink_options, parse_source_options};
use super::{BridgeSink, BridgeSource, BroadcastSink, TableCopySource};
use crate::connector::{
    Connector, ConnectorInfo, PlannedSink, PlannedSource, Replacement, SinkArguments, SourceArguments,
    TableDeclaration, TableTraits, TableUse, compare_sinks, compare_sources,
};
use crate::guarantee::Guarantee;
use crate::{Sink, Source};
use ef_proto::connector::{BROADCAST, OptionError, SinkConnector, SinkGuarantee, SourceConnector, TableOptions};
use ef_proto::features::Feature;
use std::collections::BTreeMap;

/// A sink that may delete unsent rows when its log is full guarantees no delivery.
pub const DROPPING: Guarantee = Guarantee::sink(SinkGuarantee::None, "`'offline.on-full' = 'drop-oldest'`")
    .with_remedy("set `'offline.on-full' = 'wait'`");
const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    metadata: METADATA,
    features: &[Feature::Site.name()],
    guarantees: &[
        &Guarantee::source(SinkGuarantee::ExactlyOnce, "the sender keeps its disk"),
        &Guarantee::sink(SinkGuarantee::ExactlyOnce, "the default, also for the links of sites"),
        &DROPPING,
    ],
    ..ConnectorInfo::new("bridge", &[TableUse::Read, TableUse::Written], "Rows that a site sends to its parent site.")
};

/// The two ends of a bridge.
pub struct BridgeConnector;

impl Connector for BridgeConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(&self, _: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSource, OptionError> {
        Ok(PlannedSource::Typed(SourceConnector::Bridge(parse_source_options(options)?), None))
    }

    fn plan_sink(&self, _: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        Ok(PlannedSink::Typed(SinkConnector::Bridge(parse_sink_options(options)?), None))
    }

    fn describe_source(&self, _: &SourceConnector, _: Option<&str>) -> TableTraits {
        TableTraits { needs_idle_checkpoints: true, ..INFO.derive_source_traits() }
    }

    fn describe_sink(&self, sink: &SinkConnector) -> TableTraits {
        let traits = match sink {
            SinkConnector::Bridge(bridge) if bridge.drops_oldest => INFO.derive_traits(&DROPPING),
            _ => INFO.derive_sink_traits(sink),
        };
        TableTraits { has_local_log: true, ..traits }
    }

    fn replace_source(&self, old: &SourceConnector, new: &SourceConnector) -> Replacement {
        let (SourceConnector::Bridge(old), SourceConnector::Bridge(new)) = (old, new) else {
            return compare_sources(old, new);
        };

        if old.stream != new.stream {
            return Err(format!("'stream' was '{}' and is '{}'", old.stream, new.stream));
        }
        Ok(Vec::new())
    }

    fn replace_sink(&self, old: &SinkConnector, new: &SinkConnector) -> Replacement {
        let (SinkConnector::Bridge(old), SinkConnector::Bridge(new)) = (old, new) else {
            return compare_sinks(old, new);
        };

        if old.stream != new.stream || old.site != new.site {
            return Err(format!(
                "'stream' and 'site' were '{}' and '{}' and are now '{}' and '{}'",
                old.stream, old.site, new.stream, new.site
            ));
        }
        Ok(Vec::new())
    }

    fn isolate_source(&self, _: &mut SourceConnector, _: &mut BTreeMap<String, String>) -> Result<(), &'static str> {
        Err("a bridge delivers its rows to only one reader")
    }

    fn open_source(&self, arguments: SourceArguments<'_>) -> crate::error::Result<Box<dyn Source>> {
        let SourceArguments { opening, source, restored, clock } = arguments;
        let SourceConnector::Bridge(options) = &source.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(BridgeSource::new(source, options, opening.place, restored, clock)?))
    }

    fn open_sink(&self, arguments: SinkArguments<'_>) -> crate::error::Result<Box<dyn Sink>> {
        let SinkArguments { opening, sink, schema, restore, .. } = arguments;
        let SinkConnector::Bridge(options) = &sink.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(BridgeSink::open(options, schema, opening.place, &restore)?))
    }
}

/// Only the planner creates these tables, so they have no options and no descriptions for users.
const BROADCAST_INFO: ConnectorInfo = ConnectorInfo {
    guarantees: &[&Guarantee::source(SinkGuarantee::ExactlyOnce, ""), &Guarantee::sink(SinkGuarantee::ExactlyOnce, "")],
    ..ConnectorInfo::new(BROADCAST, &[], "")
};

/// The publisher of a broadcast table, and a site's copy.
pub struct BroadcastConnector;

impl Connector for BroadcastConnector {
    fn info(&self) -> &ConnectorInfo {
        &BROADCAST_INFO
    }

    fn open_source(&self, arguments: SourceArguments<'_>) -> crate::error::Result<Box<dyn Source>> {
        let SourceArguments { opening, source, restored, clock } = arguments;
        let SourceConnector::Described(options) = &source.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(TableCopySource::open(source, &options.connector, opening.place, restored, clock)?))
    }

    fn open_sink(&self, arguments: SinkArguments<'_>) -> crate::error::Result<Box<dyn Sink>> {
        let SinkArguments { opening, sink, schema, restore, .. } = arguments;
        let SinkConnector::Described(options) = &sink.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(BroadcastSink::open(sink, &options.connector, schema, opening.place, &restore)?))
    }
}
