//! Repeats the blocking calls of a transactional producer in short waits.

use super::super::deliveries::{KafkaDeliveryReports, KafkaSinkIdentity};
use super::Done;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, Producer};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long to poll for the client's events.
const EVENTS: Duration = Duration::from_millis(1);

/// Repeats a call as long as it only reports a timeout.
pub fn insist(
    whose: &KafkaSinkIdentity,
    pieces: u32,
    producer: &BaseProducer<KafkaDeliveryReports>,
    stop: &AtomicBool,
    mut call: impl FnMut() -> std::result::Result<(), KafkaError>,
) -> Done<()> {
    for _ in 0..pieces {
        let error = match call() {
            Ok(()) => {
                producer.context().answered();
                return Ok(());
            }
            Err(error) => error,
        };

        let again = match &error {
            KafkaError::Transaction(error) => error.is_retriable(),
            KafkaError::Flush(code) => *code == RDKafkaErrorCode::OperationTimedOut,
            _ => false,
        };
        if !again {
            return Err(producer.context().why(whose, &error));
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }

        // Report the stall to the user before the call times out.
        producer.poll(EVENTS);
        producer.context().waits();
    }
    Err(whose.not_answered(producer.context().context(), stop))
}
