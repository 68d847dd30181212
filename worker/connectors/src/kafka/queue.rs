//! The queue of one partition in librdkafka, with records that are borrowed from its buffers instead of copied.
//!
//! This file and [`topic`](super::topic) are the only ones that call librdkafka directly: the rdkafka crate returns one
//! record per event, which costs more than decoding it. A queue that is not read fills up to its limit, and librdkafka
//! then fetches no more: a partition is paused in this way.

use super::client::KafkaClientContext;
use rdkafka::bindings as sys;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::types::{RDKafkaErrorCode, RDKafkaRespErr};
use std::collections::VecDeque;
use std::ffi::{CStr, CString};
use std::marker::PhantomData;
use std::ptr::{NonNull, null, null_mut};
use std::sync::Arc;

/// The librdkafka consumer that a Kafka source reads with.
pub type KafkaConsumerClient = BaseConsumer<KafkaClientContext>;

/// Number of records that are taken out of librdkafka at once.
const TAKE: usize = 512;

/// librdkafka's queue of the fetched records of one partition.
pub struct PartitionQueue {
    queue: NonNull<sys::rd_kafka_queue_t>,
    topic: CString,
    partition: i32,
    /// Records that were taken out and not read yet; at most [`TAKE`].
    taken: VecDeque<NonNull<sys::rd_kafka_message_t>>,
    /// Keeps the client alive as long as the queue and its records.
    _client: Arc<KafkaConsumerClient>,
}

// SAFETY: librdkafka's queues and messages belong to no thread, and this value is their only owner.
unsafe impl Send for PartitionQueue {}

impl PartitionQueue {
    /// Must be called before the partition is assigned. Its records then arrive here, instead of in the client's common queue.
    pub fn of(client: &Arc<KafkaConsumerClient>, topic: &str, partition: i32) -> Option<PartitionQueue> {
        let topic = CString::new(topic).ok()?;
        // SAFETY: the client is alive (`_client`), and the name ends with NUL. Forwarding to null detaches the queue.
        let queue = unsafe {
            let queue = sys::rd_kafka_queue_get_partition(client.client().native_ptr(), topic.as_ptr(), partition);
            NonNull::new(queue).inspect(|queue| sys::rd_kafka_queue_forward(queue.as_ptr(), null_mut()))?
        };
        Some(PartitionQueue { queue, topic, partition, taken: VecDeque::with_capacity(TAKE), _client: client.clone() })
    }

    /// The offset after the newest record, from the broker's last response. None before the first response.
    pub fn end(&self) -> Option<i64> {
        let mut low = -1;
        let mut high = -1;
        // SAFETY: the client is alive (`_client`), and the name ends with NUL. librdkafka reads its cache and sends no request.
        let known = unsafe {
            let client = self._client.client().native_ptr();
            sys::rd_kafka_get_watermark_offsets(client, self.topic.as_ptr(), self.partition, &mut low, &mut high)
        };
        (known == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR && high >= 0).then_some(high)
    }

    /// Number of available records, including errors and ends of partitions.
    pub fn ready(&self) -> usize {
        // SAFETY: the queue is ours until it is dropped.
        self.taken.len() + unsafe { sys::rd_kafka_queue_length(self.queue.as_ptr()) }
    }

    /// The next record; None if there is none now.
    #[inline]
    pub fn pop(&mut self) -> Option<KafkaConsumerRecord<'_>> {
        if self.taken.is_empty() {
            self.refill();
        }
        self.taken.pop_front().map(|message| KafkaConsumerRecord { message, _queue: PhantomData })
    }

    /// Makes a record the next one again.
    pub fn put_back(&mut self, record: KeptRecord) {
        self.taken.push_front(record.0);
    }

    /// Drops the records that were taken out of librdkafka and not yet read.
    pub fn forget(&mut self) {
        // SAFETY: each message is ours, and destroyed once.
        self.taken.drain(..).for_each(|message| unsafe { sys::rd_kafka_message_destroy(message.as_ptr()) });
    }

    fn refill(&mut self) {
        let mut messages: [*mut sys::rd_kafka_message_t; TAKE] = [null_mut(); TAKE];
        // SAFETY: the queue is ours; it writes at most TAKE pointers, each to a message that is ours from then on.
        let count = unsafe {
            if sys::rd_kafka_queue_length(self.queue.as_ptr()) == 0 {
                return;
            }
            sys::rd_kafka_consume_batch_queue(self.queue.as_ptr(), 0, messages.as_mut_ptr(), TAKE)
        };
        self.taken.extend(messages.iter().take(count.max(0) as usize).filter_map(|message| NonNull::new(*message)));
    }
}

