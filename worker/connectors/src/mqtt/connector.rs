//! Plans and opens `mqtt` tables.

use super::options::{METADATA, MqttCommonOptions, OPTIONS, metadata_refused, sink_format, source_format};
use crate::connector::{
    Connector, ConnectorInfo, PlannedSink, PlannedSource, Replacement, TableDeclaration, TableTraits, TableUse,
    compare_sources,
};
use crate::guarantee::Guarantee;
use ef_proto::connector::{
    MqttConnectionOptions, OptionError, SinkConnector, SinkGuarantee, SourceConnector, TableOptions,
};
use ef_proto::schema::Field;
use std::collections::BTreeMap;

/// The session expiry after which the broker forgets a preview that was killed.
const PREVIEW_SESSION_MS: u64 = 60_000;

const QOS_1: Guarantee = Guarantee::source(SinkGuarantee::AtLeastOnce, "the broker or a publisher may use QoS 1")
    .with_remedy("publish with QoS 2 and require it with `'qos' = '2'`, or set `'mqtt.dedup.key'`");
const DEDUPLICATED: Guarantee =
    Guarantee::source(SinkGuarantee::ExactlyOnce, "QoS 1 with `'mqtt.dedup.key'`, within the limits of deduplication");
const QOS_2: Guarantee = Guarantee::source(
    SinkGuarantee::ExactlyOnce,
    "`'qos' = '2'`, if publishers use it too and the broker keeps the session",
);
const SHARED: Guarantee = Guarantee::source(
    SinkGuarantee::AtLeastOnce,
    "`'shared.group'` with QoS 1: each subtask deduplicates only its own messages",
)
.with_remedy("publish and subscribe with `'qos' = '2'`");
const QOS_0: Guarantee = Guarantee::source(SinkGuarantee::None, "QoS 0").with_remedy("set `'qos' = '1'` or `'2'`");
const SPARKPLUG: Guarantee =
    Guarantee::source(SinkGuarantee::None, "Sparkplug nodes publish with QoS 0; gaps are counted");

const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    metadata: METADATA,
    features: &["mqtt"],
    guarantees: &[
        &QOS_1,
        &DEDUPLICATED,
        &QOS_2,
        &SHARED,
        &QOS_0,
        &SPARKPLUG,
        &Guarantee::sink(SinkGuarantee::AtLeastOnce, "QoS 1 or 2"),
        &Guarantee::sink(SinkGuarantee::None, "QoS 0").with_remedy("set `'qos' = '1'`"),
    ],
    ..ConnectorInfo::new("mqtt", &[TableUse::Read, TableUse::Written], "Topics of an MQTT broker.")
};

/// The source and the sink of MQTT topics.
pub struct MqttConnector;

impl Connector for MqttConnector {
    fn info(&self) -> &ConnectorInfo {
        &INFO
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let source = MqttCommonOptions::source(options, table.columns)?;
        let format = source_format(options, table.columns)?;

        if source.group.is_some() && format.name() == "sparkplug" {
            let what = "option 'shared.group' divides the messages, but 'sparkplug' needs all births; remove it";
            return Err(options.error("shared.group", what.into()));
        }
        Ok(PlannedSource::Typed(SourceConnector::Mqtt(source), Some(format)))
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let sink = MqttCommonOptions::sink(options, table.columns)?;
        let format = sink_format(options, table.columns, table.changelog)?;
        Ok(PlannedSink::Typed(SinkConnector::Mqtt(sink), Some(format)))
    }

    fn check_metadata(&self, key: &str, field: &Field) -> Option<&'static str> {
        metadata_refused(key, field)
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    fn describe_source(&self, source: &SourceConnector, format: Option<&str>) -> TableTraits {
        let SourceConnector::Mqtt(mqtt) = source else { return INFO.derive_source_traits() };

        let guarantee = match mqtt.qos {
            _ if format == Some("sparkplug") => &SPARKPLUG,
            0 => &QOS_0,
            2 => &QOS_2,
            _ if mqtt.group.is_some() => &SHARED,
            _ if mqtt.dedup.is_some() => &DEDUPLICATED,
            _ => &QOS_1,
        };
        TableTraits { features: list_features(&mqtt.connection), has_local_log: true, ..INFO.derive_traits(guarantee) }
    }

    fn describe_sink(&self, sink: &SinkConnector) -> TableTraits {
        let traits = INFO.derive_sink_traits(sink);
        let SinkConnector::Mqtt(mqtt) = sink else { return traits };
        TableTraits { features: list_features(&mqtt.connection), has_local_log: true, ..traits }
    }

    fn replace_source(&self, old: &SourceConnector, new: &SourceConnector) -> Replacement {
        let (SourceConnector::Mqtt(old), SourceConnector::Mqtt(new)) = (old, new) else {
            return compare_sources(old, new);
        };

        if old.ack != new.ack {
            return Err("'ack' was changed".into());
        }
        if old.connection.brokers == new.connection.brokers {
            return Ok(Vec::new());
        }
        Ok(vec!["'url' has changed; messages that the previous broker has kept for the job are not read".into()])
    }

    fn isolate_source(
        &self,
        source: &mut SourceConnector,
        options: &mut BTreeMap<String, String>,
    ) -> Result<(), &'static str> {
        let SourceConnector::Mqtt(mqtt) = source else { return Ok(()) };

        mqtt.group = None;
        mqtt.is_pooled = false;
        mqtt.connection.client_id = None;
        mqtt.connection.session_expiry_ms = PREVIEW_SESSION_MS;

        options.remove("shared.group");
        options.remove("client.id");
        options.remove("session.pooled");
        options.insert("session.expiry".into(), format!("{PREVIEW_SESSION_MS} ms"));
        Ok(())
    }

    #[cfg(feature = "mqtt")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { opening, source, restored, clock } = arguments;
        let SourceConnector::Mqtt(options) = &source.connector else { return Err(opening.report_bad_plan()) };

        Ok(Box::new(super::MqttSourceReader::new(source, options, opening.place, restored, clock)?))
    }

    #[cfg(feature = "mqtt")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { opening, sink, schema, .. } = arguments;
        let SinkConnector::Mqtt(options) = &sink.connector else { return Err(opening.report_bad_plan()) };

        let format = sink.format.as_ref().ok_or_else(|| opening.report_bad_plan())?;
        Ok(Box::new(super::MqttSinkWriter::open(options, format, schema, sink.changelog, opening.place)?))
    }
}

fn list_features(connection: &MqttConnectionOptions) -> &'static [&'static str] {
    if connection.brokers.iter().any(|broker| broker.tls) { &["mqtt", "tls"] } else { INFO.features }
}
