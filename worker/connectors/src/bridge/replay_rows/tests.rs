//! Tests of which rows of a restored site pass, are dropped, or are held.

use super::*;
use crate::SourceSpan;
use crate::bridge::source_positions::SourceRunRecorder;
use arrow_array::Int64Array;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use std::sync::Arc;

const ROW_TIME: BridgeRowTime = BridgeRowTime { column: 0, offset_ms: 0, zone: None, slice_ms: None };
const HELD: Option<Vec<i64>> = None;

/// A site that sends rows of a time and a value, and what its parent knows about them.
struct TestSite {
    evidence: SiteEvidence,
    dropper: RepeatedRowDropper,
    recorder: SourceRunRecorder,
    choice: Option<HeldRowsAction>,
    site_count: usize,
}

impl TestSite {
    fn new(time: Option<BridgeRowTime>) -> TestSite {
        TestSite {
            evidence: SiteEvidence::default(),
            dropper: RepeatedRowDropper::new(time.as_ref()).expect("UTC"),
            recorder: SourceRunRecorder::default(),
            choice: None,
            site_count: 1,
        }
    }

    /// Returns the values that count, and takes the evidence through a checkpoint.
    fn send(&mut self, rows: &[(i64, i64)], watermark: i64) -> Option<Vec<i64>> {
        let times: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0)));
        let values: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.1)));
        let runs = std::mem::take(&mut self.recorder.runs);
        let chunk = SiteChunk {
            batch: RecordBatch::try_from_iter([("t", times), ("v", values)]).expect("two columns"),
            runs: &runs,
            watermark: Some(watermark),
            choice: self.choice.take(),
            site_count: self.site_count,
            now_ms: 0,
        };

        let before = serde_json::to_string(&self.evidence).expect("encodes");
        let kept = self.dropper.select_rows(&mut self.evidence, chunk).expect("integers");
        let after = serde_json::to_string(&self.evidence).expect("encodes");
        assert!(kept.is_some() || before == after, "a held chunk has changed the evidence");
        self.evidence = serde_json::from_str(&after).expect("decodes");
        Some(kept?.column(1).as_primitive::<Int64Type>().values().to_vec())
    }

    /// Sends a whole file of one row per offset.
    fn send_file(&mut self, file: u64, rows: &[(i64, i64)]) -> Option<Vec<i64>> {
        let end = rows.len() as u64;
        self.recorder = SourceRunRecorder::default();
        self.recorder.span = Some(SourceSpan { partition: file, start: 0, end, available: end });
        self.recorder.record_rows(end);
        self.send(rows, rows[rows.len() - 1].0 + 1)
    }

    fn choose(&mut self, action: HeldRowsAction) -> &mut TestSite {
        self.choice = Some(action);
        self
    }

    fn restore(&mut self) -> Option<i64> {
        self.evidence.expect_replay(1)
    }
}

#[test]
fn rows_ahead_of_the_watermark_are_decided_by_their_hashes() {
    let mut site = TestSite::new(Some(ROW_TIME));
    assert_eq!(site.send(&[(10, 1), (30, 2), (25, 3), (25, 3)], 20), Some(vec![1, 2, 3, 3]));
    assert_eq!(site.send(&[(10, 1)], 20), Some(vec![1]), "a late row of a site that has not gone back");

    assert_eq!(site.restore(), Some(19));
    assert_eq!(site.send(&[(25, 4)], 15), HELD, "a row may come again with other values");
    assert_eq!(site.send(&[(30, 2), (25, 3), (25, 3), (25, 3), (22, 5), (50, 6)], 40), Some(vec![3, 5, 6]));
    assert_eq!(site.send(&[(5, 7)], 40), Some(vec![7]), "no row as old had arrived");
    assert_eq!((site.dropper.repeated_rows, site.dropper.discarded_rows), (3, 0));
}

#[test]
fn old_rows_without_positions_are_held_until_the_user_chooses() {
    let mut site = TestSite::new(Some(ROW_TIME));
    site.send(&[(10, 1), (30, 2)], 20);
    site.restore();

    let rows = [(10, 1), (30, 2), (40, 3)];
    assert_eq!(site.send(&rows, 35), HELD);
    assert_eq!(site.choose(HeldRowsAction::Drop).send(&rows, 35), Some(vec![3]));
    assert_eq!((site.dropper.repeated_rows, site.dropper.discarded_rows), (1, 1));

    assert_eq!(site.send(&[(15, 4)], 35), HELD, "the watermark has passed, but the row may still be a repeat");
    assert_eq!(site.choose(HeldRowsAction::Count).send(&[(15, 4)], 35), Some(vec![4]));
    assert_eq!(site.send(&[(16, 5)], 35), Some(vec![5]));

    site.restore();
    assert_eq!(site.send(&[(16, 5)], 35), HELD, "a choice covers one restore");
}

