//! The arm64 package under QEMU: it resumes a savepoint of this machine's build, and the reverse. `make arm64-test` runs this.

use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::ServeProcess;
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::process::{TestHost, TestProcess};
use ef_tests::wait::{self, PATIENCE};
use std::process::Command;

#[test]
#[ignore = "needs the arm64 package: make arm64-test"]
fn package_gives_the_same_rows_and_shares_savepoints() {
    let package = std::env::var("EDGEFLOW_ARM64_PACKAGE").unwrap_or_default();
    let work = tempfile::tempdir().expect("a temporary directory");
    let unpacked = Command::new("tar").args(["--strip-components=1", "-xf", &package, "-C"]).arg(work.path()).status();
    assert!(unpacked.is_ok_and(|status| status.success()), "run `make package FOR=aarch64` first");
    // A Raspberry Pi 3 or 4 has no later instructions than this processor.
    let emulated = || {
        let mut command = Command::new("qemu-aarch64");
        command.args(["-cpu", "cortex-a53", "bin/efctl"]).current_dir(work.path());
        command
    };

    let query = "CREATE TABLE bid (auction BIGINT, price BIGINT, `dateTime` TIMESTAMP(3), WATERMARK FOR `dateTime` AS `dateTime`)
        WITH ('connector' = 'filesystem', 'path' = 'bids.json', 'format' = 'json');
        SELECT auction, window_start, COUNT(*), AVG(price * 0.1), STDDEV_POP(CAST(price AS DOUBLE)), MD5(CAST(MAX(price) AS STRING))
        FROM TABLE(HOP(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND, INTERVAL '30' SECOND))
        GROUP BY auction, window_start, window_end;";
    let bid = |n: u64| {
        let time = format!("2026-03-14 07:{:02}:{:02}", n / 600, n / 10 % 60);
        format!("{{\"auction\":{},\"price\":{},\"dateTime\":\"{time}\"}}\n", n % 17, n * 7919 % 10_007)
    };
    std::fs::write(work.path().join("bids.json"), (0..30_000).map(bid).collect::<String>()).expect("ours");
    std::fs::write(work.path().join("bids.sql"), query).expect("ours");
    let [own, other] = [Command::new(ef_tests::efctl()), emulated()].map(|mut efctl| {
        let output = efctl.args(["run", "bids.sql"]).current_dir(work.path()).output().expect("it starts");
        let mut rows: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().map(String::from).collect();
        assert!(rows.len() > 5000, "{}", String::from_utf8_lossy(&output.stderr));
        rows.sort();
        rows
    });
    assert!(own == other, "{:?}", own.iter().zip(&other).find(|(own, other)| own != other));

    let mut feeder = NumberFeeder::start(&[work.path().into()], work.path(), 4, 300);
    let sql = format!("SET 'state.backend' = 'rocksdb';\n{}", numbered::sql(".", ""));
    let run = |ctl: &EfctlClient, flags: &[&str]| {
        let (job, written) = (ctl.submit("counts", &sql, flags), feeder.written() + 1500);
        assert!(wait::until(PATIENCE, || feeder.published() > written), "{:?}", ctl.job(&job));
        ctl.stop_with_savepoint(&job);
        ctl.savepoints(&job).expect("a list")[0]["path"].as_str().expect("a path").to_string()
    };
    let native = ServeProcess::start(work.path(), &[]);
    let mut serve = emulated();
    serve.args(["serve", "--data-dir", "arm", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let mut arm = TestProcess::start("arm", serve, work.path()).expect("it starts");
    let address = arm.ready(PATIENCE).unwrap_or_else(|error| panic!("{error:#}"))["grpc"].clone();
    let from_native = run(&native.ctl, &["-p", "2"]);
    let from_arm = run(
        &EfctlClient::new(work.path(), TestHost::loopback(), &address),
        &["-p", "3", "--from-savepoint", &from_native],
    );
    native.ctl.submit("counts", &sql, &["--from-savepoint", &from_arm]);
    feeder.stop();
    assert!(wait::until(PATIENCE, || feeder.published() >= feeder.written()));
    feeder.check();
}
