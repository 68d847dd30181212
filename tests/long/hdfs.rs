//! Checkpoints, savepoints and Parquet tables in a real HDFS.

use ef_proto::checkpoint::StateFile;
use ef_proto::error::ErrorCode;
use ef_store::{CreateOutcome, RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::servers::hdfs::HdfsCluster;
use ef_tests::wait::{self, PATIENCE};

/// The guarantees that coordinator and workers need of every store.
async fn check_store(url: &str) {
    let location = StoreLocation::parse(url).expect("a URL");
    let root = StoreRoot::open(&location, &StoreOptions::default(), RetryBudget::Full).expect("a client");
    for race in 0..10 {
        let put = |writer: u8| {
            let root = root.clone();
            tokio::spawn(async move { root.create(&format!("chk/{race}/manifest"), vec![writer; 1000].into()).await })
        };
        let mut winners = Vec::new();
        for (writer, put) in (0..6).map(|writer| (writer, put(writer))).collect::<Vec<_>>() {
            winners
                .extend((put.await.expect("no panic").expect("an outcome") == CreateOutcome::Ours).then_some(writer));
        }
        let found = root.read(&format!("chk/{race}/manifest")).await.expect("the winner's");
        assert!(winners.len() == 1 && found == vec![winners[0]; 1000], "{winners:?}");
    }
    StoreRoot::open_checked(&location, &StoreOptions::default(), 1).await.expect("create-only puts are enforced");
    let (names, unfinished) =
        (root.names("chk").await.expect("listed"), root.half_written("chk").await.expect("listed"));
    assert!(names.len() == 10 && !unfinished.is_empty(), "{names:?} {unfinished:?}");
    for name in names.iter().chain(&unfinished) {
        root.delete(name).await.expect("deleted");
    }
    for directory in root.empty_directories("chk").await.expect("listed") {
        root.delete(&format!("chk/{directory}")).await.expect("deleted");
    }
    assert_eq!(root.directories("chk").await, Ok(Vec::new()));
    assert_eq!(root.read("chk/0/manifest").await.map_err(|error| error.code), Err(ErrorCode::NotFound));

    let large: Vec<u8> = (0..12_000_000u32).map(|at| (at % 251) as u8).collect();
    let (path, bytes, crc32) = ("shared/1/0/db/1-1-7.sst".to_string(), large.len() as u64, crc32fast::hash(&large));
    assert_eq!(root.create(&path, large.clone().into()).await, Ok(CreateOutcome::Ours));
    let (file, copy) = (StateFile { path, name: "7.sst".into(), bytes, crc32 }, root.below("copy"));
    ef_store::copy(&root, &copy, [&file]).await.expect("copied");
    assert!(copy.read(&file.path).await.expect("read") == large);
}

#[test]
fn job_survives_kills_of_itself_and_of_the_name_node() {
    let mut hdfs = HdfsCluster::start();
    tokio::runtime::Runtime::new().expect("a runtime").block_on(check_store(&hdfs.url("contract")));

    let work = tempfile::tempdir().expect("a temporary directory");
    let mut serve = ServeProcess::start(work.path(), &["--state", &hdfs.url("state")]);
    let mut feeder = NumberFeeder::start(&[work.path().into()], work.path(), 4, 300);
    let sql = format!("SET 'state.backend' = 'rocksdb';\n{}", numbered::sql(".", ""));
    let job = serve.ctl.submit("counts", &sql, &["-p", "2"]);
    let flows = |serve: &ServeProcess| {
        let written = feeder.written();
        assert!(wait::until(PATIENCE, || feeder.published() > written), "{}", serve.tail());
    };
    flows(&serve);
    hdfs.crash_name_node();
    flows(&serve);
    for _ in 0..3 {
        serve.kill();
        // Without the worker's own copies, the state must come from HDFS.
        std::fs::remove_dir_all(work.path().join("data/worker")).expect("the test's own directory");
        serve.restart();
        flows(&serve);
    }
    let savepoint = serve.ctl.stop_with_savepoint(&job);
    serve.ctl.submit("counts", &sql, &["-p", "3", "--from-savepoint", &savepoint]);
    flows(&serve);
    serve.ctl.efctl(&["delete", "savepoint", &savepoint]).success();
    feeder.stop();
    assert!(wait::until(PATIENCE, || feeder.published() >= feeder.written()), "{}", serve.tail());
    feeder.check();
}

#[test]
fn parquet_table_is_written_twice_and_read_back() {
    let hdfs = HdfsCluster::start();
    let work = tempfile::tempdir().expect("a temporary directory");
    let table = format!(
        "CREATE TABLE t (n INT, site STRING) PARTITIONED BY (site)
         WITH ('connector' = 'filesystem', 'format' = 'parquet', 'path' = '{}');",
        hdfs.url("table")
    );
    let run = |statement: &str| EfctlRun::sql(work.path(), &format!("{table} {statement};")).done().success();

    run("INSERT INTO t VALUES (1, 'a'), (2, 'b:c')");
    run("INSERT INTO t VALUES (3, 'a')");

    let printed = run("SELECT * FROM t").stdout;
    let mut rows: Vec<&str> = printed.lines().collect();
    rows.sort_unstable();
    assert_eq!(rows, [r#"{"n":1,"site":"a"}"#, r#"{"n":2,"site":"b:c"}"#, r#"{"n":3,"site":"a"}"#]);
}
