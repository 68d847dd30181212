//! The log in which a site buffers rows for its parent.

use super::{
    Damage, DiskImage, create_random, damage_random_file, has_extension, list_files, parse_numbers, publish_lines,
};
use crate::full::device_input::stop_job;
use ef_tests::fleet::station::{ALARMS, HISTORY, PumpStation, read_table};
use ef_tests::rows::directory;
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use std::path::Path;

/// The site buffers this many files, each in its own chunk.
const FILES: u64 = 6;
const FILE_ROWS: u64 = 100;

fn start(work: &Path, sql: &str) -> RunningEfctl {
    let sql = format!("SET 'execution.checkpointing.interval' = '100 ms'; {sql}");
    let args = ["--state-dir", "state", "-p", "1", "--summary-json", "summary.json"];
    EfctlRun::sql(work, &sql).args(&args).start().expect("efctl starts")
}

/// Gives the site a file, and waits until a checkpoint has published its rows in the local sink.
fn feed_file(site: &mut RunningEfctl, work: &Path, file: u64) {
    let rows = file * FILE_ROWS..(file + 1) * FILE_ROWS;
    publish_lines(&work.join("in"), &format!("{file}.csv"), rows.clone().map(|n| n.to_string()));

    let is_published = || directory(&work.join("alarms")).lines().count() as u64 == rows.end;
    site.until(is_published).expect("the local sink gets the rows");
    assert!(is_published(), "{}", site.logged());
}

pub fn check_random_damage(rounds: usize) {
    let random = &mut create_random();
    let work = tempfile::tempdir().expect("a temporary directory");
    let site_dir = &work.path().join("site");
    let bridge = "'connector' = 'bridge', 'stream' = 's'";
    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let site_sql = format!(
        "CREATE TABLE input (n BIGINT)
         WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms');
         CREATE TABLE up (n BIGINT) WITH ({bridge}, 'site' = 'a', 'address' = '{address}');
         CREATE TABLE alarms (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json');
         INSERT INTO up SELECT n FROM input;
         INSERT INTO alarms SELECT n FROM input;"
    );
    let cloud_sql = format!("CREATE TABLE t (n BIGINT) WITH ({bridge}, 'listen' = '{address}'); SELECT * FROM t");

    std::fs::create_dir_all(site_dir.join("in")).expect("it is writable");
    let mut site = start(site_dir, &site_sql);
    (0..FILES).for_each(|file| feed_file(&mut site, site_dir, file));
    stop_job(site, site_dir);
    let images = ["state", "alarms"].map(|folder| DiskImage::take(&site_dir.join(folder)));

    for _ in 0..rounds {
        images.iter().for_each(DiskImage::restore);
        let files = list_files(&site_dir.join("state/.edgeflow-durable"));
        let log = files.iter().find(|path| has_extension(path, "log")).expect("a file");
        let before = std::fs::read(log).expect("it exists");
        damage_random_file(&files, "log", random);
        let intact_count = count_intact_chunks(&before, &std::fs::read(log).expect("it exists"));

        let mut site = start(site_dir, &site_sql);
        feed_file(&mut site, site_dir, FILES);
        let cloud_dir = tempfile::tempdir().expect("a temporary directory");
        let mut cloud = start(cloud_dir.path(), &cloud_sql);
        let end = (FILES + 1) * FILE_ROWS;
        wait::until(PATIENCE, || parse_numbers(&cloud.printed()).contains(&(end - 1)) || cloud.ended());

        let (_, site_summary) = stop_job(site, site_dir);
        let (printed, cloud_summary) = stop_job(cloud, cloud_dir.path());
        let numbers = parse_numbers(&printed);
        assert!(numbers.is_sorted_by(|a, b| a < b) && numbers.last() == Some(&(end - 1)), "{numbers:?}");
        assert_eq!(numbers.len() as u64, (intact_count + 1) * FILE_ROWS);
        for summary in [site_summary, cloud_summary] {
            assert_eq!(summary["lost_messages"].as_u64().unwrap_or(0), end - numbers.len() as u64, "{summary}");
        }
        std::fs::remove_file(site_dir.join(format!("in/{FILES}.csv"))).expect("it exists");
    }
}

/// The number of a log file's chunks with a file's rows whose bytes are unchanged.
fn count_intact_chunks(before: &[u8], after: &[u8]) -> u64 {
    let mut count = 0;
    for at in 0..before.len() {
        if let Some(head) = ef_worker::journal::ChunkHeader::read(&before[at..]) {
            let chunk = at..at + head.bytes;
            count += u64::from(u64::from(head.count) == FILE_ROWS && before.get(chunk.clone()) == after.get(chunk));
        }
    }
    count
}

#[test]
fn random_damage_of_a_bridge_log_costs_only_the_damaged_chunks() {
    check_random_damage(4);
}

#[test]
fn gateway_with_a_damaged_log_raises_alarms_and_the_cloud_names_the_loss() {
    let mut station = PumpStation::start();
    station.submit(&(station.declare_tables("") + HISTORY + ALARMS));
    station.await_alarm(5);
    station.await_all_readings(&station.cloud, "history");

    station.link.cut();
    let first_buffered = station.readings + 1;
    (0..3).for_each(|_| station.await_alarm(5));
    station.await_all_readings(&station.gateway, "alarms");
    station.gateway.kill();

    let is_bridge_log = |path: &&std::path::PathBuf| {
        has_extension(path, "log") && path.ancestors().nth(2).is_some_and(|folder| folder.join("site.json").exists())
    };
    let files = list_files(&station.path("g/data"));
    let log = files.iter().rfind(is_bridge_log).expect("a file");
    let bytes = std::fs::read(log).expect("it exists");
    let starts_rows =
        |at: &usize| ef_worker::journal::ChunkHeader::read(&bytes[*at..]).is_some_and(|head| head.bytes > 60);
    let last_but_one = (0..bytes.len()).rev().filter(starts_rows).nth(1).expect("several chunks have rows");
    Damage::FlipBit { at: last_but_one + 40, bit: 0 }.apply(log);

    station.gateway.restart();
    station.await_alarm(5);
    station.link.heal();
    station.cloud.ctl.await_finding("log of site `g` is damaged");

    let arrived =
        || -> Vec<u64> { read_table(&station.cloud, "history").iter().filter_map(|row| row["seq"].as_u64()).collect() };
    assert!(wait::until(PATIENCE, || arrived().contains(&station.readings)));
    let arrived = arrived();
    let missing: Vec<u64> = (1..=station.readings).filter(|seq| !arrived.contains(seq)).collect();
    assert_eq!((arrived.len() + missing.len()) as u64, station.readings, "{arrived:?}");
    assert!(missing[0] > first_buffered && missing.is_sorted_by(|a, b| a + 1 == *b), "one chunk is lost: {missing:?}");
}
