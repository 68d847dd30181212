//! Checks the manual: its SQL is planned, and run if it reads only files; its commands run as written; functions return
//! what their examples show; links resolve. Examples that need something that a test lacks are listed in [`NEEDS`].

mod pages;
mod tutorial;

use crate::full::releases::upkeep::{allow_rewind, numbers, written};
use ef_tests::efctl;
use ef_tests::prerequisite::require_root;
use pages::{ManualPage, pages, root};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::process::{Command, Output};

/// Examples of the manual that are not run: (page, start of the example, what it needs).
const NEEDS: &[(&str, &str, &str)] = &[
    ("README.md", "MQTT, Kafka", "a picture"),
    ("README.md", "sh deploy/setup.sh", "a build"),
    ("README.md", "make build", "a build; the example has a test of its own"),
    ("docs/reference/metrics.md", "global:", "Alertmanager"),
    ("docs/reference/metrics.md", "scrape_configs:", "Prometheus"),
    ("docs/reference/api.md", "curl", "a job `hot`"),
    ("docs/reference/commands.md", "", "a cluster; the tests of efctl parse these commands"),
    ("docs/operate/apply.md", "", "a coordinator; tests/full/cluster/apply.rs runs these steps"),
    ("docs/guides/cameras.md", "sh deploy", "a build; the example has a test of its own"),
    ("docs/guides/edge.md", "efctl token create", "two machines"),
    ("docs/guides/edge.md", "efctl serve --data-dir /var", "two machines"),
    ("docs/reference/elasticsearch.md", "", "OpenSearch; the example has a test of its own"),
    ("docs/operate/fleet.md", "", "a cloud and sites; tests/long/edge/site_management.rs runs these steps"),
    ("docs/guides/functions.md", "", "Rust for WebAssembly; tests/full/process/templates.rs runs these steps"),
    ("docs/operate/high-availability.md", "", "three machines; tests/full/cluster/coordinators runs these steps"),
    ("docs/guides/image-models.md", "efctl model register", "a detector; tests/full/cameras runs these commands"),
    ("docs/guides/image-models.md", "pip install", "a GPU; tests/references/devices.py runs with these variables"),
    ("docs/guides/image-models.md", "sh deploy", "Mosquitto and InfluxDB; the example has a test of its own"),
    ("docs/guides/image-models.md", "CREATE MODEL surface", "a backbone; tests/full/cameras runs this job"),
    ("docs/reference/influxdb.md", "", "QuestDB; the example has a test of its own"),
    ("docs/start/install.md", "sh deploy/examples", "Kafka, Mosquitto and Redis; the example has a test of its own"),
    ("docs/operate/jobs.md", "", "a coordinator and a job `hot`"),
    ("docs/operate/kubernetes.md", "", "Kubernetes; tests/long/kubernetes.rs runs these steps"),
    ("docs/reference/postgres.md", "dir=", "PostgreSQL; the script has a test of its own"),
    ("docs/guides/standalone.md", "efctl build motors.sql", "three machines; devices have a test of their own"),
    ("docs/guides/testing.md", "", "the SQL of a job; tests/quick/cli/job_tests.rs runs such files"),
    ("docs/operate/run.md", "sudo", "systemd"),
    ("docs/operate/security.md", "", "a network with several machines"),
    ("docs/operate/troubleshooting.md", "efctl why", "a job"),
    ("docs/start/tutorial.md", "", "one shell session, which manual/tutorial.rs runs"),
    ("docs/operate/upgrade.md", "", "a service, which a test of its own has"),
];

/// Pages for contributors, which are not checked.
const LEFT_OUT: [&str; 3] =
    ["docs/internals/architecture.md", "docs/internals/contributing.md", "docs/reference/benchmarks.md"];

/// Commands that start servers on fixed ports. They run in their own network namespace.
const SERVERS: [&str; 2] = ["efctl serve", "export PATH"];

