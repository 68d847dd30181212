//! A small request that decodes to a huge number of values takes bounded memory, also when a restart reads it again.

use super::job::{WebhookJob, await_rows, compress_text, stop_job};
use ef_tests::RunningEfctl;
use serde_json::Value;

const GROWTH_BYTES_MAX: u64 = 64_000_000;

fn measure_peak(running: &mut RunningEfctl, rows: usize) -> u64 {
    await_rows(running, rows);
    running.peak_memory_bytes().expect("the job runs")
}

/// Posts `text` between two markers, which give the only printed rows, and kills the job. Returns the summary of its restart.
fn check_memory(job: &WebhookJob, text: &str, marker: &str) -> Value {
    let body = compress_text(text);
    let mut running = job.start(&["--memory", "64mb"]);
    job.deliver_text(marker);
    let idle = measure_peak(&mut running, 1);

    assert_eq!(job.post_body("/", "gzip", &body), 204);
    job.deliver_text(marker);
    let first = measure_peak(&mut running, 2);
    drop(running);

    let mut running = job.start(&["--memory", "64mb"]);
    let restarted = measure_peak(&mut running, 2);

    println!("bytes: request {}, idle {idle}, first run {first}, restart {restarted}", body.len());
    assert!(first.max(restarted) <= idle + GROWTH_BYTES_MAX);
    stop_job(running, job.work.path()).1
}

#[test]
fn millions_of_short_lines_for_a_wide_table_take_bounded_memory() {
    let columns: Vec<_> = (1..=50).map(|number| format!("c{number} DOUBLE")).collect();
    let job = WebhookJob::new(&columns.join(", "), "'format' = 'influx'").filter_rows("c1 = 2");

    let summary = check_memory(&job, &"m c1=1\n".repeat(2_300_000), "m c1=2");

    assert_eq!([&summary["sources"][0]["rows"], &summary["bad_rows"]], [2_300_002, 0]);
}

#[test]
fn event_with_a_million_readings_is_rejected_in_bounded_memory() {
    let job = WebhookJob::new(
        "deviceName STRING, resourceName STRING, `value` STRING",
        "'format' = 'edgex', 'error.table' = 'bad'",
    );
    let build_event =
        |count| format!(r#"{{"deviceName":"pump-1","readings":[{}]}}"#, vec![r#"{"value":"1"}"#; count].join(","));

    let summary = check_memory(&job, &build_event(1_100_000), &build_event(1));

    assert_eq!(summary["bad_rows"], 1);
    assert!(job.read_errors().contains("send it in parts"));
}
