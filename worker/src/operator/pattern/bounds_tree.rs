//! A k-d tree that finds the points for which a condition holds, by testing it on the bounds of whole subtrees.
//!
//! The tree is built lazily: a leaf may have any size, and is split only when a search cannot decide it. So an insertion
//! is little more than a push while searches end at the root. A subtree that loses its balance becomes a leaf again.

use super::scalar::{ScalarValue, ValueBounds};
use crate::operator::inline_bytes::InlineBytes;
use smallvec::SmallVec;

/// A search tests the points of a leaf one by one if there are at most this many. Lower in tests.
const SCANNED_POINTS_MAX: usize = if cfg!(test) { 2 } else { 8 };

/// An owned [`ScalarValue`] with a total order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coordinate {
    Null,
    NotANumber,
    Int(i64),
    /// The bits of the number, changed so that they compare as the numbers do.
    Float(i64),
    Encoded(InlineBytes),
}

pub type Point = SmallVec<Coordinate, 1>;

/// Inverts all bits but the sign of a negative number. It is its own inverse.
fn flip_negative_bits(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}

impl Coordinate {
    pub fn new(value: ScalarValue<'_>) -> Coordinate {
        match value {
            ScalarValue::Null => Coordinate::Null,
            ScalarValue::Int(number) => Coordinate::Int(number),
            ScalarValue::Float(number) if number.is_nan() => Coordinate::NotANumber,
            ScalarValue::Float(number) => Coordinate::Float(flip_negative_bits(number.to_bits() as i64)),
            ScalarValue::Encoded(bytes) => Coordinate::Encoded(bytes.into()),
        }
    }

    pub fn as_scalar(&self) -> ScalarValue<'_> {
        match self {
            Coordinate::Null => ScalarValue::Null,
            Coordinate::NotANumber => ScalarValue::Float(f64::NAN),
            Coordinate::Int(number) => ScalarValue::Int(*number),
            Coordinate::Float(bits) => ScalarValue::Float(f64::from_bits(flip_negative_bits(*bits) as u64)),
            Coordinate::Encoded(bytes) => ScalarValue::Encoded(bytes),
        }
    }

    /// Describes the values from this one to `high`.
    pub fn bounds_up_to<'a>(&'a self, high: &'a Coordinate) -> ValueBounds<'a> {
        match self {
            _ if self == high => ValueBounds::Exact(self.as_scalar()),
            Coordinate::Null | Coordinate::NotANumber => ValueBounds::Unknown,
            _ => ValueBounds::Between(self.as_scalar(), high.as_scalar()),
        }
    }

    pub fn allocated_bytes(&self) -> usize {
        if let Coordinate::Encoded(bytes) = self { bytes.allocated_bytes() } else { 0 }
    }
}

/// A condition on points.
pub trait PointFilter {
    /// Whether all points within these bounds are selected, or none. None if that is unknown.
    fn selects_within(&self, low: &[Coordinate], high: &[Coordinate]) -> Option<bool>;
    /// The dimension by which to split leaves as long as it varies, because it narrows a search most.
    fn preferred_dimension(&self) -> Option<usize>;
}

/// Points with the same number of dimensions, each with a value.
#[derive(Default)]
pub struct BoundsTree<T> {
    /// The least and the greatest coordinate in each dimension. Meaningless without points.
    low: Point,
    high: Point,
    len: usize,
    /// Empty if the node is split.
    entries: Vec<(Point, T)>,
    split: Option<Box<Split<T>>>,
}

struct Split<T> {
    dimension: usize,
    /// Neither half is empty.
    halves: [BoundsTree<T>; 2],
}

impl<T: Default> BoundsTree<T> {
    fn from_entries(mut entries: Vec<(Point, T)>) -> BoundsTree<T> {
        let mut leaf = BoundsTree::default();
        for (point, _) in &entries {
            leaf.include_point(point);
        }
        entries.shrink_to(entries.len() + entries.len() / 2);
        leaf.entries = entries;
        leaf
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn insert(&mut self, point: Point, value: T) {
        self.include_point(&point);
        let Some(split) = &mut self.split else { return self.entries.push((point, value)) };

        // A point that fits both halves joins the smaller one, so that equal points keep the tree balanced.
        let [lower, upper] = &mut split.halves;
        let coordinate = &point[split.dimension];
        let joins_lower = *coordinate < lower.high[split.dimension]
            || (*coordinate <= upper.low[split.dimension] && lower.len < upper.len);
        let half = if joins_lower { lower } else { upper };
        half.insert(point, value);

        if half.len > self.len - self.len / 4 {
            self.retain(|_| true);
        }
    }

    /// Removes the points whose values fail the test, and turns the tree into one leaf.
    pub fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        let mut entries = Vec::with_capacity(self.len);
        std::mem::take(self).consume_entries(&mut |point, value| {
            if keeps(&value) {
                entries.push((point, value));
            }
        });
        *self = BoundsTree::from_entries(entries);
    }

