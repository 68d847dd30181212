//! The guide's commands, the example, and a module of the released template.

use ef_tests::modules::run_tool;
use ef_tests::process::search_path;
use ef_tests::{EfctlRun, data, efctl, repository};
use std::process::Command;

#[test]
fn five_commands_of_the_guide_lead_to_a_tested_function() {
    let guide = std::fs::read_to_string(repository().join("docs/guides/functions.md")).unwrap();
    let commands = guide.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("a shell example");
    assert_eq!(commands.lines().count(), 5);

    let work = tempfile::tempdir().unwrap();
    let path = format!("{}:{}", efctl().parent().unwrap().display(), search_path());
    let mut shell = Command::new("sh");
    shell.args(["-ec", commands]).current_dir(work.path()).env_remove("CARGO_TARGET_DIR");
    run_tool(shell.env("PATH", path).env("EDGEFLOW", repository().join("deploy")));
}

#[test]
fn machine_protection_raises_its_alarm_at_an_offline_gateway() {
    const EXAMPLE: &str = "deploy/examples/machine-protection";

    let work = tempfile::tempdir().unwrap();
    let mut copy = Command::new("cp");
    run_tool(copy.args(["-r", "--parents", EXAMPLE, "deploy/functions/c"]).arg(work.path()).current_dir(repository()));
    run_tool(Command::new("make").arg("-B").env("EFCTL", efctl()).current_dir(work.path().join(EXAMPLE)));
}

#[test]
fn module_of_the_released_template_still_runs() {
    let work = tempfile::tempdir().unwrap();
    let sql = format!(
        "CREATE FUNCTION alarms AS '{0}'; CREATE FUNCTION spread AS '{0}'; CREATE FUNCTION modbus_crc AS '{0}';
         SELECT spread(bit) AS bits, MAX(modbus_crc(ENCODE(machine, 'UTF-8'))) AS crc
         FROM (VALUES ('saw', 18)) AS t (machine, status), LATERAL TABLE(alarms(status)) AS a (bit);",
        data("process/released.wasm").display()
    );
    let printed = EfctlRun::sql(work.path(), &sql).done().success().stdout;
    assert!(printed.contains(r#""bits":3.0,"crc":44521"#), "{printed}");
}
