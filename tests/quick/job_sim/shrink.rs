//! Reduces a failing scenario to one that a person can read.

use crate::checks::Failure;
use crate::query::Query;
use crate::scenario::{Event, Feature, Scenario, TimeType, WATERMARK_DELAY_MS};
use crate::simulation::simulate;

/// A scenario that fails, and how.
pub struct FailingScenario {
    pub scenario: Scenario,
    pub failure: Failure,
}

impl FailingScenario {
    /// Leaves out INSERTs, steps, events and features for as long as the same promise is broken.
    pub fn shrink(&mut self) {
        self.shrink_queries();
        self.shrink_events();
        self.shrink_queries();

        self.try_change(|scenario| scenario.parallelism = 1);
        self.try_change(|scenario| scenario.partitions = 1);
        self.try_change(|scenario| scenario.job.zone_hours = None);
        self.try_change(|scenario| scenario.job.has_second_key_first = None);
        self.try_change(|scenario| scenario.job.time_type = TimeType::Millis);
        self.try_change(|scenario| scenario.job.key_groups = None);
        for feature in self.scenario.features.clone() {
            let needs_feature = |event: &Event| match event {
                Event::Write(write) => {
                    feature == Feature::LateRows && write.delay_ms > WATERMARK_DELAY_MS
                        || feature == Feature::FutureRows && write.is_future
                }
                Event::Edit(_) => matches!(feature, Feature::Edits | Feature::InputEdits),
                Event::Outage(_) => feature == Feature::Backlog,
                _ => false,
            };
            if !self.scenario.events.iter().any(needs_feature) {
                self.try_change(|scenario| _ = scenario.features.remove(&feature));
            }
        }
    }

    /// Keeps a change if the scenario still fails.
    fn try_change(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut scenario = self.scenario.clone();
        change(&mut scenario);
        if scenario == self.scenario {
            return false;
        }

        let Some(failure) = simulate(&scenario).err().filter(|failure| failure.0 == self.failure.0) else {
            return false;
        };
        *self = FailingScenario { scenario, failure };
        true
    }

    fn shrink_events(&mut self) {
        let mut length = self.scenario.events.len();
        while length > 0 {
            let mut end = self.scenario.events.len();
            while end > 0 {
                let start = end.saturating_sub(length);
                self.try_change(|scenario| drop(scenario.events.drain(start..end)));
                end = start;
            }
            length /= 2;
        }
    }

    fn shrink_queries(&mut self) {
        for index in (0..self.scenario.job.inserts.len()).rev() {
            if self.scenario.job.inserts.len() > 1 {
                self.try_change(|scenario| drop(scenario.job.inserts.remove(index)));
            }
        }

        for index in 0..self.scenario.inserts_mut().count() {
            loop {
                let smaller = remove_one_step(&self.scenario.inserts_mut().nth(index).expect("counted").query);
                let mut valid = smaller.into_iter().filter(|query| query.derive_properties().is_some());
                if !valid.any(|query| {
                    self.try_change(|scenario| scenario.inserts_mut().nth(index).expect("counted").query = query)
                }) {
                    break;
                }
            }
        }
    }
}

/// All queries in which one step is replaced by one of its inputs.
fn remove_one_step(query: &Query) -> Vec<Query> {
    let mut queries = query.1.clone();
    for (index, input) in query.1.iter().enumerate() {
        for smaller in remove_one_step(input) {
            let mut query = query.clone();
            query.1[index] = smaller;
            queries.push(query);
        }
    }
    queries
}
