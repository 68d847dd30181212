//! Makes a task with bounded inputs wait for a first frame from every channel, so that which rows are late does not
//! depend on timing.
//!
//! A frame is any stream element. A channel that has sent its first one is blocked until all the others have too.
//! A barrier counts as well, because its alignment must read the other channels. So after a checkpoint that precedes
//! the end of an empty channel, that channel can hold back the watermark, and fewer rows may be late.

use crate::frame::{END_OF_TIME, StreamElement};

/// Tracks the input channels that have not sent a frame yet.
pub(super) struct FirstFrameTracker {
    /// For each channel, whether its first frame is still missing; empty once all have sent one.
    awaited_channels: Vec<bool>,
    /// Whether any input channel began with something other than `End`, so that rows may follow.
    expects_rows: bool,
}

impl FirstFrameTracker {
    pub fn new(channels: usize) -> FirstFrameTracker {
        FirstFrameTracker { awaited_channels: vec![true; channels], expects_rows: false }
    }

    /// Records that a channel has sent a frame. Returns true if all channels have now done so and downstream tasks must
    /// be notified that rows will follow.
    pub fn record_frame(&mut self, channel: usize, frame: &StreamElement) -> bool {
        if self.awaited_channels.get(channel) != Some(&true) {
            return false;
        }

        self.awaited_channels[channel] = false;
        self.expects_rows |= !matches!(frame, StreamElement::Watermark(END_OF_TIME) | StreamElement::End);
        if self.awaited_channels.contains(&true) {
            return false;
        }

        self.awaited_channels.clear();
        self.expects_rows
    }

    /// Whether the task must not read from this channel yet.
    pub fn is_channel_blocked(&self, channel: usize) -> bool {
        self.awaited_channels.get(channel) == Some(&false)
    }
}
