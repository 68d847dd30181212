//! Tests that parse the metrics as strictly as Prometheus does, and generate the manual's tables from them.

#[path = "../../../../tests/harness/generated.rs"]
mod generated;

use super::*;
use crate::group_summary::GroupSummary;
use ef_proto::wire::generated::control::{Losses, ModelUse, SiteJob, SiteRow, Tally};
use std::collections::BTreeSet;

/// A parsed Prometheus sample: metric name, labels in order, and value.
type Sample = (String, Vec<(String, String)>, f64);

/// Parses all samples, or returns the first format error.
fn parse(page: &str) -> Result<Vec<Sample>, String> {
    let mut samples = Vec::new();
    let mut families: BTreeSet<String> = BTreeSet::new();
    let mut series = BTreeSet::new();
    let (mut family, mut kind) = (String::new(), String::new());
    if !page.ends_with('\n') {
        return Err("the last line has no end".into());
    }
    for line in page.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, text) = help.split_once(' ').ok_or("HELP without a text")?;
            if !families.insert(name.into()) || text.is_empty() {
                return Err(format!("{name} comes twice, or without a text"));
            }
            (family, kind) = (name.into(), String::new());
        } else if let Some(ty) = line.strip_prefix("# TYPE ") {
            let (name, ty) = ty.split_once(' ').ok_or("TYPE without a type")?;
            let counts = ty == "counter";
            if name != family || !kind.is_empty() || !(counts || ty == "gauge") || counts != name.ends_with("_total") {
                return Err(format!("TYPE of {name}: {ty}"));
            }
            kind = ty.into();
        } else {
            let sample = sample(line).ok_or(format!("not a sample: {line}"))?;
            if sample.0 != family || kind.is_empty() || !series.insert(format!("{:?}{:?}", sample.0, sample.1)) {
                return Err(format!("out of place: {line}"));
            }
            samples.push(sample);
        }
    }
    Ok(samples)
}

fn is_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn sample(line: &str) -> Option<Sample> {
    let end = line.find(['{', ' '])?;
    let (name, mut rest) = line.split_at(end);
    let mut labels = Vec::new();
    if let Some(inside) = rest.strip_prefix('{') {
        rest = inside;
        while !rest.starts_with('}') {
            let (label, after) = rest.split_once("=\"")?;
            let mut value = String::new();
            let mut chars = after.char_indices();
            rest = loop {
                match chars.next()? {
                    (at, '"') => break &after[at + 1..],
                    (_, '\\') => value.push(match chars.next()?.1 {
                        'n' => '\n',
                        c @ ('\\' | '"') => c,
                        _ => return None,
                    }),
                    (_, c) => value.push(c),
                }
            };
            if !is_name(label) {
                return None;
            }
            labels.push((label.to_string(), value));
            rest = rest.strip_prefix(',').unwrap_or(rest);
        }
        rest = &rest[1..];
    }
    let value = rest.strip_prefix(' ')?.parse().ok()?;
    (is_name(name) && name.starts_with("edgeflow_")).then(|| (name.to_string(), labels, value))
}

