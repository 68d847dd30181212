//! Scalar functions that the worker's core implements itself: Flink functions that DataFusion's library lacks, or
//! defines differently. `table` declares them. Any other name in `ExprKind::Call` is a function of DataFusion's
//! library.

pub mod bit_field;
pub mod decimal;
pub mod kinds;
pub mod module;
pub mod pattern;

use crate::schema::DataType;

/// The longest vector of ML_FEATURE_HASH, whose rows are dense arrays.
pub const FEATURE_HASH_LENGTH_MAX: i64 = 4096;

/// Flags that describe special properties of a built-in scalar or aggregate function.
pub mod marks {
    /// The function is never constant-folded during planning, and never pushed below a filter.
    pub const VOLATILE: u32 = 1;
    /// The built-in function was added in a later release, so users may already have their own function of that name,
    /// which takes precedence.
    pub const LATER: u32 = 1 << 1;
    /// Flags an internal function that only the planner calls. Its name appears in error messages, but queries cannot call it.
    pub const INNER: u32 = 1 << 2;
    /// Flags a function whose result is a STRING containing JSON, which other JSON functions embed without quoting.
    pub const JSON_TEXT: u32 = 1 << 3;
    /// Flags a function that returns VARIANT in Flink. EdgeFlow represents that as a STRING containing JSON.
    pub const VARIANT: u32 = 1 << 4 | JSON_TEXT;
    /// Flags a function that returns BITMAP in Flink. EdgeFlow represents that as BYTES.
    pub const BITMAP: u32 = 1 << 5;
    /// The aggregate is insensitive to duplicates, so DISTINCT has no effect.
    pub const ONCE: u32 = 1 << 6;
    /// The aggregate's result over many rows reveals none of the individual values, which matters for data residency rules.
    pub const BLENDED: u32 = 1 << 7;
}

/// The declaration of one built-in scalar function: its names, signature and flags.
struct FunctionRow {
    stored: &'static str,
    sql: &'static [&'static str],
    family: Family,
    takes: &'static str,
    kinds: &'static [u32],
    /// Returns the result type for these argument types, or `None` if they are incompatible.
    gives: fn(&[DataType]) -> Option<DataType>,
    marks: u32,
}

/// Generates the enums of built-in SQL functions, and their declarations, from the list in [`table`].
macro_rules! functions {
    ($($family:ident {
        $($id:ident $stored:literal [$($sql:literal),*] $takes:tt [$($kind:expr),*] $arrow:tt $gives:expr $(, $marks:expr)?;)*
    })*) => {
        /// A built-in scalar SQL function that EdgeFlow implements itself, rather than through DataFusion.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Builtin { $($($id,)*)* }

        /// A group of built-in functions that are implemented in the same source file of the worker.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Family { $($family,)* }

        impl Builtin {
            pub const ALL: &'static [Builtin] = &[$($(Builtin::$id,)*)*];
        }

        pub(super) static ROWS: &[super::FunctionRow] = &[$($(super::FunctionRow {
            stored: $stored,
            sql: &[$($sql),*],
            family: Family::$family,
            takes: $takes,
            kinds: &[$($kind),*],
            gives: functions!($arrow $gives),
            marks: 0 $(| $marks)?,
        },)*)*];
    };
    (-> $type:expr) => { |_| Some($type) };
    (=> $rule:expr) => { $rule };
}

mod table;
pub use table::{Builtin, Family};

impl Builtin {
    /// The prefix of all built-in function names. No DataFusion function has it.
    pub const PREFIX: &'static str = "ef_";

