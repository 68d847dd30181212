//! The Kafka broker of a fault run, which can be killed, frozen and restarted without blocking the caller.

use crate::servers::kafka::KafkaServer;
use std::thread::JoinHandle;

/// A Kafka broker that a fault-injection run can kill, freeze, and restart in the background.
pub struct RestartableBroker {
    /// The broker; None while it is starting.
    kafka: Option<KafkaServer>,
    starting: Option<JoinHandle<Result<KafkaServer, String>>>,
}

impl RestartableBroker {
    pub fn new(kafka: KafkaServer) -> RestartableBroker {
        RestartableBroker { kafka: Some(kafka), starting: None }
    }

    fn kafka(&mut self) -> &mut KafkaServer {
        self.kafka.as_mut().expect("one fault at a time is about the broker")
    }

    pub fn kill(&mut self) {
        self.kafka().kill();
    }

    pub fn freeze(&mut self) {
        self.kafka().freeze();
    }

    pub fn thaw(&mut self) {
        self.kafka().thaw();
    }

    /// Restarts the broker in the background.
    pub fn start(&mut self) {
        let mut kafka = self.kafka.take().expect("one fault at a time is about the broker");
        let start =
            move || kafka.start_again().map(|()| kafka).map_err(|e| format!("the broker does not come back: {e:#}"));
        self.starting = Some(std::thread::spawn(start));
    }

    /// Whether the broker is serving requests again.
    pub fn serves(&mut self) -> Result<bool, String> {
        if let Some(starting) = self.starting.take_if(|starting| starting.is_finished()) {
            self.kafka = Some(starting.join().map_err(|_| "the broker does not come back".to_string())??);
        }
        Ok(self.kafka.is_some())
    }
}
