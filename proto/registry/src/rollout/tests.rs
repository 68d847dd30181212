//! End-to-end tests of rollouts, driven by synthetic counts.

use super::*;
use crate::guard::{count, sum};
use ef_proto::wire::generated::control::ModelState;

fn options(pairs: &[(&str, &str)]) -> Result<RolloutPlan, String> {
    plan(&pairs.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect())
}

/// A rollout of version 2 against champion version 1.
struct Trial {
    entry: ModelChange,
    now_ms: u64,
    /// The counts of three sites.
    sites: [Vec<Tally>; 3],
    uses: Vec<ModelUse>,
}

impl Trial {
    fn new(pairs: &[(&str, &str)]) -> Trial {
        let mut trial = Trial { entry: ModelChange::default(), now_ms: 0, sites: Default::default(), uses: vec![] };
        trial.entry = trial.next().promote(CHAMPION, 1).unwrap();
        let plan = options(&[&[("every", "1 s"), ("min-rows", "100")], pairs].concat()).unwrap();
        trial.entry = trial.next().roll_out(2, plan).unwrap();
        trial
    }

    fn state(&self) -> ModelState {
        self.entry.state.clone().unwrap_or_default()
    }

    fn next(&self) -> ModelChangeBuilder {
        ModelChangeBuilder { model: "m".into(), number: self.entry.number + 1, at_ms: self.now_ms, state: self.state() }
    }

    fn count(&mut self, version: u32, guard: &str, rollout: u32, rows: i64, bad: i64) {
        let mut tally = Tally { version, guard: guard.into(), ..Tally::default() };
        count(&mut tally, rollout, rows, bad);
        self.sites[0] = sum(self.sites[0].iter().chain([&tally]));
    }

    /// Counts for the guard `wrong` at a site: the rows and bad rows that the champion and the candidate scored on `days`.
    fn judge(&mut self, site: usize, days: std::ops::Range<i64>, counts: [(i64, i64); 2]) {
        for (version, (rows, bad)) in (1..).zip(counts).filter(|(_, (rows, _))| *rows > 0) {
            let mut tally = Tally { version, guard: "wrong".into(), ..Tally::default() };
            for day in days.clone() {
                count(&mut tally, 2, rows, bad);
                crate::periods::count(&mut tally, day * 86_400_000, rows, bad);
            }
            self.sites[site] = sum(self.sites[site].iter().chain([&tally]));
        }
    }

    /// Steps the rollout. Returns the kind of the new change log entry, or what the rollout is waiting for.
    fn look(&mut self, after_ms: u64) -> String {
        self.now_ms += after_ms;
        let tallies = sum(self.sites.iter().flatten());
        match step(self.next(), RolloutEvidence { tallies: &tallies, by_site: &self.sites, uses: &self.uses }).unwrap()
        {
            RolloutStep::Wait(what) => what,
            RolloutStep::Append(entry) => {
                self.entry = *entry;
                self.entry.kind.clone()
            }
        }
    }
}

#[test]
fn each_stage_needs_its_time_and_its_own_rows_of_each_guard() {
    let mut trial = Trial::new(&[("steps", "shadow,50%")]);
    trial.count(1, "false_alerts", 0, 0, 0);
    trial.count(2, "errors", 2, 100, 0);
    assert_eq!(trial.look(400), "the end of this stage in 1 s");
    assert_eq!(trial.look(600), "STEP", "a shadow needs no labels");
    assert_eq!(
        trial.look(5_000),
        "more rows: guard `errors` has checked 0 of the 100 rows that this rollout stage needs"
    );
    trial.count(2, "errors", 2, 100, 0);
    trial.sites[0].retain(|tally| tally.guard == "errors");
    assert_eq!(
        trial.look(0),
        "more rows: guard `false_alerts` has checked 0 of the 100 rows that this rollout stage needs",
        "its job is away"
    );
    trial.count(2, "false_alerts", 2, 100, 3);
    trial.count(1, "false_alerts", 2, 100, 2);
    assert_eq!(trial.look(0), "PROMOTE");
    assert_eq!((champion(&trial.state()), trial.state().rollout), (Some(2), None));
}

