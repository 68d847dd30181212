//! An instance of a process table function, which handles one event at a time and responds with actions.

pub use super::rows::{ProcessRowDecoder, ProcessRowEncoder};
pub use super::template::callbacks::{NO_STATE, NO_TIME, ProcessAction, ProcessEvent};
use std::ops::Range;

/// The most memory that the actions for one event may take.
const ACTIONS_BYTES_MAX: usize = 64 << 20;
/// A larger buffer is freed after its event.
const RETAINED_BYTES_MAX: usize = 2 << 20;

/// A process table function in WebAssembly or in native code. It must not be used after an error.
pub trait ProcessInstance: Send {
    fn handle_event(&mut self, event: ProcessEvent, bytes: &[u8], number: i64) -> Result<&ActionLog, String>;
}

/// The actions with which a function has responded to one event, in order.
#[derive(Default)]
pub struct ActionLog {
    actions: Vec<(ProcessAction, Range<usize>, i64)>,
    bytes: Vec<u8>,
}

impl ActionLog {
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (ProcessAction, &[u8], i64)> {
        self.actions.iter().map(|(action, range, number)| (*action, &self.bytes[range.clone()], *number))
    }

    #[inline]
    pub(super) fn push(&mut self, action: ProcessAction, bytes: &[u8], number: i64) -> Result<(), String> {
        if self.used_bytes() + bytes.len() > ACTIONS_BYTES_MAX {
            return Err(format!("the rows and timers of one callback exceed {} MiB", ACTIONS_BYTES_MAX >> 20));
        }

        self.actions.push((action, self.bytes.len()..self.bytes.len() + bytes.len(), number));
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    pub(super) fn clear(&mut self) {
        if self.used_bytes() > RETAINED_BYTES_MAX {
            *self = ActionLog::default();
        }
        self.actions.clear();
        self.bytes.clear();
    }

    #[inline]
    fn used_bytes(&self) -> usize {
        size_of_val(self.actions.as_slice()) + self.bytes.len()
    }
}