fn metric_values() -> ClusterMetrics {
    let job = |id: &str, name: &str, state: &str| Job {
        id: id.into(),
        name: name.into(),
        state: state.into(),
        rows_in: u64::MAX,
        rows_out: 5,
        restarts: 2,
        last_checkpoint: 4,
        last_checkpoint_at_ms: 8_500,
        ..Job::default()
    };
    let worker = |id: &str, tier: &str, state: &str| Worker {
        id: id.into(),
        tier: tier.into(),
        state: state.into(),
        slots: 4,
        slots_free: 1,
        cpu_millis: 250,
        ..Worker::default()
    };
    let backlog = |(rows, since_ms): &(u64, u64)| SiteJob {
        backlog: Some(Backlog { rows: *rows, bytes: 10, since_ms: *since_ms, ..Backlog::default() }),
        ..SiteJob::default()
    };
    let waits = SiteJob {
        waits: "disk".into(),
        losses: Some(Losses { late_rows: 81, bad_rows: 3, ..Losses::default() }),
        ..SiteJob::default()
    };
    // A job at an edge site that is restarting, and so does not know yet how many rows wait in its on-disk buffer.
    let restarts = SiteJob { losses: Some(Losses { dropped_rows: 7, ..Losses::default() }), ..SiteJob::default() };
    let site = |name: &str, state: &str, backlogs: &[(u64, u64)]| Site {
        name: name.into(),
        state: state.into(),
        tier: "gateway".into(),
        jobs: backlogs.iter().map(backlog).collect(),
        ..Site::default()
    };
    let last = Checkpoint { epoch: 4, duration_ms: 1_250, bytes: 77, ..Checkpoint::default() };
    let counts = CheckpointCounts { completed: 3, failed: 1, in_flight: 0 };
    ClusterMetrics {
        pools: Vec::new(),
        certificate: None,
        health: HealthMetrics::default(),
        cluster: ClusterResponse { version: "0.1.0".into(), term: 6, ..ClusterResponse::default() },
        jobs: vec![
            JobMetrics {
                job: job("a", "say \"hi\"\\\n{x=\"1\"} 2", "RUNNING"),
                counts: Some(counts),
                last: Some(last),
                ..JobMetrics::default()
            },
            JobMetrics { job: Job { ended_at_ms: 9_000, ..job("b", "done", "FINISHED") }, ..JobMetrics::default() },
            JobMetrics {
                job: Job {
                    id: "c".into(),
                    state: "RUNNING".into(),
                    waits: "event_time".into(),
                    event_time_ms: Some(4_000),
                    losses: Some(Losses { late_rows: 90, bad_rows: 2, ..Losses::default() }),
                    kept_losses: Some(Losses { late_rows: 81, ..Losses::default() }),
                    ..Job::default()
                },
                ..JobMetrics::default()
            },
        ],
        sites: vec![
            site("plant-a", "CONNECTED", &[(3, 7_000), (2, 9_000)]),
            Site { jobs: vec![waits.clone()], ..site("plant-b", "AWAY", &[]) },
            Site { jobs: vec![waits, restarts], free_bytes: 7, ..site("plant-c", "CONNECTED", &[]) },
        ],
        workers: vec![worker("w1", "cloud", "READY"), worker("w2", "cloud", "READY"), worker("w3", "gateway", "LOST")],
        process: ProcessMetrics {
            written_bytes: Some(4096),
            resident_bytes: Some(1 << 20),
            cpu_seconds: Some(0.5),
            threads: None,
            open_files: Some(9),
        },
        models: Default::default(),
    }
}

#[test]
fn output_is_valid_prometheus_format_and_labels_round_trip() {
    let page = render(&metric_values(), 10_000);
    let samples = parse(&page).expect("a valid page");
    let of = |name: &str, labels: &[(&str, &str)]| {
        let fits = |sample: &&Sample| {
            let has = |(l, v): &(&str, &str)| sample.1.iter().any(|(label, value)| label == l && value == v);
            sample.0 == format!("edgeflow_{name}") && labels.iter().all(has)
        };
        samples.iter().find(fits).map(|sample| sample.2)
    };
    let name = ("name", "say \"hi\"\\\n{x=\"1\"} 2");
    assert_eq!(of("job_rows_out_total", &[("job", "a"), name]), Some(5.0));
    assert!(page.contains(&format!("}} {}\n", u64::MAX)), "large counters are not rounded");
    assert_eq!(of("jobs", &[("state", "RUNNING")]), Some(2.0));
    assert_eq!(of("jobs", &[("state", "FAILED")]), Some(0.0));
    assert_eq!(of("workers", &[("tier", "cloud"), ("state", "READY")]), Some(2.0));
    assert_eq!(of("workers", &[("tier", "gateway"), ("state", "LOST")]), Some(1.0));
    assert_eq!(of("slots", &[("tier", "cloud")]), Some(8.0));
    assert_eq!(of("slots_free", &[("tier", "cloud")]), Some(2.0));
    assert_eq!(of("slots", &[("tier", "gateway")]), None, "nobody has a lost worker's slots");
    assert_eq!(of("worker_cpu_cores", &[("worker", "w1")]), Some(0.25));
    assert_eq!(of("worker_up", &[("worker", "w3")]), Some(0.0));
    assert_eq!(of("worker_cpu_cores", &[("worker", "w3")]), None, "a lost worker's last report is outdated");
    assert_eq!(of("worker_resident_memory_bytes", &[("worker", "w3")]), None);
    assert_eq!(of("job_last_checkpoint_age_seconds", &[("job", "a")]), Some(1.5));
    assert_eq!(of("job_last_checkpoint_duration_seconds", &[("job", "a")]), Some(1.25));
    assert_eq!(of("job_last_checkpoint_size_bytes", &[("job", "a")]), Some(77.0));
    assert_eq!(of("job_checkpoints_failed_total", &[("job", "a")]), Some(1.0));
    assert_eq!(of("job_last_checkpoint_epoch", &[("job", "b")]), Some(4.0));
    assert_eq!(of("job_last_checkpoint_epoch", &[("job", "c")]), None, "it has none");
    assert_eq!(of("job_restarts_total", &[("job", "b")]), Some(2.0));
    assert_eq!(of("coordinator_resident_memory_bytes", &[]), Some(1_048_576.0));
    assert_eq!(of("coordinator_threads", &[]), None, "what is not known is left out");
    assert_eq!(of("site_up", &[("site", "plant-a"), ("tier", "gateway")]), Some(1.0));
    assert_eq!(of("site_up", &[("site", "plant-b")]), Some(0.0));
    assert_eq!(of("site_backlog_rows", &[("site", "plant-a")]), Some(5.0));
    assert_eq!(of("site_backlog_bytes", &[("site", "plant-a")]), Some(20.0));
    assert_eq!(of("site_backlog_age_seconds", &[("site", "plant-a")]), Some(3.0));
    assert_eq!(of("site_backlog_age_seconds", &[("site", "plant-b")]), Some(0.0), "nothing waits");
    assert_eq!(of("build_info", &[("version", "0.1.0")]), Some(1.0));
    assert_eq!(of("job_last_checkpoint_age_seconds", &[("job", "b")]), None, "it has ended");
    assert_eq!(of("job_event_time_lag_seconds", &[("job", "c")]), Some(6.0));
    assert_eq!(of("job_event_time_lag_seconds", &[("job", "a")]), None);
    assert_eq!(of("job_late_rows_total", &[("job", "c"), ("at", "sites")]), Some(81.0));
    assert_eq!(of("job_late_rows_total", &[("job", "c"), ("at", "here")]), Some(9.0));
    assert_eq!(of("job_bad_rows_total", &[("job", "c"), ("at", "here")]), Some(2.0));
    assert_eq!(of("job_bad_rows_total", &[("job", "a")]), None, "not all of it has been heard");
    assert_eq!(of("site_dropped_rows", &[("site", "plant-c")]), Some(7.0));
    assert_eq!(of("site_late_rows", &[("site", "plant-c")]), Some(81.0));
    assert_eq!(of("site_free_bytes", &[("site", "plant-c")]), Some(7.0));
}

