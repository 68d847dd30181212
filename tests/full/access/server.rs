//! An `efctl serve` on loopback for the tests of this folder.

use ef_tests::ctl::EfctlClient;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::wait::PATIENCE;
use std::collections::BTreeMap;
use std::path::Path;

pub struct LocalServer {
    pub process: TestProcess,
    /// The fields of its `ready` line.
    pub ready: BTreeMap<String, String>,
    /// Calls as the owner of the data directory.
    pub owner: EfctlClient,
}

impl LocalServer {
    /// Starts it on the data directory `data` in `work`, after the shell command `setup`.
    #[track_caller]
    pub fn start(work: &Path, setup: &str, flags: &[&str]) -> LocalServer {
        let mut command = TestHost::loopback().command(Path::new("sh"));
        command.args(["-c", &format!("{setup} && exec \"$@\""), "sh"]).arg(binary("efctl")).current_dir(work);
        command.args(["serve", "--data-dir", "data", "--http", "127.0.0.1:0"]).args(flags);
        if !flags.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }

        let mut process = TestProcess::start("serve", command, work).unwrap_or_else(|e| panic!("{e:#}"));
        let ready = process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
        LocalServer { process, ready, owner: EfctlClient::owner(work, &work.join("data")) }
    }

    #[track_caller]
    pub fn create_token(&self, args: &[&str]) -> String {
        self.owner.efctl(&[&["token", "create"], args].concat()).success().stdout.trim().into()
    }

    #[track_caller]
    pub fn revoke_token(&self, token: &str) {
        self.owner.efctl(&["delete", "token", token.split('.').nth(2).expect("a token has four parts")]).success();
    }
}
