//! Simulates a year of a fleet in a few seconds: two hundred sites that are offline for weeks, with full, replaced and
//! cloned disks and wrong clocks, a quarter of them below a regional site; new revisions, deleted sites, and a cloud that is
//! restored from a backup. It runs the product's real logic: coordinator, planner, both ends of the bridges, watermarks,
//! disk budgets, and stall reasons.
//!
//! After each day, nothing may wait for a site that is gone, and a stalled job must name the site that it waits for. In
//! the end each row is in one total, or was reported as late or lost.
//!
//! `EDGEFLOW_SIM_YEARS` years are run, starting at `EDGEFLOW_SIM_FROM`; `EDGEFLOW_YEAR` runs one year to its end and
//! prints its whole trace. A failing year is shrunk to a few faults, and the trace of the shrunk year is printed.

mod cloud;
mod cloud_worker;
mod events;
mod faults;
mod invariants;
mod links;
mod machine;
mod regional;
mod revisions;
mod rules;
mod site_work;
mod totals;
mod world;

use super::read_number;
use faults::{DAY_MS, YearFault, YearFaultKind, YearScenario, draw};
use std::panic::{AssertUnwindSafe, catch_unwind};
use world::{SimFleet, YearInjectedBug, YearStats, YearTraceLine};

/// Default number of simulated years: one in which the watermark waits for every site, and one in which it does not.
const YEARS: u64 = 2;

/// Maximum number of reruns to reduce a failed simulated year to fewer faults.
const REPEATS: usize = 40;
const LINES: usize = 40;

struct Failure {
    message: String,
    lines: Vec<YearTraceLine>,
}

fn run(year: YearScenario, bug: YearInjectedBug) -> Result<YearStats, Failure> {
    played(&mut SimFleet::new(year, bug))
}

fn played(world: &mut SimFleet) -> Result<YearStats, Failure> {
    let checked = catch_unwind(AssertUnwindSafe(|| world.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        Err(format!("a panic: {}", text.unwrap_or_default()))
    });
    match checked {
        Ok(()) => Ok(world.stats),
        Err(message) => Err(Failure { message, lines: std::mem::take(&mut world.lines) }),
    }
}

/// Classifies a failure by its message without names and numbers.
fn kind(message: &str) -> String {
    message.chars().filter(char::is_ascii_alphabetic).take(60).collect()
}

/// Shrinks a failed year's scenario to as few faults as possible within `REPEATS` runs, while keeping the same failure.
fn shortened(mut year: YearScenario, mut failure: Failure) -> Failure {
    let mut part = year.faults.len().div_ceil(2);
    let mut repeats = 0;
    while part > 0 && repeats < REPEATS {
        let mut from = 0;
        while from < year.faults.len() && repeats < REPEATS {
            let mut fewer = year.clone();
            fewer.faults.drain(from..(from + part).min(year.faults.len()));
            repeats += 1;
            match run(fewer.clone(), YearInjectedBug::None) {
                Err(other) if kind(&other.message) == kind(&failure.message) => (year, failure) = (fewer, other),
                _ => from += part,
            }
        }
        part /= 2;
    }
    failure
}

/// Formats a failure with the trace lines of the sites that it names, and those that concern all sites.
fn told(Failure { message, lines }: &Failure) -> String {
    let words: Vec<&str> = message.split(|letter: char| !letter.is_alphanumeric() && letter != '-').collect();
    let is_named = |site: usize| words.contains(&format!("plant-{site}").as_str());
    let is_about_some = lines.iter().filter_map(|line| line.site).any(is_named);
    let matters = |line: &&YearTraceLine| line.site.is_none_or(|site| !is_about_some || is_named(site));
    let lines: Vec<String> = lines.iter().filter(matters).map(shown).collect();
    format!("{message}\n{}", lines[lines.len().saturating_sub(LINES)..].join("\n"))
}

fn shown(YearTraceLine { at_ms, site, words }: &YearTraceLine) -> String {
    let day = *at_ms as f64 / DAY_MS as f64;
    let site = site.map_or("all".to_string(), |site| format!("plant-{site}"));
    format!("day {day:>6.2} {site:<10} {words}")
}

