//! Topic ids: a topic that was deleted and created again has the same name, but another id. rdkafka has no call for
//! them, and none that passes the leader epoch of an offset to librdkafka.

use super::queue::KafkaConsumerClient;
use rdkafka::TopicPartitionList;
use rdkafka::bindings as sys;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::types::RDKafkaRespErr;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString, c_char};
use std::fmt;
use std::ptr::null_mut;
use std::time::Duration;

/// The id that brokers give a new topic, since Kafka 2.8.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TopicId(u128);

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl From<TopicId> for String {
    fn from(id: TopicId) -> String {
        format!("{id:?}")
    }
}

impl TryFrom<String> for TopicId {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<TopicId, Self::Error> {
        u128::from_str_radix(&text, 16).map(TopicId)
    }
}

#[cfg(test)]
impl TopicId {
    pub fn of(number: u128) -> TopicId {
        TopicId(number)
    }
}

/// The ids of existing topics, if the brokers have ids. By default the library would ask the controller, which some
/// systems with Kafka's protocol do not name.
pub fn ids(
    client: &KafkaConsumerClient,
    broker: i32,
    topics: &BTreeSet<&str>,
    timeout: Duration,
) -> KafkaResult<BTreeMap<String, TopicId>> {
    let names: Vec<CString> = topics.iter().map(|name| CString::new(*name)).collect::<Result<_, _>>()?;
    let mut pointers: Vec<*const c_char> = names.iter().map(|name| name.as_ptr()).collect();
    let timeout_ms = timeout.as_millis() as i32;
    let mut found = BTreeMap::new();

    // SAFETY: the client is alive. Every object created here is destroyed here, the event only after the pointers into
    // it were read. A response that arrives later finds the queue closed, which librdkafka allows.
    unsafe {
        let handle = client.client().native_ptr();
        let queue = sys::rd_kafka_queue_new(handle);
        let options =
            sys::rd_kafka_AdminOptions_new(handle, sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS);
        sys::rd_kafka_AdminOptions_set_request_timeout(options, timeout_ms, null_mut(), 0);
        sys::rd_kafka_AdminOptions_set_broker(options, broker, null_mut(), 0);

        let wanted = sys::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
        sys::rd_kafka_DescribeTopics(handle, wanted, options, queue);
        let event = sys::rd_kafka_queue_poll(queue, timeout_ms);
        let error = if event.is_null() {
            RDKafkaRespErr::RD_KAFKA_RESP_ERR__TIMED_OUT
        } else {
            sys::rd_kafka_event_error(event)
        };

        if error == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
            let mut count = 0;
            let result = sys::rd_kafka_event_DescribeTopics_result(event);
            let topics = sys::rd_kafka_DescribeTopics_result_topics(result, &mut count);
            for topic in (0..count).map(|at| *topics.add(at)) {
                let id = sys::rd_kafka_TopicDescription_topic_id(topic);
                let [high, low] =
                    [sys::rd_kafka_Uuid_most_significant_bits(id), sys::rd_kafka_Uuid_least_significant_bits(id)];
                let id = (u128::from(high as u64) << 64) | u128::from(low as u64);
                // Zero: the broker has no ids, or the topic does not exist.
                if id != 0 {
                    let name = CStr::from_ptr(sys::rd_kafka_TopicDescription_name(topic));
                    found.insert(name.to_string_lossy().into_owned(), TopicId(id));
                }
            }
        }

        if !event.is_null() {
            sys::rd_kafka_event_destroy(event);
        }

        sys::rd_kafka_TopicCollection_destroy(wanted);
        sys::rd_kafka_AdminOptions_destroy(options);
        sys::rd_kafka_queue_destroy(queue);
        match error {
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR => Ok(found),
            error => Err(KafkaError::MetadataFetch(RDKafkaErrorCode::from(error))),
        }
    }
}

/// Sets the leader epoch in which the record before the partition's offset was written. librdkafka then checks with the
/// broker whether records were lost that had been read.
pub fn set_leader_epoch(list: &mut TopicPartitionList, topic: &str, partition: i32, epoch: i32) {
    let Ok(topic) = CString::new(topic) else { return };
    // SAFETY: the list is borrowed, and the element belongs to it.
    unsafe {
        let found = sys::rd_kafka_topic_partition_list_find(list.ptr(), topic.as_ptr(), partition);
        if !found.is_null() {
            sys::rd_kafka_topic_partition_set_leader_epoch(found, epoch);
        }
    }
}