/// Tables that an example of the manual reads but another page declares: (page, start of the example, DDL of the tables).
const GIVEN: &[(&str, &str, &str)] = &[
    (
        "docs/guides/anomalies.md",
        "SELECT * FROM scored",
        "CREATE VIEW scored AS SELECT machine, ts, amps > 9 AS unusual, 'amps' AS cause FROM readings;",
    ),
    (
        "docs/reference/sql.md",
        "CREATE TABLE rules",
        "CREATE TABLE readings (device STRING, kind STRING, v DOUBLE, proc_time AS PROCTIME()) WITH ('connector' = 'datagen');",
    ),
    (
        "docs/reference/sql.md",
        "SELECT machine",
        "CREATE TABLE readings (machine STRING, ts TIMESTAMP(3), celsius DOUBLE, WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');",
    ),
];

/// SQL fragments that identify a table in a manual example as a sink. All other tables are treated as sources.
const WRITTEN: [&str; 4] = ["'connector' = 'http'", "'connector' = 'redis'", "'topic' = 'alerts'", "/{"];

const SQL: [&str; 4] = ["CREATE", "INSERT", "SELECT", "SET"];

/// Creates the working directory of a user who follows the manual: a clone with the binaries built.
fn clone() -> tempfile::TempDir {
    let work = tempfile::tempdir().expect("a temporary directory");
    let link = |from: &Path, to: &str| std::os::unix::fs::symlink(from, work.path().join(to)).expect("writable");
    for name in ["client", "deploy", "docs"] {
        link(&root().join(name), name);
    }
    std::fs::create_dir(work.path().join("target")).expect("writable");
    link(efctl().parent().expect("a folder"), "target/release");
    link(efctl().parent().expect("a folder"), "target/demo");
    work
}

/// A command as the user would run it: with the built binaries on the PATH, and without the tests' own environment variables.
fn command(program: &str, work: &Path) -> Command {
    let mut command = Command::new(program);
    let path = format!("{}:{}", work.join("target/release").display(), ef_tests::process::search_path());
    command.current_dir(work).env("PATH", path).env("HOME", work).env("EDGEFLOW_SECRET_BROKER", "x");
    for name in ["EFCTL_COORDINATOR", "EFCTL_TOKEN", "EDGEFLOW_SECRETS_DIR", "RUST_LOG"] {
        command.env_remove(name);
    }
    command
}

/// Describes a failed command, for the list of failures at the end.
fn failure(output: &Output) -> Option<String> {
    (!output.status.success()).then(|| format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)))
}

/// Runs `efctl explain` or `efctl run` on this SQL, and returns the failure, if any.
fn sql(verb: &str, text: &str, work: &Path) -> Option<String> {
    std::fs::write(work.join("example.sql"), text).expect("writable");
    let out = format!("out={}", work.join("out").display());
    let mut efctl = command("efctl", work);
    efctl.args([verb, "example.sql", "-D", "input=readings.ndjson", "-D", &out]);
    failure(&efctl.output().expect("efctl starts"))
}

/// The table name, if the statement is a `CREATE TABLE`.
fn table(statement: &str) -> Option<&str> {
    statement.trim_start().strip_prefix("CREATE TABLE ")?.split([' ', '\n']).next()
}

/// The statements of an example, each with its semicolon.
fn statements(text: &str) -> Vec<&str> {
    text.split_inclusive(";\n").filter(|statement| !statement.trim().is_empty()).collect()
}

fn is_query(statement: &str) -> bool {
    ["INSERT", "SELECT"].iter().any(|word| statement.trim_start().starts_with(word))
}

/// Prepends to a SQL example of the manual the tables that its page has declared so far.
fn with_tables(declared: &BTreeMap<String, String>, text: &str) -> String {
    let own: Vec<&str> = statements(text).into_iter().filter_map(table).collect();
    let before = declared.iter().filter(|(name, _)| !own.contains(&name.as_str())).map(|(_, text)| text.as_str());
    before.chain([text]).collect()
}