#[test]
fn harm_is_measured_against_the_champion_in_the_same_time() {
    let mut trial = Trial::new(&[("mode", "ab")]);
    trial.count(1, "wrong", 0, 100_000, 100);
    trial.count(2, "wrong", 2, 1_000, 200);
    assert_eq!(trial.look(5_000), "a user to promote or roll back", "the champion's rows are still to come");
    trial.count(1, "wrong", 2, 1_000, 200);
    assert_eq!(trial.look(0), "a user to promote or roll back", "the season has changed for both");
    trial.count(2, "wrong", 2, 1_000, 500);
    assert_eq!(trial.look(0), "ROLLBACK");
    assert!(trial.entry.message.contains("`wrong` counts 35.0% of 2000 rows"), "{}", trial.entry.message);
}

const UNDECIDED: &str = "a user to promote or roll back";
const NONE: (i64, i64) = (0, 0);

#[test]
fn champions_rows_from_before_the_rollout_are_not_compared() {
    let mut trial = Trial::new(&[("mode", "ab")]);
    trial.judge(0, 0..7, [(2000, 20), NONE]);
    // Failures become ten times as frequent, and the rollout begins, in the middle of a day.
    trial.judge(0, 7..8, [(1500, 60), (500, 50)]);
    assert_eq!(trial.look(0), UNDECIDED);
    trial.judge(0, 8..12, [(1000, 100), (1000, 100)]);
    assert_eq!(trial.look(0), UNDECIDED);
    trial.judge(0, 12..16, [(1000, 100), (1000, 300)]);
    assert_eq!(trial.look(0), "ROLLBACK");
    assert!(
        trial.entry.message.contains("20.0% of 8000 rows for the candidate, and 10.0% of 8000 rows"),
        "{}",
        trial.entry.message
    );
}

#[test]
fn rows_that_are_left_out_do_not_end_a_stage() {
    let mut trial = Trial::new(&[("steps", "50%")]);
    trial.count(2, "errors", 2, 100, 0);
    trial.judge(0, 0..7, [(2000, 20), NONE]);
    trial.judge(0, 7..8, [(1500, 15), (500, 500)]);
    assert_eq!(
        trial.look(5_000),
        "more rows: guard `wrong` has checked 0 of the 100 rows that this rollout stage needs"
    );
}

#[test]
fn bad_week_is_not_blamed_on_the_version_that_scores_more_of_it() {
    let mut trial = Trial::new(&[("mode", "ab"), ("steps", "10%,50%,100%")]);
    trial.judge(0, 0..7, [(900, 9), (100, 1)]);
    trial.judge(0, 7..14, [(500, 50), (500, 50)]);
    trial.judge(0, 14..21, [NONE, (1000, 200)]);
    assert!(trial.look(0).starts_with("more rows"));
    trial.judge(0, 21..28, [NONE, (1000, 900)]);
    assert_eq!(trial.look(0), "ROLLBACK", "no week is that bad");
}

#[test]
fn site_with_more_failures_is_compared_with_itself() {
    let mut trial = Trial::new(&[("mode", "ab"), ("sites", "site=a")]);
    trial.judge(1, 0..20, [(5000, 50), NONE]);
    trial.judge(0, 0..7, [(500, 50), (500, 50)]);
    assert_eq!(trial.look(0), UNDECIDED);
    trial.judge(0, 7..14, [(500, 50), (500, 150)]);
    assert_eq!(trial.look(0), "ROLLBACK");
}

#[test]
fn sites_with_one_version_each_are_compared_once_both_have_reached_the_same_day() {
    for (bad, verdict) in [(50, UNDECIDED), (110, "ROLLBACK")] {
        let mut trial = Trial::new(&[("mode", "ab")]);
        (0..2).for_each(|site| trial.judge(site, 0..7, [(500, 5), NONE]));
        trial.judge(0, 7..14, [NONE, (500, bad)]);
        assert_eq!(trial.look(0), UNDECIDED, "the champion's site is a week behind");
        trial.judge(1, 7..14, [(500, 50), NONE]);
        assert_eq!(trial.look(0), verdict);
    }
}

#[test]
fn candidate_that_never_shares_the_keys_is_compared_with_earlier_rows() {
    for steps in ["100%", "shadow,100%"] {
        let mut trial = Trial::new(&[("steps", steps)]);
        trial.judge(0, 0..7, [(1000, 30), NONE]);
        trial.judge(0, 7..9, [NONE, (1000, 90)]);
        assert_eq!(trial.look(0), "ROLLBACK", "{steps}");
    }
}

