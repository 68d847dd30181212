//! Runs the scripts in `deploy/examples`.

use std::process::{Command, Stdio};

/// Runs a script and returns its output.
pub fn run_script(script: &str, args: &[&str], environment: &[(&str, &str)]) -> String {
    let script = crate::repository().join("deploy/examples").join(script);
    let mut command = Command::new("timeout");
    command
        .args(["-k", "10", "400", "sh"])
        .arg(script)
        .args(args)
        .envs(environment.iter().copied())
        .stdin(Stdio::null());
    let done = command.env("EFCTL", crate::efctl()).output().expect("sh starts");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8_lossy(&done.stdout).into_owned()
}

/// Runs the example that writes to a database while its job is killed, and checks the count that it reads back.
/// Returns the name of the table that it filled.
pub fn fill_database(database: &str, args: &[&str]) -> String {
    let printed = run_script(&format!("databases/{database}.sh"), args, &[("KILLS", "50")]);
    let table = printed.strip_suffix(": each of 60000 rows is there once after 50 kills\n");
    table.unwrap_or_else(|| panic!("{printed}")).to_owned()
}