/// Runs a query, and returns a failure if its rows differ from those that the manual shows, ignoring order.
fn other_rows(query: &str, shown: &str, work: &Path) -> Option<String> {
    let printed = ef_tests::EfctlRun::sql(work, query).done();
    let sorted = |text: &str| {
        let mut lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
        lines.sort_unstable();
        lines.join("\n")
    };
    (sorted(&printed.stdout) != sorted(shown)).then(|| format!("the query prints {}{}", printed.stdout, printed.stderr))
}

/// Plans a SQL example of the manual. If the example has no query, one is added that reads or writes its tables.
fn planned(declared: &BTreeMap<String, String>, text: &str, work: &Path) -> Option<String> {
    let whole = with_tables(declared, text);
    if statements(text).into_iter().any(is_query) {
        return sql("explain", &whole, work);
    }
    let mut created = statements(text).into_iter().filter_map(|text| Some((table(text)?, text)));
    created.find_map(|(name, created)| {
        let query = match WRITTEN.iter().any(|mark| created.contains(mark)) {
            false => format!("CREATE TABLE test_sink WITH ('connector' = 'blackhole') AS SELECT * FROM {name};"),
            true => format!(
                "CREATE TABLE test_rows WITH ('connector' = 'datagen') LIKE {name} (EXCLUDING OPTIONS EXCLUDING CONSTRAINTS);
                 INSERT INTO {name} SELECT * FROM test_rows;"
            ),
        };
        sql("explain", &format!("{whole}{query}"), work)
    })
}

/// Whether a SQL example of the manual reads only local files and terminates.
fn runs_here(declared: &BTreeMap<String, String>, text: &str) -> bool {
    let mut used_tables = declared.clone();
    used_tables.retain(|name, _| has(text, name));
    let whole = with_tables(&used_tables, text);

    let mut connectors = whole.split("'connector' = '").skip(1).filter_map(|rest| rest.split('\'').next());
    statements(text).into_iter().any(is_query) && connectors.all(|connector| connector == "filesystem")
}

/// The file with the output of the last commands, which is compared with the rows that the manual shows.
const PRINTED: &str = "printed";

/// Runs the commands of an example in order until one fails. Servers that it starts are stopped at its end.
fn shell(text: &str, work: &Path) -> Option<String> {
    let serves = SERVERS.iter().any(|start| text.starts_with(start));
    if serves {
        require_root();
    }
    let mut script =
        String::from("set -e\ntrap 'status=$?; set +e; kill $(jobs -p) 2>/dev/null; wait; exit $status' EXIT\n");
    for line in text.lines() {
        if serves && !line.ends_with('&') && script.ends_with("&\n") {
            // Wait for the server that the example starts, as a user would wait for its `ready` line.
            script += "until efctl get workers >/dev/null 2>&1; do sleep 0.1; done\n";
        }
        writeln!(script, "{line}").expect("a string");
    }
    let mut command = match serves {
        true => {
            let mut command = command("unshare", work);
            command.args(["--net", "bash", "-c"]).arg(format!("ip link set lo up\n{script}"));
            command
        }
        false => {
            let mut command = command("bash", work);
            command.arg("-c").arg(script);
            command
        }
    };
    let output = command.output().expect("bash starts");
    std::fs::write(work.join(PRINTED), &output.stdout).expect("writable");
    failure(&output)
}

/// Runs the first example of a page with `address` replaced by `server`, and returns its output.
pub fn printed(page: &str, address: &str, server: &str) -> String {
    let page = pages().into_iter().find(|found| found.name == page).expect("it is there");
    let example = &page.examples()[0];
    let work = clone();
    assert!(example.text.contains(address), "{}", example.text);
    assert_eq!(shell(&example.text.replace(address, server), work.path()), None);
    std::fs::read_to_string(work.path().join(PRINTED)).expect("it has run")
}

