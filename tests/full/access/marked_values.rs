//! Marked values in restricted columns, secrets and variables reach no user or machine that must not have them, whatever fails.
//!
//! Each test provokes errors, waits until they have arrived, and then searches all files and all that users can read. It also
//! checks that the marks are where they belong, so that a search which finds nothing means something.

use super::secured_fleet::{SecuredCloud, assert_shows_no_mark, assert_stores_no_mark, list_files_with_mark};
use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::ServeProcess;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait::{self, PATIENCE};
use std::fs;
use std::path::Path;

const PLATE: &str = "MARKPLATE";
const SECRET: &str = "MARK-secret";
const API_KEY: &str = "MARK-variable-1";
const CLOUD_VARIABLE: &str = "MARK-variable-2";
const SITE_VARIABLE: &str = "MARK-variable-3";
const LITERAL: &str = "MARK-literal";
const COMMENT: &str = "MARK-comment";

const WITHHELD: &str = "may quote an image or a restricted column";

/// A server that refuses each request, and repeats it in the response.
fn start_echoing_server() -> MockHttpServer {
    MockHttpServer::start(|_, request| {
        let echo = format!("{} {} {}", request.target, request.header("authorization"), request.body);
        Some(MockHttpResponse::new(401, echo))
    })
}

/// Writes the inputs, and returns the name and SQL of jobs that each have an error which quotes a plate.
fn prepare_failing_jobs(directory: &Path, server: &MockHttpServer) -> Vec<(&'static str, String)> {
    let row = format!("{{\"plate\":\"{PLATE}1\",\"lane\":\"a\",\"ts\":\"2026-03-14 07:00:00\"}}\n");
    for (name, content) in [
        ("cars", row.repeat(200)),
        ("cut", format!("{{\"lane\":\"a\",\"plate\":{PLATE}2\n").repeat(200)),
        ("csv", format!("{PLATE}3,a,2026-03-14 07:00:00\n").repeat(200)),
    ] {
        fs::create_dir_all(directory.join(name)).expect("writable");
        fs::write(directory.join(name).join("1"), content).expect("writable");
    }

    let job = |columns: &str, path: &str, format: &str, sink: &str, query: &str| {
        format!(
            "SET 'execution.checkpointing.interval' = '500 ms';
             CREATE TABLE cars ({columns}, lane STRING, ts TIMESTAMP(3)) WITH ('connector' = 'filesystem', 'path' = '{}',
               'source.monitor-interval' = '1 s', 'format' = {format}, 'tier' = 'gateway', 'residency.columns' = 'plate');
             CREATE TABLE result (v STRING) WITH ('connector' = {sink}); INSERT INTO result {query};",
            directory.join(path).display()
        )
    };
    let text = "plate STRING";
    let number = "plate INT";
    let local = "'blackhole', 'tier' = 'gateway'";
    let hook = format!("'http', 'url' = '{}', 'format' = 'json', 'tier' = 'gateway'", server.url());
    let lanes = "SELECT lane FROM cars WHERE plate > 0";

    vec![
        ("filter", job(text, "cars", "'json'", "'blackhole'", "SELECT lane FROM cars WHERE CAST(plate AS INT) > 0")),
        (
            "derived",
            job(text, "cars", "'json'", local, "SELECT CAST(CAST(CONCAT(lane, plate) AS DATE) AS STRING) FROM cars"),
        ),
        (
            "computed",
            job("plate STRING, n AS CAST(plate AS INT)", "cars", "'json'", local, "SELECT lane FROM cars WHERE n > 0"),
        ),
        ("field", job(number, "cars", "'json'", "'blackhole'", lanes)),
        ("ignored", job(number, "cars", "'json', 'json.ignore-parse-errors' = 'true'", "'blackhole'", lanes)),
        ("record", job(text, "cut", "'json'", "'blackhole'", "SELECT lane FROM cars")),
        ("csv", job(number, "csv", "'csv', 'csv.ignore-parse-errors' = 'true'", "'blackhole'", lanes)),
        ("rejected", job(text, "cars", "'json'", &hook, "SELECT plate FROM cars")),
    ]
}

#[track_caller]
fn await_in_description(ctl: &EfctlClient, job: &str, expected: &str) {
    let describe = || ctl.efctl(&["describe", "job", job]).stdout + &ctl.efctl(&["events", job]).stdout;
    let has_arrived = wait::until(PATIENCE, || {
        let shown = describe();
        shown.contains(expected) || shown.contains(PLATE)
    });
    assert!(has_arrived, "`{expected}` is missing: {}", describe());
}

