//! Acts as `nobody`, another account of this machine than the one that runs the tests and their servers.

use crate::prerequisite::require_root;
use crate::process::{TestHost, binary};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

const NOBODY: u32 = 65_534;

/// Runs `body` on a thread whose sockets and file accesses belong to `nobody`.
pub fn act_as_nobody<T: Send>(body: impl FnOnce() -> T + Send) -> T {
    require_root();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            // SAFETY: the calls take no pointers, and affect only this thread, which ends here.
            let before = unsafe {
                libc::setfsgid(NOBODY);
                libc::setfsuid(NOBODY);
                libc::setfsuid(NOBODY)
            };
            assert_eq!(before as u32, NOBODY, "the thread has not changed its account");
            body()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// A home directory of `nobody`, and a host that runs commands under that account.
pub struct OtherAccount {
    pub home: TempDir,
    pub host: TestHost,
}

impl OtherAccount {
    pub fn create() -> OtherAccount {
        require_root();
        let home = tempfile::tempdir().expect("a temporary directory");
        std::os::unix::fs::chown(home.path(), Some(NOBODY), Some(NOBODY)).expect("root may");

        let ids = [format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")];
        let variable = format!("HOME={}", home.path().display());
        let prefix = [
            "setpriv",
            &ids[0],
            &ids[1],
            "--clear-groups",
            "--pdeathsig=keep",
            "env",
            "-u",
            "XDG_CONFIG_HOME",
            &variable,
        ];
        OtherAccount { host: TestHost { prefix: prefix.map(String::from).into(), ..TestHost::loopback() }, home }
    }

    /// Returns a path at which this account can run one of the built binaries, which may be in root's home.
    pub fn install_binary(&self, name: &str) -> PathBuf {
        let path = self.home.path().join(name);
        if !path.exists() && std::fs::hard_link(binary(name), &path).is_err() {
            std::fs::copy(binary(name), &path).expect("writable");
            std::fs::set_permissions(&path, Permissions::from_mode(0o755)).expect("it is ours");
        }
        path
    }
}
