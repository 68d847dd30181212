//! Delivery reports and errors of a Kafka sink: which rows were delivered, why a call failed, and whether the error is
//! temporary, needs a new producer, or must be fixed by the user.

use super::super::client::{self, KafkaClientContext};
use super::record_fault::{RecordFault, RefusedRecord};
use super::refusal::RetriableRejection;
use crate::error::Error;
use crate::metrics::StallReporter;
use crate::sync::lock;
use ef_proto::rpc::SubtaskStallKind;
use rdkafka::client::ClientContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::ProducerContext;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// The name of the consumer group whose committed offset (the commit marker) records how far a transactional id has written.
pub fn marker_group(id: &str) -> String {
    format!("{id}.m")
}

/// Why a request of the Kafka sink has failed, and whether a retry can succeed.
#[derive(Debug)]
pub enum KafkaSinkFailure {
    /// The action may succeed later, or its result is unknown.
    ForNow(String),
    /// The broker has rejected the rows, but a new Kafka producer may succeed with them.
    Refused(RetriableRejection, Error),
    /// The broker has refused single rows, which the next attempt leaves out.
    RowsRejected,
    /// The action fails until the user changes something.
    Forever(Error),
}

/// Identifies a Kafka sink in error messages, and reports its stalls.
#[derive(Clone)]
pub struct KafkaSinkIdentity {
    /// The prefix of error and log messages, like `table "t"`.
    pub name: String,
    pub topic: String,
    /// The transactional id; empty without transactions.
    pub id: String,
    pub bootstrap: String,
    pub now_ms: i64,
    /// Reports whether the brokers respond.
    pub server: Arc<StallReporter>,
}

impl KafkaSinkIdentity {
    /// Names the table and the topic, as the prefix of a message.
    pub fn place(&self) -> String {
        format!("{}: topic \"{}\"", self.name, self.topic)
    }

    /// Converts a Kafka error into a message for the user. `record`: size of the largest rejected record, or 0.
    pub fn explain(&self, error: &KafkaError, context: &KafkaClientContext, record: usize) -> Error {
        let cause = cause(error, context);
        let what = match cause {
            Some(RDKafkaErrorCode::TransactionalIdAuthorizationFailed) => format!("transactional id \"{}\"", self.id),
            Some(RDKafkaErrorCode::GroupAuthorizationFailed) => format!("group \"{}\"", marker_group(&self.id)),
            _ => format!("topic \"{}\"", self.topic),
        };
        if let (Some(RDKafkaErrorCode::MessageSizeTooLarge), 1..) = (cause, record) {
            let why = format!("'max.message.bytes' does not allow a batch with a record of {record} bytes");
            return Error::invalid(format!("{}: {what}: its {why}", self.name));
        }
        let error = client::explain(error, &what, &self.bootstrap, context.last().as_ref());
        error.with_message(format!("{}: {}", self.name, error.message))
    }

    /// Classifies a Kafka error as temporary or permanent. `record`: size of the largest rejected record, or 0.
    pub fn failed(&self, error: &KafkaError, context: &KafkaClientContext, record: usize) -> KafkaSinkFailure {
        let explained = self.explain(error, context, record);
        let Some(code) = cause(error, context) else { return KafkaSinkFailure::ForNow(explained.message) };
        match refusal(code, record) {
            Some(refusal) => KafkaSinkFailure::Refused(refusal, explained),
            None if is_permanent(code) => KafkaSinkFailure::Forever(explained),
            None => KafkaSinkFailure::ForNow(explained.message),
        }
    }

    /// Reports to the user why rows wait.
    pub fn report_stall(&self, why: &str) {
        self.server.report_stall(
            SubtaskStallKind::Server,
            format!("Kafka: {}", why.trim_start_matches(&format!("{}: ", self.name))),
        );
    }

    /// The error of a call that timed out, with the client's last report.
    pub fn not_answered(&self, context: &KafkaClientContext, stop: &AtomicBool) -> KafkaSinkFailure {
        if stop.load(Ordering::Relaxed) {
            return KafkaSinkFailure::ForNow("the task was cancelled".into());
        }
        KafkaSinkFailure::ForNow(self.silence(context))
    }

    fn silence(&self, context: &KafkaClientContext) -> String {
        format!("no broker of {} answered{}", self.bootstrap, client::because(context.last().as_ref()))
    }
}

/// The cause of an error. For a timeout, this is a permanent error that the client reported meanwhile, if any.
fn cause(error: &KafkaError, context: &KafkaClientContext) -> Option<RDKafkaErrorCode> {
    let code = error.rdkafka_error_code()?;
    let refusal = context.last().filter(|report| client::is_silence(code) && client::is_refusal(report.code));
    Some(refusal.map_or(code, |report| report.code))
}

/// Returns the kind of rejection if a new producer may avoid this error.
fn refusal(code: RDKafkaErrorCode, record: usize) -> Option<RetriableRejection> {
    use RDKafkaErrorCode as E;
    match code {
        E::UnknownTopicOrPartition | E::UnknownTopic | E::UnknownPartition => Some(RetriableRejection::Unknown),
        E::MessageSizeTooLarge => Some(RetriableRejection::TooLarge { record }),
        E::InvalidRecord | E::InvalidDifferentRecord => Some(RetriableRejection::Invalid),
        _ => None,
    }
}