/// The commands that show anything about these jobs.
fn list_reading_commands<'a>(jobs: &[&'a str]) -> Vec<Vec<&'a str>> {
    let mut commands = vec![vec!["get", "jobs", "-o", "json"], vec!["why"]];
    for job in jobs {
        commands.extend([vec!["describe", "job", job, "-o", "json"], vec!["events", job], vec!["logs", job]]);
    }
    commands
}

/// All that a user can read about the cloud and these jobs, through `efctl` and HTTP.
fn read_everything_as(cloud: &SecuredCloud, role: &str, jobs: &[&str]) -> String {
    let token = cloud.create_token(&["--role", role, "--name", role]);
    let mut commands = list_reading_commands(jobs);
    commands.extend([vec!["get", "sites", "-o", "json"], vec!["logs", "--site", "*"]]);

    let mut pages: Vec<String> =
        ["overview", "jobs", "sites", "fleet", "workers", "savepoints"].map(String::from).into();
    for job in jobs {
        let views = ["", "/graph", "/failures", "/events", "/logs", "/traces", "/checkpoints"];
        pages.extend(views.map(|view| format!("jobs/{job}{view}")));
    }
    let pages: Vec<String> = pages.iter().map(|page| format!("/api/v1/{page}")).chain(["/metrics".into()]).collect();

    let mut shown = cloud.get_pages_as(&token, &pages);
    for command in commands {
        let done = cloud.call_as(&token, &command);
        // `why` fails if anything needs attention.
        assert!(done.code == Some(0) || command == ["why"], "{done:?}");
        shown.extend([done.stdout, done.stderr]);
    }
    shown
}

#[test]
fn restricted_columns_stay_at_a_gateway_below_a_region() {
    let cloud = SecuredCloud::start(&[]);
    let region = cloud.add_site("north", &["--tier", "regional"], &[]);
    let gateway = region.child(&cloud.work.path().join("gateway"), "gateway", "north/g");
    cloud.await_site("north/g", "its connection", |site| site["state"] == "CONNECTED");

    let server = start_echoing_server();
    let jobs = prepare_failing_jobs(&cloud.work.path().join("input"), &server);
    for (name, sql) in &jobs {
        cloud.admin.submit(name, sql, &[]);
    }
    let names: Vec<&str> = jobs.iter().map(|(name, _)| *name).collect();
    for name in &names {
        await_in_description(&gateway.ctl, name, WITHHELD);
    }
    cloud.await_site("north/g", "the errors", |site| site.to_string().matches(WITHHELD).count() >= 5);
    assert!(wait::until(PATIENCE, || cloud.admin.efctl(&["logs", "--site", "north/g"]).stdout.contains("is withheld")));

    let log = gateway.read_output();
    assert!(["1", "3"].iter().all(|input| log.contains(&format!("{PLATE}{input}"))), "{log}");
    assert_shows_no_mark("an admin", &read_everything_as(&cloud, "admin", &names), &[PLATE]);
    assert_stores_no_mark(cloud.process.ctl.directory(), &[PLATE]);
    assert_stores_no_mark(region.ctl.directory(), &[PLATE]);
}

#[test]
fn restricted_columns_stay_at_a_worker_of_a_lower_tier() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut options = TestClusterOptions::patient(1);
    options.workers[0].tier = "gateway".into();
    options.workers[0].slots = 16;
    let cluster = TestCluster::start(work.path(), options);

    let server = start_echoing_server();
    let jobs = prepare_failing_jobs(&work.path().join("input"), &server);
    for (name, sql) in &jobs {
        cluster.submit(name, sql, &[]);
    }
    let names: Vec<&str> = jobs.iter().map(|(name, _)| *name).collect();
    for name in &names {
        await_in_description(&cluster, name, WITHHELD);
    }
    assert!(wait::until(PATIENCE, || cluster.efctl(&["logs", "filter"]).stdout.contains("is withheld")));

    for command in list_reading_commands(&names) {
        assert_shows_no_mark(&command.join(" "), &cluster.efctl(&command).stdout, &[PLATE]);
    }
    assert_stores_no_mark(&work.path().join("data-coordinator"), &[PLATE]);
    assert_stores_no_mark(&cluster.state_files(), &[PLATE]);
    assert!(!list_files_with_mark(&work.path().join("logs"), PLATE).is_empty(), "the worker's own log has the details");
}

