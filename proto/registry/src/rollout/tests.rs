//! End-to-end tests of rollouts, driven by synthetic counts.

use super::*;
use crate::guard::count;
use ef_proto::wire::generated::control::ModelState;

fn options(pairs: &[(&str, &str)]) -> Result<RolloutPlan, String> {
    plan(&pairs.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect())
}

/// A rollout of version 2 against champion version 1.
struct Trial {
    entry: ModelChange,
    now_ms: u64,
    tallies: Vec<Tally>,
    uses: Vec<ModelUse>,
}

impl Trial {
    fn new(pairs: &[(&str, &str)]) -> Trial {
        let mut trial = Trial { entry: ModelChange::default(), now_ms: 0, tallies: vec![], uses: vec![] };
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
        self.tallies = crate::guard::sum(self.tallies.iter().chain([&tally]));
    }

    /// Steps the rollout. Returns the kind of the new change log entry, or what the rollout is waiting for.
    fn look(&mut self, after_ms: u64) -> String {
        self.now_ms += after_ms;
        match step(self.next(), RolloutEvidence { tallies: &self.tallies, uses: &self.uses }).unwrap() {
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
    assert_eq!(trial.look(5_000), "more rows: guard `errors` has 0 of 100 in this stage");
    trial.count(2, "errors", 2, 100, 0);
    trial.tallies.retain(|tally| tally.guard == "errors");
    assert_eq!(trial.look(0), "more rows: guard `false_alerts` has 0 of 100 in this stage", "its job is away");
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