/// Whether an example of the manual is skipped. Examples that begin with a prompt only show a command's output.
fn needs(page: &ManualPage, text: &str) -> bool {
    let listed = |(name, start, _): &&(&str, &str, &str)| *name == page.name && text.starts_with(start);
    text.starts_with("$ ") || NEEDS.iter().any(|need| listed(&need))
}

#[test]
fn examples_of_the_manual_run_as_they_stand() {
    let (work, mut wrong) = (clone(), String::new());
    let work = work.path();
    for (path, text) in [
        ("in/1.ndjson", "{\"device\":\"a\",\"v\":1.5}\n{\"device\":\"b\",\"v\":\"?\"}\n"),
        ("orders.ndjson", "{\"id\":\"1\",\"device_id\":\"a\"}\n"),
        ("readings/day=2026-12-20/1.json", "{\"value\":1.5}\n"),
        ("exports/1.csv", "ts;Temp (C);remark\n14.03.2026 07:00;21,5;\n"),
    ] {
        let path = work.join(path);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("writable");
        std::fs::write(path, text).expect("writable");
    }
    for page in pages().iter().filter(|page| !LEFT_OUT.contains(&page.name.as_str())) {
        // Track the tables that this page of the manual has declared and its latest query, to check the result rows
        // that the page shows next.
        let (mut declared, mut query) = (BTreeMap::<String, String>::new(), None::<String>);
        for example in page.examples().iter().filter(|example| !needs(page, &example.text)) {
            let text = &example.text;
            let first = text.split_whitespace().next().unwrap_or_default();
            let failed = if let Some(query) = query.take().filter(|_| text.starts_with('{')) {
                other_rows(&query, text, work)
            } else if text.starts_with('{') {
                let printed = std::fs::read_to_string(work.join(PRINTED)).expect("an example before it has run");
                (printed.trim() != text.trim()).then(|| format!("the example above prints {printed}"))
            } else if !SQL.contains(&first) {
                shell(text, work)
            } else {
                let given = GIVEN.iter().find(|(name, start, _)| *name == page.name && text.starts_with(start));
                let text = format!("{}{text}", given.map(|(.., tables)| format!("{tables}\n")).unwrap_or_default());
                query = Some(with_tables(&declared, &text));
                let failed = planned(&declared, &text, work).or_else(|| {
                    query.as_ref().filter(|_| runs_here(&declared, &text)).and_then(|query| sql("run", query, work))
                });
                let tables =
                    statements(&text).into_iter().filter_map(|text| Some((table(text)?.to_string(), text.to_string())));
                declared.extend(tables);
                failed
            };
            if let Some(why) = failed {
                writeln!(wrong, "{} line {}: {why}", page.name, example.line).expect("a string");
            }
        }
    }
    assert!(wrong.is_empty(), "fix the example, or list what it needs in tests/full/shipping/manual.rs:\n{wrong}");
}

/// Simulates the machine that docs/operate/upgrade.md assumes: a service `edgeflow`, a job `hot`, and private directories.
const MACHINE: &str = r#"
set -e
ip link set lo up
mount -t tmpfs none /var
mkdir -p /var/lib/edgeflow /var/backups
runs() { until efctl get jobs >jobs 2>&1 && ! grep -qE 'PENDING|DEPLOYING|RESTARTING' jobs; do sleep 0.1; done; }
sudo() { "$@"; }
install() { mkdir -p "${!#}"; }
apt() { systemctl stop; systemctl start; }
systemctl() {
  if [ "$1" = stop ]; then
    kill $service
    wait $service
  else
    efctl serve --data-dir /var/lib/edgeflow --memory 128mb 2>>service.log &
    service=$!
    runs
  fi
}
trap 'status=$?; set +e; kill $service; wait; exit $status' EXIT
systemctl start
efctl submit hot.sql
until [ -n "$(ls kept 2>/dev/null)" ]; do sleep 0.1; done
"#;

