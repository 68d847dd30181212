//! `efctl demo --tour`, which `make demo` runs.

use ef_tests::EfctlRun;
use std::path::Path;

fn prepare_tour(work: &Path, args: &[&str]) -> EfctlRun {
    // The path ends up in string literals of the job's SQL.
    let temporary = work.join("it's temporary");
    std::fs::create_dir(&temporary).expect("writable");
    EfctlRun::new(work, &["demo", "--tour"]).args(args).env("TMPDIR", temporary)
}

fn count_temporary_files(work: &Path) -> usize {
    std::fs::read_dir(work.join("it's temporary")).expect("readable").count()
}

#[test]
fn tour_shows_an_alarm_and_equal_totals_after_a_kill_on_one_screen() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let screen = prepare_tour(work.path(), &[]).done_slowly().success().stdout;

    let [killed, resumed, uninterrupted] = ["until the kill", "after resuming", "never killed"].map(|run| {
        let totals = screen.lines().find_map(|line| line.trim().strip_prefix(run)).expect(&screen);
        totals.split_whitespace().map(|count| count.parse().expect("a count")).collect::<Vec<u64>>()
    });
    assert!(killed[0] > 0 && killed[0] < resumed[0] && resumed == uninterrupted, "{screen}");

    for part in ["ML_PREDICT", "VIBRATION", "healthy\n", "ALARM\n", "demo --print-sql"] {
        assert!(screen.contains(part), "{part:?} is not in\n{screen}");
    }
    // The last line has the path of `efctl`, of any length.
    assert!(screen.lines().count() < 24 && screen.lines().rev().skip(1).all(|line| line.len() <= 80), "{screen}");
    assert_eq!(count_temporary_files(work.path()), 0);
}

#[test]
fn tour_claims_no_kill_of_a_job_that_has_finished() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let screen = prepare_tour(work.path(), &["--rows", "0"]).done_slowly().success().stdout;
    assert!(screen.contains("finished before it could be killed") && !screen.contains("kill -9"), "{screen}");
}

#[test]
fn interrupted_tour_deletes_its_files() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let tour = prepare_tour(work.path(), &["--rows-per-second", "1"]).start().expect("it starts");
    assert!(ef_tests::wait::until(ef_tests::wait::PATIENCE, || !tour.printed().is_empty()));

    tour.signal(libc::SIGINT);
    assert_eq!(tour.wait().expect("it ends").code, Some(130));
    assert_eq!(count_temporary_files(work.path()), 0);
}