#[test]
fn rows_without_time_or_position_are_held_unless_none_had_arrived() {
    let mut site = TestSite::new(None);
    site.send(&[], 0);
    site.restore();
    assert_eq!(site.send(&[(0, 1)], 0), Some(vec![1]));

    site.restore();
    assert_eq!(site.send(&[], 0), Some(vec![]));
    assert_eq!(site.send(&[(0, 1)], 0), HELD);
    assert_eq!(site.choose(HeldRowsAction::Drop).send(&[(0, 1)], 0), Some(vec![]));
    assert_eq!(site.send(&[(0, 2)], 0), HELD);
    assert_eq!(site.choose(HeldRowsAction::Count).send(&[(0, 2)], 0), Some(vec![2]));
}

#[test]
fn rows_whose_hashes_were_forgotten_are_held() {
    let mut site = TestSite { site_count: 1000, ..TestSite::new(Some(ROW_TIME)) };
    site.send(&Vec::from_iter((1..=10).map(|number| (10 * number, number))), 0);

    site.restore();
    assert_eq!(site.send(&[(20, 2)], 0), HELD);
    assert_eq!(site.send(&[(30, 3), (35, 11)], 0), Some(vec![11]));
}

#[test]
fn old_rows_of_a_new_file_are_kept_after_a_restore() {
    for time in [Some(ROW_TIME), None] {
        let mut site = TestSite::new(time);
        assert_eq!(site.send_file(1, &[(10, 1), (30, 2)]), Some(vec![1, 2]));

        site.restore();
        assert_eq!(site.send_file(2, &[(15, 3), (50, 4)]), Some(vec![3, 4]));
        assert_eq!(site.send_file(1, &[(10, 1), (30, 2), (40, 5)]), Some(vec![5]));

        site.restore();
        assert_eq!(site.send_file(2, &[(15, 3), (50, 4), (25, 6)]), Some(vec![6]));
    }
}

#[test]
fn positions_do_not_decide_rows_that_may_have_arrived_without_them() {
    let mut site = TestSite::new(Some(ROW_TIME));
    site.send(&[(10, 1)], 11);
    site.send_file(2, &[(20, 2), (30, 3)]);

    site.restore();
    assert_eq!(site.send_file(1, &[(10, 1)]), HELD);
    assert_eq!(site.send_file(3, &[(15, 4)]), Some(vec![4]));
    assert_eq!(site.send_file(2, &[(20, 2)]), HELD, "the file was restored with the site, and is shorter");
    assert_eq!(site.send_file(2, &[(20, 2), (40, 5)]), HELD, "the file has another row at a known offset");
}

#[test]
fn unknown_files_are_held_only_if_some_were_forgotten_before_the_restore() {
    for (files, expected) in [(32, Some(vec![0])), (33, HELD)] {
        let mut site = TestSite { site_count: 1000, ..TestSite::new(None) };
        for file in 1..=files {
            site.send_file(file, &[(0, 1)]);
        }

        site.restore();
        assert_eq!(site.send_file(0, &[(0, 0)]), expected);
        assert_eq!(site.send_file(1, &[(0, 1)]), expected.map(|_| vec![]));
    }
}

#[test]
fn closed_window_is_a_repeat_and_a_changed_early_slice_is_held() {
    let mut site = TestSite::new(Some(BridgeRowTime { offset_ms: -1, slice_ms: Some(10), ..ROW_TIME }));
    site.send(&[(10, 1), (20, 2)], 12);

    site.restore();
    assert_eq!(site.send(&[(10, 4), (20, 5)], 30), HELD);
    assert_eq!(site.send(&[(10, 4), (20, 2), (20, 5), (30, 6)], 30), Some(vec![5, 6]));
}

#[test]
fn clock_that_was_years_ahead_covers_no_rows() {
    let mut site = TestSite::new(Some(ROW_TIME));
    site.send(&[(5, 0), (999 * AHEAD_MS, 1)], 999 * AHEAD_MS);
    assert_eq!(site.restore(), None);
    assert_eq!(site.send(&[(10, 2)], 10), Some(vec![2]));
}

#[test]
fn evidence_of_an_earlier_release_decides_what_it_can() {
    let open = |stored: &str, time: Option<BridgeRowTime>| {
        let evidence = serde_json::from_str::<SiteEvidence>(stored).expect("decodes").reopen(time.is_some());
        TestSite { evidence, ..TestSite::new(time) }
    };

    let mut site = open("{}", None);
    assert_eq!(site.send(&[], 0), Some(vec![]));
    site.restore();
    assert_eq!(site.send(&[(0, 1)], 0), HELD);

    let mut site = open(r#"{"arrived":[{"id":1,"end":1,"rows":1,"repeats":true}]}"#, None);
    assert_eq!(site.send_file(1, &[(0, 1), (0, 2)]), Some(vec![2]));

    let stored = r#"{"replay":{"arrived":{"until_ms":19,"ahead":[]},"repeated":{"until_ms":19,"ahead":[]}}}"#;
    let mut site = open(stored, Some(ROW_TIME));
    assert_eq!([site.send(&[(10, 1)], 0), site.send(&[(20, 2)], 0)], [HELD, Some(vec![2])]);
}