#[test]
fn upgrade_backup_and_restore_work_as_documented() {
    require_root();
    let work = clone();
    let work = work.path();
    std::fs::write(work.join("hot.sql"), allow_rewind(&numbers(""))).expect("writable");
    let page = pages().into_iter().find(|page| page.name == "docs/operate/upgrade.md").expect("it is there");
    let steps: String = page.examples().into_iter().map(|example| example.text).collect();
    let script = format!("{MACHINE}set -x\n{steps}\nruns\nefctl stop hot --wait\n");
    let mut machine = command("unshare", work);
    let ended = machine.args(["--net", "--mount", "bash", "-c", &script]).output().expect("bash starts");
    assert_eq!(failure(&ended), None);
    written(&work.join("kept"));
}

/// Error messages that the manual quotes but that come from the operating system or libraries, and so are not in our source code.
const OF_OTHERS: [&str; 3] = ["Address already in use", "Connection refused", "No space left on device"];

/// The source code of all EdgeFlow packages, with string literals that continue on the next line joined.
fn sources() -> String {
    let packages = [
        "client",
        "client/job_test",
        "coordinator",
        "coordinator/planner",
        "proto",
        "proto/store",
        "proto/tls",
        "worker",
        "worker/columns",
        "worker/connectors",
        "worker/formats",
        "worker/models",
        "worker/vision",
    ];
    let mut folders: Vec<_> = packages.map(|name| root().join(name).join("src")).into();
    let mut text = String::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("readable") {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                text += &std::fs::read_to_string(path).expect("UTF-8");
            }
        }
    }
    text.split("\\\n").map(str::trim_start).collect()
}

/// Parses a command's `--help`: its options, each with all its names, and its subcommands.
fn help(words: &[String], work: &Path) -> (Vec<Vec<String>>, Vec<String>) {
    let output = command(&words[0], work).args(&words[1..]).arg("--help").output().expect("it starts");
    assert_eq!(failure(&output), None);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let names = |line: &str| -> Vec<String> {
        line.split([' ', ',', '[']).filter(|word| word.starts_with('-')).map(str::to_string).collect()
    };
    let options =
        text.lines().map(str::trim_start).filter(|line| line.starts_with('-') && !line.starts_with("- ")).map(names);
    let lists_commands = |section: &&str| {
        let heading = section.lines().next().unwrap_or_default().to_lowercase();
        heading.ends_with(':') && !["options:", "arguments:", "examples:"].iter().any(|other| heading.ends_with(other))
    };
    let commands = text.split("\n\n").filter(lists_commands).flat_map(str::lines);
    let commands = commands.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let commands = commands.filter(|name| !name.is_empty() && *name != "help").map(str::to_string).collect();
    (options.filter(|names| !names.iter().any(|name| name == "--help" || name == "--version")).collect(), commands)
}

/// Whether `text` contains `word` as a whole word.
fn has(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(at, _)| {
        let continues = text[at + word.len()..].starts_with(|c: char| c.is_alphanumeric() || c == '-');
        !continues && text[..at].ends_with([' ', '`', '(', '['])
    })
}

#[test]
fn manual_names_each_option_of_the_binaries() {
    let (work, pages) = (clone(), pages());
    let page = |name: &str| pages.iter().find(|page| page.name == name).expect("it is there").text.as_str();
    let (everywhere, _) = help(&["efctl".into()], work.path());
    let mut commands = Vec::from(["efctl", "ef-coordinator", "ef-worker"].map(|program| vec![program.to_string()]));
    let mut missing = String::new();
    while let Some(words) = commands.pop() {
        let command = words.join(" ");
        let text = match command.as_str() {
            "ef-coordinator" | "ef-worker" => page("docs/operate/cluster.md"),
            _ => page("docs/reference/commands.md"),
        };
        let (options, own) = help(&words, work.path());
        for names in options.iter().filter(|names| command == "efctl" || !everywhere.contains(names)) {
            if !names.iter().any(|name| has(text, name)) {
                writeln!(missing, "{command} {}", names.join(", ")).expect("a string");
            }
        }
        commands.extend(own.into_iter().map(|name| [words.as_slice(), &[name]].concat()));
    }
    assert!(missing.is_empty(), "options that the manual does not name:\n{missing}");
}

