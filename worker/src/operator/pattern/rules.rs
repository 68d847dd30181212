//! A pattern as a state machine: the transitions of a run (partial match) on the next row.
//!
//! As in Flink, a row that matches a greedy variable is not offered to later variables, and a match completes at the
//! first row where it can. Flink refuses an optional variable after a greedy one. Here a run waits as long as a greedy
//! variable may take more rows: `hot+ cool?` matches as soon as a cool row arrives, or a row that is neither.

use ef_proto::plan::{Match, MatchSkipStrategy};

/// The position of a partial match in the pattern after its last row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PatternPosition {
    /// The index of the pattern variable that the last row matched.
    pub variable: u8,
    /// The number of rows matched to the current pattern variable, capped by [`PatternAutomaton::counted`].
    pub count: u32,
    pub stage: MatchStage,
}

/// How close a partial match is to being complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MatchStage {
    /// More rows are needed.
    Open,
    /// The match is complete, unless the next row extends it.
    Waiting,
    /// A complete match.
    Complete,
}

/// A pattern variable's quantifier.
#[derive(Clone, Copy, Debug)]
struct VariableQuantifier {
    least: u32,
    most: Option<u32>,
    greedy: bool,
}

/// A `MATCH_RECOGNIZE` pattern as a state machine over its variables and their quantifiers.
pub struct PatternAutomaton {
    variables: Vec<VariableQuantifier>,
    /// For each pattern variable, how close a partial match is to complete once that variable has its minimum number of rows.
    stages: Vec<MatchStage>,
    /// A bit mask of the pattern variables with which a match can start. 0 if one of them is beyond the first 64.
    first: u64,
    pub within_ms: Option<u64>,
    pub skip: MatchSkipStrategy,
    pub skip_variable: Option<usize>,
}

impl PatternAutomaton {
    pub fn new(pattern: &Match) -> PatternAutomaton {
        let variables: Vec<VariableQuantifier> = pattern
            .variables
            .iter()
            .map(|of| VariableQuantifier {
                least: of.least,
                most: of.most,
                greedy: of.greedy && of.most != Some(of.least),
            })
            .collect();

        let last_needed = variables.iter().rposition(|of| of.least > 0).unwrap_or(0);
        let before_last = variables.len().saturating_sub(1);
        let stage = |at: usize| match at < last_needed {
            true => MatchStage::Open,
            false if variables[at..before_last].iter().any(|later| later.greedy) => MatchStage::Waiting,
            false => MatchStage::Complete,
        };
        let first_needed = variables.iter().take_while(|of| of.least == 0).count();

        PatternAutomaton {
            stages: (0..variables.len()).map(stage).collect(),
            first: if first_needed < 64 { u64::MAX >> (63 - first_needed) } else { 0 },
            variables,
            within_ms: pattern.within_ms,
            skip: pattern.skip,
            skip_variable: pattern.skip_variable,
        }
    }

    pub fn variables(&self) -> usize {
        self.variables.len()
    }

    pub fn is_greedy(&self, variable: usize) -> bool {
        self.variables[variable].greedy
    }

    /// Whether the pattern variable may take another row after `count` rows.
    pub fn can_repeat(&self, variable: usize, count: u32) -> bool {
        self.variables[variable].most.is_none_or(|most| count < most)
    }

    /// Whether later pattern variables may take the next row. `fits` is whether the row satisfies this variable's condition.
    pub fn continues(&self, variable: usize, count: u32, fits: bool) -> bool {
        count >= self.variables[variable].least && !(self.variables[variable].greedy && fits)
    }

    /// Caps a pattern variable's row count at the value beyond which more rows make no difference.
    pub fn counted(&self, variable: usize, count: u32) -> u32 {
        let VariableQuantifier { least, most, .. } = self.variables[variable];
        if most.is_none() { count.min(least.max(1)) } else { count }
    }

    /// How close to complete a partial match is whose last row is the `count`-th row of this pattern variable.
    pub fn stage(&self, variable: usize, count: u32) -> MatchStage {
        if count < self.variables[variable].least { MatchStage::Open } else { self.stages[variable] }
    }

    /// Whether a row can start a partial match. `fits` has a bit for each variable that the row may match.
    pub fn begins(&self, fits: u64) -> bool {
        self.first == 0 || fits & self.first != 0
    }

    /// Appends a partial match's transitions on a row, in order of preference. `from` is None for a new match; `fits`
    /// has a bit for each variable whose condition the row satisfies.
    pub fn next(&self, from: Option<PatternPosition>, fits: u64, into: &mut Vec<PatternPosition>) {
        let fits = |variable: usize| fits >> variable & 1 == 1;
        let (mut at, mut count) = from.map_or((0, 0), |place| (usize::from(place.variable), place.count));
        while at < self.variables.len() {
            if self.can_repeat(at, count) && fits(at) {
                let stage = self.stage(at, count + 1);
                into.push(PatternPosition { variable: at as u8, count: self.counted(at, count + 1), stage });
            }
            if !self.continues(at, count, fits(at)) {
                break;
            }
            (at, count) = (at + 1, 0);
        }
    }
}
