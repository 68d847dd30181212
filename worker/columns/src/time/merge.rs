//! Merges watermarks: a task's watermark is the minimum over its active channels, and never decreases.
//!
//! An idle channel does not hold back the others; when all are idle, the task is idle too. Nothing will advance the
//! slower channels then, so event time first advances to the maximum of their watermarks, as in Flink, and windows that
//! the faster ones have completed fire. A channel that becomes active again with an older watermark does not lower the
//! result: its rows are late.
//!
//! Channels that come from the same sources become idle and active together, but not at the same instant. So an idle channel
//! still holds back those whose sources all feed it too. Otherwise the first to resume would make the others' rows late.
//! Channels that each have a part of those sources do that together, while all of them are idle.
//!
//! A channel at `END_OF_TIME` has no more rows and counts as closed, so that it cannot end event time for an idle one.
//! Event time ends when all open channels, including idle ones, have reached it.
//!
//! A watermark guarantees that no older row follows, but rows with exactly its time may. Operators that would wait for
//! those are notified when event time has settled: no channel at the merged watermark has anything more to read for
//! now.

use crate::frame::END_OF_TIME;
use std::ops::Range;

/// The watermark and status of one input channel of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Channel {
    watermark: i64,
    idle: bool,
    closed: bool,
    /// The channel's sources have nothing more to read for now. Reset by its next row.
    settled: bool,
}

/// A change of a task's watermark (the minimum over its input channels) or of its idle status, to be sent downstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatermarkChange {
    None,
    /// The watermark advanced. The value `i64::MIN` means that the task is active again, but has no watermark yet.
    Advanced(i64),
    /// The task is idle from now on, after first advancing the watermark to this value, if any.
    Idle(Option<i64>),
}

/// The channels from all subtasks of an operator, each of which follows only a part of the operator's sources.
#[derive(Clone, Debug)]
pub struct ChannelGroup {
    pub members: Range<usize>,
    /// The other channels whose sources all feed the group too.
    pub leaders: Vec<usize>,
}

/// A merger of the watermarks of a task's input channels into one, their minimum. Channels can be added at any time.
#[derive(Clone, Debug, Default)]
pub struct WatermarkMerger {
    channels: Vec<Channel>,
    /// A binary tree whose leaves are the watermarks of the active channels. Node `i` is the minimum of nodes `2i` and
    /// `2i + 1`, so that a source with thousands of partitions does not scan them for each batch.
    least: Vec<i64>,
    idle_channels: usize,
    current: Option<i64>,
    /// The maximum watermark of any channel, excluding `END_OF_TIME`.
    greatest: Option<i64>,
    idle: bool,
    /// The last watermark that was reported downstream as settled, meaning that the sources had nothing more to read.
    settled: Option<i64>,
    /// For each channel, the channels whose sources all feed it too. Empty if the channels are independent.
    leaders: Vec<Vec<usize>>,
    groups: Vec<ChannelGroup>,
}

impl WatermarkMerger {
    pub fn new(channels: usize) -> WatermarkMerger {
        let mut merge = WatermarkMerger::default();
        (0..channels).for_each(|i| merge.open_channel(i));
        merge
    }

    /// Declares, for each channel, the channels whose sources all feed it too.
    pub fn set_leaders(&mut self, leaders: Vec<Vec<usize>>) {
        self.leaders = if leaders.iter().all(Vec::is_empty) { Vec::new() } else { leaders };
    }

    pub fn set_groups(&mut self, groups: Vec<ChannelGroup>) {
        self.groups = groups;
    }

    /// The watermark that a group has reached, if all of its unfinished channels are idle.
    fn find_idle_watermark(&self, group: &ChannelGroup) -> Option<i64> {
        let mut unfinished =
            self.channels[group.members.clone()].iter().filter(|member| member.watermark != END_OF_TIME);
        unfinished.try_fold(None, |greatest, member| member.idle.then_some(Some(member.watermark).max(greatest)))?
    }

    /// The lowest watermark of the idle channels that follow one for which `is_leader` holds.
    fn min_idle_follower_watermark(&self, is_leader: &dyn Fn(usize) -> bool) -> i64 {
        let followers = self
            .channels
            .iter()
            .zip(&self.leaders)
            .filter(|(channel, leaders)| channel.idle && leaders.iter().any(|leader| is_leader(*leader)));
        let groups = self.groups.iter().filter_map(|group| {
            self.find_idle_watermark(group).filter(|_| group.leaders.iter().any(|leader| is_leader(*leader)))
        });

        followers.map(|(channel, _)| channel.watermark).chain(groups).min().unwrap_or(END_OF_TIME)
    }

