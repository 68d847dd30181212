//! Conversions of the Kafka client's and source's options.

use super::enumeration::{enumeration, known};
use super::fault::{WireError, chosen, columns, list, nested, required, template};
use super::generated::plan as wire;
use super::generated::plan::{kafka_bounded, kafka_startup, kafka_topics};
use super::message::{frozen, message};
use crate::connector::{
    KafkaBoundedMode, KafkaClientOptions, KafkaKeyOptions, KafkaOffsetReset, KafkaSourceOptions, KafkaStartupMode,
    KafkaTopics,
};
use crate::secret::SecretTemplate;

enumeration!(KafkaOffsetReset as KafkaReset: Earliest, Latest);

frozen!(KafkaClientOptions as KafkaClient { bootstrap, properties: list });
message!((name, value): (String, SecretTemplate) => KafkaProperty { name, value: template });
frozen!(KafkaSourceOptions as KafkaSource {
    client: required,
    topics: required,
    group,
    reset: optional(known),
    startup: required,
    bounded: required,
    discovery_ms,
    key: optional(nested),
    value_has_key,
});
message!(KafkaKeyOptions as KafkaKey { format: required, columns: columns, prefix });
message!(offsets: Vec<(i32, i64)> => KafkaOffsets { offsets: list });
message!((partition, offset): (i32, i64) => KafkaOffset { partition, offset });

impl From<&KafkaTopics> for wire::KafkaTopics {
    fn from(topics: &KafkaTopics) -> wire::KafkaTopics {
        use kafka_topics::Kind;
        let kind = match topics {
            KafkaTopics::Names(names) => Kind::Names(wire::KafkaTopicNames { names: names.clone() }),
            KafkaTopics::Pattern(pattern) => Kind::Pattern(pattern.clone()),
        };
        wire::KafkaTopics { kind: Some(kind) }
    }
}

impl TryFrom<wire::KafkaTopics> for KafkaTopics {
    type Error = WireError;

    fn try_from(topics: wire::KafkaTopics) -> Result<KafkaTopics, WireError> {
        use kafka_topics::Kind;
        Ok(match chosen(topics.kind, "kind", "names, pattern")? {
            Kind::Names(names) => KafkaTopics::Names(names.names),
            Kind::Pattern(pattern) => KafkaTopics::Pattern(pattern),
        })
    }
}

impl From<&KafkaStartupMode> for wire::KafkaStartup {
    fn from(startup: &KafkaStartupMode) -> wire::KafkaStartup {
        use kafka_startup::Kind;
        let kind = match startup {
            KafkaStartupMode::Earliest => Kind::Earliest(wire::Nothing {}),
            KafkaStartupMode::Latest => Kind::Latest(wire::Nothing {}),
            KafkaStartupMode::Group => Kind::Group(wire::Nothing {}),
            KafkaStartupMode::Timestamp(ms) => Kind::Timestamp(*ms),
            KafkaStartupMode::Offsets(offsets) => Kind::Offsets(offsets.into()),
        };
        wire::KafkaStartup { kind: Some(kind) }
    }
}

impl TryFrom<wire::KafkaStartup> for KafkaStartupMode {
    type Error = WireError;

    fn try_from(startup: wire::KafkaStartup) -> Result<KafkaStartupMode, WireError> {
        use kafka_startup::Kind;
        Ok(match chosen(startup.kind, "kind", "earliest, latest, group, timestamp, offsets")? {
            Kind::Earliest(_) => KafkaStartupMode::Earliest,
            Kind::Latest(_) => KafkaStartupMode::Latest,
            Kind::Group(_) => KafkaStartupMode::Group,
            Kind::Timestamp(ms) => KafkaStartupMode::Timestamp(ms),
            Kind::Offsets(offsets) => KafkaStartupMode::Offsets(nested(offsets, "offsets")?),
        })
    }
}

impl From<&KafkaBoundedMode> for wire::KafkaBounded {
    fn from(bounded: &KafkaBoundedMode) -> wire::KafkaBounded {
        use kafka_bounded::Kind;
        let kind = match bounded {
            KafkaBoundedMode::Unbounded => Kind::Unbounded(wire::Nothing {}),
            KafkaBoundedMode::Latest => Kind::Latest(wire::Nothing {}),
            KafkaBoundedMode::Group => Kind::Group(wire::Nothing {}),
            KafkaBoundedMode::Timestamp(ms) => Kind::Timestamp(*ms),
            KafkaBoundedMode::Offsets(offsets) => Kind::Offsets(offsets.into()),
        };
        wire::KafkaBounded { kind: Some(kind) }
    }
}

impl TryFrom<wire::KafkaBounded> for KafkaBoundedMode {
    type Error = WireError;

    fn try_from(bounded: wire::KafkaBounded) -> Result<KafkaBoundedMode, WireError> {
        use kafka_bounded::Kind;
        Ok(match chosen(bounded.kind, "kind", "unbounded, latest, group, timestamp, offsets")? {
            Kind::Unbounded(_) => KafkaBoundedMode::Unbounded,
            Kind::Latest(_) => KafkaBoundedMode::Latest,
            Kind::Group(_) => KafkaBoundedMode::Group,
            Kind::Timestamp(ms) => KafkaBoundedMode::Timestamp(ms),
            Kind::Offsets(offsets) => KafkaBoundedMode::Offsets(nested(offsets, "offsets")?),
        })
    }
}
