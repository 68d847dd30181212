//! Columns in the module's memory: the arguments that EdgeFlow has written, and the results that it will read.

use super::values::{Date, Timestamp, TimestampLtz};
use std::cell::RefCell;

thread_local! {
    /// The last call's result columns and their addresses, which EdgeFlow reads after the call has returned.
    static RESULT_COLUMNS: RefCell<Vec<Results>> = const { RefCell::new(Vec::new()) };
    static RESULT_HEADER: RefCell<Vec<u32>> = const { RefCell::new(Vec::new()) };
}

/// A batch of columns with the same number of rows, as exchanged between EdgeFlow and the WebAssembly module.
#[repr(C)]
pub struct List {
    pub rows: u32,
    columns: u32,
}

/// One column in the WebAssembly module's memory: the addresses of its values, its string offsets and its validity bytes.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Column {
    values: u32,
    ends: u32,
    valid: u32,
}

impl List {
    /// Views the memory at address `at` as a batch of columns.
    ///
    /// # Safety
    /// `at` must be an address that EdgeFlow has passed to a function call.
    pub unsafe fn at<'a>(at: u32) -> &'a List {
        // SAFETY: the caller guarantees that EdgeFlow has written a list there.
        unsafe { &*(at as usize as *const List) }
    }

    pub fn column(&self, index: usize) -> Column {
        assert!(index < self.columns as usize, "column index out of range in a call with {} columns", self.columns);
        // SAFETY: EdgeFlow writes the columns directly after the list.
        unsafe { *(self as *const List).add(1).cast::<Column>().add(index) }
    }

    /// Whether any column contains a NULL.
    pub(super) fn has_nulls(&self) -> bool {
        (0..self.columns as usize).any(|index| self.column(index).valid != 0)
    }
}

impl Column {
    pub(super) fn is_null(self, row: usize) -> bool {
        // SAFETY: a column with NULLs has one validity byte for each row.
        self.valid != 0 && unsafe { *(self.valid as usize as *const u8).add(row) == 0 }
    }

    pub(super) fn value<T: Copy>(self, row: usize) -> T {
        // SAFETY: the column has one value of the declared type for each row.
        unsafe { (self.values as usize as *const T).add(row).read_unaligned() }
    }

    pub(super) fn bytes<'a>(self, row: usize) -> &'a [u8] {
        // SAFETY: the column has one more offset than rows, and they ascend within its values.
        unsafe {
            let ends = self.ends as usize as *const u32;
            let start = *ends.add(row) as usize;
            let end = *ends.add(row + 1) as usize;
            std::slice::from_raw_parts((self.values as usize as *const u8).add(start), end - start)
        }
    }
}

/// A type that a user-defined SQL function can take as an argument.
pub trait Argument: Sized {
    const SQL: &'static str;
    const TAKES_NULL: bool = false;
    fn read(column: Column, row: usize) -> Self;
    fn is_missing(column: Column, row: usize) -> bool {
        !Self::TAKES_NULL && column.is_null(row)
    }
}

/// A type that a user-defined SQL function can return.
pub trait Outcome: Sized {
    const SQL: &'static str;
    /// Size of a value in bytes; 0 for variable-length types such as strings.
    const WIDTH: usize;
    fn write(self, row: usize, out: &mut Results);
}

/// A builder for one result column of a user-defined SQL function.
#[derive(Default)]
pub struct Results {
    values: Vec<u8>,
    ends: Vec<u32>,
    /// One validity byte per row. Empty while there is no NULL.
    valid: Vec<u8>,
    rows: usize,
}

impl Results {
    pub fn new<T: Outcome>(rows: usize) -> Results {
        // Reuse the buffers of the last call's results, which EdgeFlow has already read.
        let mut results = RESULT_COLUMNS.with_borrow_mut(Vec::pop).unwrap_or_default();
        results.rows = rows;
        results.ends.clear();
        results.valid.clear();
        match T::WIDTH {
            0 => {
                results.values.clear();
                results.ends.reserve(rows + 1);
                results.ends.push(0);
            }
            width => results.values.resize(rows * width, 0),
        }
        results
    }

    /// The first column of a table function's result, which assigns output rows to input rows.
    pub(super) fn from_row_ends(ends: Vec<u32>) -> Results {
        Results { ends, ..Results::default() }
    }

    #[inline(always)]
    fn put<T: Copy>(&mut self, row: usize, value: T) {
        debug_assert!(row < self.rows);
        // SAFETY: `new` has allocated one value for each row.
        unsafe { self.values.as_mut_ptr().cast::<T>().add(row).write_unaligned(value) }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.values.extend_from_slice(bytes);
        self.ends.push(self.values.len() as u32);
    }

    pub fn null<T: Outcome>(&mut self, row: usize) {
        if self.valid.is_empty() {
            self.valid.resize(self.rows, 1);
        }
        self.valid[row] = 0;
        if T::WIDTH == 0 {
            self.push(&[]);
        }
    }