#[test]
fn state_with_restricted_columns_waits_for_a_site() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut options = TestClusterOptions::patient(1);
    options.workers[0].tier = "gateway".into();
    let cluster = TestCluster::start(work.path(), options);

    let input = work.path().join("input");
    fs::create_dir(&input).expect("writable");
    fs::write(input.join("1"), format!("{{\"plate\":\"{PLATE}\"}}\n")).expect("writable");
    let job = |query: &str| {
        format!(
            "SET 'execution.checkpointing.interval' = '500 ms';
             CREATE TABLE cars (plate STRING) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json',
               'source.monitor-interval' = '1 s', 'tier' = 'gateway', 'site.key' = 'plate', 'residency.columns' = 'plate');
             CREATE TABLE result (plate STRING) WITH ('connector' = 'blackhole', 'tier' = 'gateway');
             INSERT INTO result {query};",
            input.display()
        )
    };
    let stateful = job("SELECT plate FROM cars GROUP BY plate HAVING COUNT(*) > 0");
    let reason = "it needs a site in that tier";

    let waiting = cluster.submit("waiting", &stateful, &[]);
    cluster.wait_job(&waiting, reason, PATIENCE, |row| row["reason"].as_str().is_some_and(|it| it.contains(reason)));

    let copying = cluster.submit("copying", &job("SELECT plate FROM cars").replace("result", "copies"), &[]);
    cluster.wait_checkpoint(&copying, 1);
    let changed = cluster.write_sql("copying", &stateful.replace("result", "copies"));
    let refused = cluster.efctl(&["submit", &changed, "--replace", &copying, "--allow-non-restored-state"]);
    assert!(refused.code != Some(0) && refused.stderr.contains(reason), "{refused:?}");

    let savepoint = cluster.stop_with_savepoint(&copying);
    let from_savepoint = ["submit", &changed, "--from-savepoint", &savepoint, "--allow-non-restored-state"];
    let refused = cluster.efctl(&from_savepoint);
    assert!(refused.code != Some(0) && refused.stderr.contains(reason), "{refused:?}");

    let parent = cluster.url().to_owned();
    let site = ServeProcess::start(&work.path().join("site"), &["--site", "a", "--parent", &parent]);
    assert!(wait::until(PATIENCE, || site.ctl.job_state("waiting").is_some()), "{}", site.tail());
    site.ctl.wait_checkpoint("waiting", 1);
    // The savepoint's state would keep the job on its workers.
    let refused = cluster.efctl(&from_savepoint);
    assert!(refused.code != Some(0) && refused.stderr.contains(reason), "{refused:?}");
    assert_stores_no_mark(&cluster.state_files(), &[PLATE]);
}

#[test]
fn secrets_and_variables_reach_no_viewer_and_no_site_that_does_not_need_them() {
    let cloud = SecuredCloud::start(&[("token", SECRET)]);
    let gateway = cloud.add_site("plant-a", &[], &[]);
    let server = start_echoing_server();

    let job = |source: &str, sink: &str, value: &str| {
        format!(
            "-- {COMMENT}
             SET 'execution.checkpointing.interval' = '500 ms'; SET 's3.secret-key' = '{LITERAL}';
             CREATE TABLE input (n INT) WITH ('connector' = {source});
             CREATE TABLE output (v STRING) WITH ('connector' = {sink}); INSERT INTO output SELECT {value} FROM input;"
        )
    };
    let ticks = "'datagen', 'rows-per-second' = '5'";
    let hook = format!(
        "'http', 'url' = '{}/${{folder}}?key=${{api_key}}&token={LITERAL}', 'format' = 'json',
         'headers.Authorization' = 'Bearer ${{secret:token}}'",
        server.url()
    );
    let missing = |path: &str| format!("'filesystem', 'path' = '{path}', 'format' = 'json'");
    let folder = cloud.process.ctl.directory().join(format!("in/{CLOUD_VARIABLE}"));
    fs::create_dir(&folder).expect("writable");
    fs::write(folder.join("bad.json"), "no JSON\n".repeat(200)).expect("writable");
    let lenient = missing("in/${folder}") + ", 'json.ignore-parse-errors' = 'true', 'source.monitor-interval' = '1 s'";
    let number = "CAST(n AS STRING)";
    let jobs = [
        ("hook", job(&format!("{ticks}, 'tier' = 'gateway'"), &hook, number), "401"),
        ("file", job(&missing("${folder}/${api_key}/${secret:token}"), "'blackhole'", number), "${api_key}/***"),
        (
            "query",
            job(ticks, "'blackhole'", "CAST(CAST('${api_key} ${folder}' || CAST(n AS STRING) AS INT) AS STRING)"),
            "RESTARTING",
        ),
        ("lenient", job(&lenient, "'blackhole'", number), "bad.json"),
        ("site", job(&(missing("${input}") + ", 'tier' = 'gateway'"), &hook, number), SITE_VARIABLE),
    ];

    let variables =
        [format!("api_key={API_KEY}"), format!("folder={CLOUD_VARIABLE}"), format!("input={SITE_VARIABLE}")];
    let flags: Vec<&str> = variables.iter().flat_map(|variable| ["-D", variable]).collect();
    for (name, sql, _) in &jobs {
        cloud.admin.submit(name, sql, &flags);
    }
    for (name, _, error) in &jobs[..4] {
        await_in_description(&cloud.admin, name, error);
    }
    cloud.await_site("plant-a", "the error", |site| site.to_string().contains(SITE_VARIABLE));
    assert!(wait::until(PATIENCE, || cloud.admin.efctl(&["logs", "--site", "*"]).stdout.contains(SITE_VARIABLE)));

    let target = format!("/{CLOUD_VARIABLE}?key={API_KEY}&token={LITERAL}");
    assert!(server.requests().iter().any(|it| it.target == target && it.header("authorization").contains(SECRET)));

    let names = jobs.each_ref().map(|(name, ..)| *name);
    let for_viewer = read_everything_as(&cloud, "viewer", &names);
    assert_shows_no_mark("a viewer", &for_viewer, &[SECRET, API_KEY, CLOUD_VARIABLE, SITE_VARIABLE, LITERAL]);
    assert!(for_viewer.contains("/${folder}?key=${api_key}&token=***"), "{for_viewer}");

    let for_operator = read_everything_as(&cloud, "operator", &names);
    assert_shows_no_mark("an operator", &for_operator, &[SECRET, API_KEY]);
    assert!(for_operator.contains(&format!("/{CLOUD_VARIABLE}?key=${{api_key}}")), "{for_operator}");

    assert_shows_no_mark("the cloud's log", &cloud.process.read_output(), &[SECRET, API_KEY, LITERAL]);
    assert_stores_no_mark(cloud.process.ctl.directory(), &[SECRET]);
    assert_stores_no_mark(gateway.ctl.directory(), &[SECRET, API_KEY, CLOUD_VARIABLE, LITERAL, COMMENT]);
    assert!(
        !list_files_with_mark(&cloud.work.path().join("cloud/data"), API_KEY).is_empty(),
        "the job's record has it"
    );
}