#[test]
fn lost_video_is_exported_in_seconds() {
    let mut counts = CounterValues::default();
    counts[Counter::LostVideo] = 1_500;
    let mut values = metric_values();
    values.jobs[2].job.losses = Some(Losses::new(&counts));

    let samples = parse(&render(&values, 10_000)).expect("a valid page");
    let lost = samples.iter().find(|sample| sample.0 == "edgeflow_job_lost_video_seconds_total");
    assert_eq!(lost.map(|sample| sample.2), Some(1.5));
}

#[test]
fn state_sizes_are_absent_while_they_are_unknown() {
    let export_sizes = |last_checkpoint: u64, sizes: [u64; 2]| -> Vec<f64> {
        let mut values = metric_values();
        values.jobs[0].job.last_checkpoint = last_checkpoint;
        for (id, state_bytes) in sizes.into_iter().enumerate() {
            values.jobs[0].operators.push(OperatorStatus { id: id.to_string(), state_bytes, ..Default::default() });
        }

        let samples = parse(&render(&values, 10_000)).expect("a valid page");
        samples.iter().filter(|sample| sample.0 == "edgeflow_operator_state_bytes").map(|sample| sample.2).collect()
    };

    assert_eq!(export_sizes(4, [12, 0]), [12.0, 0.0]);
    assert_eq!(export_sizes(0, [0, 0]), [0.0, 0.0], "nothing is stored before the first checkpoint");
    assert!(export_sizes(4, [0, 0]).is_empty(), "the leader has not read the checkpoint");
}

#[test]
fn each_stall_reason_has_its_own_sample() {
    let samples = parse(&render(&metric_values(), 10_000)).expect("a valid page");
    let waiting = |name: &str, label: &str, of: &str| {
        let mine = samples.iter().filter(|(family, labels, _)| {
            family == name && labels.iter().any(|(name, value)| name == label && value == of)
        });
        mine.map(|(_, labels, value)| (labels.last().expect("for").1.clone(), *value)).collect::<Vec<_>>()
    };
    let kinds = ["disk", "server", "room", "workers", "failure", "checkpoint", "event_time", "site", "model", "camera"];
    let only = |reason: &str| kinds.map(|kind| (kind.to_string(), f64::from(u8::from(kind == reason)))).to_vec();
    assert_eq!(waiting("edgeflow_job_waiting", "job", "c"), only("event_time"));
    assert_eq!(waiting("edgeflow_job_waiting", "job", "a"), only("none"));
    assert!(waiting("edgeflow_job_waiting", "job", "b").is_empty(), "it has ended");
    assert_eq!(waiting("edgeflow_site_waiting", "site", "plant-c"), only("disk"));
    assert_eq!(waiting("edgeflow_site_waiting", "site", "plant-b"), only("none"), "nobody knows");
}

