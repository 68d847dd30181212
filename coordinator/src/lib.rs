//! EdgeFlow's JobManager: plans SQL into an operator graph, stores checkpoint manifests, and coordinates the jobs. It
//! processes no rows: workers run an `ef_proto::plan::Plan`.
//!
//! - Decisions: `leader` makes them with `scheduler` and `checkpoint_machine`, and `meta` is the resulting state.
//!   `consent` decides whether a request may destroy state or repeat output.
//! - Storage: `raft` is the log of decisions, or `file_log` on a device. `manifests` has checkpoints and savepoints.
//! - Connections: `api` serves users, `workers` the workers, and `group` the other coordinators. `uplink` connects a site
//!   to its parent, `fleet` manages child sites, and `models` follows the model registry.
//! - Diagnostics: `stall`, `failure` and `losses` explain a job's problems. `insight` has findings, traces and charts.
//! - Security: `access` authorizes calls, `security` has the certificates, and `audit` records changes.

pub mod access;
pub mod api;
pub mod apply;
mod audit;
pub mod autoscale;
pub mod checkpoint_machine;
#[cfg(feature = "cluster")]
pub mod cli;
pub mod consent;
pub mod device;
pub mod failure;
pub mod file_log;
#[cfg(feature = "cluster")]
mod first_start;
pub mod flags;
#[cfg(feature = "cluster")]
pub mod fleet;
#[cfg(feature = "cluster")]
pub mod group;
pub mod group_summary;
pub mod insight;
pub mod launcher_state;
pub mod leader;
mod log;
pub mod losses;
pub mod manifests;
pub mod meta;
pub mod models;
#[cfg(test)]
mod no_models;
#[cfg(feature = "cluster")]
pub mod process;
#[cfg(feature = "cluster")]
pub mod raft;
pub mod restore_hold;
pub mod scheduler;
pub mod security;
#[cfg(feature = "cluster")]
pub mod shared_secrets;
pub mod stall;
pub mod system_clock;
#[cfg(test)]
mod test_plans;
pub mod upgrade_waves;
pub mod uplink;
pub mod workers;

pub use ef_planner as planner;
