//! Monitors on seeded series with planted faults and dirt.

use super::*;
use crate::learn::random::SeededRandom;

const ERROR_CODE: f64 = 65_535.0;

fn chart_settings() -> MonitorSettings {
    MonitorSettings {
        kind: MonitorKind::ControlChart,
        threshold: 5.0,
        warm_up_rows: 400,
        smoothing_rows: 5,
        memory_rows: 1000,
        quiet_rows: 0,
        adapts: true,
        skips_outliers: true,
        is_category: vec![false],
    }
}

fn novelty_settings() -> MonitorSettings {
    MonitorSettings { kind: MonitorKind::Novelty, threshold: 1.05, memory_rows: 8000, ..chart_settings() }
}

/// Readings of 2 ± 0.1.
fn generate_readings(seed: u64, rows: usize) -> Vec<f64> {
    let mut rng = SeededRandom(seed);
    (0..rows).map(|_| 1.4 + 0.1 * (0..12).map(|_| rng.fraction()).sum::<f64>()).collect()
}

fn shift_values(values: &mut [f64], shift: f64) {
    for value in values {
        *value += shift;
    }
}

/// Returns the flagged rows, and the number of outliers.
fn find_alarms(settings: &MonitorSettings, values: &[f64]) -> (Vec<usize>, u64) {
    let mut monitor = Monitor::default();
    let mut outliers = 0;
    let mut alarms = Vec::new();
    for (at, value) in values.iter().enumerate() {
        let verdict = monitor.observe_row(settings, &[*value], &mut outliers).unwrap_or_default();
        assert!(verdict.score.is_finite(), "row {at}");
        alarms.extend(verdict.raises_alarm.then_some(at));
    }
    (alarms, outliers)
}

#[test]
fn chart_score_is_calibrated_on_rows_held_back() {
    let settings = MonitorSettings { warm_up_rows: 4, smoothing_rows: 1, ..chart_settings() };
    let mut monitor = Monitor::default();
    let verdicts = [0.0, 1.0, 2.0, 3.0, 5.0].map(|value| monitor.observe_row(&settings, &[value], &mut 0));

    // The rows 1, 2 and 3 are 1, 1.5 and 2 from the means before them. Steps of 1 give a noise variance of 0.5.
    let variance: f64 = (1.0 + 2.25 + 4.0) / 3.0;
    let deviation = variance.sqrt() * (1.0 + 2.0 * (variance - 0.5) / (variance + 0.5));
    assert_eq!(verdicts[..4], [None; 4]);
    assert!((verdicts[4].expect("a score").score - 3.5 / deviation).abs() < 1e-12);
}

#[test]
fn outlier_in_the_warm_up_does_not_hide_a_doubling() {
    for at in [0, 1, 200, 399] {
        let mut values = generate_readings(1, 900);
        values[at] = 99.9;
        shift_values(&mut values[600..], 2.0);

        assert_eq!(find_alarms(&chart_settings(), &values).0, Vec::from_iter(600..900));
        assert!(find_alarms(&novelty_settings(), &values).0.contains(&600));
    }
}

#[test]
fn error_codes_are_flagged_and_counted_and_hide_no_fault() {
    for settings in [chart_settings(), novelty_settings()] {
        for seed in 0..5 {
            let mut values = generate_readings(seed, 2100);
            shift_values(&mut values[2005..], 0.8);
            values.iter_mut().step_by(100).for_each(|value| *value = ERROR_CODE);

            let (alarms, outliers) = find_alarms(&settings, &values);
            assert_eq!(outliers, 21, "seed {seed}");
            assert!((400..2100).step_by(100).all(|at| alarms.contains(&at)), "seed {seed}");
            assert!(alarms.iter().any(|at| (2005..2010).contains(at)), "seed {seed}");
        }
    }
}

#[test]
fn sensor_that_was_stuck_at_an_error_code_is_monitored_again() {
    for settings in [chart_settings(), novelty_settings()] {
        for rows in [2, 100, 600] {
            let mut values = generate_readings(2, 2100);
            values[500..500 + rows].fill(ERROR_CODE);
            shift_values(&mut values[2000..], 2.0);

            let (alarms, _) = find_alarms(&settings, &values);
            assert!(alarms.contains(&500) && !alarms.contains(&1999) && alarms.contains(&2000), "{rows} rows");
        }
    }
}

#[test]
fn many_error_codes_in_the_warm_up_hide_no_fault() {
    for settings in [chart_settings(), novelty_settings()] {
        for codes in [41, 200, 300] {
            let mut values = generate_readings(4, 1001);
            values[50..50 + codes].fill(ERROR_CODE);
            shift_values(&mut values[1000..], 3.0);

            let (alarms, outliers) = find_alarms(&settings, &values);
            assert!(alarms.contains(&1000) && outliers >= codes as u64, "{codes} codes: {alarms:?}, {outliers}");
        }
    }
}

