//! A set of key groups, one bit each.

/// A set of key groups, stored as a bit set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyGroupSet {
    words: Vec<u64>,
}

impl KeyGroupSet {
    /// Builds a set from the output of [`KeyGroupSet::words`], keeping only the key groups in `range`.
    pub fn from_words(words: &[u64], range: std::ops::Range<u16>) -> KeyGroupSet {
        let mut set = KeyGroupSet::default();
        let unfiltered = KeyGroupSet { words: words.to_vec() };
        unfiltered.iter().filter(|group| range.contains(group)).for_each(|group| set.insert(group));
        set
    }

    /// The bit set as words of 64 key groups, lowest bit first. The last word is not 0.
    pub fn words(&self) -> &[u64] {
        &self.words
    }

    pub fn insert(&mut self, group: u16) {
        let word_index = usize::from(group / 64);
        if self.words.len() <= word_index {
            self.words.resize(word_index + 1, 0);
        }
        self.words[word_index] |= 1 << (group % 64);
    }

    pub fn contains(&self, group: u16) -> bool {
        self.words.get(usize::from(group / 64)).is_some_and(|word| word >> (group % 64) & 1 != 0)
    }

    pub fn extend(&mut self, other: &KeyGroupSet) {
        other.iter().for_each(|group| self.insert(group));
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Removes and returns an arbitrary key group.
    pub fn pop(&mut self) -> Option<u16> {
        let word = self.words.last_mut()?;
        let bit = word.trailing_zeros();
        // Clear the lowest set bit.
        *word &= *word - 1;
        let group = (self.words.len() - 1) as u16 * 64 + bit as u16;

        while self.words.last() == Some(&0) {
            self.words.pop();
        }
        Some(group)
    }

    pub fn clear(&mut self) {
        self.words.clear();
    }

    /// Iterates over the key groups in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.words.iter().zip(0u16..).flat_map(|(&word, word_index)| {
            let set_bits = (0..64u16).filter(move |bit| word >> bit & 1 != 0);
            set_bits.map(move |bit| word_index * 64 + bit)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_keeps_its_members_and_round_trips_through_words() {
        let mut set = KeyGroupSet::default();
        assert!(set.is_empty());
        for group in [3, 700, 64, 63, 3, 65_535] {
            set.insert(group);
        }
        assert_eq!(set.iter().collect::<Vec<_>>(), [3, 63, 64, 700, 65_535]);
        assert_eq!(KeyGroupSet::from_words(set.words(), 0..u16::MAX).iter().collect::<Vec<_>>(), [3, 63, 64, 700]);
        let mut part = KeyGroupSet::from_words(set.words(), 64..701);
        assert_eq!(part.iter().collect::<Vec<_>>(), [64, 700]);
        part.extend(&set);
        assert_eq!(part, set);
        let mut popped: Vec<u16> = std::iter::from_fn(|| set.pop()).collect();
        popped.sort_unstable();
        assert_eq!((popped, set.is_empty()), (vec![3, 63, 64, 700, 65_535], true));
    }
}
