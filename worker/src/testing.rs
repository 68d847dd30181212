//! Test helpers shared by several modules.

pub use members::{MockEnrolmentServer, authority, credentials};
pub use shared::{ReservedPort, count_seeds};

#[path = "../../proto/tls/src/testing.rs"]
#[expect(dead_code, reason = "a worker's tests replace no root")]
mod members;
#[path = "../connectors/src/testing/shared.rs"]
mod shared;
