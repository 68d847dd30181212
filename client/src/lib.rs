//! EdgeFlow's client library: run a SQL file in this process (feature `embedded`), watch it, sum it up; talk to a
//! cluster ([`remote`]), keep logins ([`contexts`]), show what is in it ([`show`]), and start a small one on this machine
//! ([`local_cluster`]). `program` is a job as a file of its own, `service` a process with a data directory.

pub mod cli;
pub mod contexts;
#[cfg(feature = "runtime")]
pub mod embedded;
pub mod local_cluster;
pub mod output;
#[cfg(feature = "runtime")]
pub mod program;
pub mod remote;
#[cfg(feature = "runtime")]
pub mod service;
pub mod show;
pub mod summary;
pub mod terminal;

#[cfg(feature = "runtime")]
pub use ef_worker::resources;
