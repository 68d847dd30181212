//! An application written against fb8fb5d.

use ef_client::embedded::{
    Ended as _, Files as _, MEMORY_BYTES_MIN as _, Resume as _, RunOptions as _, View as _, plan as _,
    plan_with_models as _, run as _,
};
use ef_client::local_cluster::{Cluster as _, Death as _, Options as _};
use ef_client::output::{print as _, tell as _, write as _};
use ef_client::remote::{
    Client as _, ENDED as _, Follow as _, URL_DEFAULT as _, Waited as _, error_of as _, is_unreachable as _,
};
use ef_client::resources as _;
use ef_client::show::describe::{event as _, job as _, savepoint as _, state as _, worker as _};
use ef_client::show::human::{
    NOTHING as _, age as _, count as _, cpu as _, duration as _, or_nothing as _, since as _, size as _, timestamp as _,
};
use ef_client::show::table::{Column as _, Row as _, Table as _, Watched as _};
use ef_client::show::tiers::{Tier as _, is_ready as _, tiers as _};
use ef_client::show::views::{
    checkpoints as _, jobs as _, labels as _, mapping as _, operators as _, rescaled as _, savepoints as _, tasks as _,
    tiers as _, why as _, worker_state as _, workers as _,
};
use ef_client::show::yaml::write as _;
use ef_client::summary::{Checkpoints as _, Late as _, Summary as _, Table as _, bytes as _, count as _};
use ef_client::terminal::size as _;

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

#[test]
fn plans_errors_and_workers_have_their_types() {
    use ef_proto::error::{Code, Error};
    use ef_proto::plan::{Edge, Exchange, Model, Operator, Output, Plan};
    use ef_proto::wire::generated::control::Worker;

    let (plan, files): (Plan, _) =
        ef_client::embedded::plan_with_models(crate::SQL, &Default::default(), "job", None).expect("valid SQL");
    let operators: &[Operator] = &plan.operators;
    let edges: &[Edge] = &plan.edges;
    let models: Vec<(String, Model)> = files.models;
    assert!(operators.len() == edges.len() + 1 && models.is_empty());
    assert!(matches!(edges[0].exchange, Exchange::Forward));

    let error: Error =
        ef_client::remote::Client::connect("ftp://", false).map(drop).expect_err("no URL of a coordinator");
    assert_eq!(error.code, Code::Invalid);

    let worker = Worker { labels: [("hall".into(), "2".into())].into(), ..Worker::default() };
    assert_eq!(ef_client::show::views::labels(&worker), "hall=2");
}