/// Whether the error persists until the user changes something.
fn is_permanent(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode as E;
    client::is_refusal(code) || matches!(code, E::InvalidTopic | E::InvalidTransactionTimeout | E::UnsupportedVersion)
}

/// The callbacks of a Kafka producer, which collect its delivery reports and errors.
pub struct KafkaDeliveryReports {
    whose: KafkaSinkIdentity,
    context: KafkaClientContext,
    /// The client's error count at the time of the last response from a broker.
    errors: AtomicU64,
    delivered: AtomicU64,
    failures: AtomicU64,
    failed: Mutex<Option<KafkaError>>,
    /// The producer's 'batch.size'. None: the table has no error table, so no record is singled out as refused.
    batch_bytes: Option<usize>,
    /// Records that the broker has refused through their own fault, since the last `take_refused`. They count neither as
    /// delivered nor as failures. The producer's queue bounds them.
    refused: Mutex<Vec<RefusedRecord>>,
    /// Size of the largest record in a batch that was rejected as too large.
    too_large: AtomicUsize,
    /// Sequence numbers of the records delivered since the last `take_acknowledged`. Empty with transactions.
    acknowledged: Mutex<Vec<usize>>,
}

impl KafkaDeliveryReports {
    pub fn new(whose: &KafkaSinkIdentity, batch_bytes: Option<usize>) -> KafkaDeliveryReports {
        KafkaDeliveryReports {
            whose: whose.clone(),
            context: KafkaClientContext::new(whose.name.clone(), whose.now_ms),
            errors: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            failed: Mutex::default(),
            batch_bytes,
            refused: Mutex::default(),
            too_large: AtomicUsize::new(0),
            acknowledged: Mutex::default(),
        }
    }

    pub fn context(&self) -> &KafkaClientContext {
        &self.context
    }

    /// Stops reporting the sink as blocked: the brokers have responded, or no response is expected.
    pub fn answered(&self) {
        self.errors.store(self.context.errors(), Ordering::Relaxed);
        self.whose.server.clear();
    }

    /// Called while rows wait for the brokers: reports a stall reason if connections have failed since the last response.
    pub fn waits(&self) {
        if self.context.errors() > self.errors.load(Ordering::Relaxed) {
            self.whose.report_stall(&self.whose.silence(&self.context));
        }
    }

    pub fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Number of rows that were not delivered.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub fn failure(&self) -> Option<KafkaError> {
        lock(&self.failed).clone()
    }

    /// Clears the recorded delivery failure: past errors stay counted, but no longer fail later calls.
    pub fn forgive(&self) {
        *lock(&self.failed) = None;
    }

    pub fn take_acknowledged(&self) -> Vec<usize> {
        std::mem::take(&mut *lock(&self.acknowledged))
    }

    /// Whether a record has failed or was refused, either of which fails a transaction.
    pub fn has_undelivered(&self) -> bool {
        self.failure().is_some() || !lock(&self.refused).is_empty()
    }

    pub fn take_refused(&self) -> Vec<RefusedRecord> {
        std::mem::take(&mut *lock(&self.refused))
    }

    pub fn explain(&self, whose: &KafkaSinkIdentity, error: &KafkaError) -> Error {
        whose.explain(error, &self.context, self.too_large.load(Ordering::Relaxed))
    }

    pub fn why(&self, whose: &KafkaSinkIdentity, error: &KafkaError) -> KafkaSinkFailure {
        match whose.failed(error, &self.context, self.too_large.load(Ordering::Relaxed)) {
            // Finding the invalid record helps only if it can go to an error table.
            KafkaSinkFailure::Refused(RetriableRejection::Invalid, error) if self.batch_bytes.is_none() => {
                KafkaSinkFailure::Forever(error)
            }
            failure => failure,
        }
    }
}

impl ClientContext for KafkaDeliveryReports {
    fn log(&self, level: rdkafka::config::RDKafkaLogLevel, fac: &str, message: &str) {
        self.context.log(level, fac, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        ClientContext::error(&self.context, error, reason);
    }
}

impl ProducerContext for KafkaDeliveryReports {
    /// The number that identifies the record to its sender; 0 if its delivery is not reported.
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, number: usize) {
        match result {
            Ok(_) => {
                self.delivered.fetch_add(1, Ordering::Relaxed);
                self.answered();
                if number > 0 && self.whose.id.is_empty() {
                    lock(&self.acknowledged).push(number);
                }
            }
            Err((error, message)) => {
                let code = error.rdkafka_error_code();
                let key = message.key();
                let value = message.payload();
                let bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
                let fault = |(code, batch_bytes)| RecordFault::of_delivery(code, bytes, batch_bytes);
                if let Some(fault) = code.zip(self.batch_bytes).and_then(fault) {
                    let key = key.map(<[u8]>::to_vec);
                    let value = value.map(<[u8]>::to_vec);
                    lock(&self.refused).push(RefusedRecord { number, fault, key, value });
                    return;
                }

                self.failures.fetch_add(1, Ordering::Relaxed);
                if code == Some(RDKafkaErrorCode::MessageSizeTooLarge) {
                    self.too_large.fetch_max(bytes, Ordering::Relaxed);
                }
                lock(&self.failed).get_or_insert_with(|| error.clone());
            }
        }
    }
}
