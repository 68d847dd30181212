//! Random numbers that depend only on a seed, so that a replay makes the same choices.

/// The generator SplitMix64.
pub struct SeededRandom(pub u64);

impl SeededRandom {
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ bits >> 31
    }

    /// A number from 0 to less than 1.
    pub fn fraction(&mut self) -> f64 {
        (self.bits() >> 11) as f64 / (1u64 << 53) as f64
    }

    pub fn below(&mut self, bound: usize) -> usize {
        (self.bits() % bound as u64) as usize
    }

    /// Moves a random one of the items from position `at` on to that position, and returns it.
    pub fn draw(&mut self, items: &mut [usize], at: usize) -> usize {
        items.swap(at, at + self.below(items.len() - at));
        items[at]
    }
}
