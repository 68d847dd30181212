//! The channels of an input gate that have queued frames, so that reading a frame does not visit the empty ones.

const WORD_BITS: usize = usize::BITS as usize;

/// One bit for each channel.
pub(super) struct ReadyChannels {
    words: Vec<usize>,
    /// The channel at which the next search starts.
    next: usize,
}

impl ReadyChannels {
    pub fn new(channels: usize) -> ReadyChannels {
        ReadyChannels { words: vec![0; channels.div_ceil(WORD_BITS)], next: 0 }
    }

    pub fn insert(&mut self, channel: usize) {
        self.words[channel / WORD_BITS] |= 1 << (channel % WORD_BITS);
    }

    pub fn remove(&mut self, channel: usize) {
        self.words[channel / WORD_BITS] &= !(1 << (channel % WORD_BITS));
    }

    pub fn clear(&mut self) {
        self.words.fill(0);
    }

    /// Chooses a ready channel that is not blocked, round-robin.
    pub fn choose_next(&mut self, is_blocked: &dyn Fn(usize) -> bool) -> Option<usize> {
        for (mut channel, end) in [(self.next, self.words.len() * WORD_BITS), (0, self.next)] {
            while channel < end {
                let bits = self.words[channel / WORD_BITS] >> (channel % WORD_BITS);
                if bits & 1 == 1 && !is_blocked(channel) {
                    self.next = channel + 1;
                    return Some(channel);
                }
                channel += ((bits & !1).trailing_zeros() as usize).min(WORD_BITS - channel % WORD_BITS);
            }
        }
        None
    }
}
