//! Job tests: a job's unchanged SQL runs on scripted input and a simulated clock, and its sinks are compared with
//! expected rows. Nothing here opens a socket, reads a secret or depends on real time.
//!
//! [`script`] is the format of test files, and [`harness`] runs plans step by step. The job simulator uses both too.

mod actions;
mod compare;
mod connectors;
mod decode;
mod expectations;
mod files;
mod fleet;
pub mod harness;
mod input;
mod lookup;
mod pace;
mod planning;
pub mod report;
mod runner;
pub mod script;
mod sends;
mod sink;
mod site;
mod source;
mod values;

pub use files::find_test_files;
pub use planning::SqlReader;
pub use runner::run_test_file;
