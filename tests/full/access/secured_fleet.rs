//! A cloud with TLS and logins, the sites that join it, and searches for marked values in what they store and show.

use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, FinishedRun};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub struct SecuredCloud {
    pub process: ServeProcess,
    pub admin: EfctlClient,
    pub work: tempfile::TempDir,
}

impl SecuredCloud {
    /// `secrets` are the names and values of its worker's secrets.
    pub fn start(secrets: &[(&str, &str)]) -> SecuredCloud {
        let work = tempfile::tempdir().expect("a temporary directory");
        fs::create_dir(work.path().join("secrets")).expect("writable");
        for (name, value) in secrets {
            fs::write(work.path().join("secrets").join(name), value).expect("writable");
        }

        let process = ServeProcess::start(&work.path().join("cloud"), &["--tls", "--secrets-dir", "../secrets"]);
        let admin = EfctlClient::owner(&work.path().join("admin"), &work.path().join("cloud/data"));
        fs::create_dir_all(admin.directory()).expect("writable");
        SecuredCloud { process, admin, work }
    }

    #[track_caller]
    pub fn create_token(&self, flags: &[&str]) -> String {
        self.admin.efctl(&[&["token", "create"], flags].concat()).success().stdout.trim().into()
    }

    /// Starts a site with a new token, and waits until it is connected.
    #[track_caller]
    pub fn add_site(&self, name: &str, token_flags: &[&str], site_flags: &[&str]) -> ServeProcess {
        let token = self.create_token(&[&["--role", "site"], token_flags].concat());
        let parent = format!("https://{}", self.process.address);
        let flags = [&["--parent", &parent, "--join", &token, "--site", name], site_flags].concat();
        let site = ServeProcess::start(&self.work.path().join(name.replace('/', "-")), &flags);

        self.await_site(name, "its connection", |site| site["state"] == "CONNECTED");
        site
    }

    #[track_caller]
    pub fn await_site(&self, name: &str, what: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        let find = || self.admin.json(&["get", "sites"]).as_array()?.iter().find(|site| site["name"] == name).cloned();
        let found = wait::found(PATIENCE, || find().filter(&is_it));
        found.unwrap_or_else(|| panic!("site `{name}` lacks {what}: {:?}\n{}", find(), self.process.tail()))
    }

    pub fn call_as(&self, token: &str, args: &[&str]) -> FinishedRun {
        let url = format!("https://{}", self.process.address);
        EfctlRun::new(self.admin.directory(), args).env("EFCTL_COORDINATOR", url).env("EFCTL_TOKEN", token).done()
    }

    /// The bodies of these pages of the HTTP API, which must all exist.
    #[track_caller]
    pub fn get_pages_as(&self, token: &str, paths: &[String]) -> String {
        let address = self.process.http();
        let address = address.rsplit("://").next().unwrap_or_default();
        let output = Command::new("curl")
            .args(["--silent", "--show-error", "--fail", "--fail-early", "--insecure", "--noproxy", "*"])
            .args(["--header", &format!("Authorization: Bearer {token}"), "--write-out", "\n"])
            .args(paths.iter().map(|path| format!("https://{address}{path}")))
            .output()
            .expect("curl is installed");

        let body = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "page {} of {paths:?}: {output:?}", body.lines().count());
        body
    }
}

/// The files below `directory` that contain `mark`, as text or in the hexadecimal form of stored plans.
pub fn list_files_with_mark(directory: &Path, mark: &str) -> Vec<PathBuf> {
    let hex: String = mark.bytes().map(|byte| format!("{byte:02x}")).collect();
    let mut found = Vec::new();

    // Running processes delete files.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(list_files_with_mark(&path, mark));
        } else if let Ok(bytes) = fs::read(&path) {
            let text = String::from_utf8_lossy(&bytes);
            found.extend((text.contains(mark) || text.contains(&hex)).then_some(path));
        }
    }
    found
}

#[track_caller]
pub fn assert_stores_no_mark(directory: &Path, marks: &[&str]) {
    for mark in marks {
        assert_eq!(list_files_with_mark(directory, mark), Vec::<PathBuf>::new(), "files with {mark}");
    }
}

#[track_caller]
pub fn assert_shows_no_mark(reader: &str, text: &str, marks: &[&str]) {
    for mark in marks {
        if let Some(position) = text.find(mark) {
            let start = text.floor_char_boundary(position.saturating_sub(400));
            panic!("{reader} shows {mark}: {}", &text[start..position + mark.len()]);
        }
    }
}
