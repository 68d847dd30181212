//! Keeps messages on this machine if they may quote an image or a column that must stay here. They are logged instead of
//! reported, and a site or worker that runs such a job does not forward its log.

use crate::sync::lock;
use ef_proto::plan::Plan;
use ef_proto::rpc::{SubtaskLoad, SubtaskStallKind};
use std::collections::VecDeque;
use std::sync::Mutex;

/// Each heartbeat repeats its messages. This many are remembered, so that they are logged once.
const LOGGED_MAX: usize = 256;

/// Replaces the messages of one subtask.
#[derive(Debug)]
pub struct WithheldMessages {
    operator: String,
    logged: Mutex<VecDeque<String>>,
}

impl WithheldMessages {
    pub fn new(operator: &str) -> WithheldMessages {
        WithheldMessages { operator: operator.into(), logged: Mutex::default() }
    }

    pub fn replace_message(&self, message: &mut String) {
        let message = std::mem::replace(message, Plan::WITHHELD_NOTICE.into());
        let mut logged = lock(&self.logged);
        if !logged.contains(&message) {
            tracing::warn!(operator = self.operator, "{message}");
            logged.truncate(LOGGED_MAX - 1);
            logged.push_front(message);
        }
    }

    pub fn replace_in_load(&self, load: &mut SubtaskLoad) {
        if let Some(message) = &mut load.first_bad {
            self.replace_message(message);
        }
        for warning in &mut load.warnings {
            self.replace_message(&mut warning.detail);
        }
    }

    /// A server may repeat the rows or keys that it rejects.
    pub fn replace_in_stall(&self, load: &mut SubtaskLoad) {
        if let Some(stall) = &mut load.obstacle
            && stall.kind == SubtaskStallKind::Server
            && !stall.is_state_store
        {
            self.replace_message(&mut stall.what);
        }
    }
}