    /// The lowest watermark of the idle channels that are about to resume.
    fn min_resuming_watermark(&self) -> i64 {
        if self.idle_channels == 0 {
            return END_OF_TIME;
        }
        self.min_idle_follower_watermark(&|leader| {
            !self.channels[leader].idle && self.channels[leader].watermark != END_OF_TIME
        })
    }

    /// Opens a channel, which holds back the merged watermark until it sends a watermark or becomes idle. Channels may be opened
    /// in any order. An idle task stays idle until a channel advances.
    pub fn open_channel(&mut self, channel: usize) {
        if self.channels.len() <= channel {
            let closed = Channel { watermark: i64::MIN, idle: false, closed: true, settled: false };
            self.channels.resize(channel + 1, closed);
        }
        self.idle_channels -= usize::from(self.channels[channel].idle);
        self.channels[channel] = Channel { watermark: i64::MIN, idle: false, closed: false, settled: false };
        self.update_minimum_tree(channel);
    }

    /// Opens a channel whose watermark is already known. The merged watermark is updated when a channel next advances.
    pub fn open_channel_at(&mut self, channel: usize, watermark: i64) {
        self.open_channel(channel);
        self.channels[channel].watermark = watermark;
        self.update_minimum_tree(channel);
    }

    /// The merged watermark, once there is one.
    pub fn merged_watermark(&self) -> Option<i64> {
        self.current
    }

    /// The greatest watermark that any channel has had, excluding `END_OF_TIME`.
    pub fn greatest_watermark(&self) -> Option<i64> {
        self.greatest
    }

    /// The fastest channel's watermark, excluding `END_OF_TIME`, if it is ahead of the merged watermark.
    pub fn leading_watermark(&self) -> Option<i64> {
        self.greatest.filter(|greatest| *greatest > self.current.unwrap_or(i64::MIN))
    }

    pub fn advance_channel(&mut self, channel: usize, watermark: i64) -> WatermarkChange {
        self.greatest = self.greatest.max(Some(watermark).filter(|watermark| *watermark != END_OF_TIME));
        let c = &mut self.channels[channel];
        c.settled &= watermark <= c.watermark;
        c.watermark = c.watermark.max(watermark);
        self.idle_channels -= usize::from(std::mem::take(&mut c.idle));

        let was_idle = std::mem::replace(&mut self.idle, false);
        match self.recompute_watermark(channel) {
            // Notify downstream that the task is active again, even if its watermark is unchanged or does not exist yet.
            WatermarkChange::None if was_idle => {
                self.settled = None;
                WatermarkChange::Advanced(self.current.unwrap_or(i64::MIN))
            }
            // A channel ended while the task was idle, and the remaining channels are still idle, so there is nothing
            // to send downstream.
            WatermarkChange::Idle(None) if was_idle => WatermarkChange::None,
            change => change,
        }
    }

    /// Advances the input channel's watermark, and records that its sources have nothing more to read for now.
    pub fn mark_channel_settled(&mut self, channel: usize, watermark: i64) -> WatermarkChange {
        let change = self.advance_channel(channel, watermark);
        self.channels[channel].settled = true;
        change
    }

    /// Records that the input channel has delivered rows, so that its sources no longer count as having nothing more to read.
    pub fn record_rows(&mut self, channel: usize) {
        self.channels[channel].settled = false;
        self.settled = None;
    }

    /// Returns the merged watermark if no input channel at that watermark has anything more to read for now. `None` if
    /// that was already reported downstream, or is implied because the task is idle.
    pub fn take_settled_watermark(&mut self) -> Option<i64> {
        let current = self.current.filter(|at| !self.idle && *at != END_OF_TIME && self.settled != Some(*at))?;
        let waits = |c: &Channel| !c.closed && !c.idle && !c.settled && c.watermark <= current;
        // The slowest channel usually decides, which saves the scan.
        if self.find_slowest_channel().is_some_and(waits)
            || self.channels.iter().any(waits)
            || self.min_resuming_watermark() <= current
        {
            return None;
        }
        self.settled = Some(current);
        self.settled
    }

