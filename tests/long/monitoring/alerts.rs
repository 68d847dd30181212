//! Each alert of `deploy/prometheus` fires in a real Prometheus when its fault is injected. `efctl why` then names the
//! fault and its fix, and the fix resolves the alert. Each query of the dashboards in `deploy/grafana` returns data.

mod jobs;
mod machines;
mod watch;

use ef_tests::EfctlRun;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::servers::executables;
use std::process::Command;
use watch::{RULES, deploy};

#[test]
fn alert_rules_pass_unit_tests_and_each_has_a_fault_test() {
    let promtool = executables::find("promtool", "prometheus").required();
    let done =
        Command::new(promtool).args(["test", "rules", "alerts.test.yml"]).current_dir(deploy("prometheus")).output();
    let done = done.expect("promtool starts");
    assert!(
        done.status.success(),
        "{}{}",
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr)
    );
    let faults = [include_str!("alerts/jobs.rs"), include_str!("alerts/machines.rs")].concat();
    for rule in RULES.split("- alert: ").skip(1) {
        let name = format!("\"{}\"", rule.lines().next().expect("a name"));
        assert!(include_str!("../../../deploy/prometheus/alerts.test.yml").contains(&name), "{name} has no unit test");
        assert!(faults.contains(&name), "no test makes the fault of {name}");
        assert!(
            ["summary:", "description:", "look:", "mend:"].iter().all(|part| rule.contains(part)),
            "{name} lacks a text"
        );
    }
}

#[test]
fn commands_in_the_alerts_are_commands_of_efctl() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut commands: Vec<Vec<&str>> =
        RULES.split('`').skip(1).step_by(2).map(|code| code.split_whitespace().collect()).collect();
    commands.retain(|words| words[0] == "efctl");
    commands.sort();
    commands.dedup();
    assert!(commands.len() > 10, "{commands:?}");
    for words in commands {
        // `efctl` parses the arguments before `--help`, so an invalid command line fails although the command is not run.
        EfctlRun::new(work.path(), &words[1..]).arg("--help").done().success();
    }
}
