//! Headless Chromium that opens a page as a user would. It can reach only this machine, and starts with a new profile each time.

use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use crate::servers::executables;
use crate::wait::{self, PATIENCE};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Chromium's flags. `evil.example` resolves to this machine, and all other host names fail to resolve.
const FLAGS: [&str; 12] = [
    "--headless",
    "--disable-gpu",
    "--no-first-run",
    // Chromium's sandbox does not work as root or in a container; only the tests' own pages are opened.
    "--no-sandbox",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-breakpad",
    "--disable-crash-reporter",
    "--enable-logging=stderr",
    "--host-resolver-rules=MAP evil.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
];

/// The installed Chromium browser, which tests run without a window.
pub struct HeadlessChromium {
    program: PathBuf,
}

impl HeadlessChromium {
    /// Finds Chromium.
    #[track_caller]
    pub fn find() -> HeadlessChromium {
        let program = executables::find("chromium", "chromium").required();
        HeadlessChromium { program }
    }

    /// The executable and its flags, for a script that drives the browser.
    pub fn launch(&self) -> Vec<String> {
        std::iter::once(self.program.display().to_string()).chain(FLAGS.map(String::from)).collect()
    }

    /// Opens the web page at `url`, and closes it once `look` returns a value. `home`: a directory for the browser's profile.
    #[track_caller]
    pub fn visit<T>(&self, home: &Path, url: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let profile = tempfile::tempdir_in(home).expect("the test's own directory is writable");
        let mut command = Command::new(&self.program);
        command.args(FLAGS).arg(format!("--user-data-dir={}", profile.path().display())).arg(url);
        command.env("HOME", profile.path());
        let mut browser = TestProcess::start("chromium", command, home).unwrap_or_else(|e| panic!("{e:#}"));
        let found = wait::found(PATIENCE, || look().map(Some).or_else(|| browser.ended().map(|_| None))).flatten();
        if browser.ended().is_none() {
            // On SIGTERM the browser also stops its child processes.
            browser.signal(libc::SIGTERM);
            wait::until(PATIENCE, || browser.ended().is_some());
        }
        found.unwrap_or_else(|| panic!("nothing came of {url}\n{}", browser.tail(40)))
    }
}
