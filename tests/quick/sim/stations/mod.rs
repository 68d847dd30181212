//! Simulates, second by second, what users do to an unattended gateway: they clone its disk, publish a bad rule or a bad
//! release, and set its clock. The clock rules, both ends of the bridge, the table's copy, the launcher and the findings are the
//! product's state machines; their drivers are modelled.
//!
//! Local alarms must keep running, or come back without a visit. `efctl why` must name each lasting fault. In the end, each row
//! of the gateway has arrived once.

mod gateway;
mod world;

use ef_tests::seed::read_number;
use world::{StationFault, StationWorld};

const SEEDS: u64 = 300;

fn run_seeds(faults: &[StationFault], default_seeds: u64) {
    let from = read_number("EDGEFLOW_SIM_FROM").unwrap_or(1);
    for seed in from..from + read_number("EDGEFLOW_SIM_SEEDS").unwrap_or(default_seeds) {
        let mut world = StationWorld::new(seed, faults);
        if let Err(failure) = world.run() {
            panic!("seed {seed}: {failure}\n{}", world.describe_faults());
        }
    }
}

#[test]
fn gateway_needs_no_visit_whatever_people_do() {
    use StationFault::{BadRelease, BadRule, ClonedDisk, Offline, Reboot, WrongClock};
    run_seeds(&[BadRelease, BadRule, ClonedDisk, Offline, Reboot, WrongClock], SEEDS);
}

#[test]
fn corrected_clock_is_followed() {
    run_seeds(&[StationFault::WrongClock, StationFault::Reboot], SEEDS / 10);
}

#[test]
fn original_is_accepted_after_its_clone() {
    run_seeds(&[StationFault::ClonedDisk, StationFault::Reboot], SEEDS / 10);
}

#[test]
fn corrected_rule_cures_a_failing_job() {
    run_seeds(&[StationFault::BadRule], SEEDS / 10);
}
