//! An application written against `ef_client` of release 1729d1c9 still compiles and runs. The imports are all public items of
//! that release: never remove one, and keep the old name of a renamed item as an alias.

#![allow(unused_imports, reason = "importing an item proves that it exists")]

use ef_client::cli::exit::{Exit as _, print as _};
use ef_client::cli::key_value as _;
use ef_client::cli::live::shown as _;
use ef_client::cli::run::{Flags as _, finish as _};
use ef_client::contexts::{Context as _, Contexts as _, Store as _};
use ef_client::embedded::native::{add as _, declarations as _};
use ef_client::embedded::{
    Ended as _, Files as _, Listen as _, MEMORY_BYTES_MIN as _, Ports as _, Resume as _, RunOptions as _, View as _,
    here as _, native as _, plan as _, plan_editions as _, plan_with_models as _, run as _, run_at as _, run_in as _,
    run_served as _,
};
use ef_client::local_cluster::{Cluster as _, Death as _, Options as _};
use ef_client::output::{print as _, tell as _, tell_meanwhile as _, write as _};
use ef_client::program::file::{Job as _, ModelFile as _, Variable as _, join as _};
use ef_client::program::main as _;
use ef_client::program::runtime::{FEATURES as _, Runtime as _};
use ef_client::program::variables::{Values as _, as_written as _, bind as _, placeholder as _};
use ef_client::remote::{
    Client as _, ENDED as _, Follow as _, Models as _, Options as _, SOCKET as _, URL_DEFAULT as _, Waited as _,
    error_of as _, is_unreachable as _, urls as _,
};
use ef_client::resources as _;
use ef_client::resources::{
    Usage as _, host_name as _, ignores as _, machine_memory_bytes as _, resident_bytes as _, usage as _,
};
use ef_client::service::{Budget as _, Service as _, TEST_COMMIT_EARLY as _, prepare_process as _, run as _};
use ef_client::show::access::{audit as _, authority as _, members as _, rights as _, tokens as _};
use ef_client::show::counters::{amount as _, shown as _};
use ef_client::show::describe::{event as _, job as _, savepoint as _, state as _, worker as _};
use ef_client::show::human::{
    NOTHING as _, age as _, count as _, cpu as _, duration as _, line as _, or_nothing as _, since as _, size as _,
    timestamp as _,
};
use ef_client::show::models::{describe as _, history as _, list as _, state as _, user as _};
use ef_client::show::sites::{lost as _, site as _, sites as _};
use ef_client::show::table::{Cell as _, Column as _, Row as _, Table as _, Watched as _, fixed as _, moving as _};
use ef_client::show::tiers::{Tier as _, is_ready as _, tiers as _};
use ef_client::show::top::jobs as _;
use ef_client::show::views::{
    checkpoints as _, jobs as _, labels as _, mapping as _, operators as _, rescaled as _, savepoints as _,
    sites_running as _, tasks as _, tiers as _, why as _, worker_state as _, workers as _,
};
use ef_client::show::yaml::write as _;
use ef_client::summary::{Checkpoints as _, Figures as _, Late as _, Summary as _, Table as _, bytes as _, count as _};
use ef_client::terminal::{Hidden as _, size as _};

#[test]
fn embedded_job_runs_as_it_did() {
    use ef_client::embedded::{Resume, RunOptions, plan, run};
    let sql = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'number-of-rows' = '7');
               CREATE TABLE o (n INT) WITH ('connector' = 'blackhole');
               INSERT INTO o SELECT n FROM t;";
    let plan = plan(sql, &Default::default(), "job", None).expect("valid SQL");
    let options = RunOptions {
        plan,
        state_dir: None,
        resume: Resume::Fresh,
        memory_bytes: None,
        secrets_dir: None,
        commit_early: false,
    };
    let summary = run(options, &mut |_| {}).expect("it starts").summary;
    assert_eq!((summary.status.as_str(), summary.sinks[0].rows), ("finished", 7));
}

#[tokio::test]
async fn remote_client_reports_an_unreachable_coordinator() {
    use ef_client::remote::{Client, is_unreachable};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    drop(listener);
    let client = Client::connect(&url, false).expect("a valid URL");
    let error = client.list_jobs(Default::default()).await.expect_err("the port is closed");
    assert!(is_unreachable(&error), "{error}");
}
