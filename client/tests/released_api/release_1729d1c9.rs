//! An application written against 1729d1c9.

use ef_client::cli::exit::{Exit as _, print as _};
use ef_client::cli::key_value as _;
use ef_client::cli::live::shown as _;
use ef_client::cli::run::{Flags as _, finish as _};
use ef_client::embedded::native::{add as _, declarations as _};
use ef_client::embedded::{Ports as _, plan_editions as _, run_at as _, run_in as _};
use ef_client::program::file::{Job as _, ModelFile as _, Variable as _, join as _};
use ef_client::program::main as _;
use ef_client::program::runtime::{FEATURES as _, Runtime as _};
use ef_client::program::variables::{Values as _, as_written as _, bind as _, placeholder as _};
use ef_client::remote::Models as _;
use ef_client::resources::{
    Usage as _, host_name as _, ignores as _, machine_memory_bytes as _, resident_bytes as _, usage as _,
};
use ef_client::service::{Budget as _, Service as _, TEST_COMMIT_EARLY as _, prepare_process as _, run as _};
use ef_client::show::counters::{amount as _, shown as _};
use ef_client::show::models::{describe as _, history as _, list as _, state as _, user as _};
use ef_client::show::top::jobs as _;
use ef_client::summary::Figures as _;

#[test]
fn plans_counters_and_flags_have_their_types() {
    use ef_coordinator::planner::{Bridges, Meanings, Planned};
    use ef_proto::connector::Given;
    use ef_proto::counters::{Counter, Counts};
    use ef_proto::plan::{Aggregate, Heir};
    use ef_proto::schema::Unit;

    let (editions, _): (Vec<Planned>, _) =
        ef_client::embedded::plan_editions(crate::SQL, &Default::default(), "job", None).expect("valid SQL");
    assert_eq!(editions[0].plan.name, "job");

    let counts = Counts::from_iter([(Counter::LateRows, 3)]);
    assert!(ef_client::show::counters::shown(&counts, |_| true).contains('3'));
    assert_eq!(ef_client::summary::Figures(counts).0[Counter::LateRows], 3);

    let _: fn(ef_client::cli::run::Flags) -> ef_coordinator::flags::Labels = |flags| flags.labels;
    let _ = |registry: ef_registry::Registry| ef_client::remote::Models::Own { registry, by: String::new(), now_ms: 0 };
}

#[tokio::test]
async fn service_has_its_types() {
    use ef_client::service::{Budget, Service};
    use ef_coordinator::leader::{Config, Handle};
    use ef_worker::agent::{Connection, Logs};
    use ef_worker::clock::Clock;
    use ef_worker::connector::Bridges;

    let data_dir = tempfile::tempdir().expect("a temporary directory");
    let clock = std::sync::Arc::new(Clock::new());
    let budget = Budget { memory: None, disk: None, slots: None };
    let mut service = Service::open(data_dir.path(), budget, clock.clone(), Logs::new(clock)).expect("it opens");
    service.watch_disk(None::<&ef_coordinator::uplink::Parent>);

    let clocks: ef_tls::member::Clocks = service.clocks();
    assert!((clocks.wall)() > 0);
    let _ = async |config: Config, handle: Handle| {
        service.work((&config, handle), Bridges::default(), None, &mut || {}, std::future::pending()).await
    };
}