    /// Removes all points that the filter does not rule out, and appends their values.
    pub fn extract_selected(&mut self, filter: &impl PointFilter, selected: &mut Vec<T>) {
        if self.len > 0 {
            self.extract_from_subtree(filter, 0, selected);
        }
    }

    fn extract_from_subtree(&mut self, filter: &impl PointFilter, depth: usize, selected: &mut Vec<T>) {
        #[cfg(test)]
        super::tests::count_steps(1);
        match filter.selects_within(&self.low, &self.high) {
            Some(false) => return,
            Some(true) => return std::mem::take(self).consume_entries(&mut |_, value| selected.push(value)),
            None if self.entries.len() > SCANNED_POINTS_MAX => self.split_leaf(filter.preferred_dimension(), depth),
            None => {}
        }

        let previous_count = selected.len();
        if let Some(split) = &mut self.split {
            for half in &mut split.halves {
                half.extract_from_subtree(filter, depth + 1, selected);
            }
        } else {
            let removed = self.entries.extract_if(.., |(point, _)| filter.selects_within(point, point) != Some(false));
            selected.extend(removed.map(|(_, value)| value));
        }

        if selected.len() > previous_count {
            self.tighten_bounds();
        }
    }

    /// Splits at the median of a dimension that varies. Without a preferred one, the dimensions take turns.
    fn split_leaf(&mut self, preferred_dimension: Option<usize>, depth: usize) {
        let dimension_count = self.low.len();
        let in_turn = (0..dimension_count).map(|offset| (depth + offset) % dimension_count);
        let mut candidates = preferred_dimension.into_iter().chain(in_turn);
        let Some(dimension) = candidates.find(|dimension| self.low[*dimension] != self.high[*dimension]) else {
            return;
        };

        let mut lower = std::mem::take(&mut self.entries);
        lower.select_nth_unstable_by(self.len / 2, |(a, _), (b, _)| a[dimension].cmp(&b[dimension]));
        let upper = lower.split_off(self.len / 2);
        self.split = Some(Box::new(Split { dimension, halves: [lower, upper].map(BoundsTree::from_entries) }));
    }

    /// Recomputes the length and the bounds after a removal, and drops an empty half.
    fn tighten_bounds(&mut self) {
        match self.split.as_mut().map(|split| &mut split.halves) {
            None => *self = BoundsTree::from_entries(std::mem::take(&mut self.entries)),
            Some([BoundsTree { len: 0, .. }, other] | [other, BoundsTree { len: 0, .. }]) => {
                *self = std::mem::take(other);
            }
            Some([lower, upper]) => {
                self.len = lower.len + upper.len;
                for dimension in 0..self.low.len() {
                    self.low[dimension] = Ord::min(&lower.low[dimension], &upper.low[dimension]).clone();
                    self.high[dimension] = Ord::max(&lower.high[dimension], &upper.high[dimension]).clone();
                }
            }
        }
    }

    /// Counts a point, and widens the bounds to it.
    fn include_point(&mut self, point: &Point) {
        #[cfg(test)]
        super::tests::count_steps(1);
        if self.len == 0 {
            self.low.clone_from(point);
            self.high.clone_from(point);
        }
        self.len += 1;

        for ((coordinate, low), high) in point.iter().zip(&mut self.low).zip(&mut self.high) {
            if *coordinate < *low {
                *low = coordinate.clone();
            } else if *coordinate > *high {
                *high = coordinate.clone();
            }
        }
    }

    fn consume_entries(self, consume: &mut impl FnMut(Point, T)) {
        for (point, value) in self.entries {
            consume(point, value);
        }
        for half in self.split.into_iter().flat_map(|split| split.halves) {
            half.consume_entries(consume);
        }
    }
}
