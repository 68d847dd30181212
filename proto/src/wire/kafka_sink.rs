//! Conversions of the Kafka sink's options.

use super::enumeration::{enumeration, known};
use super::fault::{nested, required};
use super::generated::plan as wire;
use super::message::{frozen, message};
use crate::connector::{DeliveryGuarantee, KafkaSinkOptions, MarkerLostPolicy, SinkPartitioner};

enumeration!(DeliveryGuarantee: None, AtLeastOnce, ExactlyOnce);
enumeration!(SinkPartitioner: Default, Fixed, RoundRobin);
enumeration!(MarkerLostPolicy as MarkerLost: Fail, AssumeCommitted, AssumeLost);

frozen!(KafkaSinkOptions as KafkaSink {
    topic,
    client: required,
    upsert,
    key_format: optional(nested),
    key_fields,
    key_prefix,
    value_format: required,
    value_has_key,
    guarantee: known,
    id_prefix,
    partitioner: known,
    spool_bytes,
    marker_lost: known,
    allow_rewind,
});
