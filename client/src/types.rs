//! The types of other crates that appear in this library's signatures, so that an application depends on `ef_client`
//! alone. These paths stay when the other crates are reorganized.

pub use ef_proto::counters::{Counter, CounterValues};
pub use ef_proto::error::{Error, ErrorCode, ErrorKind, ErrorSubject};
pub use ef_proto::ids::OperatorId;
pub use ef_proto::placement::Tier;
pub use ef_proto::plan::{ModelSpec, Plan};
pub use ef_proto::wire::generated::{access, control};
pub use ef_registry::ModelRegistry;
pub use ef_tls::member::RenewalClocks;
pub use ef_tls::{AccessToken, Fingerprint};
pub use tokio::runtime::Builder as RuntimeBuilder;
pub use tonic::Status;

#[cfg(feature = "embedded")]
pub use ef_coordinator::launcher_state::LauncherState;
#[cfg(feature = "runtime")]
pub use ef_coordinator::{
    flags::LabelFlags,
    leader::{LeaderConfig, LeaderHandle},
    planner::PlannedJob,
    uplink::UplinkConfig,
};
#[cfg(feature = "runtime")]
pub use ef_worker::{
    agent::{CoordinatorEndpoint, LogBufferLayer},
    clock::ForwardOnlyClock,
    connector::BridgeRegistry,
    module::native::ArrayRef,
};