impl Drop for PartitionQueue {
    fn drop(&mut self) {
        self.forget();
        // SAFETY: this value owns the queue, and destroys it once, before the client.
        unsafe { sys::rd_kafka_queue_destroy(self.queue.as_ptr()) }
    }
}

/// A message from a partition's queue: a record, an error, or an end-of-partition event.
pub struct KafkaConsumerRecord<'a> {
    message: NonNull<sys::rd_kafka_message_t>,
    _queue: PhantomData<&'a mut PartitionQueue>,
}

/// A record on its way back to its queue.
#[must_use]
pub struct KeptRecord(NonNull<sys::rd_kafka_message_t>);

impl From<KafkaConsumerRecord<'_>> for KeptRecord {
    fn from(record: KafkaConsumerRecord<'_>) -> KeptRecord {
        KeptRecord(std::mem::ManuallyDrop::new(record).message)
    }
}

impl Drop for KafkaConsumerRecord<'_> {
    fn drop(&mut self) {
        // SAFETY: the message was taken out of the queue, and is destroyed nowhere else.
        unsafe { sys::rd_kafka_message_destroy(self.message.as_ptr()) }
    }
}

/// The kind of timestamp that a Kafka record has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    None,
    Create,
    LogAppend,
}

impl<'a> KafkaConsumerRecord<'a> {
    #[inline]
    fn message(&self) -> &sys::rd_kafka_message_t {
        // SAFETY: the message is alive until `self` is dropped.
        unsafe { self.message.as_ref() }
    }

    /// The error or event code. None: this is a normal record.
    #[inline]
    pub fn error(&self) -> Option<RDKafkaErrorCode> {
        let error = self.message().err;
        (error != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR).then(|| error.into())
    }

    /// librdkafka's description of the error.
    pub fn reason(&self) -> String {
        // SAFETY: the pointer is the message's error string, or a constant; both end with NUL.
        unsafe {
            let text = sys::rd_kafka_message_errstr(self.message.as_ptr());
            if text.is_null() { String::new() } else { CStr::from_ptr(text).to_string_lossy().into_owned() }
        }
    }

    #[inline]
    pub fn offset(&self) -> i64 {
        self.message().offset
    }

    /// The record's value. None: the record is a tombstone.
    #[inline]
    pub fn value(&self) -> Option<&[u8]> {
        let message = self.message();
        // SAFETY: the payload is owned by the message, and is `len` bytes long.
        (!message.payload.is_null())
            .then(|| unsafe { std::slice::from_raw_parts(message.payload.cast::<u8>(), message.len) })
    }

    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        let message = self.message();
        // SAFETY: the key is owned by the message, and is `key_len` bytes long.
        (!message.key.is_null())
            .then(|| unsafe { std::slice::from_raw_parts(message.key.cast::<u8>(), message.key_len) })
    }

    /// Milliseconds since the epoch; -1 if the record has no time.
    pub fn timestamp(&self) -> (i64, TimestampType) {
        use sys::rd_kafka_timestamp_type_t as Type;
        let mut kind = Type::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: the message is alive, and `kind` is valid for writes.
        let at = unsafe { sys::rd_kafka_message_timestamp(self.message.as_ptr(), &mut kind) };
        match kind {
            Type::RD_KAFKA_TIMESTAMP_CREATE_TIME => (at, TimestampType::Create),
            Type::RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME => (at, TimestampType::LogAppend),
            Type::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE => (-1, TimestampType::None),
        }
    }

    pub fn leader_epoch(&self) -> Option<i32> {
        // SAFETY: the message is alive.
        let epoch = unsafe { sys::rd_kafka_message_leader_epoch(self.message.as_ptr()) };
        (epoch >= 0).then_some(epoch)
    }

    /// Calls `each` with the name and value of each header, in order; a value may be NULL.
    pub fn headers(&self, mut each: impl FnMut(&[u8], Option<&[u8]>)) {
        let mut headers = null_mut();
        // SAFETY: the headers are owned by the message; librdkafka parses them at the first call.
        unsafe {
            let none = sys::rd_kafka_message_headers(self.message.as_ptr(), &mut headers);
            if none != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
                return;
            }

            let mut name = null();
            let mut value = null();
            let mut size = 0;
            for index in 0.. {
                let end = sys::rd_kafka_header_get_all(headers, index, &mut name, &mut value, &mut size);
                if end != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
                    return;
                }
                let value = (!value.is_null()).then(|| std::slice::from_raw_parts(value.cast::<u8>(), size));
                each(CStr::from_ptr(name).to_bytes(), value);
            }
        }
    }
}
