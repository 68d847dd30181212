//! The table of aggregate functions, and the representation of their calls.

use super::validate::column;
use crate::function::marks::{BITMAP, BLENDED, INNER, LATER, ONCE};
use crate::schema::{DataType, Schema};
use serde::{Deserialize, Serialize};

/// One aggregate function call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AggregateCall {
    pub function: AggregateFunction,
    /// For a user-defined aggregate ([`AggregateFunction::Own`]): its name and WebAssembly module
    /// ([`crate::function::module::reference`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own: Option<String>,
    /// The input column that is the argument. `None` for `COUNT(*)`.
    pub arg: Option<usize>,
    /// Type of the argument (`Null` for `COUNT(*)`). The global phase of a two-phase aggregation needs it, but receives
    /// only partial results.
    pub arg_ty: DataType,
    /// The Boolean input column of a FILTER clause: only rows where it is TRUE are aggregated.
    pub filter: Option<usize>,
    pub distinct: bool,
    /// Type of the result.
    pub ty: DataType,
}

impl AggregateCall {
    /// Column types of a partial result, which the local phase emits and the global phase merges. Empty if the function
    /// cannot merge ([`AggregateCall::mergeable`]).
    pub fn state_types(&self) -> Vec<DataType> {
        (self.function.row().state)(self)
    }

    /// Whether partial results of disjoint sets of rows can be merged, in any order, into the result of their union.
    pub fn mergeable(&self) -> bool {
        !self.distinct && !self.state_types().is_empty()
    }

    /// Checks that the function accepts this argument and produces this result type.
    pub(super) fn check(&self, input: &Schema) -> Result<(), String> {
        let function = self.function;
        match self.arg {
            None if !matches!(function, AggregateFunction::Count | AggregateFunction::Own) => {
                return Err(format!("{function:?} has no argument column"));
            }
            None if self.arg_ty != DataType::Null => return Err("COUNT(*) with an argument type is invalid".into()),
            None => {}
            Some(arg) => {
                let ty = column(input, arg, "argument")?;
                if *ty != self.arg_ty {
                    return Err(format!("the aggregate {function:?}: column {arg} is {ty}, not {}", self.arg_ty));
                }
            }
        }

        if let Some(filter) = self.filter {
            let ty = column(input, filter, "FILTER")?;
            if *ty != DataType::Boolean {
                return Err(format!("FILTER column {filter} is {ty}, not BOOLEAN"));
            }
        }

        let arg = &self.arg_ty;
        let ty = &self.ty;
        let fits = match (function, function.result(arg)) {
            (AggregateFunction::Own, _) => self.own.is_some() && matches!(arg, DataType::Row(_) | DataType::Null),
            // SUM and AVG may read a wider numeric type than they return.
            (AggregateFunction::Sum | AggregateFunction::Avg, Ok(_)) => ty.is_numeric(),
            (_, result) => result.as_ref() == Ok(ty),
        };

        if !fits {
            return Err(format!("the aggregate {function:?} of {arg} does not return {ty}, the type in the plan"));
        }
        Ok(())
    }

    /// The function's name as shown to users.
    pub fn sql(&self) -> &str {
        self.own.as_deref().map_or(self.function.sql(), crate::function::module::shown)
    }
}

/// The declaration of one built-in aggregate function: its SQL names, and its argument, result and state types.
struct AggregateRow {
    sql: &'static [&'static str],
    takes: &'static str,
    gives: fn(&DataType) -> Option<DataType>,
    state: fn(&AggregateCall) -> Vec<DataType>,
    marks: u32,
}

