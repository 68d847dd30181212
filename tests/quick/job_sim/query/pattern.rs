//! A generated `MATCH_RECOGNIZE` pattern of three variables.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pattern {
    pub variables: [Variable; 3],
    pub skip: Skip,
    pub has_time_limit: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Variable {
    pub least: usize,
    pub most: Option<usize>,
    pub is_greedy: bool,
    pub condition: Condition,
}

/// What a variable demands of a row's `v`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Condition {
    Any,
    Above(i64),
    Below(i64),
    /// It is not below that of the first variable's last row.
    Rises,
    /// It is near that of the first variable's first row.
    StaysNear,
    /// It has the parity of that of the first variable's last row.
    HasParity,
    /// It differs from that of the variable's previous row.
    Changes,
    /// The sum over the variable's rows is below this.
    SumBelow(i64),
    /// The row is at most three seconds after the first variable's first row.
    IsSoon,
    /// It is at most the sum over the first variable's rows.
    WithinSum,
    /// It lies between the least and the greatest of the first variable's rows, widened by their number.
    WithinRange,
}

/// Where the search continues after a match.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Skip {
    PastLastRow,
    ToNextRow,
    /// To the first or the last row of the second variable.
    ToFirst,
    ToLast,
}

impl Variable {
    /// Whether later variables get no row that this one matches. As in Flink, `?` is never greedy.
    pub fn keeps_rows(self) -> bool {
        self.is_greedy && self.most.is_none_or(|most| most > self.least.max(1))
    }
}

impl Pattern {
    /// Whether SQL allows the pattern, and the manual determines its matches.
    pub fn is_valid(&self) -> bool {
        let [first, second, last] = self.variables;
        let skips_ahead =
            matches!(self.skip, Skip::PastLastRow | Skip::ToNextRow) || first.least > 0 && second.least > 0;
        let has_one_path = first.most == Some(first.least) && second.is_greedy && second.least > 0;

        // Two unbounded variables have too many paths for the recomputation.
        let is_small = first.most.is_some() || second.most.is_some();
        skips_ahead && is_small && !last.is_greedy && (last.least > 0 || has_one_path)
    }
}