#[test]
fn values_on_the_cloud_side_of_a_query_do_not_reach_the_site() {
    let cloud = SecuredCloud::start(&[]);
    let gateway = cloud.add_site("plant-a", &[], &[]);
    let tables = "SET 'execution.checkpointing.interval' = '500 ms';
        CREATE TABLE ticks (n INT, p AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '5',
          'fields.n.min' = '1', 'fields.n.max' = '1', 'tier' = 'gateway');";
    let variables =
        [format!("salt={API_KEY}"), format!("quoted='{CLOUD_VARIABLE}'"), format!("skipped={SITE_VARIABLE}")];
    let flags: Vec<&str> = variables.iter().flat_map(|variable| ["-D", variable]).collect();

    let salted = format!(
        "{tables} CREATE TABLE shown (v STRING) WITH ('connector' = 'print');
         INSERT INTO shown SELECT CONCAT('${{salt}}', ${{quoted}}, '{LITERAL}', CAST(MAX(n) AS STRING)) FROM ticks
         WHERE CAST(n AS STRING) || 'x' <> '${{skipped}}';"
    );
    cloud.admin.submit("salted", &salted, &flags);
    let result = format!("{API_KEY}{CLOUD_VARIABLE}{LITERAL}1");
    assert!(wait::until(PATIENCE, || cloud.process.read_output().contains(&result)), "{}", cloud.process.tail());

    // The id of a broadcast table, which the site must know, depends on the expressions that compute it.
    let broadcast = format!(
        "{tables} CREATE TABLE rules (n INT, rule STRING) WITH ('connector' = 'filesystem', 'path' = 'in',
           'format' = 'json', 'source.monitor-interval' = '1 s', 'tier' = 'cloud');
         CREATE VIEW signed AS SELECT n, MAX(SHA256(rule || '${{salt}}')) AS digest FROM rules GROUP BY n;
         CREATE TABLE shown (digest STRING) WITH ('connector' = 'print', 'tier' = 'gateway');
         INSERT INTO shown SELECT digest FROM ticks JOIN signed FOR SYSTEM_TIME AS OF ticks.p ON ticks.n = signed.n;"
    );
    let file = cloud.admin.write_sql("broadcast", &broadcast);
    for replacement in [&[][..], &["--replace", "salted"]] {
        let refused = cloud.admin.efctl(&[&["submit", file.as_str()], &flags[..], replacement].concat());
        assert!(refused.code != Some(0) && refused.stderr.contains("${secret:salt}"), "{refused:?}");
        assert_shows_no_mark("the error", &refused.stderr, &[API_KEY]);
    }

    assert_stores_no_mark(gateway.ctl.directory(), &[API_KEY, CLOUD_VARIABLE, LITERAL]);
    assert!(!list_files_with_mark(gateway.ctl.directory(), SITE_VARIABLE).is_empty(), "its own filter needs it");
}
