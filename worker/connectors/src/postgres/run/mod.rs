//! Opens tables in PostgreSQL. Each subtask has one connection, on its own thread.
//!
//! Values are transferred as text in both directions, so that PostgreSQL's own types parse and print them: rows are
//! written with COPY (`row`, `batch`), and read as JSON (`columns`). `session` is the connection to the server, and
//! `refusal` classifies its errors.
//!
//! `sink` buffers rows, `held` stores those that wait for their checkpoint, and `writer` writes a batch. `source`
//! passes on what `pages` reads. `lookup` queries many keys at a time.

mod batch;
mod columns;
mod lookup;
mod pages;
mod refusal;
mod row;
mod session;
mod sink;
mod source;
mod uncommitted;
mod writer;

pub use lookup::lookup;
pub use sink::PostgresSink;
pub use source::PostgresSource;
