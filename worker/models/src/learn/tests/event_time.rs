//! The sampled window of event time.

use super::*;
use crate::learn::window::EventTimeWindow;

#[test]
fn sample_depends_only_on_the_rows_of_its_window_and_keeps_the_rare_class() {
    let learner =
        LearnerConfig { window_rows: 400, window_ms: Some(10_000), ..learner(LearningAlgorithm::BoostedTrees, 2) };
    let push = |window: &mut EventTimeWindow, at: usize| {
        window.push(&learner, (at / 3) as i64, &[pseudo_random(at)], f64::from(at.is_multiple_of(300)))
    };
    let mut running = EventTimeWindow::default();
    for period in 1..=8 {
        (12_000 * (period - 1)..12_000 * period).for_each(|at| push(&mut running, at));
        // Rows with the same time arrive in another order.
        let (mut alone, rows) = (EventTimeWindow::default(), (12_000 * period).saturating_sub(30_000)..12_000 * period);
        rows.clone().for_each(|at| push(&mut alone, at / 3 * 3 + 2 - at % 3));
        let [sample, expected] = [&running, &alone].map(|window| window.sample(&learner, Some(4000 * period as i64)));
        assert_eq!(sample, expected);
        let failures = sample.values.chunks(2).filter(|row| row[1] == 1.0).count();
        assert_eq!((failures, sample.values.len()), (rows.len() / 300, 800));
        let weighted = failures as f64 * sample.positive_weight.unwrap() / (400 - failures) as f64;
        assert!((0.8..1.25).contains(&(weighted * 299.0)), "{weighted}");
    }
    assert!(running.heap_bytes() < 16 * 400 * 20, "{}", running.heap_bytes());
}
