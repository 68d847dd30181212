//! Barrier alignment of one task: which channels may be read, and when the task snapshots.
//!
//! After a channel has delivered barrier E it is not read again until every live
//! channel has. A channel that ended counts as aligned. This is a pure state machine, driven by the task.

use ef_proto::ids::Epoch;

/// The action that a task takes after barrier alignment has processed a barrier or the end of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlignmentStep {
    /// Keep reading the channels that are not blocked.
    Continue,
    /// All live channels have delivered this barrier: snapshot, forward the barrier, then unblock all channels.
    Snapshot(Epoch),
    /// The barrier is older than one already seen (its checkpoint was aborted): drop it.
    Stale(Epoch),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// No barrier alignment is in progress.
    Open,
    /// Waiting for the barrier of checkpoint `epoch`. A channel is blocked once it has delivered that barrier.
    /// `awaited` counts the channels that are neither blocked nor ended.
    Aligning { epoch: Epoch, blocked: Vec<bool>, awaited: usize },
}

/// Checkpoint barrier alignment across the input channels of one task.
#[derive(Clone, Debug)]
pub struct BarrierAlignment {
    state: State,
    ended_channels: Vec<bool>,
    live_channels: usize,
    /// The highest checkpoint epoch that was snapshotted or aborted.
    finished_epoch: Epoch,
}

impl BarrierAlignment {
    pub fn new(channels: usize) -> BarrierAlignment {
        BarrierAlignment {
            state: State::Open,
            ended_channels: vec![false; channels],
            live_channels: channels,
            finished_epoch: Epoch(0),
        }
    }

    pub fn is_blocked(&self, channel: usize) -> bool {
        matches!(&self.state, State::Aligning { blocked, .. } if blocked[channel])
    }

    pub fn have_all_channels_ended(&self) -> bool {
        self.live_channels == 0
    }

    /// Handles the arrival of barrier `epoch` on `channel`.
    pub fn on_barrier(&mut self, channel: usize, epoch: Epoch) -> AlignmentStep {
        assert!(!self.is_blocked(channel), "a blocked channel is not read during barrier alignment");
        if epoch <= self.finished_epoch {
            return AlignmentStep::Stale(epoch);
        }

        let arrived = usize::from(!self.ended_channels[channel]);
        match &mut self.state {
            State::Aligning { epoch: current, .. } if epoch < *current => return AlignmentStep::Stale(epoch),
            State::Aligning { epoch: current, blocked, awaited } if epoch == *current => {
                blocked[channel] = true;
                *awaited -= arrived;
            }
            // A newer barrier supersedes the current alignment: the older checkpoint was aborted, or its barrier would
            // have arrived first on this channel.
            State::Open | State::Aligning { .. } => {
                let mut blocked = vec![false; self.ended_channels.len()];
                blocked[channel] = true;
                self.state = State::Aligning { epoch, blocked, awaited: self.live_channels - arrived };
            }
        }
        self.finish_if_aligned()
    }

    /// Handles the end of an input channel.
    pub fn on_channel_end(&mut self, channel: usize) -> AlignmentStep {
        if !std::mem::replace(&mut self.ended_channels[channel], true) {
            self.live_channels -= 1;
            if let State::Aligning { blocked, awaited, .. } = &mut self.state {
                *awaited -= usize::from(!blocked[channel]);
            }
        }
        self.finish_if_aligned()
    }

    /// The coordinator aborted `epoch`: unblocks the channels and treats its barriers as stale.
    pub fn on_abort(&mut self, epoch: Epoch) {
        self.finished_epoch = self.finished_epoch.max(epoch);
        if matches!(&self.state, State::Aligning { epoch: current, .. } if *current <= epoch) {
            self.state = State::Open;
        }
    }

    fn finish_if_aligned(&mut self) -> AlignmentStep {
        let State::Aligning { epoch, awaited: 0, .. } = self.state else { return AlignmentStep::Continue };

        self.finished_epoch = epoch;
        self.state = State::Open;
        AlignmentStep::Snapshot(epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const E: fn(u64) -> Epoch = Epoch;

    #[test]
    fn snapshot_comes_with_the_last_live_channels_barrier() {
        let mut a = BarrierAlignment::new(3);
        assert_eq!(a.on_barrier(1, E(5)), AlignmentStep::Continue);
        assert!(a.is_blocked(1) && !a.is_blocked(0));
        assert_eq!(a.on_channel_end(0), AlignmentStep::Continue);
        assert_eq!(a.on_barrier(2, E(5)), AlignmentStep::Snapshot(E(5)));
        assert!(!a.is_blocked(1));
    }

    #[test]
    fn end_of_the_last_missing_channel_completes_the_alignment() {
        let mut a = BarrierAlignment::new(2);
        assert_eq!(a.on_barrier(0, E(1)), AlignmentStep::Continue);
        assert_eq!(a.on_channel_end(1), AlignmentStep::Snapshot(E(1)));
    }

    #[test]
    fn newer_barrier_overtakes_and_the_older_one_is_stale() {
        let mut a = BarrierAlignment::new(2);
        assert_eq!(a.on_barrier(0, E(1)), AlignmentStep::Continue);
        assert_eq!(a.on_barrier(1, E(2)), AlignmentStep::Continue);
        assert!(!a.is_blocked(0) && a.is_blocked(1));
        assert_eq!(a.on_barrier(0, E(2)), AlignmentStep::Snapshot(E(2)));
        assert_eq!(a.on_barrier(0, E(1)), AlignmentStep::Stale(E(1)));
    }

    #[test]
    fn abort_unblocks_and_late_barriers_of_it_are_stale() {
        let mut a = BarrierAlignment::new(2);
        assert_eq!(a.on_barrier(0, E(3)), AlignmentStep::Continue);
        a.on_abort(E(3));
        assert!(!a.is_blocked(0));
        assert_eq!(a.on_barrier(1, E(3)), AlignmentStep::Stale(E(3)));
        assert_eq!(a.on_barrier(1, E(4)), AlignmentStep::Continue);
    }
}
