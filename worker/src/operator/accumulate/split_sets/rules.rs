//! What an aggregate computes from its sets, and the sizes at which it splits them.

use crate::operator::accumulate::bags::RECOMPUTED_MAX;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;

/// What is computed from the distinct values of a set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SetFunction {
    Count,
    /// SUM and AVG of integers or decimals.
    IntegerSum,
    FloatSum,
    Variance,
    Min,
    Max,
}

impl SetFunction {
    /// None if each result needs all values, as those of COLLECT and the bitmap aggregates do.
    pub fn from_multiset_call(call: &AggregateCall) -> Option<SetFunction> {
        let is_float = matches!(call.arg_ty, DataType::Float32 | DataType::Float64);
        match call.function {
            F::Sum | F::Avg if is_float => Some(SetFunction::FloatSum),
            F::Sum | F::Avg => Some(SetFunction::IntegerSum),
            F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp => Some(SetFunction::Variance),
            F::Min => Some(SetFunction::Min),
            F::Max => Some(SetFunction::Max),
            _ => None,
        }
    }
}

/// Which large sets to split when state is written.
#[derive(Clone, Copy, PartialEq)]
pub enum SplitPolicy {
    Never,
    /// Those that have changed little since the last checkpoint, or are too large for one value. Rewriting the others
    /// is cheaper than an entry for each change.
    StableOrHuge,
    /// For a spill, which also drops the caches.
    Always,
}

/// The settings that all sets of one aggregate share. Sizes shrink with a very small memory share.
pub struct SetRules {
    pub function: SetFunction,
    pub argument_type: DataType,
    pub retracting: bool,
    pub memory_share: usize,
}

impl SetRules {
    /// Loading and rewriting this many values costs about as much as reading and writing one entry.
    fn values_per_entry(&self) -> usize {
        (self.memory_share / 8192).clamp(2, 16)
    }

    pub fn is_large(&self, value_count: usize, heap_bytes: usize) -> bool {
        if matches!(self.function, SetFunction::FloatSum | SetFunction::Variance) {
            return value_count > RECOMPUTED_MAX as usize;
        }
        value_count >= 2 * self.values_per_entry() || (value_count > 1 && heap_bytes >= 4096)
    }

    pub fn is_huge(&self, heap_bytes: usize) -> bool {
        heap_bytes > (self.memory_share / 4).min(64 << 20)
    }

    pub fn page_values_min(&self) -> usize {
        self.values_per_entry()
    }

    pub fn page_values_max(&self) -> usize {
        self.values_per_entry().pow(2) / 2
    }

    /// Several sequences share the values of one write, so their pages may be shorter.
    pub fn gap_page_values_min(&self) -> usize {
        (self.values_per_entry() / 4).max(2)
    }

    /// The number of gaps up to which a write may add some. They take less memory than the written values did.
    pub fn gaps_max(&self, written_values: usize) -> usize {
        (2 * written_values / self.values_per_entry()).min(8 * self.values_per_entry())
    }

    /// A gap is this many times as wide as the median distance of neighbours. Uniformly random numbers have none.
    pub fn gap_width_factor(&self) -> f64 {
        (2 * self.values_per_entry()) as f64
    }

    /// How many of the least or greatest values a summary keeps.
    pub fn extremes_max(&self) -> usize {
        self.values_per_entry()
    }
}
