//! Parses `WITH (…)` options into typed connectors. Option names are Flink's where Flink has one.
//!
//! A table may be read by one statement and written by another, so a `filesystem` table may have both source and sink
//! options. Both are checked, and only the requested side is returned.

use super::common::ERROR_TABLE;
use super::filesystem::FilesystemOptions;
use super::mqtt::{self, MqttCommonOptions};
use super::options::{OptionError, TableOptions};
use super::{
    BridgeSinkOptions, BridgeSourceOptions, DatagenOptions, HttpSinkOptions, KafkaBoundedMode, KafkaSinkOptions,
    KafkaSourceOptions, MqttDedupKey, NexmarkOptions, RedisSinkOptions, SinkChangelogMode,
};
use super::{OptionSpec, SinkConnector, SourceConnector, TableFormat, format};
use crate::error::Error;
use crate::features::{CLIENTS, Feature};
use crate::schema::Schema;

const PREFIX: OptionSpec = OptionSpec::new("print-identifier", OptionSpec::TEXT, "Prefix printed before each row.");
/// The only option of the connector `model-guard`, which counts a model's bad predictions: the name of that model.
const MODEL: OptionSpec = OptionSpec::new(
    "model",
    OptionSpec::TEXT,
    "Name, in the model registry, of the model whose rollouts this guard table checks.",
)
.required();

pub const GUARD_OPTIONS: &[&OptionSpec] = &[&MODEL];
pub const PRINT_OPTIONS: &[&OptionSpec] = &[&PREFIX];

impl SourceConnector {
    /// Parses the connector and format of a source table that has no PRIMARY KEY.
    pub fn parse(
        options: &mut TableOptions,
        physical: &Schema,
    ) -> Result<(SourceConnector, Option<TableFormat>), OptionError> {
        SourceConnector::parse_keyed(options, physical, &[])
    }

    /// Parses the connector and format of a source table. `physical` holds all columns that the connector delivers, and
    /// `primary_key` the names of the PRIMARY KEY's columns.
    pub fn parse_keyed(
        options: &mut TableOptions,
        physical: &Schema,
        primary_key: &[String],
    ) -> Result<(SourceConnector, Option<TableFormat>), OptionError> {
        const EXPECTED: &str = "'filesystem', 'kafka', 'upsert-kafka', 'mqtt', 'bridge', 'datagen' or 'nexmark' (for a table that is read)";
        let connector = options.require("connector", EXPECTED)?;
        match connector.as_str() {
            "filesystem" => {
                let files = FilesystemOptions::parse(options)?;
                let mut format = format::source(options, physical)?;
                format.check_lines(options, physical)?;
                if ERROR_TABLE.peek(options).is_some() {
                    format.skip_errors();
                }
                Ok((SourceConnector::Filesystem(files.source), Some(format)))
            }
            "mqtt" => {
                let source = MqttCommonOptions::source(options, physical)?;
                let format = mqtt::source_format(options, physical)?;
                if source.group.is_some() && format.name() == "sparkplug" {
                    let what =
                        "option 'shared.group' divides the messages, but 'sparkplug' needs all births; remove it";
                    return Err(options.error("shared.group", what.into()));
                }
                Ok((SourceConnector::Mqtt(source), Some(format)))
            }
            "bridge" if !Feature::Site.is_built() => Err(report_not_built(options, &connector)),
            "kafka" | "upsert-kafka" if !CLIENTS => Err(report_not_built(options, &connector)),
            "bridge" => Ok((SourceConnector::Bridge(BridgeSourceOptions::parse(options)?), None)),
            "datagen" => Ok((SourceConnector::Datagen(DatagenOptions::parse(options, physical)?), None)),
            "nexmark" => Ok((SourceConnector::Nexmark(NexmarkOptions::parse(options, physical)?), None)),
            "kafka" | "upsert-kafka" => {
                let upsert = (connector == "upsert-kafka").then_some(primary_key);
                let (kafka, format) = KafkaSourceOptions::parse(options, physical, upsert)?;
                Ok((SourceConnector::Kafka(kafka), Some(format)))
            }
            other => Err(options.unaccepted("connector", other, EXPECTED)),
        }
    }

    /// Whether unused columns may be pruned from the source. False only for a Kafka record key whose format reads
    /// columns by position.
    pub fn prunes_keys(&self) -> bool {
        match self {
            SourceConnector::Kafka(kafka) => kafka.key.as_ref().is_none_or(|key| key.is_by_name()),
            _ => true,
        }
    }

    /// Whether the source turns Kafka tombstones into deletions by this primary key. If not, it is also set to skip
    /// decoding their keys. `wanted` is true if a query reads deletions.
    pub fn deletes(&mut self, primary_key: &[usize], wanted: bool) -> bool {
        let SourceConnector::Kafka(kafka) = self else { return false };
        let deletes = wanted && kafka.deletes_by(primary_key);
        if !deletes {
            kafka.forget_deletes();
        }
        deletes
    }

    /// A physical column that the connector itself reads, even if no query does.
    pub fn own_column(&self) -> Option<&str> {
        match self {
            SourceConnector::Mqtt(mqtt) => match &mqtt.dedup.as_ref()?.key {
                MqttDedupKey::Column(name) => Some(name),
                MqttDedupKey::UserProperty(_) => None,
            },
            _ => None,
        }
    }

