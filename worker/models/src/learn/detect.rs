//! ADWIN and Page-Hinkley, which detect a change in the mean of a numeric stream. Both reset after a change and use the
//! defaults of the Python library River.

/// ADWIN checks for a change once per this many values.
const CLOCK: u64 = 32;
/// ADWIN summarizes its window in buckets of 1, 2, 4, … values. This is the maximum number of buckets of any one size.
const BUCKETS_MAX: usize = 5;
/// When ADWIN splits its window to compare the older and the newer part, each part must have at least this many values.
const SIDE_MIN: f64 = 5.0;

/// Page-Hinkley: the minimum number of values before a change is reported, and the forgetting factor of the sums.
const VALUES_MIN: f64 = 30.0;
const FADING: f64 = 0.9999;

/// The ADWIN change detector (Bifet and Gavaldà). It keeps the window since the last change as buckets whose sizes are
/// powers of two, and reports a change if the means on both sides of a bucket boundary differ significantly.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AdwinDetector {
    #[prost(uint64, tag = "1")]
    values: u64,
    #[prost(double, tag = "2")]
    sum: f64,
    /// The sum of the squared differences between the window's values and their mean.
    #[prost(double, tag = "3")]
    squares: f64,
    /// The sum of the values in each bucket of ADWIN's window, oldest bucket first.
    #[prost(double, repeated, tag = "4")]
    buckets: Vec<f64>,
    /// The number of ADWIN's buckets that hold 1, 2, 4, … values.
    #[prost(uint32, repeated, tag = "5")]
    sizes: Vec<u32>,
}

impl AdwinDetector {
    pub const DELTA: f64 = 0.002;

    /// Adds a value and returns true if a change is detected.
    pub fn update(&mut self, value: f64, delta: f64) -> bool {
        let before = self.values as f64;
        if self.values > 0 {
            self.squares += before * (value - self.sum / before).powi(2) / (before + 1.0);
        }

        (self.values, self.sum) = (self.values + 1, self.sum + value);
        self.buckets.push(value);
        let mut end = self.buckets.len();
        for size in 0.. {
            if self.sizes.len() == size {
                self.sizes.push(0);
            }
            self.sizes[size] += 1;
            if self.sizes[size] as usize <= BUCKETS_MAX {
                break;
            }
            // Merge the two oldest buckets of this size into one, which becomes the newest bucket of twice the size.
            let oldest = end - (BUCKETS_MAX + 1);
            self.buckets[oldest] += self.buckets.remove(oldest + 1);
            self.sizes[size] -= 2;
            end = oldest + 1;
        }

        let has_changed = self.values.is_multiple_of(CLOCK) && self.has_cut(delta);
        if has_changed {
            *self = AdwinDetector::default();
        }
        has_changed
    }

    fn has_cut(&self, delta: f64) -> bool {
        let values = self.values as f64;
        let variance = self.squares / values;
        let confidence = (2.0 * values.ln() / delta).ln();
        let sizes = self.sizes.iter().enumerate().rev();
        let sizes = sizes.flat_map(|(size, count)| std::iter::repeat_n((1u64 << size) as f64, *count as usize));
        let mut old = 0.0;
        let mut old_sum = 0.0;
        sizes.zip(&self.buckets).any(|(size, sum)| {
            (old, old_sum) = (old + size, old_sum + sum);
            let new = values - old;
            let spread = 1.0 / (old - SIDE_MIN + 1.0) + 1.0 / (new - SIDE_MIN + 1.0);
            let bound = (2.0 * spread * variance * confidence).sqrt() + 2.0 / 3.0 * confidence * spread;
            old.min(new) >= SIDE_MIN && (old_sum / old - (self.sum - old_sum) / new).abs() > bound
        })
    }

    pub fn heap_bytes(&self) -> usize {
        8 * self.buckets.capacity() + 4 * self.sizes.capacity()
    }
}

/// The two-sided Page-Hinkley test: compares cumulative deviations from the running mean with their extremes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PageHinkley {
    #[prost(double, tag = "1")]
    values: f64,
    #[prost(double, tag = "2")]
    mean: f64,
    #[prost(double, tag = "3")]
    rise: f64,
    #[prost(double, tag = "4")]
    rise_least: f64,
    #[prost(double, tag = "5")]
    fall: f64,
    #[prost(double, tag = "6")]
    fall_most: f64,
}

impl PageHinkley {
    /// Adds a value and returns true if a change is detected.
    pub fn update(&mut self, value: f64, delta: f64, threshold: f64) -> bool {
        self.values += 1.0;
        self.mean += (value - self.mean) / self.values;
        self.rise = FADING * self.rise + (value - self.mean) - delta;
        self.fall = FADING * self.fall + (value - self.mean) + delta;

        // The running minimum and maximum may start at 0: after the first value the cumulative sums are `-delta` and
        // `delta`, which replace it.
        (self.rise_least, self.fall_most) = (self.rise_least.min(self.rise), self.fall_most.max(self.fall));
        let has_changed =
            self.values >= VALUES_MIN && (self.rise - self.rise_least).max(self.fall_most - self.fall) > threshold;
        if has_changed {
            *self = PageHinkley::default();
        }
        has_changed
    }
}