macro_rules! aggregates {
    ($($id:ident = $number:literal [$($sql:literal),+] $takes:tt $gives:expr, $state:expr $(, $marks:expr)?;)*) => {
        /// A SQL aggregate function, such as SUM or COUNT. Its number identifies it in stored plans.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum AggregateFunction { $($id = $number,)* }

        impl AggregateFunction {
            pub const ALL: &'static [AggregateFunction] = &[$(AggregateFunction::$id,)*];

            const fn row(self) -> &'static AggregateRow {
                match self {
                    $(AggregateFunction::$id => {
                        const ROW: AggregateRow =
                            AggregateRow { sql: &[$($sql),*], takes: $takes, gives: $gives, state: $state, marks: 0 $(| $marks)? };
                        &ROW
                    })*
                }
            }
        }
    };
}

// Each entry declares one aggregate function:
// - its id in this code, and its number in stored plans;
// - its SQL names, and a description of its arguments for error messages;
// - its result type for a given argument type (`None` rejects the argument);
// - the columns of a partial result (empty if partial results cannot be merged);
// - its property flags (`marks`).
aggregates! {
    Count = 1 ["COUNT"] "(value)" |_| Some(DataType::Int64), |_| vec![DataType::Int64];
    // The partial results of SUM and similar functions are NULL until there is a value.
    Sum = 2 ["SUM"] "(number)" |arg| exact(arg, 0), |of| vec![of.ty.clone()], BLENDED;
    Avg = 3 ["AVG"] "(number)" |arg| exact(arg, 6), |of| {
        let sum = match &of.arg_ty {
            DataType::Float32 | DataType::Float64 => DataType::Float64,
            DataType::Decimal { scale, .. } => DataType::Decimal { precision: 38, scale: *scale },
            _ => DataType::Int64,
        };
        vec![sum, DataType::Int64]
    }, BLENDED;
    Min = 4 ["MIN"] SINGLE single, |of| vec![of.arg_ty.clone()], ONCE;
    Max = 5 ["MAX"] SINGLE single, |of| vec![of.arg_ty.clone()], ONCE;
    // Flink's standard deviations and variances return the argument's type, but an integer result is useless, so these
    // return DOUBLE.
    StddevPop = 6 ["STDDEV_POP"] "(number)" double, spread, BLENDED;
    StddevSamp = 7 ["STDDEV_SAMP", "STDDEV"] "(number)" double, spread, BLENDED;
    VarPop = 8 ["VAR_POP"] "(number)" double, spread, BLENDED;
    VarSamp = 9 ["VAR_SAMP", "VARIANCE"] "(number)" double, spread, BLENDED;
    // FIRST_VALUE and LAST_VALUE go by arrival order, and skip NULLs.
    FirstValue = 10 ["FIRST_VALUE"] "(value)" |arg| Some(arg.clone()), |_| vec![];
    LastValue = 11 ["LAST_VALUE"] "(value)" |arg| Some(arg.clone()), |_| vec![];
    // All values in arrival order, including NULLs.
    ArrayAgg = 12 ["ARRAY_AGG"] "(value)" |arg| Some(DataType::Array(Box::new(arg.clone()))), |_| vec![];
    // Each non-NULL value with its count.
    Collect = 13 ["COLLECT"] "(value)" |arg| Some(DataType::Map(Box::new(arg.clone()), Box::new(DataType::Int32))), |_| vec![];
    // Stands for any user-defined aggregate from a WebAssembly module. Its arguments, including NULLs, are packed into one ROW.
    Own = 14 ["OWN"] "the arguments that the function's module declares" |_| None, |_| vec![], BLENDED | INNER;
    // Collects the input numbers into a bitmap.
    BitmapBuild = 15 ["BITMAP_BUILD_AGG"] "(INT)"
        |arg| matches!(arg, DataType::Int8 | DataType::Int16 | DataType::Int32).then_some(DataType::Bytes),
        |_| vec![DataType::Bytes], LATER | BITMAP | ONCE;
    // Union, intersection and symmetric difference of bitmaps.
    BitmapOr = 16 ["BITMAP_OR_AGG"] "(bitmap)" bitmap, |_| vec![DataType::Bytes], LATER | BITMAP | ONCE;
    BitmapAnd = 17 ["BITMAP_AND_AGG"] "(bitmap)" bitmap, |_| vec![DataType::Bytes], LATER | BITMAP | ONCE;
    BitmapXor = 18 ["BITMAP_XOR_AGG"] "(bitmap)" bitmap, |_| vec![DataType::Bytes], LATER | BITMAP;
    // Counts how often each integer occurs. ML_F1, ML_ROC_AUC and ML_DRIFT are computed from these counts.
    MlCounts = 19 ["ML_COUNTS"] "(BIGINT)"
        |arg| (*arg == DataType::Int64).then_some(DataType::Bytes), |_| vec![DataType::Bytes], LATER;
    // The planner packs the two arguments of these functions into one ROW.
    MaxBy = 20 ["MAX_BY"] ORDERED ordered, |_| vec![DataType::Bytes], LATER | ONCE;
    MinBy = 21 ["MIN_BY"] ORDERED ordered, |_| vec![DataType::Bytes], LATER | ONCE;
    Corr = 22 ["CORR"] "(number, number)" doubles, |_| vec![DataType::Bytes], LATER | BLENDED;
    RegrSlope = 23 ["REGR_SLOPE"] "(number, number)" doubles, |_| vec![DataType::Bytes], LATER | BLENDED;
}

