//! The glue between your functions and EdgeFlow: leave this file and the folder `edgeflow` as they are.
//!
//! | Rust | SQL |
//! |---|---|
//! | `bool`, `i8`, `i16`, `i32`, `i64`, `f32`, `f64` | BOOLEAN, TINYINT, SMALLINT, INT, BIGINT, FLOAT, DOUBLE |
//! | `&str` (returned: `String`), `&[u8]` (returned: `Vec<u8>`) | STRING, BYTES |
//! | `&[f64]` (returned: `Vec<f64>`), and so for the other numbers | `ARRAY<DOUBLE>` |
//! | [`Date`], [`Timestamp`], [`TimestampLtz`] | DATE, TIMESTAMP(3), TIMESTAMP_LTZ(3) |
//! | `Option` of these | the same types, with NULL as `None` |
//!
//! If an argument that is not an `Option` is NULL, the function is not called and the result is NULL.
//! A [`Process`] receives the same types that it returns.

#![allow(dead_code, unused_macros, unused_imports)]

mod batches;
mod callbacks;
mod columns;
mod exports;
#[cfg(target_arch = "wasm32")]
mod host;
mod serialize;
mod values;

pub use batches::*;
pub use callbacks::{Context, EventDispatcher, Process, ProcessDeclaration};
pub use columns::*;
pub(crate) use exports::*;
#[cfg(target_arch = "wasm32")]
pub use host::handle_process_event;
pub use serialize::State;
pub use values::{Date, Interval, Timestamp, TimestampLtz};
