//! Runs Prometheus with the shipped alert rules, with minutes shortened to seconds, and checks its alerts and the
//! problems reported by `efctl why`.

use ef_tests::ctl::EfctlClient;
use ef_tests::servers::prometheus::PrometheusServer;
use ef_tests::wait::{self, PATIENCE};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

pub const RULES: &str = include_str!("../../../../deploy/prometheus/alerts.yml");

pub fn deploy(folder: &str) -> PathBuf {
    ef_tests::repository().join("deploy").join(folder)
}

/// A Prometheus server that evaluates the shipped alert rules, with helpers that wait for its alerts.
pub struct AlertWatcher(pub PrometheusServer);

/// Polls `look` until it returns a value, with long pauses because each poll starts a process or runs a query.
fn slowly<T>(mut look: impl FnMut() -> Option<T>) -> Option<T> {
    wait::found(PATIENCE, || {
        let found = look();
        std::thread::sleep(Duration::from_millis(if found.is_some() { 0 } else { 400 }));
        found
    })
}

impl AlertWatcher {
    pub fn start(scrapes: Value) -> AlertWatcher {
        let quick = |line: &str| match line.split_once("  for: ") {
            Some((indent, _)) => format!("{indent}  for: 2s\n"),
            None => line.replace("[15m]", "[30s]").replace("[10m]", "[30s]") + "\n",
        };
        AlertWatcher(PrometheusServer::start(scrapes, &RULES.lines().map(quick).collect::<String>()))
    }

    /// The labels of the alerts that fire.
    pub fn firing(&self) -> Vec<Value> {
        self.0.query(r#"ALERTS{alertstate="firing"}"#).into_iter().map(|series| series["metric"].clone()).collect()
    }

    /// Waits until `alert` fires with a label whose value is `about`. An empty `about` matches any labels.
    #[track_caller]
    pub fn fires(&self, alert: &str, about: &str) {
        let is_it = |labels: &Value| {
            labels["alertname"] == alert && (about.is_empty() || labels.to_string().contains(&format!(":\"{about}\"")))
        };
        let fired = slowly(|| self.firing().iter().any(is_it).then_some(()));
        assert!(fired.is_some(), "{alert} does not fire for `{about}`: {:#?}", self.firing());
    }

    /// Waits until each query of a dashboard returns data.
    #[track_caller]
    pub fn answers(&self, dashboard: &str, job: &str, is_wanted: impl Fn(&str) -> bool) {
        let dashboard: Value =
            serde_json::from_slice(&std::fs::read(deploy("grafana").join(dashboard)).expect("it is there"))
                .expect("JSON");
        let targets = dashboard["panels"]
            .as_array()
            .expect("panels")
            .iter()
            .flat_map(|panel| panel["targets"].as_array().expect("queries"));
        for query in targets.map(|target| target["expr"].as_str().expect("a query")).filter(|query| is_wanted(query)) {
            let query = query.replace("$__rate_interval", "1m").replace("$__range", "1h").replace("$job", job);
            assert!(slowly(|| self.0.query(&query).pop()).is_some(), "no answer to {query}");
        }
    }
}

/// Returns the problem that `efctl why` reports for `name` and that contains `words`. The web UI shows the same problems.
fn finding(ctl: &EfctlClient, name: &str, words: &[&str]) -> Option<Option<Value>> {
    let found = ctl.try_json(&["why"])?;
    let says =
        |finding: &&Value| finding["name"] == name && words.iter().all(|word| finding.to_string().contains(word));
    Some(found["findings"].as_array()?.iter().find(says).cloned())
}

/// Waits until `efctl why` reports a problem for `name` that contains `words`, and returns the commands that it suggests.
#[track_caller]
pub fn says(ctl: &EfctlClient, name: &str, words: &[&str]) -> Vec<String> {
    let found = slowly(|| finding(ctl, name, words).flatten());
    let found =
        found.unwrap_or_else(|| panic!("no finding about `{name}` with {words:?}:\n{}", ctl.efctl(&["why"]).stdout));
    println!("{name}: {}\n  {}", found["text"], found["mend"]);
    assert_ne!(found["mend"], "", "{found:#}");
    serde_json::from_value(found["commands"].clone()).expect("texts")
}

/// Runs the command that contains `word`, out of the `commands` that `efctl why` has suggested as fixes.
#[track_caller]
pub fn apply_fix(ctl: &EfctlClient, commands: &[String], word: &str, file: &str) {
    let command =
        commands.iter().find(|command| command.contains(word)).unwrap_or_else(|| panic!("no `{word}` in {commands:?}"));
    ctl.efctl(&command.replace("FILE", file).split(' ').skip(1).collect::<Vec<_>>()).success();
}

/// Waits until `efctl why` reports no problem for `name` that contains `words`.
#[track_caller]
pub fn await_fixed(ctl: &EfctlClient, name: &str, words: &[&str]) {
    let gone = slowly(|| finding(ctl, name, words)?.is_none().then_some(()));
    assert!(gone.is_some(), "`{name}` is not mended:\n{}", ctl.efctl(&["why"]).stdout);
}