const ORDERED: &str = "(value, a number, string, boolean, date or time to order by)";

fn pair(arg: &DataType) -> Option<(&DataType, &DataType)> {
    let DataType::Row(fields) = arg else { return None };
    if let [first, second] = fields.as_slice() { Some((&first.ty, &second.ty)) } else { None }
}

fn ordered(arg: &DataType) -> Option<DataType> {
    pair(arg).filter(|(_, order)| single(order).is_some()).map(|(value, _)| value.clone())
}

fn doubles(arg: &DataType) -> Option<DataType> {
    (pair(arg)? == (&DataType::Float64, &DataType::Float64)).then_some(DataType::Float64)
}

const SINGLE: &str = "(a number, string, boolean, date or time)";

fn single(arg: &DataType) -> Option<DataType> {
    (!arg.is_nested() && *arg != DataType::Interval).then(|| arg.clone())
}

/// The result type of SUM or AVG: the argument's numeric type. A decimal gets the maximum precision and a scale of at
/// least `least`.
fn exact(arg: &DataType, least: i8) -> Option<DataType> {
    match arg {
        DataType::Decimal { scale, .. } => Some(DataType::Decimal { precision: 38, scale: (*scale).max(least) }),
        number => number.is_numeric().then(|| number.clone()),
    }
}

fn double(arg: &DataType) -> Option<DataType> {
    arg.is_numeric().then_some(DataType::Float64)
}

/// The partial result columns of variance and standard deviation: count, mean, and sum of squared differences from the
/// mean (Welford).
fn spread(_: &AggregateCall) -> Vec<DataType> {
    vec![DataType::Int64, DataType::Float64, DataType::Float64]
}

fn bitmap(arg: &DataType) -> Option<DataType> {
    (*arg == DataType::Bytes).then_some(DataType::Bytes)
}

impl AggregateFunction {
    /// The names by which queries call the function. Messages use the first one.
    pub fn sql_names(self) -> &'static [&'static str] {
        if self.is(INNER) { &[] } else { self.row().sql }
    }

    pub fn by_sql(name: &str) -> Option<AggregateFunction> {
        AggregateFunction::ALL.iter().copied().find(|function| function.sql_names().contains(&name))
    }

    pub const fn sql(self) -> &'static str {
        self.row().sql[0]
    }

    /// Whether the function has all of these property flags ([`marks`](crate::function::marks)).
    pub const fn is(self, marks: u32) -> bool {
        self.row().marks & marks == marks
    }

    /// Returns the result type for an argument of this type. The error describes the accepted arguments.
    pub fn result(self, arg: &DataType) -> Result<DataType, &'static str> {
        (self.row().gives)(arg).ok_or(self.row().takes)
    }
}
