//! The responses to the latest changes that came with an idempotency key. They are stored with the change itself, so a
//! client that repeats a request after a change of leader gets the first response, and the change takes effect once.

use super::hex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Number of responses that are retained. Clients repeat a request within seconds.
const ANSWERS_MAX: usize = 1000;

/// The response to one change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredAnswer {
    /// A hash of the caller, the method and the idempotency key.
    pub key: String,
    /// The type of the Protobuf message in `body`.
    pub kind: String,
    #[serde(with = "hex")]
    pub body: Vec<u8>,
}

/// The latest responses, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentAnswers(VecDeque<StoredAnswer>);

impl RecentAnswers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &str) -> Option<&StoredAnswer> {
        self.0.iter().rfind(|answer| answer.key == key)
    }

    pub fn add(&mut self, answer: StoredAnswer) {
        if self.0.len() >= ANSWERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(answer);
    }
}
