//! A process table function in standalone binaries for ARM, under QEMU. `make arm-functions-test` runs this.

use ef_tests::modules::compile_cases;
use ef_tests::{EfctlRun, data, program};
use std::process::Command;

fn sort_lines(printed: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = printed.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
#[ignore = "needs the runtimes for ARM: make arm-functions-test"]
fn emulated_devices_return_the_same_rows() {
    let runtimes = std::env::var("EDGEFLOW_ARM_RUNTIMES").expect("the directory of the runtimes");
    let work = tempfile::tempdir().unwrap();
    compile_cases(work.path());

    let sql = format!(
        "CREATE FUNCTION trip AS 'cases.wasm';
         CREATE TABLE readings (k STRING, ts TIMESTAMP(3), v DOUBLE, item STRING,
           WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         SELECT * FROM trip(TABLE readings PARTITION BY k ORDER BY ts, INTERVAL '8' SECOND, DESCRIPTOR(ts));",
        data("process/readings.csv").display()
    );
    let expected = EfctlRun::sql(work.path(), &sql).done().success().stdout;
    assert!(expected.lines().count() > 50);

    for (processor, emulator) in [("aarch64", "qemu-aarch64"), ("armv7", "qemu-arm")] {
        let runtime = format!("{runtimes}/ef-runtime-wasm-{processor}");
        let binary = program::build(work.path(), &sql, &["--for", processor, "--runtime", &runtime]);

        let mut emulated = Command::new(emulator);
        emulated.arg(binary).arg("-q").current_dir(work.path());
        let output = emulated.output().expect("QEMU starts: apt install qemu-user");
        assert!(output.status.success(), "{processor}: {}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(sort_lines(&String::from_utf8_lossy(&output.stdout)), sort_lines(&expected), "{processor}");
    }
}
