//! Protobuf conversions of the options of connectors and formats.

use super::enumeration::{enumeration, known};
use super::fault::{WireError, chosen, list, nested, required};
use super::generated::plan as wire;
use super::generated::plan::{datagen_field, sink_connector};
use super::message::{frozen, message, oneof};
use super::newer_options;
use crate::connector::{
    ConnectorSpec, DatagenField, DatagenOptions, DateOrder, EpochUnit, FileCompression, FilesystemSinkOptions,
    FilesystemSourceOptions, LookupSpec, NexmarkOptions, NexmarkTable, NonFinitePolicy, OnError, SinkChangelogMode,
    SinkConnector, SinkGuarantee, SinkSpec, SourceConnector, SourceSpec, TableFormat, TelemetryFormat,
    TelemetryOptions, TimestampFormat,
};

enumeration!(SinkChangelogMode as Changelog: Refused, Raw, Upsert);
enumeration!(FileCompression as Compression: Auto, None, Gzip, Zstd);
enumeration!(SinkGuarantee as Guarantee: ExactlyOnce, AtLeastOnce, None, Idempotent);
enumeration!(NexmarkTable: Person, Auction, Bid);
enumeration!(OnError: Fail, Skip, Null);
enumeration!(TimestampFormat: Sql, Iso8601);
enumeration!(NonFinitePolicy as NonFinite: Null, Keep);
enumeration!(DateOrder: DayFirst, MonthFirst);
enumeration!(EpochUnit: Seconds, Millis, Micros, Nanos, SpreadsheetDays);
enumeration!(TelemetryFormat: Influx, Cbor, Edgex, Sparkplug, AccessLog, Image);

oneof!(SourceConnector in source_connector {
    filesystem: Filesystem, datagen: Datagen, nexmark: Nexmark, kafka: Kafka, mqtt: Mqtt, bridge: Bridge,
    described: Described,
});

impl From<&SourceConnector> for wire::SourceConnector {
    fn from(connector: &SourceConnector) -> wire::SourceConnector {
        let kind = Some(connector.into());
        let newer = newer_options::beside(connector, SourceConnector::try_from(kind.clone()));
        wire::SourceConnector { kind, newer }
    }
}

impl TryFrom<wire::SourceConnector> for SourceConnector {
    type Error = WireError;

    fn try_from(connector: wire::SourceConnector) -> Result<SourceConnector, WireError> {
        newer_options::with(SourceConnector::try_from(connector.kind)?, &connector.newer)
    }
}

message!(ConnectorSpec as Described { name, options, columns: required, primary_key, identity, text });
message!(SourceSpec as DescribedSource { connector: required, bounded, changelog });
message!(SinkSpec as DescribedSink { connector: required, changelog: known, guarantee: known });
message!(LookupSpec as DescribedLookup { connector: required, keys });

impl From<&SinkConnector> for wire::SinkConnector {
    fn from(connector: &SinkConnector) -> wire::SinkConnector {
        use sink_connector::Kind;
        let kind = match connector {
            SinkConnector::Filesystem(filesystem) => Kind::Filesystem(filesystem.into()),
            SinkConnector::Print { prefix } => Kind::Print(wire::Print { prefix: prefix.clone() }),
            SinkConnector::Stdout => Kind::Stdout(wire::Nothing {}),
            SinkConnector::Blackhole => Kind::Blackhole(wire::Nothing {}),
            SinkConnector::Kafka(kafka) => Kind::Kafka(kafka.as_ref().into()),
            SinkConnector::Redis(redis) => Kind::Redis(redis.into()),
            SinkConnector::Http(http) => Kind::Http(http.into()),
            SinkConnector::Mqtt(mqtt) => Kind::Mqtt(mqtt.into()),
            SinkConnector::Bridge(bridge) => Kind::Bridge(bridge.into()),
            SinkConnector::Described(described) => Kind::Described(described.into()),
        };

        let kind = Some(kind);
        let newer = newer_options::beside(connector, SinkConnector::try_from(kind.clone()));
        wire::SinkConnector { kind, newer }
    }
}

impl TryFrom<wire::SinkConnector> for SinkConnector {
    type Error = WireError;

    fn try_from(connector: wire::SinkConnector) -> Result<SinkConnector, WireError> {
        newer_options::with(SinkConnector::try_from(connector.kind)?, &connector.newer)
    }
}

impl TryFrom<Option<sink_connector::Kind>> for SinkConnector {
    type Error = WireError;