    fn column(&self) -> [u32; 3] {
        let address = |bytes: *const u8, is_there: bool| if is_there { bytes as usize as u32 } else { 0 };
        [
            self.values.as_ptr() as usize as u32,
            address(self.ends.as_ptr().cast(), !self.ends.is_empty()),
            address(self.valid.as_ptr(), !self.valid.is_empty()),
        ]
    }
}

macro_rules! number {
    ($($type:ty: $sql:literal),+) => {
        $(impl Argument for $type {
            const SQL: &'static str = $sql;
            #[inline(always)]
            fn read(column: Column, row: usize) -> $type {
                column.value(row)
            }
        }

        impl Outcome for $type {
            const SQL: &'static str = $sql;
            const WIDTH: usize = std::mem::size_of::<$type>();
            #[inline(always)]
            fn write(self, row: usize, out: &mut Results) {
                out.put(row, self);
            }
        })+
    };
}
number!(i8: "TINYINT", i16: "SMALLINT", i32: "INT", i64: "BIGINT", f32: "FLOAT", f64: "DOUBLE");
number!(Date: "DATE", Timestamp: "TIMESTAMP(3)", TimestampLtz: "TIMESTAMP_LTZ(3)");

macro_rules! array {
    ($($type:ty: $sql:literal),+) => {
        $(impl Argument for &[$type] {
            const SQL: &'static str = concat!("ARRAY<", $sql, ">");
            fn read(column: Column, row: usize) -> Self {
                let bytes = column.bytes(row);
                // SAFETY: the column's values start at a multiple of 8, and consist only of numbers of this type.
                unsafe { std::slice::from_raw_parts(bytes.as_ptr().cast(), bytes.len() / size_of::<$type>()) }
            }
        }

        impl Outcome for Vec<$type> {
            const SQL: &'static str = concat!("ARRAY<", $sql, ">");
            const WIDTH: usize = 0;
            fn write(self, _row: usize, out: &mut Results) {
                out.values.extend(self.iter().flat_map(|number| number.to_le_bytes()));
                out.ends.push(out.values.len() as u32);
            }
        })+
    };
}
array!(i8: "TINYINT", i16: "SMALLINT", i32: "INT", i64: "BIGINT", f32: "FLOAT", f64: "DOUBLE");

impl Argument for bool {
    const SQL: &'static str = "BOOLEAN";
    fn read(column: Column, row: usize) -> bool {
        column.value::<u8>(row) != 0
    }
}

impl Outcome for bool {
    const SQL: &'static str = "BOOLEAN";
    const WIDTH: usize = 1;
    fn write(self, row: usize, out: &mut Results) {
        out.put(row, u8::from(self));
    }
}

impl Argument for &str {
    const SQL: &'static str = "STRING";
    fn read(column: Column, row: usize) -> Self {
        // SAFETY: EdgeFlow's strings are valid UTF-8.
        unsafe { std::str::from_utf8_unchecked(column.bytes(row)) }
    }
}

impl Argument for &[u8] {
    const SQL: &'static str = "BYTES";
    fn read(column: Column, row: usize) -> Self {
        column.bytes(row)
    }
}

impl Outcome for String {
    const SQL: &'static str = "STRING";
    const WIDTH: usize = 0;
    fn write(self, _row: usize, out: &mut Results) {
        out.push(self.as_bytes());
    }
}

/// Lets a function return a slice of an argument without allocating.
impl Outcome for &str {
    const SQL: &'static str = "STRING";
    const WIDTH: usize = 0;
    fn write(self, _row: usize, out: &mut Results) {
        out.push(self.as_bytes());
    }
}

impl Outcome for Vec<u8> {
    const SQL: &'static str = "BYTES";
    const WIDTH: usize = 0;
    fn write(self, _row: usize, out: &mut Results) {
        out.push(&self);
    }
}

impl<T: Argument> Argument for Option<T> {
    const SQL: &'static str = T::SQL;
    const TAKES_NULL: bool = true;
    fn read(column: Column, row: usize) -> Self {
        (!column.is_null(row)).then(|| T::read(column, row))
    }
}

impl<T: Outcome> Outcome for Option<T> {
    const SQL: &'static str = T::SQL;
    const WIDTH: usize = T::WIDTH;
    fn write(self, row: usize, out: &mut Results) {
        match self {
            Some(value) => value.write(row, out),
            None => out.null::<T>(row),
        }
    }
}

/// Stores a call's result columns and returns their address. `rows` is the row count of a table function.
pub fn answer(columns: Vec<Results>, rows: Option<usize>) -> u32 {
    RESULT_HEADER.with_borrow_mut(|header| {
        header.clear();
        if let Some(rows) = rows {
            header.extend([rows as u32, columns.len() as u32]);
        }
        header.extend(columns.iter().flat_map(Results::column));

        RESULT_COLUMNS.set(columns);
        header.as_ptr() as usize as u32
    })
}
