//! The macros that declare functions to EdgeFlow and export them from the module.

pub const fn length(mut parts: &[&str]) -> usize {
    let mut length = 0;
    while let [part, rest @ ..] = parts {
        length += part.len();
        parts = rest;
    }
    length
}

pub const fn joined<const N: usize>(mut parts: &[&str]) -> [u8; N] {
    let mut line = [0; N];
    let mut length = 0;
    while let [part, rest @ ..] = parts {
        let mut index = 0;
        while index < part.len() {
            line[length + index] = part.as_bytes()[index];
            index += 1;
        }

        length += part.len();
        parts = rest;
    }
    line
}

/// Adds a line to the custom section from which EdgeFlow learns the module's functions.
macro_rules! declare {
    ($($part:expr),+ $(,)?) => {
        #[cfg(target_arch = "wasm32")]
        const PARTS: &[&str] = &[$($part),+, "\n"];
        #[cfg(target_arch = "wasm32")]
        #[used]
        #[unsafe(link_section = "edgeflow")]
        static DECLARED: [u8; $crate::edgeflow::length(PARTS)] = $crate::edgeflow::joined(PARTS);
    };
}
pub(crate) use declare;

/// `scalar!(name(type, …) -> type);` exports the function `name` as a scalar function.
macro_rules! scalar {
    ($name:ident($($type:ty),*) -> $out:ty) => {
        const _: () = {
            #[allow(unused_imports)]
            use $crate::edgeflow::{declare, values, Argument, Date, Outcome, Timestamp};
            declare!("scalar ", stringify!($name), "(", $(<$type as Argument>::SQL, ",",)* ") RETURNS ", <$out as Outcome>::SQL);

            #[cfg(target_arch = "wasm32")]
            #[unsafe(export_name = stringify!($name))]
            extern "C" fn called(list: u32, _: u32) -> u32 {
                values::<($($type,)*), $out>($name, list)
            }
        };
    };
}
pub(crate) use scalar;

/// `table!(name(type, …) -> (column: type, …));` exports a function that returns a `Vec` of tuples as a table function.
macro_rules! table {
    ($name:ident($($type:ty),*) -> ($($column:ident: $out:ty),+)) => {
        const _: () = {
            #[allow(unused_imports)]
            use $crate::edgeflow::{declare, rows, Argument, Date, Outcome, Timestamp};
            declare!(
                "table ", stringify!($name), "(", $(<$type as Argument>::SQL, ",",)* ") RETURNS (",
                $("`", stringify!($column), "` ", <$out as Outcome>::SQL, ",",)+ ")",
            );

            #[cfg(target_arch = "wasm32")]
            #[unsafe(export_name = stringify!($name))]
            extern "C" fn called(list: u32, _: u32) -> u32 {
                rows::<($($type,)*), ($($out,)+)>($name, list)
            }
        };
    };
}
pub(crate) use table;

/// `state!(Type { field, … });` serializes a function's state as its fields in order.
macro_rules! state {
    ($type:ident { $($field:ident),* $(,)? }) => {
        #[allow(unused_variables)]
        impl $crate::edgeflow::State for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::edgeflow::State::put(&self.$field, out);)*
            }

            fn get(bytes: &mut &[u8]) -> $type {
                $(let $field = $crate::edgeflow::State::get(bytes);)*
                $type { $($field),* }
            }
        }
    };
}
pub(crate) use state;

/// `aggregate!(name(type, …) -> type, State);` exports an aggregate function whose state type has `Default`, `add`,
/// `merge` and `result`. Append `, remove` if the type also has `remove`; the function can then be used on updating
/// input.
macro_rules! aggregate {
    ($name:ident($($type:ty),*) -> $out:ty, $state:ty $(, $remove:ident)?) => {
        const _: () = {
            #[allow(unused_imports)]
            use $crate::edgeflow::{aggregate, changed, declare, finished, merged, Argument, Date, Outcome, Timestamp};
            declare!(
                "aggregate ", stringify!($name), "(", $(<$type as Argument>::SQL, ",",)* ") RETURNS ", <$out as Outcome>::SQL,
            );

            #[cfg(target_arch = "wasm32")]
            #[unsafe(export_name = concat!(stringify!($name), "_add"))]
            extern "C" fn add(groups: u32, list: u32) -> u32 {
                changed::<$state, ($($type,)*)>(<$state>::add, groups, list)
            }

            aggregate!(@remove $name($($type),*), $state $(, $remove)?);

            #[cfg(target_arch = "wasm32")]
            #[unsafe(export_name = concat!(stringify!($name), "_merge"))]
            extern "C" fn merge(list: u32, _: u32) -> u32 {
                merged::<$state>(<$state>::merge, list)
            }

            #[cfg(target_arch = "wasm32")]
            #[unsafe(export_name = concat!(stringify!($name), "_result"))]
            extern "C" fn result(list: u32, _: u32) -> u32 {
                finished::<$state, $out>(<$state>::result, list)
            }
        };
    };
    (@remove $name:ident($($type:ty),*), $state:ty) => {};
    (@remove $name:ident($($type:ty),*), $state:ty, $remove:ident) => {
        #[cfg(target_arch = "wasm32")]
        #[unsafe(export_name = concat!(stringify!($name), "_remove"))]
        extern "C" fn remove(groups: u32, list: u32) -> u32 {
            changed::<$state, ($($type,)*)>(<$state>::$remove, groups, list)
        }
    };
}
pub(crate) use aggregate;

/// `process!(name(TABLE(column, …), argument, …) -> (column, …), Type);` exports a type that implements `Process`, and
/// names the values of its `Input`, `Arguments` and `Output`.
macro_rules! process {
    ($name:ident(TABLE($($input:ident),*) $(, $argument:ident)*) -> ($($output:ident),+), $type:ty) => {
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            use $crate::edgeflow::{EventDispatcher, ProcessDeclaration};

            const DECLARATION: &ProcessDeclaration = &ProcessDeclaration::new::<$type>(
                stringify!($name),
                &[$(stringify!($input)),*],
                &[$(stringify!($argument)),*],
                &[$(stringify!($output)),+],
            );
            $crate::edgeflow::declare!(DECLARATION.as_str());

            thread_local!(static DISPATCHER: ::std::cell::RefCell<EventDispatcher<$type>> = Default::default());

            #[unsafe(export_name = stringify!($name))]
            extern "C" fn handle_event(event: u32, _address: u32, length: usize, number: i64) {
                DISPATCHER.with_borrow_mut(|dispatcher| {
                    $crate::edgeflow::handle_process_event(dispatcher, event, length, number)
                })
            }
        };
    };
}
pub(crate) use process;