    fn try_from(kind: Option<sink_connector::Kind>) -> Result<SinkConnector, WireError> {
        use sink_connector::Kind;
        Ok(
            match chosen(
                kind,
                "kind",
                "filesystem, print, stdout, blackhole, kafka, redis, http, mqtt, bridge, described",
            )? {
                Kind::Filesystem(filesystem) => SinkConnector::Filesystem(nested(filesystem, "filesystem")?),
                Kind::Print(print) => SinkConnector::Print { prefix: print.prefix },
                Kind::Stdout(_) => SinkConnector::Stdout,
                Kind::Blackhole(_) => SinkConnector::Blackhole,
                Kind::Kafka(kafka) => SinkConnector::Kafka(Box::new(nested(kafka, "kafka")?)),
                Kind::Redis(redis) => SinkConnector::Redis(nested(redis, "redis")?),
                Kind::Http(http) => SinkConnector::Http(nested(http, "http")?),
                Kind::Mqtt(mqtt) => SinkConnector::Mqtt(nested(mqtt, "mqtt")?),
                Kind::Bridge(bridge) => SinkConnector::Bridge(nested(bridge, "bridge")?),
                Kind::Described(described) => SinkConnector::Described(nested(described, "described")?),
            },
        )
    }
}

frozen!(FilesystemSourceOptions as FilesystemSource { path, monitor_interval_ms, compression: known, split_bytes, keep_truncated });
frozen!(FilesystemSinkOptions as FilesystemSink { path, rolling_bytes, rolling_interval_ms, compression: known });
message!(DatagenOptions as Datagen { rows_per_second, number_of_rows, seed, fields: list });

impl From<&DatagenField> for wire::DatagenField {
    fn from(field: &DatagenField) -> wire::DatagenField {
        use datagen_field::Kind;
        let kind = match *field {
            DatagenField::Integer { min, max, distinct, null_rate } => {
                Kind::Integer(wire::IntegerField { min, max, distinct, null_rate })
            }
            DatagenField::Float { min, max, distinct, null_rate } => {
                Kind::Float(wire::FloatField { min, max, distinct, null_rate })
            }
            DatagenField::Text { length, distinct, null_rate } => {
                Kind::Text(wire::TextField { length, distinct, null_rate })
            }
            DatagenField::Past { max_past_ms, null_rate } => Kind::Past(wire::PastField { max_past_ms, null_rate }),
            DatagenField::Any { length, null_rate } => Kind::Any(wire::AnyField { length, null_rate }),
            DatagenField::Sequence { start, end } => Kind::Sequence(wire::SequenceField { start, end }),
            DatagenField::EventTime { start_ms, step_us, disorder_ms } => {
                Kind::EventTime(wire::EventTimeField { start_ms, step_us, disorder_ms })
            }
        };
        wire::DatagenField { kind: Some(kind) }
    }
}

impl TryFrom<wire::DatagenField> for DatagenField {
    type Error = WireError;

    fn try_from(field: wire::DatagenField) -> Result<DatagenField, WireError> {
        use datagen_field::Kind;
        Ok(match chosen(field.kind, "kind", "integer, float, text, past, any, sequence, event_time")? {
            Kind::Integer(wire::IntegerField { min, max, distinct, null_rate }) => {
                DatagenField::Integer { min, max, distinct, null_rate }
            }
            Kind::Float(wire::FloatField { min, max, distinct, null_rate }) => {
                DatagenField::Float { min, max, distinct, null_rate }
            }
            Kind::Text(wire::TextField { length, distinct, null_rate }) => {
                DatagenField::Text { length, distinct, null_rate }
            }
            Kind::Past(wire::PastField { max_past_ms, null_rate }) => DatagenField::Past { max_past_ms, null_rate },
            Kind::Any(wire::AnyField { length, null_rate }) => DatagenField::Any { length, null_rate },
            Kind::Sequence(wire::SequenceField { start, end }) => DatagenField::Sequence { start, end },
            Kind::EventTime(wire::EventTimeField { start_ms, step_us, disorder_ms }) => {
                DatagenField::EventTime { start_ms, step_us, disorder_ms }
            }
        })
    }
}

frozen!(NexmarkOptions as Nexmark { table: optional(known), events, event_rate, rows_per_second, seed, base_time_ms, disorder_ms });

oneof!(TableFormat in format {
    json: Json, csv: Csv, changelog_json: ChangelogJson, raw: Raw, debezium_json: DebeziumJson, protobuf: Protobuf,
    canal_json: CanalJson, avro: Avro, avro_confluent: AvroConfluent, telemetry: Telemetry, debezium_avro: DebeziumAvro,
});
frozen!(TelemetryOptions as Telemetry { format: known, on_error: known, epoch_unit: optional(known), pattern });

impl From<&TableFormat> for wire::Format {
    fn from(format: &TableFormat) -> wire::Format {
        let kind: Option<wire::format::Kind> = Some(format.into());
        let newer = newer_options::beside(format, TableFormat::try_from(kind.clone()));
        wire::Format { kind, newer }
    }
}

impl TryFrom<wire::Format> for TableFormat {
    type Error = WireError;

    fn try_from(format: wire::Format) -> Result<TableFormat, WireError> {
        newer_options::with(TableFormat::try_from(format.kind)?, &format.newer)
    }
}
