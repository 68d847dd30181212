//! A `MATCH_RECOGNIZE` pattern as a state machine: where a partial match can move with the next row. A pattern is a
//! sequence of variables, each with a minimum and a maximum number of rows.
//!
//! As in Flink, a row that matches a greedy variable is not offered to later variables, and a match completes at the
//! first row where it can. Unlike Flink, an optional variable may follow a greedy one. The match then waits as long as
//! the greedy variable may take more rows: `hot+ cool?` matches as soon as a cool row arrives, or a row that is
//! neither.

use ef_proto::plan::{Match, MatchSkipStrategy};

/// The start mask of a pattern whose possible first variables do not fit into 64 bits.
const ANY_ROW_MAY_START: u64 = 0;

/// The position of a partial match in the pattern after its last row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PatternPosition {
    /// The index of the pattern variable that the last row matched.
    pub variable: u8,
    /// The number of rows matched to the current pattern variable, capped by [`PatternAutomaton::cap_repeat_count`].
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
    min_rows: u32,
    max_rows: Option<u32>,
    is_greedy: bool,
}

/// A `MATCH_RECOGNIZE` pattern as a state machine over its variables and their quantifiers.
pub struct PatternAutomaton {
    quantifiers: Vec<VariableQuantifier>,
    /// For each pattern variable, how close a partial match is to complete once that variable has its minimum number of
    /// rows.
    stages: Vec<MatchStage>,
    /// A bit mask of the pattern variables with which a match can start, or [`ANY_ROW_MAY_START`].
    start_mask: u64,
    pub within_ms: Option<u64>,
    /// The AFTER MATCH SKIP clause, and the variable that it names, if any.
    pub skip: MatchSkipStrategy,
    pub skip_variable: Option<usize>,
}

impl PatternAutomaton {
    pub fn new(pattern: &Match) -> PatternAutomaton {
        let quantifiers: Vec<VariableQuantifier> = pattern
            .variables
            .iter()
            .map(|variable| VariableQuantifier {
                min_rows: variable.least,
                max_rows: variable.most,
                // A fixed count such as `a{3}` leaves no choice, so it is never greedy.
                is_greedy: variable.greedy && variable.most != Some(variable.least),
            })
            .collect();

        // A match is open while a later variable still requires rows. After that it waits if this or a later variable
        // is greedy, not counting the pattern's last.
        let last_required = quantifiers.iter().rposition(|quantifier| quantifier.min_rows > 0).unwrap_or(0);
        let last_variable = quantifiers.len().saturating_sub(1);
        let stages = (0..quantifiers.len())
            .map(|variable| {
                if variable < last_required {
                    MatchStage::Open
                } else if quantifiers[variable..last_variable].iter().any(|quantifier| quantifier.is_greedy) {
                    MatchStage::Waiting
                } else {
                    MatchStage::Complete
                }
            })
            .collect();

        // A match can start with any variable up to the first required one.
        let first_required = quantifiers.iter().take_while(|quantifier| quantifier.min_rows == 0).count();
        // Set the bits from 0 to `first_required`, both included.
        let start_mask = if first_required < 64 { u64::MAX >> (63 - first_required) } else { ANY_ROW_MAY_START };

        PatternAutomaton {
            quantifiers,
            stages,
            start_mask,
            within_ms: pattern.within_ms,
            skip: pattern.skip,
            skip_variable: pattern.skip_variable,
        }
    }

    pub fn variable_count(&self) -> usize {
        self.quantifiers.len()
    }

    pub fn is_greedy(&self, variable: usize) -> bool {
        self.quantifiers[variable].is_greedy
    }

    /// Whether the pattern variable may take another row after `count` rows.
    pub fn can_repeat(&self, variable: usize, count: u32) -> bool {
        self.quantifiers[variable].max_rows.is_none_or(|max_rows| count < max_rows)
    }

    /// Whether later pattern variables may take the next row. `is_satisfied` is whether the row satisfies this
    /// variable's condition.
    pub fn can_skip_to_next_variable(&self, variable: usize, count: u32, is_satisfied: bool) -> bool {
        count >= self.quantifiers[variable].min_rows && !(self.quantifiers[variable].is_greedy && is_satisfied)
    }

    /// Caps a pattern variable's row count at the value beyond which more rows make no difference.
    pub fn cap_repeat_count(&self, variable: usize, count: u32) -> u32 {
        let VariableQuantifier { min_rows, max_rows, .. } = self.quantifiers[variable];
        if max_rows.is_none() { count.min(min_rows.max(1)) } else { count }
    }

    /// How close to complete a partial match is whose last row is the `count`-th row of this pattern variable.
    pub fn match_stage_after(&self, variable: usize, count: u32) -> MatchStage {
        if count < self.quantifiers[variable].min_rows { MatchStage::Open } else { self.stages[variable] }
    }

    /// Whether a row can start a partial match. `variable_mask` has a bit for each variable that the row may match.
    pub fn can_start_match(&self, variable_mask: u64) -> bool {
        self.start_mask == ANY_ROW_MAY_START || variable_mask & self.start_mask != 0
    }

    /// Appends a partial match's transitions on a row, in order of preference. `from` is None for a new match;
    /// `variable_mask` has a bit for each variable whose condition the row satisfies.
    pub fn append_successors(
        &self,
        from: Option<PatternPosition>,
        variable_mask: u64,
        successors: &mut Vec<PatternPosition>,
    ) {
        let first_variable = from.map_or(0, |position| usize::from(position.variable));
        let mut count = from.map_or(0, |position| position.count);

        for variable in first_variable..self.quantifiers.len() {
            let is_satisfied = (variable_mask >> variable) & 1 == 1;
            if self.can_repeat(variable, count) && is_satisfied {
                successors.push(PatternPosition {
                    variable: variable as u8,
                    count: self.cap_repeat_count(variable, count + 1),
                    stage: self.match_stage_after(variable, count + 1),
                });
            }

            if !self.can_skip_to_next_variable(variable, count, is_satisfied) {
                break;
            }
            count = 0;
        }
    }
}
