//! Telegraf mixes measurements in one request, so a bad line costs only that line. A request's precision applies to its times.

use super::job::{WebhookJob, assert_rows, await_rows, compress_text, stop_job};
use serde_json::json;

/// Posts `count` points with `bad_line` in their middle, once plain and once compressed, and checks that all points arrive.
fn check_batch(job: &WebhookJob, count: u32, bad_line: &str) {
    let values = (0..count).map(|number| f64::from(number) + 0.5);
    let mut lines: Vec<_> = values.clone().map(|value| format!("room value={value}")).collect();
    lines.insert(lines.len() / 2, bad_line.into());

    let mut running = job.start(&[]);
    job.deliver_text(&lines.join("\n"));
    assert_eq!(job.post_body("/", "gzip", &compress_text(&lines.join("\n"))), 204);
    await_rows(&mut running, 2 * count as usize);
    let (printed, summary) = stop_job(running, job.work.path());

    assert_rows(&printed, &["value"], &values.clone().chain(values).map(|value| json!([value])).collect());
    assert_eq!(summary["bad_rows"], 2);
}

#[test]
fn only_the_line_of_another_type_goes_to_the_error_table() {
    let job = WebhookJob::new("`value` DOUBLE", "'format' = 'influx', 'error.table' = 'bad'");
    let door = r#"door value="open""#;

    check_batch(&job, 999, door);

    assert_rows(&job.read_errors(), &["raw"], &json!([[door], [door]]));
}

#[test]
fn only_the_line_of_another_type_is_skipped_by_default() {
    check_batch(&WebhookJob::new("`value` DOUBLE", "'format' = 'influx'"), 999, r#"door value="open""#);
}

#[test]
fn only_the_invalid_line_is_ignored() {
    let job = WebhookJob::new("`value` DOUBLE", "'format' = 'influx', 'influx.ignore-parse-errors' = 'true'");

    check_batch(&job, 499, "room value=NaN");
}

#[test]
fn precision_applies_to_its_request_only() {
    const NANOS: i64 = 1_800_000_000_000_000_000;
    let job = WebhookJob::new("`time` BIGINT, path STRING METADATA VIRTUAL", "'format' = 'influx'");
    let mut running = job.start(&[]);

    for (query, time) in [
        ("precision=h", 500_000),
        ("db=x&precision=m", 30_000_000),
        ("db=x", NANOS),
        ("precision=s", 7),
        ("precision=u", 7),
    ] {
        assert_eq!(job.post_body(&format!("/write?{query}"), "identity", format!("m n=1 {time}").as_bytes()), 204);
    }
    assert_eq!(job.post_body("/write?precision=weeks", "identity", b"m n=1 1"), 400);

    let expected = [NANOS, NANOS, NANOS, 7_000_000_000, 7_000].map(|time| json!([time, "/write"]));
    await_rows(&mut running, expected.len());
    assert_rows(&stop_job(running, job.work.path()).0, &["time", "path"], &json!(expected));
}