#[test]
fn warm_up_of_error_codes_on_both_sides_hides_no_fault() {
    for settings in [chart_settings(), novelty_settings()] {
        for codes in [360, 400] {
            let mut values = generate_readings(4, 1001);
            for pair in values[..codes].chunks_mut(2) {
                pair.copy_from_slice(&[-9999.0, 9999.0]);
            }
            shift_values(&mut values[1000..], 3.0);

            let (alarms, _) = find_alarms(&settings, &values);
            assert!(alarms.contains(&1000), "{codes} codes: {alarms:?}");
        }
    }
}

#[test]
fn warm_up_with_any_number_of_error_codes_gives_finite_scores() {
    for mut settings in [chart_settings(), novelty_settings()] {
        for warm_up_rows in [3, 6, 20] {
            settings.warm_up_rows = warm_up_rows;
            for codes in 0..=warm_up_rows {
                let mut values = generate_readings(4, 100);
                values[..codes].fill(ERROR_CODE);
                values[99] = 1000.0;

                let (alarms, _) = find_alarms(&settings, &values);
                let is_mostly_readings = 2 * codes < warm_up_rows;
                assert!(alarms.contains(&99) || !is_mostly_readings, "{codes} codes in {warm_up_rows} rows");
            }
        }
    }
}

#[test]
fn each_event_raises_one_alarm_even_after_an_error_code() {
    let mut values = generate_readings(3, 1500);
    values[590] = ERROR_CODE;
    for rows in [600..700, 720..800, 1000..1500] {
        shift_values(&mut values[rows], 5.0);
    }

    let settings = MonitorSettings { quiet_rows: 60, ..chart_settings() };
    assert_eq!(find_alarms(&settings, &values).0, [590, 601, 1000]);
}

#[test]
fn constant_input_is_unusual_only_when_it_changes() {
    for settings in [chart_settings(), novelty_settings()] {
        for constant in [0.0, 0.1, -3e30] {
            let mut values = vec![constant; 1000];
            values[999] = 2.0 * constant + 0.1;
            assert_eq!(find_alarms(&settings, &values).0, [999], "{constant}");
        }
    }
}

#[test]
fn rare_category_is_normal_until_it_lasts() {
    let values = Vec::from_iter((0..2000).map(|at| f64::from(at % 500 == 450 || at >= 1990)));
    let settings = MonitorSettings { is_category: vec![true], ..chart_settings() };

    let (alarms, outliers) = find_alarms(&settings, &values);
    assert!(alarms.contains(&1999) && alarms[0] > 1990 && outliers == 0, "{alarms:?}");
}

#[test]
fn slow_drift_is_unusual_only_without_adapting() {
    let values =
        Vec::from_iter(generate_readings(4, 5000).iter().zip(0..).map(|(value, at)| value + 2e-4 * f64::from(at)));

    assert!(find_alarms(&chart_settings(), &values).0.is_empty());
    assert!(find_alarms(&MonitorSettings { adapts: false, ..chart_settings() }, &values).0.len() > 3000);
}

#[test]
fn novelty_never_takes_a_lasting_error_code_for_the_new_level() {
    let mut values = generate_readings(1, 5000);
    values[3000..4500].fill(ERROR_CODE);

    let (alarms, outliers) = find_alarms(&novelty_settings(), &values);

    assert_eq!(outliers, 1500);
    assert!(alarms.contains(&4499), "the alarm has ended while the sensor is broken");
    assert!(alarms.iter().filter(|at| **at >= 4500).count() < 5, "the readings after the repair are flagged");
}

#[test]
fn novelty_never_takes_alternating_error_codes_for_the_new_level() {
    let mut values = generate_readings(1, 5000);
    for pair in values[3000..4500].chunks_mut(2) {
        pair.copy_from_slice(&[-9999.0, 9999.0]);
    }

    let (alarms, outliers) = find_alarms(&novelty_settings(), &values);

    assert_eq!(outliers, 1500);
    assert!(alarms.contains(&4499), "the alarm has ended while the sensor is broken");
    assert!(alarms.iter().filter(|at| **at >= 4500).count() < 5, "the readings after the repair are flagged");
}

#[test]
fn novelty_forgets_a_peak_after_its_memory() {
    let mut values = Vec::from_iter((0..3000).map(|at| f64::from(at % 2)));
    for at in [500, 1000, 2500] {
        values[at] = 3.0;
    }

    let settings = MonitorSettings { memory_rows: 800, quiet_rows: 20, ..novelty_settings() };
    assert_eq!(find_alarms(&settings, &values).0, [500, 2500]);
}

#[test]
fn state_is_bounded_and_survives_its_encoding() {
    for settings in [chart_settings(), MonitorSettings { memory_rows: 100, ..novelty_settings() }] {
        let mut monitor = Monitor::default();
        for value in generate_readings(5, 1000) {
            monitor.observe_row(&settings, &[value], &mut 0);
            assert_eq!(Monitor::decode(&*monitor.encode_to_vec()).as_ref(), Ok(&monitor));
        }
        assert!(monitor.count_heap_bytes() < 1700);
    }
}
