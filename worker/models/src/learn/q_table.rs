//! Tabular Q-learning (Watkins, 1989): the expected return of each action in each state, learned from the rewards that follow.

use super::random::SeededRandom;
use ef_proto::plan::PolicySettings;

/// What one key has learned.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QTable {
    /// The values of all actions, state by state. NaN for an action that has had no reward yet.
    #[prost(double, repeated, tag = "1")]
    pub values: Vec<f64>,
    /// The position in `values` of the last action, which the next reward is for.
    #[prost(uint32, optional, tag = "2")]
    pub last: Option<u32>,
    /// The state of the random numbers: a hash of the key, advanced by each row.
    #[prost(fixed64, tag = "3")]
    random: u64,
}

/// The number of the state that a row describes. None if an input is outside its range.
pub fn find_state_index(policy: &PolicySettings, row: &[f64]) -> Option<usize> {
    row.iter().zip(&policy.lowest).zip(&policy.counts).try_fold(0, |state, ((value, lowest), count)| {
        let offset = value - *lowest as f64;
        (0.0..f64::from(*count)).contains(&offset).then(|| state * *count as usize + offset as usize)
    })
}

impl QTable {
    pub fn new(policy: &PolicySettings, seed: u64) -> QTable {
        let length = policy.counts.iter().chain([&policy.actions]).map(|count| *count as usize).product();
        QTable { values: vec![f64::NAN; length], last: None, random: seed }
    }

    fn value(&self, at: usize) -> f64 {
        if self.values[at].is_nan() { 0.0 } else { self.values[at] }
    }

    /// The position of the best action in a state; the first on a tie. An untried action has the value 0, but a policy that does
    /// not explore takes one only where it has tried none.
    fn best(&self, policy: &PolicySettings, state: usize) -> usize {
        let actions = state * policy.actions as usize..(state + 1) * policy.actions as usize;
        let allowed = actions.clone().filter(|at| policy.explore > 0.0 || !self.values[*at].is_nan());
        allowed.reduce(|best, at| if self.value(at) > self.value(best) { at } else { best }).unwrap_or(actions.start)
    }

    /// Learns the reward of the last action, if there is one, and returns the next action with its value.
    pub fn learn_and_choose_action(
        &mut self,
        policy: &PolicySettings,
        rate: f64,
        state: usize,
        reward: Option<f64>,
    ) -> (u32, f64) {
        if let (Some(last), Some(reward), true) = (self.last.map(|last| last as usize), reward, rate > 0.0) {
            let target = reward + policy.discount * self.value(self.best(policy, state));
            self.values[last] = self.value(last) + rate * (target - self.value(last));
        }
        let actions = policy.actions as usize;
        let mut random = SeededRandom(self.random);
        let explores = random.fraction() < policy.explore;
        let action = random.below(actions);
        let chosen = if explores { state * actions + action } else { self.best(policy, state) };
        (self.last, self.random) = (Some(chosen as u32), random.0);
        ((chosen % actions) as u32, self.value(chosen))
    }
}