    fn find_slowest_channel(&self) -> Option<&Channel> {
        let first_leaf = self.least.len() / 2;
        let mut node = 1;
        while node < first_leaf {
            node = 2 * node + usize::from(self.least[2 * node] != self.least[node]);
        }
        self.channels.get(node - first_leaf)
    }

    pub fn mark_channel_idle(&mut self, channel: usize) -> WatermarkChange {
        self.idle_channels += usize::from(!std::mem::replace(&mut self.channels[channel].idle, true));
        self.recompute_watermark(channel)
    }

    /// Closes a channel, which then holds nothing back. Closing the last one does not end event time: an unbounded
    /// source may open another.
    pub fn close_channel(&mut self, channel: usize) -> WatermarkChange {
        self.channels[channel].closed = true;
        self.recompute_watermark(channel)
    }

    /// Marks the task idle until a channel advances. Used if no channel has been active for long enough, or if
    /// downstream operators should not wait for this task.
    pub fn mark_task_idle(&mut self) -> WatermarkChange {
        if std::mem::replace(&mut self.idle, true) { WatermarkChange::None } else { WatermarkChange::Idle(None) }
    }

    fn update_minimum_tree(&mut self, channel: usize) {
        let mut changed = channel..channel + 1;
        if self.least.len() < 2 * self.channels.len() {
            self.least = vec![END_OF_TIME; 2 * self.channels.len().next_power_of_two()];
            changed = 0..self.channels.len();
        }

        for channel in changed {
            let Channel { watermark, idle, closed, .. } = self.channels[channel];
            let mut node = self.least.len() / 2 + channel;
            self.least[node] = if idle || closed { END_OF_TIME } else { watermark };
            while node > 1 {
                self.least[node / 2] = self.least[node].min(self.least[node ^ 1]);
                node /= 2;
            }
        }
    }

    /// Computes the merged watermark after this channel has changed.
    fn recompute_watermark(&mut self, channel: usize) -> WatermarkChange {
        self.update_minimum_tree(channel);
        if self.least[1] != END_OF_TIME {
            return match self.raise_watermark(self.least[1].min(self.min_resuming_watermark())) {
                // Report the new watermark as part of the idle status, because a plain advance would mark the task as
                // active downstream.
                WatermarkChange::Advanced(watermark) if self.idle => WatermarkChange::Idle(Some(watermark)),
                change => change,
            };
        }

        let open = || self.channels.iter().filter(|c| !c.closed);
        let unfinished = self.channels.iter().enumerate().filter(|(_, c)| !c.closed && c.watermark != END_OF_TIME);
        match unfinished
            .map(|(index, c)| c.watermark.min(self.min_idle_follower_watermark(&|leader| leader == index)))
            .max()
        {
            Some(most) => match (self.raise_watermark(most), self.mark_task_idle()) {
                (WatermarkChange::Advanced(watermark), _) => WatermarkChange::Idle(Some(watermark)),
                (_, rest) => rest,
            },
            None if open().next().is_some() => self.raise_watermark(END_OF_TIME),
            None => WatermarkChange::None,
        }
    }

