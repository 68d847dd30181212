//! Plans and opens `kafka` and `upsert-kafka` tables.

use super::options::{OPTIONS, UPSERT_OPTIONS};
use super::sink_options::parse_sink_options;
use super::source_options::{METADATA, metadata_refused, parse_source_options};
use crate::connector::{
    Connector, ConnectorInfo, PlannedSink, PlannedSource, Replacement, TableDeclaration, TableTraits, TableUse,
    compare_names, compare_sources,
};
use crate::guarantee::Guarantee;
use ef_proto::connector::{
    KafkaBoundedMode, KafkaOffsetReset, KafkaStartupMode, KafkaTopics, OptionError, SinkConnector, SinkGuarantee,
    SourceConnector, TableOptions,
};
use ef_proto::schema::Field;
use std::collections::BTreeMap;

const USE_TRANSACTIONS: &str = "set `'sink.delivery-guarantee' = 'exactly-once'`";
const INFO: ConnectorInfo = ConnectorInfo {
    options: OPTIONS,
    metadata: METADATA,
    features: &["kafka"],
    guarantees: &[
        &Guarantee::source(SinkGuarantee::ExactlyOnce, "Kafka retains the records after the checkpoint"),
        &Guarantee::sink(SinkGuarantee::ExactlyOnce, "the default; consumers need `isolation.level=read_committed`"),
        &Guarantee::sink(SinkGuarantee::AtLeastOnce, "`'sink.delivery-guarantee' = 'at-least-once'`")
            .with_remedy(USE_TRANSACTIONS),
        &Guarantee::sink(SinkGuarantee::None, "`'sink.delivery-guarantee' = 'none'`").with_remedy(USE_TRANSACTIONS),
    ],
    ..ConnectorInfo::new("kafka", &[TableUse::Read, TableUse::Written], "Topics of Apache Kafka.")
};

pub static KAFKA: KafkaConnector = KafkaConnector { info: INFO, is_upsert: false };
pub static UPSERT_KAFKA: KafkaConnector = KafkaConnector {
    info: ConnectorInfo {
        name: "upsert-kafka",
        help: "Topics of Apache Kafka whose records replace the row of their key.",
        options: UPSERT_OPTIONS,
        ..INFO
    },
    is_upsert: true,
};

/// The source and the sink of Kafka topics.
pub struct KafkaConnector {
    info: ConnectorInfo,
    is_upsert: bool,
}

impl Connector for KafkaConnector {
    fn info(&self) -> &ConnectorInfo {
        &self.info
    }

    fn plan_source(
        &self,
        table: &TableDeclaration<'_>,
        options: &mut TableOptions,
    ) -> Result<PlannedSource, OptionError> {
        let (source, format) =
            parse_source_options(options, table.columns, self.is_upsert.then_some(table.primary_key))?;
        Ok(PlannedSource::Typed(SourceConnector::Kafka(source), Some(format)))
    }

    fn plan_sink(&self, table: &TableDeclaration<'_>, options: &mut TableOptions) -> Result<PlannedSink, OptionError> {
        let sink = parse_sink_options(options, table.columns, table.primary_key, table.changelog, self.is_upsert)?;
        let format = sink.value_format.clone();
        Ok(PlannedSink::Typed(SinkConnector::Kafka(Box::new(sink)), Some(format)))
    }

    fn check_metadata(&self, key: &str, field: &Field) -> Option<&'static str> {
        metadata_refused(key, field)
    }

    fn rejects_rows(&self, _: Option<&str>) -> bool {
        true
    }

    fn describe_source(&self, _: &SourceConnector, _: Option<&str>) -> TableTraits {
        TableTraits { needs_idle_checkpoints: true, ..INFO.derive_source_traits() }
    }

    fn describe_sink(&self, sink: &SinkConnector) -> TableTraits {
        TableTraits { needs_idle_checkpoints: true, ..INFO.derive_sink_traits(sink) }
    }

    fn replace_source(&self, old: &SourceConnector, new: &SourceConnector) -> Replacement {
        let (SourceConnector::Kafka(old), SourceConnector::Kafka(new)) = (old, new) else {
            return compare_sources(old, new);
        };

        let mut notices = Vec::new();
        if old.client.bootstrap != new.client.bootstrap {
            notices.push(
                "'properties.bootstrap.servers' has changed; the new servers must belong to the same Kafka cluster"
                    .into(),
            );
        }
        if old.topics != new.topics {
            notices.push(format!(
                "reads `{}`, and no longer `{}`; topics that the job has not read before are read from their beginning",
                name_topics(&new.topics),
                name_topics(&old.topics)
            ));
        }
        Ok(notices)
    }

    fn replace_sink(&self, old: &SinkConnector, new: &SinkConnector) -> Replacement {
        if matches!(new, SinkConnector::Kafka(_)) { Ok(Vec::new()) } else { compare_names(old.name(), new.name()) }
    }

    fn isolate_source(
        &self,
        source: &mut SourceConnector,
        options: &mut BTreeMap<String, String>,
    ) -> Result<(), &'static str> {
        let SourceConnector::Kafka(kafka) = source else { return Ok(()) };

        kafka.group = None;
        options.remove("properties.group.id");
        if kafka.startup == KafkaStartupMode::Group {
            let (mode, name) = match kafka.reset {
                Some(KafkaOffsetReset::Latest) => (KafkaStartupMode::Latest, "latest-offset"),
                _ => (KafkaStartupMode::Earliest, "earliest-offset"),
            };
            kafka.startup = mode;
            options.insert("scan.startup.mode".into(), name.into());
        }
        if kafka.bounded == KafkaBoundedMode::Group {
            kafka.bounded = KafkaBoundedMode::Latest;
            options.insert("scan.bounded.mode".into(), "latest-offset".into());
        }
        Ok(())
    }

    #[cfg(feature = "kafka")]
    fn open_source(
        &self,
        arguments: crate::connector::SourceArguments<'_>,
    ) -> crate::error::Result<Box<dyn crate::Source>> {
        let crate::connector::SourceArguments { opening, source, restored, clock } = arguments;
        let SourceConnector::Kafka(options) = &source.connector else { return Err(opening.report_bad_plan()) };

        super::source::source(source, options, opening.place, restored, clock)
    }

    #[cfg(feature = "kafka")]
    fn open_sink(&self, arguments: crate::connector::SinkArguments<'_>) -> crate::error::Result<Box<dyn crate::Sink>> {
        let crate::connector::SinkArguments { opening, sink, schema, restore, trial_timeout, bugs } = arguments;
        let SinkConnector::Kafka(options) = &sink.connector else { return Err(opening.report_bad_plan()) };

        super::sink::sink(options, schema, sink.changelog, opening.place, restore, trial_timeout, bugs)
    }
}

fn name_topics(topics: &KafkaTopics) -> String {
    match topics {
        KafkaTopics::Names(names) => names.join(";"),
        KafkaTopics::Pattern(pattern) => pattern.clone(),
    }
}
