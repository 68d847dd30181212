//! Runs the scripts of the examples in `deploy/examples`: each must report the anomalies that its simulated sensors injected.

use ef_tests::examples::run_script;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::servers::executables;
use ef_tests::table::{JsonRow, objects};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

/// Number of sensor readings that the example generates: six minutes of event time.
const READINGS: u64 = 72_000;
const READINGS_PER_MINUTE: u64 = 12_000;

/// The pumps with an injected anomaly, as defined in `sensors.sql`.
fn planted() -> BTreeSet<u64> {
    let is_planted = |minute: u64, pump: u64| (minute * 7 + pump * 13).is_multiple_of(37);
    (0..READINGS / READINGS_PER_MINUTE).flat_map(|m| (0..20).filter(move |pump| is_planted(m, *pump))).collect()
}

/// Runs a script in `deploy/examples` and returns its output.
fn printed(script: &str, args: &[&str]) -> String {
    run_script(script, args, &[])
}

/// The rows that an example prints.
fn rows(name: &str) -> Vec<JsonRow> {
    objects(&printed(&format!("{name}/run.sh"), &[]))
}

#[test]
fn machine_protection_finds_each_press_that_shook() {
    let found: BTreeSet<(String, String, u64)> = rows("machine-protection")
        .iter()
        .map(|row| {
            let text = |column: &str| row[column].as_str().unwrap_or_default().to_string();
            (text("machine"), text("shook_from"), row["readings"].as_u64().expect("a count"))
        })
        .collect();
    let planted = (1..=5).map(|n| (format!("press-{n}"), format!("2026-03-14 07:{:02}:00.000", 4 * n), 15));
    assert_eq!(found, planted.collect());
}

#[test]
fn production_lines_raise_alarms_offline_and_report_their_energy_per_part() {
    let found = rows("production-line");
    let [first_alarm, second_alarm, first_total, second_total] = found.as_slice() else { panic!("{found:?}") };

    for (line, alarm, total, wh) in
        [("line-1", first_alarm, first_total, 25.0), ("line-2", second_alarm, second_total, 31.0)]
    {
        assert!(alarm["line"] == line && alarm["celsius"] == 96.5, "{alarm:?}");
        assert!(total["line"] == line && total["parts"] == 40.0 && total["wh_per_part"] == wh, "{total:?}");
    }
}

#[test]
fn footfall_shows_the_busiest_three_of_each_hour_beside_the_day_before() {
    // Recompute the example script's input: one visitor count per door every ten minutes.
    let people = |day: u64, hour: u64, door: u64| -> u64 {
        (0..6).map(|part| ((hour * 60 + part * 10) * door + day * 17 + door * door * 5) % 23).sum()
    };
    let mut expected = BTreeSet::new();
    for hour in 9..18 {
        let mut doors: Vec<u64> = (1..=6).collect();
        doors.sort_by_key(|door| (std::cmp::Reverse(people(15, hour, *door)), *door));
        for (place, door) in (1..).zip(&doors[..3]) {
            expected.insert((
                format!("2026-03-15 {hour:02}:00:00.000"),
                place,
                people(15, hour, *door),
                people(14, hour, *door),
            ));
        }
    }
    let found = rows("footfall");
    assert_eq!(found.len(), expected.len());
    let number = |row: &JsonRow, column: &str| row[column].as_u64().expect("a number");
    let found = found.iter().map(|row| {
        let hour = row["hour"].as_str().unwrap_or_default().to_string();
        (hour, number(row, "place"), number(row, "people"), number(row, "day_before"))
    });
    assert_eq!(found.collect::<BTreeSet<_>>(), expected);
}

#[test]
fn energy_example_matches_daily_meter_and_finds_broken_heat_pump() {
    for program in ["mosquitto", "python3"] {
        executables::find(program, program).required();
    }
    // The `energy` example's script checks its own daily totals.
    let rows = rows("energy");
    let alarms: Vec<_> =
        rows[2..].iter().map(|row| (row["hour"].as_str(), row["minutes_without_heat"].as_f64())).collect();
    assert_eq!(alarms, [(Some("2026-03-15 15:00:00.000"), Some(50.0)), (Some("2026-03-15 16:00:00.000"), Some(40.0))]);
}

#[test]
fn fleet_ends_with_equal_results_and_leaves_nothing() {
    executables::find("perl", "perl").required();
    let script = ef_tests::repository().join("deploy/examples/fleet/run.sh");
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new("timeout");
    command.args(["-k", "10", "400", "sh"]).arg(script).stdin(Stdio::null());
    let done = command.env("EFCTL", ef_tests::efctl()).env("TMPDIR", temporary.path()).output().expect("sh starts");
    let (stdout, stderr) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "{stdout}\n{stderr}");
    for part in ["AWAY", "waits for the cloud: ", "\nequal: ", "of 9000 readings", "readings that shake once"] {
        assert!(stdout.contains(part), "`{part}` is not in\n{stdout}\n{stderr}");
    }
    // The cloud's list of sites must show a non-zero backlog of rows for the offline site.
    let offline = stdout.lines().find(|line| line.contains(" AWAY ")).expect("checked above");
    assert_ne!(offline.split_whitespace().nth(5), Some("0"), "{stdout}");
    assert_eq!(std::fs::read_dir(temporary.path()).expect("it is there").count(), 0, "{stdout}");
    let processes = std::fs::read_dir("/proc").expect("Linux").flatten();
    let works_there = |process: &std::fs::DirEntry| {
        std::fs::read_link(process.path().join("cwd")).is_ok_and(|path| path.starts_with(temporary.path()))
    };
    let left: Vec<_> = processes.filter(works_there).map(|process| process.file_name()).collect();
    assert!(left.is_empty(), "still running: {left:?}");
}

