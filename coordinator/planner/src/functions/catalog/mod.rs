//! The built-in functions as users see them, however they are implemented. The planner reserves and suggests the names
//! in these tables, and `docs/reference/sql-functions.md` is generated from them.

pub mod aggregates;
pub mod entry;
pub mod scalars;
#[cfg(test)]
pub mod syntax;