#[test]
fn metrics_of_an_empty_cluster_are_valid() {
    assert_eq!(parse(&render(&ClusterMetrics::default(), 0)).map(|samples| samples.len() > 9), Ok(true));
}

/// Checks that the test parser detects the mistakes that `render` could make.
#[test]
fn parser_rejects_what_prometheus_rejects() {
    let head = "# HELP edgeflow_x X.\n# TYPE edgeflow_x gauge\n";
    assert!(parse(&format!("{head}edgeflow_x{{a=\"1\",b=\"\\\"\"}} 1.5\n")).is_ok());
    for bad in
        ["edgeflow_y 1", "edgeflow_x", "edgeflow_x{a=\"\"\"} 1", "edgeflow_x{a=\"1} 1", "edgeflow_x{a-b=\"1\"} 1"]
    {
        assert!(parse(&format!("{head}{bad}\n")).is_err(), "{bad}");
    }
    assert!(parse(&format!("{head}edgeflow_x 1\nedgeflow_x 1\n")).is_err(), "twice");
    assert!(parse("edgeflow_x 1\n").is_err(), "without a family");
    assert!(parse("# HELP edgeflow_x_total X.\n# TYPE edgeflow_x_total gauge\n").is_err(), "a gauge is no total");
}

/// Renders a cluster in which every metric has a sample, because only samples show the labels.
fn render_every_metric() -> String {
    let mut values = metric_values();
    values.pools.push(WorkerPool::default());
    values.certificate = Some(CertificateMetrics { expires_at_ms: 1, failures: 0 });
    values.process.threads = Some(1);
    values.health = HealthMetrics {
        findings: vec![Default::default()],
        sites: vec![SiteRow { full_at_ms: Some(1), ..SiteRow::default() }],
        members: vec![Default::default()],
        refused_calls: 0,
        disk: Some(Default::default()),
        log_writes: Some(Default::default()),
    };

    let operator = OperatorStatus { time: Some(Default::default()), watermark_ms: Some(1), ..Default::default() };
    values.jobs[0].operators.push(OperatorStatus { state_bytes: 1, ..operator });
    values.jobs[0].slowest = Some(SlowestTask::default());
    values.models.uses.push(ModelUse { scores: true, ..ModelUse::default() });
    values.models.tallies.push(Tally { guard: "wrong".into(), rows: 1, ..Tally::default() });

    let mut group = GroupSummary::default();
    group.listing.coordinators.push(Default::default());
    [render(&values, 10_000), render_group(&group)].concat()
}

fn find_manual_section(metric: &str) -> &'static str {
    match metric.split('_').nth(1) {
        Some("job") => "jobs",
        Some("operator") => "operators",
        Some("worker") => "workers",
        Some("site") => "sites",
        Some("model") => "models",
        Some("coordinator" | "raft") => "coordinators",
        _ => "cluster",
    }
}

#[test]
fn reference_of_metrics_is_current() {
    let page = render_every_metric();
    let samples = parse(&page).expect("a valid page");
    let families: BTreeMap<&str, &str> =
        page.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ')).collect();

    let mut sections: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (metric, help) in families {
        let Some((_, labels, _)) = samples.iter().find(|sample| sample.0 == metric) else {
            panic!("`render_every_metric` has no sample of {metric}");
        };
        let labels: Vec<String> = labels.iter().map(|(label, _)| format!("`{label}`")).collect();
        let row = format!("| `{metric}` | {} | {help} |", labels.join(", "));
        sections.entry(find_manual_section(metric)).or_default().push(row);
    }

    for (section, rows) in sections {
        let table = format!("| metric | labels | meaning |\n|---|---|---|\n{}", rows.join("\n"));
        generated::check_generated_part("reference/metrics.md", section, &table);
    }
}

#[test]
fn manual_names_only_metrics_that_exist() {
    let samples = parse(&render_every_metric()).expect("a valid page");
    let mut known: BTreeSet<&str> = samples.iter().map(|sample| sample.0.as_str()).collect();
    // Workers serve this metric themselves.
    known.insert("edgeflow_worker_ready");

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
    let manual = std::fs::read_to_string(path).expect("the manual");
    let words = manual.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let unknown: Vec<&str> = words.filter(|word| word.starts_with("edgeflow_") && !known.contains(word)).collect();
    assert!(unknown.is_empty(), "docs/reference/metrics.md names {unknown:?}");
}
