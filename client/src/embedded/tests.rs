//! Sets every counter of a job manually and checks the four views that show counters to users.

use super::*;
use crate::remote::Client;
use crate::show::{counters, describe, top};
use ef_proto::counters::{Counter, CounterKind};
use ef_proto::wire::generated::control::{CancelJobRequest, JobDescription, JobRequest, ListJobsRequest};
use ef_worker::metrics::OperatorRole;
use std::net::{SocketAddr, TcpListener};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A job whose source reads no rows, so that only the counters of task time change unless the test sets them.
const SQL: &str = "
CREATE TABLE a (k BIGINT) WITH
    ('connector' = 'filesystem', 'path' = 'DIR', 'format' = 'csv', 'source.monitor-interval' = '1 h');
CREATE TABLE b (k BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO b SELECT k + 1 FROM a WHERE k > 1;
";

/// A distinct test value for each counter, which `efctl` and `/metrics` show without rounding.
fn raised(counter: Counter) -> u64 {
    1001 + counter as u64
}

/// Sets the throughput and task time counters on the source, and all others on the downstream operator.
fn raise_all(seen: &SharedTaskMetrics) -> bool {
    let regions = seen.lock().expect("no panic");
    let metered = regions.values().flat_map(|region| region.lock().expect("no panic").clone());
    let mut known = 0;
    for of in metered.filter(|of| !matches!(of.role, OperatorRole::Sink { .. })) {
        let is_source = matches!(of.role, OperatorRole::Source { .. });
        let mine = |counter: &Counter| {
            matches!(counter.kind(), CounterKind::Flow | CounterKind::Time | CounterKind::Checkpoint) == is_source
        };
        Counter::ALL.into_iter().filter(mine).for_each(|counter| of.metrics.set(counter, raised(counter)));
        known += 1;
    }
    known == 2
}

async fn get(at: SocketAddr, path: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(at).await.expect("it listens");
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("text");
    answer
}

/// Returns the output of top, describe and `/metrics` once the coordinator has received the counters. Then cancels the job.
async fn look(seen: &SharedTaskMetrics, grpc: SocketAddr, http: SocketAddr) -> [String; 3] {
    let pause = || tokio::time::sleep(Duration::from_millis(20));
    while !raise_all(seen) {
        pause().await;
    }
    let client = Client::connect(&format!("http://{grpc}"), false).expect("a URL");
    let (job, description) = loop {
        let job = client.list_jobs(ListJobsRequest {}).await.expect("it answers").jobs.remove(0);
        let description: JobDescription =
            client.describe_job(JobRequest { job: job.id.clone() }).await.expect("it answers");
        if description.slowest.is_some() && job.kept_losses.is_some() {
            break (job, description);
        }
        pause().await;
    };
    let metrics_text = get(http, "/metrics").await;
    // Cancel, so that the operators do not update their counters again as they would when finishing.
    client.cancel_job(CancelJobRequest { job: job.id.clone(), ..CancelJobRequest::default() }).await.expect("it runs");
    [top::jobs(&[job], 0), describe::job(&description, 0), metrics_text]
}

#[tokio::test(flavor = "multi_thread")]
async fn each_counter_is_on_all_four_screens() {
    let directory = tempfile::tempdir().expect("a directory");
    let sql = SQL.replace("DIR", directory.path().to_str().expect("text"));
    let plan = plan(&sql, &BTreeMap::new(), "all", Some(1)).expect("plans");
    let free = || TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port");
    let (grpc, http) = (free(), free());
    let ports = Ports { grpc, http: Some(http), insecure: false };
    let (state_dir, memory_bytes, secrets_dir) = (None, Some(MEMORY_BYTES_MIN), None);
    let options = RunOptions { plan, state_dir, resume: Resume::Fresh, memory_bytes, secrets_dir, commit_early: false };
    let seen = SharedTaskMetrics::default();
    let mut show = |_: &View| {};
    let serve = async |handle, models, stopped| ports.serve(handle, models, until(stopped)).await;
    let running = run_async(options, BTreeMap::new(), serve, (&sql, None), seen.clone(), &mut show);
    let (ended, [top, description, metrics_text]) = tokio::join!(running, look(&seen, grpc, http));
    let summary = ended.expect("it ran").summary;
    let (json, summary) = (serde_json::to_value(&summary).expect("plain data"), summary.to_string());
    for counter in Counter::ALL {
        let (name, value) = (counter.name(), raised(counter));
        let amount = counters::amount(counter, value);
        let has = |page: &str, words: &str| assert!(page.contains(words), "{name}: `{words}` is not in\n{page}");
        let figure = metrics_text.lines().filter_map(|line| line.strip_prefix(&counter.metric())?.split_once("} "));
        let figure: f64 = figure.map(|(_, value)| value.parse::<f64>().expect("a number")).sum();
        let least = if counter.metric().contains("_seconds") { value as f64 / 1000.0 } else { value as f64 };
        assert!(counter == Counter::Epoch || figure >= least, "{name}: {figure} in\n{metrics_text}");
        match counter.kind() {
            CounterKind::Loss | CounterKind::Notice => {
                let words = format!("{counter} {amount}");
                has(&top, &words);
                has(&description, &words);
                has(&summary, &format!("  {counter}: {amount}"));
                assert_eq!(json[name], value, "{name}");
            }
            // A counter appears as a number in a column, or as text below the table.
            CounterKind::Flow | CounterKind::Level => {
                has(&description, &amount);
                if counter != Counter::RowsOut {
                    has(&top, &amount);
                }
            }
            CounterKind::Time => {
                let column = format!("{}-MS/S", counter.to_string().to_uppercase());
                has(&top, &column);
                has(&description, &column);
                has(&summary, &format!("{counter} "));
                assert!(json[name].as_u64() >= Some(value), "{name}: {json:#}");
            }
            CounterKind::Checkpoint => {
                has(&description, if counter == Counter::Epoch { "in checkpoint" } else { name_of(counter) })
            }
        }
    }
    assert_eq!((&json["sources"][0]["rows"], &json["sources"][0]["bytes"]), (&1001.into(), &1003.into()));
    assert_eq!((&json["failed_rows"], &json["lost_messages"]), (&json["bad_rows"], &json["lost_rows"]));
}

fn name_of(part: Counter) -> &'static str {
    part.name().split(['_']).next().expect("a word")
}