#[test]
fn shadow_ends_a_candidate_whose_predictions_are_far_from_the_champions() {
    for (champion, candidate, differing, verdict) in [
        (30, 970, 1000, "ROLLBACK"),
        (970, 30, 1000, "ROLLBACK"),
        (500, 500, 1000, "ROLLBACK"),
        (30, 300, 270, "ROLLBACK"),
        (30, 0, 30, "ROLLBACK"),
        (970, 1000, 30, "ROLLBACK"),
        (30, 70, 60, "STEP"),
        (30, 10, 30, "STEP"),
        (0, 30, 30, "STEP"),
        (0, 0, 0, "STEP"),
        (400, 600, 300, "STEP"),
    ] {
        for options in [&[("guard", "wrong")], &[("mode", "shadow")]] {
            let mut trial = Trial::new(options);
            trial.count(2, Score::ERRORS, 2, 1000, 0);
            trial.count(1, Score::ALERTS, 2, 1000, champion);
            trial.count(2, Score::ALERTS, 2, 1000, candidate);
            trial.count(2, Score::DISAGREES, 2, 1000, differing);
            // A site outside the wave, with many more alerts.
            let (version, guard) = (1, Score::ALERTS.into());
            trial.sites[1].push(Tally {
                version,
                guard,
                rollout: 2,
                rollout_rows: 9000,
                rollout_bad: 4000,
                ..Tally::default()
            });
            let found = trial.look(5_000);
            match options[0].0 {
                "mode" => assert_eq!(found.contains("; in shadow mode"), verdict == "ROLLBACK", "{found}"),
                _ => assert_eq!(found, verdict, "{champion} and {candidate} alerts"),
            }
            assert!(!trial.entry.message.contains("`wrong`"), "it has seen no row: {}", trial.entry.message);
        }
    }
}

#[test]
fn site_of_an_older_release_passes_the_shadow_without_counting_disagreements() {
    let mut trial = Trial::new(&[]);
    for (version, guard, bad) in [(2, Score::ERRORS, 0), (1, Score::ALERTS, 30), (2, Score::ALERTS, 30)] {
        trial.count(version, guard, 2, 1000, bad);
    }
    assert_eq!(trial.look(5_000), "STEP");
    trial.count(2, Score::ERRORS, 2, 1000, 0);
    assert_eq!(trial.look(5_000), "STEP");
}

#[test]
fn candidate_that_a_site_cannot_load_is_rolled_back() {
    let mut trial = Trial::new(&[]);
    trial.uses.push(ModelUse { refused_rollout: 1, ..ModelUse::default() });
    assert!(trial.look(0).starts_with("more rows"), "that was an earlier rollout");
    trial.uses.push(ModelUse { refused_rollout: 2, site: "a".into(), ..ModelUse::default() });
    assert_eq!(trial.look(0), "ROLLBACK");
}

#[test]
fn wave_has_a_connected_site_and_the_last_one_has_all() {
    let mut trial = Trial::new(&[("steps", "50%"), ("sites", "10%")]);
    let used = |site: &str| ModelUse { site: site.into(), scores: true, ..ModelUse::default() };
    trial.uses = ["a", "b", "c"].map(used).into();
    let members = |trial: &Trial| -> Vec<&str> {
        let rollout = trial.state().rollout.unwrap();
        ["", "a", "b", "c"].into_iter().filter(|site| includes(&rollout, site, &BTreeMap::new())).collect()
    };
    assert_eq!((members(&trial).len(), trial.look(0).as_str()), (0, "STEP"));
    let [first] = members(&trial)[..] else { panic!("one of three") };
    assert!(trial.look(0).starts_with("more rows"));
    trial.uses.iter_mut().filter(|used| used.site == first).for_each(|used| used.state = "AWAY".into());
    assert_eq!((trial.look(0).as_str(), members(&trial).len()), ("STEP", 2), "another takes its place");
    trial.count(2, "errors", 2, 100, 0);
    assert_eq!((trial.look(1_000).as_str(), members(&trial).len()), ("STEP", 4));
}

#[test]
fn bad_options_are_refused_with_what_is_accepted() {
    let cases = [
        ("steps", "10"),
        ("steps", "50%,10%"),
        ("steps", "shadow"),
        ("steps", "NaN%"),
        ("steps", ""),
        ("sites", "0%"),
        ("every", "30"),
        ("min-rows", "0"),
        ("guard", "a b"),
        ("mode", "blue"),
        ("step", "1%"),
    ];
    for case in cases {
        assert!(options(&[case]).is_err_and(|error| error.contains("accepted")), "{case:?}");
    }
}
