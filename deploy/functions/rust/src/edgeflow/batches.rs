//! Calls scalar, table and aggregate functions for each row of a batch.

use super::columns::{self, Argument, Column, List, Outcome, Results};
use super::serialize::State;

/// Views an address that an export has received as a batch.
fn view_list<'a>(address: u32) -> &'a List {
    // SAFETY: only the exports call the functions of this file, with the addresses from EdgeFlow.
    unsafe { List::at(address) }
}

/// The arguments of a user-defined SQL function, as a tuple with one [`Argument`] per parameter.
pub trait Arguments: Sized {
    type Columns: Copy;
    /// Takes the function's argument columns from `list`, starting at column index `first`.
    fn columns(list: &List, first: usize) -> Self::Columns;
    /// Whether the row has a NULL in an argument that is not an `Option`.
    fn is_missing(columns: Self::Columns, row: usize) -> bool;
    fn read(columns: Self::Columns, row: usize) -> Self;
}

/// A Rust function that implements a user-defined SQL function: it takes the argument tuple `A` and returns `R`.
pub trait Function<A, R> {
    fn call(&self, arguments: A) -> R;
}

/// A method that updates the accumulator `S` of a user-defined aggregate function with the argument tuple `A`.
pub trait Method<S, A> {
    fn call(&self, state: &mut S, arguments: A);
}

/// One result row of a user-defined table function, as a tuple with one [`Outcome`] per column.
pub trait Row: Sized {
    fn results(rows: usize) -> Vec<Results>;
    fn write(self, row: usize, out: &mut [Results]);
}

macro_rules! tuple {
    ($($type:ident $at:tt),*) => {
        #[allow(unused_variables, non_snake_case, clippy::unused_unit)]
        impl<$($type: Argument),*> Arguments for ($($type,)*) {
            type Columns = ($(<$type as Keeps>::Column,)*);
            fn columns(list: &List, first: usize) -> Self::Columns {
                ($(list.column(first + $at),)*)
            }
            #[inline(always)]
            fn is_missing(columns: Self::Columns, row: usize) -> bool {
                false $(|| $type::is_missing(columns.$at, row))*
            }
            #[inline(always)]
            fn read(columns: Self::Columns, row: usize) -> Self {
                ($($type::read(columns.$at, row),)*)
            }
        }

        #[allow(unused_variables)]
        impl<Called: Fn($($type),*) -> Given, Given, $($type),*> Function<($($type,)*), Given> for Called {
            #[inline(always)]
            fn call(&self, arguments: ($($type,)*)) -> Given {
                self($(arguments.$at),*)
            }
        }

        #[allow(unused_variables)]
        impl<Called: Fn(&mut Of, $($type),*), Of, $($type),*> Method<Of, ($($type,)*)> for Called {
            fn call(&self, state: &mut Of, arguments: ($($type,)*)) {
                self(state, $(arguments.$at),*)
            }
        }

        #[allow(unused_variables)]
        impl<$($type: Outcome),*> Row for ($($type,)*) {
            fn results(rows: usize) -> Vec<Results> {
                vec![$(Results::new::<$type>(rows)),*]
            }
            fn write(self, row: usize, out: &mut [Results]) {
                $(self.$at.write(row, &mut out[$at]);)*
            }
        }
    };
}
tuple!();
tuple!(A 0);
tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);
tuple!(A 0, B 1, C 2, D 3);
tuple!(A 0, B 1, C 2, D 3, E 4);
tuple!(A 0, B 1, C 2, D 3, E 4, F 5);
tuple!(A 0, B 1, C 2, D 3, E 4, F 5, G 6);
tuple!(A 0, B 1, C 2, D 3, E 4, F 5, G 6, H 7);

/// Maps any type to [`Column`], so that a macro can declare one column for each type of a tuple.
pub trait Keeps {
    type Column: Copy;
}

impl<T> Keeps for T {
    type Column = Column;
}

/// Calls a scalar function, which returns one value per row.
pub fn values<A: Arguments, R: Outcome>(function: impl Function<A, R>, list: u32) -> u32 {
    let list = view_list(list);
    let rows = list.rows as usize;
    let columns = A::columns(list, 0);
    let mut results = Results::new::<R>(rows);

    if list.has_nulls() {
        for row in 0..rows {
            match A::is_missing(columns, row) {
                true => results.null::<R>(row),
                false => function.call(A::read(columns, row)).write(row, &mut results),
            }
        }
    } else {
        // Unroll by eight rows: in the sandbox, a loop iteration costs as much as a small function.
        let mut put = |row| function.call(A::read(columns, row)).write(row, &mut results);
        let blocks = rows / 8 * 8;
        for first in (0..blocks).step_by(8) {
            (first..first + 8).for_each(&mut put);
        }
        (blocks..rows).for_each(put);
    }
    columns::answer(vec![results], None)
}

/// Calls a table function, which returns any number of rows per input row.
pub fn rows<A: Arguments, R: Row>(function: impl Function<A, Vec<R>>, list: u32) -> u32 {
    let list = view_list(list);
    let columns = A::columns(list, 0);
    let mut found = Vec::new();
    let mut ends = vec![0];
    for row in 0..list.rows as usize {
        if !A::is_missing(columns, row) {
            found.extend(function.call(A::read(columns, row)));
        }
        ends.push(found.len() as u32);
    }

    let rows = found.len();
    let mut results = R::results(rows);
    found.into_iter().enumerate().for_each(|(row, values)| values.write(row, &mut results));
    results.insert(0, Results::from_row_ends(ends));
    columns::answer(results, Some(rows))
}

fn states<S: State + Default>(list: &List, column: usize) -> Vec<S> {
    let column = list.column(column);
    let state = |row| match column.is_null(row) {
        true => S::default(),
        false => S::get(&mut column.bytes(row)),
    };
    (0..list.rows as usize).map(state).collect()
}

fn kept<S: State>(states: Vec<S>) -> u32 {
    let mut results = Results::new::<Vec<u8>>(states.len());
    for (row, state) in states.iter().enumerate() {
        let mut bytes = Vec::new();
        state.put(&mut bytes);
        bytes.write(row, &mut results);
    }
    columns::answer(vec![results], None)
}

/// Updates the accumulators of a user-defined aggregate function with the rows of `list`, and returns the new
/// accumulators. The first column holds each row's group.
pub fn changed<S: State + Default, A: Arguments>(method: impl Method<S, A>, groups: u32, list: u32) -> u32 {
    let groups = view_list(groups);
    let list = view_list(list);
    let mut states: Vec<S> = states(groups, 0);
    let columns = A::columns(list, 1);
    for row in (0..list.rows as usize).filter(|row| !A::is_missing(columns, *row)) {
        let group: i32 = list.column(0).value(row);
        method.call(&mut states[group as usize], A::read(columns, row));
    }
    kept(states)
}

pub fn merged<S: State + Default>(merge: fn(&mut S, S), list: u32) -> u32 {
    let list = view_list(list);
    let mut into: Vec<S> = states(list, 0);
    into.iter_mut().zip(states(list, 1)).for_each(|(state, other)| merge(state, other));
    kept(into)
}

pub fn finished<S: State + Default, R: Outcome>(result: fn(&S) -> R, list: u32) -> u32 {
    let states: Vec<S> = states(view_list(list), 0);
    let mut results = Results::new::<R>(states.len());
    states.iter().enumerate().for_each(|(row, state)| result(state).write(row, &mut results));
    columns::answer(vec![results], None)
}