#[test]
fn troubleshooting_quotes_only_existing_messages() {
    let page = pages().into_iter().find(|page| page.name == "docs/operate/troubleshooting.md").expect("it is there");
    let sources = sources();
    let quoted = page
        .text
        .lines()
        .filter(|line| line.starts_with(['#', '|']))
        .flat_map(|line| line.split('"').skip(1).step_by(2));
    // Compare only the fixed parts of an error message that the manual quotes, between its numbers and quoted names.
    let parts = quoted.flat_map(|message| message.split(|c: char| c.is_ascii_digit() || matches!(c, '…' | '`' | ';')));
    let parts = parts.map(str::trim).filter(|part| part.len() > 8 && !OF_OTHERS.contains(part));
    let unknown: Vec<&str> = parts.filter(|part| !sources.contains(part)).collect();
    assert!(unknown.is_empty(), "no program says {unknown:#?}");
}

/// Formats a function's result as the manual shows it.
fn shown(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Bool(is) => is.to_string().to_uppercase(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[test]
fn function_examples_return_documented_values() {
    let page =
        pages().into_iter().find(|page| page.name == "docs/reference/sql-functions.md").expect("the page of functions");
    let rows = "(VALUES (3, 'b'), (1, 'a'), (3, 'c')) AS t (x, s)";
    assert!(page.text.contains(rows), "over which the aggregates are");
    let (plain, aggregates) = page.text.split_once("## Aggregates").expect("a section of their own");
    let work = clone();
    for (text, from) in [(plain, String::new()), (aggregates, format!(" FROM {rows}"))] {
        let section = ManualPage { name: page.name.clone(), text: text.into() };
        let code = |cell: &String| cell.trim_matches('`').to_string();
        let examples: Vec<(String, String)> = section
            .rows()
            .filter(|row| row.len() == 4 && row[2].starts_with('`'))
            .map(|row| (code(&row[2]), code(&row[3])))
            .collect();
        assert!(examples.len() > 20, "{} examples", examples.len());
        let columns: Vec<String> =
            examples.iter().enumerate().map(|(i, (call, _))| format!("{call} AS c{i}")).collect();
        std::fs::write(work.path().join("calls.sql"), format!("SELECT {}{from};", columns.join(",\n")))
            .expect("writable");
        let output =
            command("efctl", work.path()).args(["run", "--quiet", "calls.sql"]).output().expect("efctl starts");
        assert_eq!(failure(&output), None);
        let last = String::from_utf8_lossy(&output.stdout).lines().last().map(str::to_string).expect("a row");
        let row: Value = serde_json::from_str(&last).expect("JSON");
        let differs = |(i, (call, said)): (usize, &(String, String))| {
            let found = shown(&row[format!("c{i}")]);
            (found != *said).then(|| format!("{call} gives {found}, the manual says {said}"))
        };
        let different: Vec<String> = examples.iter().enumerate().filter_map(differs).collect();
        assert!(different.is_empty(), "{}", different.join("\n"));
    }
}

#[test]
fn links_of_the_manual_lead_to_pages_and_headings() {
    let pages = pages();
    let mut broken = String::new();
    for page in &pages {
        for link in page.links().filter(|link| !link.contains("://")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let name = page.resolve_link(file);
            let there = match pages.iter().find(|other| other.name == name) {
                Some(other) => heading.is_empty() || other.anchors().iter().any(|anchor| anchor == heading),
                None => root().join(&name).exists(),
            };
            if !there {
                writeln!(broken, "{}: {link}", page.name).expect("a string");
            }
        }
    }
    assert!(broken.is_empty(), "links that lead nowhere:\n{broken}");
}