#[test]
fn fleet_that_is_left_alone_loses_nothing_and_waits_for_no_deleted_site_with_every_seed() {
    if let Some(seed) = read_number("EDGEFLOW_YEAR") {
        let mut world = SimFleet::new(draw(seed), YearInjectedBug::None);
        world.ignores_failures = true;
        let end = played(&mut world);
        world.lines.iter().for_each(|line| println!("{}", shown(line)));
        match end {
            Ok(stats) if stats.wrong == 0 => return println!("year {seed}: nothing is wrong: {stats:?}"),
            Ok(stats) => panic!("year {seed}: see WRONG above: {stats:?}"),
            Err(failure) => panic!("year {seed}: {}", told(&failure)),
        }
    }
    let (from, years) =
        (read_number("EDGEFLOW_SIM_FROM").unwrap_or(1), read_number("EDGEFLOW_SIM_YEARS").unwrap_or(YEARS));
    for seed in from..from + years {
        match run(draw(seed), YearInjectedBug::None) {
            Ok(stats) => println!("year {seed}: {stats:?}"),
            Err(failure) => {
                let failure = shortened(draw(seed), failure);
                panic!("year {seed}: {}\nagain with EDGEFLOW_YEAR={seed}", told(&failure));
            }
        }
    }
}

/// A scenario of `days` days with these faults, each given as (start day, site, kind, duration in days).
fn days(seed: u64, days: u64, faults: &[(u64, usize, YearFaultKind, u64)]) -> YearScenario {
    let fault = |(at, site, what, lasts): &(u64, usize, YearFaultKind, u64)| YearFault {
        at_ms: at * DAY_MS,
        site: *site,
        what: *what,
        lasts_ms: lasts * DAY_MS,
    };
    YearScenario { seed, days, faults: faults.iter().map(fault).collect() }
}

/// Asserts that two months with these faults pass without `bug`, and with it fail with a message that contains `expected`.
fn is_found(bug: YearInjectedBug, faults: &[(u64, usize, YearFaultKind, u64)], expected: &str) {
    let year = days(2, 60, faults);
    if let Err(failure) = run(year.clone(), YearInjectedBug::None) {
        panic!("without {bug:?}: {}", told(&failure));
    }
    let failure = run(year, bug).err().unwrap_or_else(|| panic!("{bug:?} is not found"));
    assert!(failure.message.contains(expected), "{bug:?}: {}", told(&failure));
}

#[test]
fn table_without_sites_that_holds_back_the_others_is_found() {
    let region_is_closed =
        [(2, 196, YearFaultKind::Gone, 1), (2, 197, YearFaultKind::Gone, 1), (2, 198, YearFaultKind::Gone, 1)];
    is_found(YearInjectedBug::EmptyTableHolds, &region_is_closed, "and nobody is away");
}

/// The site was offline for so long that the backlog at its MQTT broker is larger than the site's disk.
#[test]
fn long_offline_site_resumes_soon() {
    if let Err(failure) = run(days(101, 80, &[(9, 0, YearFaultKind::Offline, 35)]), YearInjectedBug::None) {
        panic!("{}", told(&failure));
    }
}

#[test]
fn open_windows_lost_by_a_new_revision_are_found() {
    let text_while_one_is_away = [(2, 3, YearFaultKind::Offline, 10), (6, 0, YearFaultKind::NewText, 0)];
    is_found(YearInjectedBug::StateByIdAlone, &text_while_one_is_away, "rows of open windows, and nobody is told");
}

/// The scenario uses the first simulated site, because it almost always has enough rows to fill its disk.
#[test]
fn logs_that_fill_a_small_disk_are_found() {
    is_found(YearInjectedBug::LogsFillTheDisk, &[(2, 0, YearFaultKind::Offline, 25)], "stands still");
}

/// In this scenario each copy of a site's disk has deleted the rows that the cloud already received, so neither can resend them.
#[test]
fn rows_of_copied_disks_that_are_asked_for_again_are_found() {
    is_found(
        YearInjectedBug::ForgetsCopies,
        &[(3, 0, YearFaultKind::TwoDisks, 10)],
        "rows that have come are declared lost",
    );
}

#[test]
fn rows_of_a_restored_site_that_count_twice_are_found() {
    is_found(YearInjectedBug::CountsRepeats, &[(3, 0, YearFaultKind::Replay, 10)], "a row comes again");
}

#[test]
fn clock_in_1970_that_stops_all_totals_is_found() {
    is_found(YearInjectedBug::WaitsForThePast, &[(3, 7, YearFaultKind::PastClock, 10)], "and nobody is away");
}
