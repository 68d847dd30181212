//! EdgeFlow's client library. It can run, watch and summarize a SQL job in this process (feature `embedded`), call a
//! cluster ([`remote`]), store logins ([`contexts`]), format cluster resources ([`show`]), and start a small local
//! cluster ([`local_cluster`]). `program` implements standalone binaries, and `service` a long-running process with a
//! data directory.

pub mod cli;
pub mod contexts;
#[cfg(feature = "runtime")]
pub mod embedded;
#[doc(hidden)]
pub mod includes;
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