#[test]
fn predictive_maintenance_finds_the_planted_pumps_and_no_others() {
    let programs = [
        ("java", "Java 25"),
        // The example script requires Maven even if KAFKA_HOME is set.
        ("mvn", "maven"),
        ("mosquitto", "mosquitto"),
        ("redis-server", "redis-server"),
        ("redis-cli", "redis-tools"),
    ];
    for (program, package) in programs {
        executables::find(program, package).required();
    }
    let efctl = ef_tests::efctl();
    // `efctl` is target/<profile>/efctl; the script puts its Maven files into the same target directory.
    let target = efctl.parent().and_then(Path::parent).expect("it is in a target directory");
    let script = ef_tests::repository().join("deploy/examples/predictive-maintenance/run.sh");
    // When `timeout` terminates the script, the script stops the processes that it started.
    let mut command = Command::new("timeout");
    command.args(["-k", "10", "400", "sh"]).arg(script).arg(READINGS.to_string()).stdin(Stdio::null());
    command.env("CARGO_TARGET_DIR", target).env("EFCTL", &efctl);
    let done = command.output().expect("sh starts");
    let (stdout, stderr) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "{stdout}\n{stderr}");
    let count = |topic: &str| -> u64 {
        let line = stdout.lines().find_map(|line| line.strip_prefix(topic)).unwrap_or_else(|| panic!("{stdout}"));
        line.split_whitespace().next().and_then(|n| n.parse().ok()).expect("a number")
    };
    // Each faulty pump runs hot for half a minute: six five-second windows, of which those with a weak signal may be missed.
    let pumps = planted().len() as u64;
    let alerts = count("alert-signals: ");
    assert!((3 * pumps..=7 * pumps).contains(&alerts), "{alerts} alerts of {pumps} pumps\n{stdout}");
    // One row per pump (twenty) for the first five minutes; out-of-order readings add rows for the window before.
    assert!(count("pump-health-5min: ") >= 20, "{stdout}");
    let in_redis: BTreeSet<u64> = stdout
        .lines()
        .filter_map(|line| line.strip_prefix("alert:")?.split_whitespace().next()?.parse().ok())
        .collect();
    assert_eq!(in_redis, planted(), "{stdout}");
    let kinds: Vec<&str> = stdout.lines().filter_map(|line| line.split_whitespace().nth(2)).collect();
    assert_eq!(kinds.iter().filter(|kind| **kind == "ROLLOUT").count(), 2, "{stdout}");
    assert!(
        stdout.lines().any(|line| line.starts_with("error: ") && line.contains("guard `false_alerts`")),
        "{stdout}"
    );
}

#[test]
fn footfall_with_cameras_counts_the_drawn_visitors_of_three_shops() {
    executables::find("ffmpeg", "ffmpeg").required();
    let counts = objects(&printed("footfall/cameras.sh", &[]));
    assert_eq!(counts.iter().map(|row| row["entered"].as_u64()).collect::<Vec<_>>(), [Some(12), Some(9), Some(16)]);
}

#[test]
fn quality_inspection_rejects_the_drawn_defects_and_stores_their_rate() {
    for (executable, package) in [("influxd", "influxdb"), ("mosquitto", "mosquitto")] {
        executables::find(executable, package).required();
    }
    let printed = printed("quality-inspection/run.sh", &[]);
    let count = |start: &str| printed.lines().filter(|line| line.starts_with(start)).count();
    assert!(count("{\"part\"") > 10 && count("quality,") == 12, "{printed}");
}

#[test]
fn recommender_proposes_items_of_the_clicked_department() {
    let needed = [("java", "Java 25"), ("mvn", "maven"), ("redis-server", "redis-server")];
    for (executable, package) in needed {
        executables::find(executable, package).required();
    }
    let printed = printed("recommender/run.sh", &[]);
    assert_eq!(printed.lines().filter(|line| line.starts_with("{\"clicked\"")).count(), 4, "{printed}");
}

#[test]
fn traffic_lights_learn_to_beat_the_fixed_plan_and_obey_the_cloud() {
    for (executable, package) in [("sumo", "sumo"), ("mosquitto", "mosquitto")] {
        executables::find(executable, package).required();
    }
    let results = objects(&run_script("traffic-lights/run.sh", &[], &[("HOURS", "2"), ("SEEDS", "101")]));
    let lost: Vec<f64> = results.iter().filter_map(|row| row["seconds_lost"].as_f64()).collect();
    assert!(matches!(lost[..], [plan, rule, learned, _] if rule < plan / 2.0 && learned < 0.8 * plan), "{results:?}");
    assert!(results[2]["longest_green"].as_u64() > Some(10) && results[3]["longest_green"] == 10, "{results:?}");
}