    /// Raises the merged watermark, whatever the channels have reached.
    pub fn raise_watermark(&mut self, watermark: i64) -> WatermarkChange {
        if watermark <= self.current.unwrap_or(i64::MIN) {
            return WatermarkChange::None;
        }
        self.current = Some(watermark);
        WatermarkChange::Advanced(watermark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_is_the_minimum_of_active_channels_and_never_decreases() {
        let mut m = WatermarkMerger::new(2);
        assert_eq!(m.advance_channel(0, 10), WatermarkChange::None);
        assert_eq!(m.advance_channel(1, 5), WatermarkChange::Advanced(5));
        assert_eq!(m.mark_channel_idle(1), WatermarkChange::Advanced(10));
        assert_eq!(m.advance_channel(1, 7), WatermarkChange::None);
        assert_eq!(m.merged_watermark(), Some(10));
        assert_eq!(m.advance_channel(1, 20), WatermarkChange::None);
        assert_eq!(m.advance_channel(0, 15), WatermarkChange::Advanced(15));
    }

    #[test]
    fn idle_group_holds_its_leader_back_until_a_member_resumes() {
        let mut merger = WatermarkMerger::new(3);
        merger.set_groups(vec![ChannelGroup { members: 0..2, leaders: vec![2] }]);
        merger.advance_channel(0, 10);
        merger.advance_channel(2, 10);
        (0..3).for_each(|channel| _ = merger.mark_channel_idle(channel));

        assert_eq!(merger.advance_channel(2, 50), WatermarkChange::Advanced(10));
        assert_eq!(merger.advance_channel(0, 50), WatermarkChange::Advanced(50));
    }

    #[test]
    fn watermark_waits_for_channels_that_open_one_after_another() {
        let mut m = WatermarkMerger::default();
        m.open_channel_at(0, 100);
        m.open_channel_at(1, 5);
        assert_eq!(m.merged_watermark(), None);
        assert_eq!(m.advance_channel(0, 101), WatermarkChange::Advanced(5));
    }

    #[test]
    fn event_time_settles_when_no_channel_at_the_watermark_has_more_to_read() {
        let mut m = WatermarkMerger::new(2);
        m.advance_channel(0, 10);
        assert_eq!((m.advance_channel(1, 5), m.take_settled_watermark()), (WatermarkChange::Advanced(5), None));
        assert_eq!(
            (m.mark_channel_settled(0, 10), m.take_settled_watermark()),
            (WatermarkChange::None, None),
            "the other one stands at 5"
        );
        assert_eq!((m.mark_channel_settled(1, 5), m.take_settled_watermark()), (WatermarkChange::None, Some(5)));
        assert_eq!(m.take_settled_watermark(), None, "it is said once");
        m.record_rows(1);
        assert_eq!(m.take_settled_watermark(), None);
        assert_eq!(
            (m.mark_channel_settled(1, 5), m.take_settled_watermark()),
            (WatermarkChange::None, Some(5)),
            "there were rows since"
        );
        // The second input channel advances, while the first is still marked as having nothing more to read.
        assert_eq!((m.advance_channel(1, 20), m.take_settled_watermark()), (WatermarkChange::Advanced(10), Some(10)));
        assert_eq!((m.advance_channel(0, 15), m.take_settled_watermark()), (WatermarkChange::Advanced(15), None));
        m.mark_channel_idle(0);
        assert_eq!((m.merged_watermark(), m.take_settled_watermark()), (Some(20), None));
        assert_eq!(
            (m.mark_channel_idle(1), m.take_settled_watermark()),
            (WatermarkChange::Idle(None), None),
            "that says as much"
        );
    }

    #[test]
    fn idleness_is_reported_once() {
        let mut m = WatermarkMerger::new(2);
        assert_eq!(m.mark_channel_idle(0), WatermarkChange::None);
        assert_eq!(m.mark_channel_idle(1), WatermarkChange::Idle(None));
        assert_eq!(m.mark_channel_idle(1), WatermarkChange::None);
        assert_eq!(m.advance_channel(0, 3), WatermarkChange::Advanced(3));
    }

    #[test]
    fn watermark_is_reported_again_after_idleness() {
        let mut m = WatermarkMerger::new(1);
        assert_eq!(m.advance_channel(0, 7), WatermarkChange::Advanced(7));
        assert_eq!(m.mark_channel_idle(0), WatermarkChange::Idle(None));
        assert_eq!(m.advance_channel(0, 5), WatermarkChange::Advanced(7));
        assert_eq!(m.advance_channel(0, 6), WatermarkChange::None);
    }

    #[test]
    fn watermark_advances_to_the_maximum_when_all_channels_are_idle() {
        let mut m = WatermarkMerger::new(2);
        m.advance_channel(0, 100);
        assert_eq!(m.advance_channel(1, 11), WatermarkChange::Advanced(11));
        assert_eq!(m.mark_channel_idle(0), WatermarkChange::None, "the other one is behind and active");
        assert_eq!(m.mark_channel_idle(1), WatermarkChange::Idle(Some(100)));
        assert_eq!(m.merged_watermark(), Some(100));
        assert_eq!(m.mark_channel_idle(0), WatermarkChange::None);
        assert_eq!(m.advance_channel(1, 50), WatermarkChange::Advanced(100));
    }

    #[test]
    fn an_ended_channel_does_not_end_the_time_of_an_idle_one() {
        let mut m = WatermarkMerger::new(2);
        m.advance_channel(0, 10);
        assert_eq!(m.advance_channel(1, 12), WatermarkChange::Advanced(10));
        m.mark_channel_idle(1);
        assert_eq!(m.advance_channel(0, END_OF_TIME), WatermarkChange::Idle(Some(12)), "only an idle one is left");
        assert_eq!(m.close_channel(0), WatermarkChange::None);
        assert_eq!(m.advance_channel(1, 20), WatermarkChange::Advanced(20), "its rows are on time");
        assert_eq!(m.advance_channel(1, END_OF_TIME), WatermarkChange::Advanced(END_OF_TIME));
    }

    #[test]
    fn time_ends_when_all_open_channels_have_ended() {
        let mut m = WatermarkMerger::new(3);
        m.close_channel(2);
        m.advance_channel(0, END_OF_TIME);
        assert_eq!(m.advance_channel(1, 5), WatermarkChange::Advanced(5), "an ended channel counts as closed");
        m.mark_channel_idle(1);
        assert_eq!(m.advance_channel(1, END_OF_TIME), WatermarkChange::Advanced(END_OF_TIME));
    }

    #[test]
    fn channel_that_ends_while_all_are_idle_keeps_the_task_idle() {
        let mut m = WatermarkMerger::new(2);
        m.mark_channel_idle(0);
        assert_eq!(m.mark_channel_idle(1), WatermarkChange::Idle(None));
        assert_eq!(m.advance_channel(0, END_OF_TIME), WatermarkChange::None);
        assert_eq!(m.advance_channel(1, 3), WatermarkChange::Advanced(3));
    }

    #[test]
    fn task_without_channels_is_idle_until_one_advances() {
        let mut m = WatermarkMerger::new(1);
        m.advance_channel(0, 7);
        assert_eq!(m.close_channel(0), WatermarkChange::None);
        assert_eq!(m.mark_task_idle(), WatermarkChange::Idle(None));
        assert_eq!(m.mark_task_idle(), WatermarkChange::None);
        m.open_channel(1);
        assert_eq!(m.advance_channel(1, 3), WatermarkChange::Advanced(7));
        assert_eq!(m.mark_task_idle(), WatermarkChange::Idle(None));
    }

    #[test]
    fn channel_that_wakes_without_a_watermark_holds_back_downstream() {
        let (mut rests, mut below) = (WatermarkMerger::default(), WatermarkMerger::new(2));
        assert_eq!(rests.mark_task_idle(), WatermarkChange::Idle(None));
        below.mark_channel_idle(0);
        assert_eq!(below.advance_channel(1, 5), WatermarkChange::Advanced(5));
        rests.open_channel(0);
        assert_eq!(rests.advance_channel(0, i64::MIN), WatermarkChange::Advanced(i64::MIN), "those below are told");
        assert_eq!(rests.advance_channel(0, i64::MIN), WatermarkChange::None, "once");
        assert_eq!(below.advance_channel(0, i64::MIN), WatermarkChange::None);
        assert_eq!(below.advance_channel(1, 9), WatermarkChange::None, "it may bring older rows");
        assert_eq!(below.advance_channel(0, 7), WatermarkChange::Advanced(7));
    }

    #[test]
    fn idle_task_stays_idle_when_one_of_its_channels_becomes_idle() {
        let mut m = WatermarkMerger::new(2);
        m.advance_channel(0, 10);
        assert_eq!(m.advance_channel(1, 5), WatermarkChange::Advanced(5));
        assert_eq!(m.mark_task_idle(), WatermarkChange::Idle(None));
        assert_eq!(m.mark_channel_idle(1), WatermarkChange::Idle(Some(10)));
        assert_eq!(m.advance_channel(0, 10), WatermarkChange::Advanced(10), "now it does");
    }

    #[test]
    fn closed_channels_hold_nothing_back_and_a_new_one_continues_from_there() {
        let mut m = WatermarkMerger::new(2);
        m.advance_channel(0, 1);
        assert_eq!(m.close_channel(1), WatermarkChange::Advanced(1));
        assert_eq!(m.close_channel(0), WatermarkChange::None);
        m.open_channel(2);
        assert_eq!(m.advance_channel(2, 5), WatermarkChange::Advanced(5));
    }
}
