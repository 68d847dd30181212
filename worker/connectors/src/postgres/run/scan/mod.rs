//! Reads a table a page at a time, on its own thread.
//!
//! `order` chooses the columns that the rows are read by, and `position` records how far they are read. `pages` has the queries
//! that continue after a position. `once` reads a table to its end, and `follow` polls it for new rows, which wait for the
//! transactions that `writers` finds. `reset` notices when the values of a followed column have gone back. `snapshot` reads a
//! small table whole whenever it has changed.

mod follow;
mod newest;
mod once;
mod order;
mod pages;
mod position;
mod reset;
mod scanner;
mod snapshot;
mod writers;

pub use order::ScanDeclaration;
pub use position::ScanPosition;
pub use scanner::{ScanEvent, ScanThread, TableScanner};
pub use snapshot::KEY_END;
