//! Gives a test its own loopback network and its own `/srv`, for stored data that contains fixed ports and paths.

use crate::prerequisite::{Prerequisite, fail_as_missing, require_root};
use crate::servers::executables;
use std::path::Path;
use std::process::Command;

/// Runs `test` on a thread with private network and mount namespaces, which the processes that it starts inherit. The
/// test gets the empty directory `/srv/NAME`. The machine's own `/srv` and ports are not touched.
pub fn run_isolated(name: &str, test: impl FnOnce(&Path) + Send) {
    require_root();
    let storage = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(storage.path().join(name)).expect("writable");

    std::thread::scope(|scope| {
        scope.spawn(|| {
            // SAFETY: the call takes no pointers, and affects only this thread.
            if unsafe { libc::unshare(libc::CLONE_NEWNET | libc::CLONE_NEWNS) } != 0 {
                let error = std::io::Error::last_os_error();
                fail_as_missing(&format!("cannot create namespaces ({error}): a container must be privileged"));
            }
            run_tool("mount", "mount", &["--make-rslave", "/"]);
            run_tool("mount", "mount", &["--bind", &storage.path().to_string_lossy(), "/srv"]);
            run_tool("ip", "iproute2", &["link", "set", "lo", "up"]);

            test(&Path::new("/srv").join(name));
        });
    });
}

fn run_tool(name: &str, package: &str, args: &[&str]) {
    let output = Command::new(executables::find(name, package).required()).args(args).output().expect("it starts");
    assert!(output.status.success(), "{name} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}
