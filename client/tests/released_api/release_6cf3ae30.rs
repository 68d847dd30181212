//! An application written against 6cf3ae30.

use ef_client::embedded::cloud_operators as _;
use ef_client::service::check_disk_budget as _;
#[cfg(feature = "embedded")]
use ef_client::service::launcher::{inherited_state as _, run as _, same_command as _};
use ef_client::show::access::coordinators as _;
use ef_client::show::models::{describe_stored as _, list_stored as _};

/// Compiles only if each type is at its released path, and is the one that `ef_client::types` exports.
macro_rules! assert_exported {
    ($($released:ty => $name:ident,)*) => { $(const _: fn($released) -> ef_client::types::$name = |value| value;)* };
}

assert_exported! {
    ef_coordinator::flags::LabelFlags => LabelFlags,
    ef_coordinator::leader::LeaderConfig => LeaderConfig,
    ef_coordinator::leader::LeaderHandle => LeaderHandle,
    ef_coordinator::planner::PlannedJob => PlannedJob,
    ef_coordinator::uplink::UplinkConfig => UplinkConfig,
    ef_proto::counters::Counter => Counter,
    ef_proto::counters::CounterValues => CounterValues,
    ef_proto::error::Error => Error,
    ef_proto::error::ErrorCode => ErrorCode,
    ef_proto::error::ErrorKind => ErrorKind,
    ef_proto::error::ErrorSubject => ErrorSubject,
    ef_proto::ids::OperatorId => OperatorId,
    ef_proto::placement::Tier => Tier,
    ef_proto::plan::ModelSpec => ModelSpec,
    ef_proto::plan::Plan => Plan,
    ef_registry::ModelRegistry => ModelRegistry,
    ef_tls::AccessToken => AccessToken,
    ef_tls::Fingerprint => Fingerprint,
    ef_tls::member::RenewalClocks => RenewalClocks,
    ef_worker::agent::CoordinatorEndpoint => CoordinatorEndpoint,
    ef_worker::agent::LogBufferLayer => LogBufferLayer,
    ef_worker::clock::ForwardOnlyClock => ForwardOnlyClock,
    ef_worker::connector::BridgeRegistry => BridgeRegistry,
}

#[test]
fn planned_jobs_have_their_type() {
    use ef_coordinator::planner::PlannedJob;

    let (editions, _): (Vec<PlannedJob>, _) =
        ef_client::embedded::plan_editions(crate::SQL, &Default::default(), "job", None).expect("valid SQL");
    assert_eq!(editions[0].plan.name, "job");
}
