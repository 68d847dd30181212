//! The pairs of aggregate functions that give a result its `v` and its `x`.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Aggregate {
    Sum,
    Max,
    Count,
    /// `COUNT(DISTINCT v)` and `SUM(DISTINCT x)`.
    Distinct,
    /// `MIN(v)` and `VAR_POP(x)`.
    Variance,
    /// `AVG(v)` and `MIN(x)`.
    Average,
    /// `SUM(DISTINCT v)` and `PERCENTILE(v, 0.5)`.
    Median,
    /// The lengths of `LISTAGG(id)` and `ARRAY_AGG(id)`.
    Lists,
    /// A `SUM` of decimals, and `STDDEV_SAMP(v)`.
    Decimal,
    /// `FIRST_VALUE(v)` and `LAST_VALUE(v)`.
    Ends,
    /// The position of a digit in `LISTAGG(v)`, and the last `v` that is not NULL.
    Sequence,
    /// `MAX_BY` and `MIN_BY`.
    Extremes,
    /// `COUNT(x)`, and the `REGR_SLOPE` of `v` over `v` modulo 3.
    Slope,
    /// `COUNT(v)`, and the `CORR` of `v` and `v` modulo 3.
    Correlation,
    /// `MIN`, `MAX` and `COUNT(DISTINCT …)` of strings.
    Texts,
    /// The sizes of the symmetric difference of bitmaps, and of a bitmap of all values.
    Bitmaps,
    /// The sizes of the intersection and the union of bitmaps.
    BitmapSets,
    /// The size of `COLLECT(v)`, and `PERCENTILE(v, 0.9)`.
    Collected,
    /// `AVG(DISTINCT v)` and `VAR_SAMP(DISTINCT v)`.
    DistinctMoments,
    /// `MAX` and `AVG` of decimals.
    DecimalMean,
    /// `SUM` and `COUNT(DISTINCT …)`, each with a FILTER.
    Filtered,
    /// `COUNT(DISTINCT …)` of arrays, and the length of `ARRAY_AGG(DISTINCT v)`.
    Nested,
    /// `COUNT(v)` and `ML_RECALL`.
    Recall,
    /// Two functions of the last digit of `v`, as a value of this type. Their results are cut to integers, and lose their sign.
    Typed(ValueType, [Function; 2]),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum ValueType {
    /// Numbers are the digit less 4.
    SmallInt,
    Int,
    Double,
    Float,
    Decimal,
    String,
    /// The second of a minute.
    Timestamp,
    /// Whether the digit is above 4.
    Boolean,
    /// An array of the digit.
    Array,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Function {
    Min,
    Max,
    First,
    Last,
    CountDistinct,
    Sum,
    Average,
    SumDistinct,
    AverageDistinct,
}

impl ValueType {
    pub const ALL: [ValueType; 9] = {
        use ValueType::*;
        [SmallInt, Int, Double, Float, Decimal, String, Timestamp, Boolean, Array]
    };

    /// The functions that accept the type.
    pub fn list_functions(self) -> &'static [Function] {
        use Function::*;

        match self {
            ValueType::String | ValueType::Timestamp | ValueType::Boolean => &[Min, Max, First, Last, CountDistinct],
            ValueType::Array => &[First, Last],
            _ => &[Min, Max, First, Last, CountDistinct, Sum, Average, SumDistinct, AverageDistinct],
        }
    }
}

impl Aggregate {
    /// The aggregates that most jobs use.
    pub const COMMON: [Aggregate; 10] = {
        use Aggregate::*;
        [Sum, Max, Count, Distinct, Variance, Average, Median, Lists, Decimal, Ends]
    };

    pub const RARE: [Aggregate; 13] = {
        use Aggregate::*;
        [
            Sequence,
            Extremes,
            Slope,
            Correlation,
            Texts,
            Bitmaps,
            BitmapSets,
            Collected,
            DistinctMoments,
            DecimalMean,
            Filtered,
            Nested,
            Recall,
        ]
    };

    pub fn depends_on_order(self) -> bool {
        match self {
            Aggregate::Typed(_, functions) => functions.iter().any(|it| matches!(it, Function::First | Function::Last)),
            _ => matches!(self, Aggregate::Ends | Aggregate::Sequence),
        }
    }
}