    fn row(self) -> &'static FunctionRow {
        &table::ROWS[self as usize]
    }

    /// The function's internal name, by which expressions in plans call it.
    pub fn name(self) -> &'static str {
        self.row().stored
    }

    pub fn by_name(name: &str) -> Option<Builtin> {
        Builtin::ALL.iter().copied().find(|function| function.name() == name)
    }

    /// The names by which queries call the function.
    pub fn sql_names(self) -> &'static [&'static str] {
        if self.is(marks::INNER) { &[] } else { self.row().sql }
    }

    pub fn by_sql(name: &str) -> Option<Builtin> {
        Builtin::ALL.iter().copied().find(|function| function.sql_names().contains(&name))
    }

    /// The name that is shown to users.
    pub fn shown(self) -> String {
        let of_stored = || self.name()[Builtin::PREFIX.len()..].to_uppercase();
        self.row().sql.first().map_or_else(of_stored, |name| name.to_string())
    }

    pub fn family(self) -> Family {
        self.row().family
    }

    /// Whether the function has all of these property flags ([`marks`]).
    pub fn is(self, marks: u32) -> bool {
        self.row().marks & marks == marks
    }

    /// The kinds of values (text, number, …) that the function accepts at this argument position, as a bit set of
    /// `kinds`. 0 if there is no such argument.
    pub fn kind(self, place: usize) -> u32 {
        let kinds = self.row().kinds;
        let repeated = self.repeated();
        match place.checked_sub(kinds.len()) {
            None => kinds[place],
            Some(_) if repeated == 0 => 0,
            Some(more) => kinds[kinds.len() - repeated + more % repeated],
        }
    }

    /// For a variadic function, the number of trailing arguments that repeat as a group.
    fn repeated(self) -> usize {
        self.row().kinds.iter().filter(|kind| **kind & kinds::MANY != 0).count()
    }

    /// Returns the result type for these argument types. The error describes the accepted arguments.
    pub fn result(self, args: &[DataType]) -> Result<DataType, String> {
        let row = self.row();
        let needed = row.kinds.iter().filter(|kind| **kind & (kinds::OPT | kinds::MANY) == 0).count();
        let repeats = |more: usize| more.is_multiple_of(self.repeated().max(1));
        let item = if let Some(DataType::Array(item)) = args.first() { Some(item.as_ref()) } else { None };
        let common = args.iter().find(|ty| **ty != DataType::Null);

        let fit = |(place, ty): (usize, &DataType)| {
            let expected = match self.kind(place) {
                kind if kind & kinds::of(ty) == 0 => return false,
                kind if kind & kinds::ITEM != 0 => item,
                kind if kind & kinds::SAME_TYPE != 0 => common,
                _ => Some(ty),
            };
            *ty == DataType::Null || expected == Some(ty)
        };

        let fits = args.len().checked_sub(needed).is_some_and(repeats) && args.iter().enumerate().all(fit);
        fits.then(|| (row.gives)(args)).flatten().ok_or_else(|| {
            let with = " with values of any type except INTERVAL; maps must have string keys";
            let is_json = row.kinds.iter().any(|kind| kind & kinds::JSON != 0);
            format!("{}{}", row.takes, if is_json { with } else { "" })
        })
    }

    /// The type of an untyped NULL argument at this position, given the result type `ty`.
    pub fn null_type(self, place: usize, args: &[DataType], ty: &DataType) -> DataType {
        let kind = self.kind(place);
        let is = |kinds: u32| kind & kinds != 0;
        let item = |ty: &DataType| if let DataType::Array(item) = ty { (**item).clone() } else { ty.clone() };
        match ty {
            _ if is(kinds::SAME_TYPE) => {
                args.iter().find(|ty| **ty != DataType::Null).cloned().unwrap_or_else(|| item(ty))
            }
            _ if is(kinds::ITEM) => item(&args[0]),
            _ if is(kinds::TEXTUAL) => DataType::String,
            _ if is(kinds::WHOLE) => DataType::Int32,
            _ if is(kinds::BYTES) => DataType::Bytes,
            _ if is(kinds::DOUBLE) => DataType::Float64,
            ty if is(kinds::NUMBER) && ty.is_numeric() => ty.clone(),
            _ if is(kinds::NUMBER) => DataType::Int64,
            _ => DataType::Null,
        }
    }
}
