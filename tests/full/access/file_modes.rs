//! Other accounts can read nothing that EdgeFlow stores for itself, while the output of sinks follows the umask.

use super::server::LocalServer;
use ef_tests::EfctlRun;
use ef_tests::account::act_as_nobody;
use ef_tests::process::TestHost;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

const SQL: &str = "SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '200');
    CREATE TABLE texts (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'out/json', 'format' = 'json');
    CREATE TABLE tables (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'out/parquet', 'format' = 'parquet');
    CREATE TABLE counts (k BIGINT, c BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'blackhole');
    INSERT INTO texts SELECT n FROM t;
    INSERT INTO tables SELECT n FROM t;
    INSERT INTO counts SELECT n % 5, COUNT(*) FROM t GROUP BY n % 5;";

/// The directory and all that is below it.
fn list_tree(root: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    entries.flat_map(|entry| list_tree(&entry.path())).chain([root.to_path_buf()]).collect()
}

fn read_mode(path: &Path) -> u32 {
    std::fs::metadata(path).expect("it exists").mode() & 0o777
}

#[track_caller]
fn assert_unreadable(root: &Path) {
    let files: Vec<PathBuf> = list_tree(root).into_iter().filter(|path| path.is_file()).collect();
    assert!(!files.is_empty(), "{} has no files", root.display());
    let is_readable = |path: &&PathBuf| std::fs::read(path).is_ok_and(|bytes| !bytes.is_empty());
    assert_eq!(act_as_nobody(|| files.iter().find(is_readable)), None);
}

fn create_public_directory() -> tempfile::TempDir {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::set_permissions(work.path(), PermissionsExt::from_mode(0o755)).expect("it is ours");
    work
}

#[test]
fn data_checkpoints_and_savepoints_are_private_and_output_is_not() {
    let work = create_public_directory();
    let path = |name: &str| work.path().join(name);
    let mut server = LocalServer::start(work.path(), "umask 022", &["--state-dir", "state"]);
    let job = server.owner.submit("modes", SQL, &[]);
    server.owner.wait_checkpoint(&job, 2);
    server.owner.efctl(&["savepoint", &job, &path("backups").to_string_lossy(), "--wait"]).success();
    server.owner.efctl(&["stop", &job, "--wait"]).success();
    server.process.kill();

    assert_eq!(
        [read_mode(&path("data")), read_mode(&path("state")), read_mode(&path("backups"))],
        [0o700, 0o700, 0o755]
    );
    ["data", "state", "backups"].iter().for_each(|name| assert_unreadable(&path(name)));
    for file in list_tree(&path("backups")).iter().filter(|path| path.is_file()) {
        assert_eq!(read_mode(file), 0o600, "{}", file.display());
    }
    for output in list_tree(&path("out")) {
        assert_eq!(read_mode(&output), if output.is_dir() { 0o755 } else { 0o644 }, "{}", output.display());
    }
    assert!(list_tree(&path("out/parquet")).iter().any(|file| file.extension().is_some_and(|it| it == "parquet")));

    // Earlier releases followed the umask.
    let opened = Command::new("chmod").args(["-R", "go+rX", "data", "state"]).current_dir(work.path()).status();
    assert!(opened.expect("chmod is there").success());
    LocalServer::start(work.path(), "umask 022", &["--state-dir", "state"]).process.kill();
    assert_eq!([read_mode(&path("data")), read_mode(&path("state"))], [0o700; 2]);
}

#[test]
fn directory_with_other_files_keeps_its_mode_and_hides_only_what_is_stored_in_it() {
    let work = create_public_directory();
    let data = work.path().join("data");
    let mut server = LocalServer::start(work.path(), "umask 022 && mkdir data && touch data/notes", &[]);
    let job = server.owner.submit("modes", SQL, &[]);
    server.owner.wait_checkpoint(&job, 2);
    server.process.kill();

    assert_eq!([read_mode(&data), read_mode(&data.join("notes"))], [0o755, 0o644]);
    assert_unreadable(&data);
}

#[test]
fn temporary_state_of_a_run_is_private() {
    let work = create_public_directory();
    let temporary = create_public_directory();
    let run = EfctlRun::on(&TestHost::loopback(), work.path(), &["run", "-e", SQL]).env("TMPDIR", temporary.path());
    let mut running = run.start().expect("efctl starts");
    running.until(|| list_tree(temporary.path()).iter().any(|path| path.ends_with("manifest"))).expect("a checkpoint");

    let entries = std::fs::read_dir(temporary.path()).expect("readable").flatten();
    assert_eq!(entries.map(|entry| read_mode(&entry.path())).collect::<Vec<_>>(), [0o700]);
}
