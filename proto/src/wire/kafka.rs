//! Conversions of the Kafka client's and source's options.

use super::enumeration::{enumeration, known};
use super::fault::{Fault, chosen, columns, list, nested, required, template};
use super::generated::plan as wire;
use super::generated::plan::{kafka_bounded, kafka_startup, kafka_topics};
use super::message::{frozen, message};
use crate::connector::{KafkaBounded, KafkaClient, KafkaKey, KafkaReset, KafkaSource, KafkaStartup, KafkaTopics};
use crate::secret::Template;

enumeration!(KafkaReset: Earliest, Latest);

frozen!(KafkaClient { bootstrap, properties: list });
message!((name, value): (String, Template) => KafkaProperty { name, value: template });
frozen!(KafkaSource {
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
message!(KafkaKey { format: required, columns: columns, prefix });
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
    type Error = Fault;

    fn try_from(topics: wire::KafkaTopics) -> Result<KafkaTopics, Fault> {
        use kafka_topics::Kind;
        Ok(match chosen(topics.kind, "kind", "names, pattern")? {
            Kind::Names(names) => KafkaTopics::Names(names.names),
            Kind::Pattern(pattern) => KafkaTopics::Pattern(pattern),
        })
    }
}

impl From<&KafkaStartup> for wire::KafkaStartup {
    fn from(startup: &KafkaStartup) -> wire::KafkaStartup {
        use kafka_startup::Kind;
        let kind = match startup {
            KafkaStartup::Earliest => Kind::Earliest(wire::Nothing {}),
            KafkaStartup::Latest => Kind::Latest(wire::Nothing {}),
            KafkaStartup::Group => Kind::Group(wire::Nothing {}),
            KafkaStartup::Timestamp(ms) => Kind::Timestamp(*ms),
            KafkaStartup::Offsets(offsets) => Kind::Offsets(offsets.into()),
        };
        wire::KafkaStartup { kind: Some(kind) }
    }
}

impl TryFrom<wire::KafkaStartup> for KafkaStartup {
    type Error = Fault;

    fn try_from(startup: wire::KafkaStartup) -> Result<KafkaStartup, Fault> {
        use kafka_startup::Kind;
        Ok(match chosen(startup.kind, "kind", "earliest, latest, group, timestamp, offsets")? {
            Kind::Earliest(_) => KafkaStartup::Earliest,
            Kind::Latest(_) => KafkaStartup::Latest,
            Kind::Group(_) => KafkaStartup::Group,
            Kind::Timestamp(ms) => KafkaStartup::Timestamp(ms),
            Kind::Offsets(offsets) => KafkaStartup::Offsets(nested(offsets, "offsets")?),
        })
    }
}

impl From<&KafkaBounded> for wire::KafkaBounded {
    fn from(bounded: &KafkaBounded) -> wire::KafkaBounded {
        use kafka_bounded::Kind;
        let kind = match bounded {
            KafkaBounded::Unbounded => Kind::Unbounded(wire::Nothing {}),
            KafkaBounded::Latest => Kind::Latest(wire::Nothing {}),
            KafkaBounded::Group => Kind::Group(wire::Nothing {}),
            KafkaBounded::Timestamp(ms) => Kind::Timestamp(*ms),
            KafkaBounded::Offsets(offsets) => Kind::Offsets(offsets.into()),
        };
        wire::KafkaBounded { kind: Some(kind) }
    }
}

impl TryFrom<wire::KafkaBounded> for KafkaBounded {
    type Error = Fault;

    fn try_from(bounded: wire::KafkaBounded) -> Result<KafkaBounded, Fault> {
        use kafka_bounded::Kind;
        Ok(match chosen(bounded.kind, "kind", "unbounded, latest, group, timestamp, offsets")? {
            Kind::Unbounded(_) => KafkaBounded::Unbounded,
            Kind::Latest(_) => KafkaBounded::Latest,
            Kind::Group(_) => KafkaBounded::Group,
            Kind::Timestamp(ms) => KafkaBounded::Timestamp(ms),
            Kind::Offsets(offsets) => KafkaBounded::Offsets(nested(offsets, "offsets")?),
        })
    }
}
