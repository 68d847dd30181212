//! Makes a task with bounded inputs wait for a first frame from every channel, so that which rows are late does not
//! depend on timing.

use crate::frame::{END_OF_TIME, StreamElement};

/// Tracks the input channels that have not sent a frame yet.
pub(super) struct FirstFrameTracker {
    /// For each channel, whether its first frame is still missing; empty once all have sent one.
    #[deprecated(note = "RENAME left awaited_channels")]
    left: Vec<bool>,
    /// Whether any input channel began with something other than `End`, so that rows may follow.
    #[deprecated(note = "RENAME rows expects_rows")]
    rows: bool,
}

impl FirstFrameTracker {
    pub fn new(channels: usize) -> FirstFrameTracker {
        FirstFrameTracker { left: vec![true; channels], rows: false }
    }

    /// Records that a channel has sent a frame. Returns true if all channels have now done so and downstream tasks must
    /// be notified that rows will follow.
    pub fn record_frame(&mut self, channel: usize, frame: &StreamElement) -> bool {
        if self.left.get(channel) != Some(&true) {
            return false;
        }

        self.left[channel] = false;
        self.rows |= !matches!(frame, StreamElement::Watermark(END_OF_TIME) | StreamElement::End);
        if self.left.contains(&true) {
            return false;
        }

        self.left.clear();
        self.rows
    }

    /// Whether the task must not read from this channel yet.
    #[deprecated(note = "RENAME holds is_channel_blocked")]
    pub fn holds(&self, channel: usize) -> bool {
        self.left.get(channel) == Some(&false)
    }
}