    /// Whether the source ends by itself.
    pub fn is_bounded(&self) -> bool {
        match self {
            SourceConnector::Filesystem(files) => files.monitor_interval_ms.is_none(),
            SourceConnector::Datagen(datagen) => datagen.number_of_rows.is_some(),
            SourceConnector::Nexmark(nexmark) => nexmark.events.is_some(),
            SourceConnector::Kafka(kafka) => kafka.bounded != KafkaBoundedMode::Unbounded,
            SourceConnector::Mqtt(_) | SourceConnector::Bridge(_) => false,
            SourceConnector::Described(source) => source.bounded,
        }
    }

    /// Keeps only the settings of the physical columns at the positions `keep`, in this order. Call it when the
    /// physical schema is pruned.
    pub fn prune(&mut self, keep: &[usize]) {
        match self {
            SourceConnector::Datagen(datagen) => {
                datagen.fields = keep.iter().map(|column| datagen.fields[*column].clone()).collect();
            }
            SourceConnector::Kafka(kafka) => kafka.prune(keep),
            SourceConnector::Filesystem(_)
            | SourceConnector::Nexmark(_)
            | SourceConnector::Mqtt(_)
            | SourceConnector::Bridge(_)
            | SourceConnector::Described(_) => {}
        }
    }
}

impl SinkConnector {
    pub const fn takes_changelog(&self) -> SinkChangelogMode {
        match self {
            // A file sink writes every change as it is: the format's parser has already rejected formats that cannot
            // represent updates.
            SinkConnector::Filesystem(_) => SinkChangelogMode::Raw,
            SinkConnector::Print { .. } | SinkConnector::Stdout | SinkConnector::Blackhole => SinkChangelogMode::Raw,
            SinkConnector::Kafka(kafka) if kafka.upsert => SinkChangelogMode::Upsert,
            SinkConnector::Kafka(_) | SinkConnector::Mqtt(_) => SinkChangelogMode::Raw,
            SinkConnector::Redis(redis) if redis.mode.upserts() => SinkChangelogMode::Upsert,
            SinkConnector::Redis(_) | SinkConnector::Http(_) | SinkConnector::Bridge(_) => SinkChangelogMode::Refused,
            SinkConnector::Described(sink) => sink.changelog,
        }
    }

    /// Parses the connector and format of a sink table. `schema` excludes the row kind column `_op`, `primary_key`
    /// holds the names of the PRIMARY KEY's columns, and `changelog` is true if rows carry `_op`.
    pub fn parse(
        options: &mut TableOptions,
        schema: &Schema,
        primary_key: &[String],
        changelog: bool,
    ) -> Result<(SinkConnector, Option<TableFormat>), OptionError> {
        const EXPECTED: &str = "'filesystem', 'kafka', 'upsert-kafka', 'mqtt', 'bridge', 'redis', 'http', 'print' or 'blackhole' (for a \
                                table that is written)";
        let connector = options.require("connector", EXPECTED)?;
        match connector.as_str() {
            "filesystem" => {
                let files = FilesystemOptions::parse(options)?;
                let format = format::sink(options, schema, changelog)?;
                format.check_lines(options, schema)?;
                Ok((SinkConnector::Filesystem(files.sink), Some(format)))
            }
            "mqtt" => {
                let sink = MqttCommonOptions::sink(options, schema)?;
                Ok((SinkConnector::Mqtt(sink), Some(mqtt::sink_format(options, schema, changelog)?)))
            }
            "bridge" if !Feature::Site.is_built() => Err(report_not_built(options, &connector)),
            "kafka" | "upsert-kafka" | "redis" | "http" if !CLIENTS => Err(report_not_built(options, &connector)),
            "bridge" => Ok((SinkConnector::Bridge(BridgeSinkOptions::parse(options)?), None)),
            "print" => Ok((SinkConnector::Print { prefix: PREFIX.take(options) }, None)),
            "blackhole" => Ok((SinkConnector::Blackhole, None)),
            // A `model-guard` table collects counts of an ML model's bad predictions. An operator that the planner
            // inserts before the sink sums them, so the sink itself discards its rows.
            "model-guard" => MODEL.text(options).map(|_| (SinkConnector::Blackhole, None)),
            "kafka" | "upsert-kafka" => {
                let upsert = connector == "upsert-kafka";
                let kafka = KafkaSinkOptions::parse(options, schema, primary_key, changelog, upsert)?;
                let format = kafka.value_format.clone();
                Ok((SinkConnector::Kafka(Box::new(kafka)), Some(format)))
            }
            "redis" => {
                let (redis, format) = RedisSinkOptions::parse(options, schema, primary_key)?;
                Ok((SinkConnector::Redis(redis), format))
            }
            "http" => {
                let (http, format) = HttpSinkOptions::parse(options, schema)?;
                Ok((SinkConnector::Http(http), Some(format)))
            }
            other => Err(options.unaccepted("connector", other, EXPECTED)),
        }
    }
}

fn report_not_built(options: &TableOptions, connector: &str) -> OptionError {
    options.error("connector", Error::not_built(&format!("the connector '{connector}'")).message)
}

#[cfg(test)]
mod tests;
