//! Editions. When a translation of the planner is corrected, the corrected operator has another id and other state:
//! keys, sums and rows that the older expression has stored differ from those of the corrected one. So a job that
//! continues from state is planned in the newest edition whose operators find all of its state.
//!
//! A correction that changes the id of an operator in any text that was accepted before is guarded by [`since`] the
//! newest edition, and the older branch stays. The first such correction after a release begins an edition.
//! `lower/tests/ids.rs` fails if a correction lacks the guard.

#![cfg_attr(not(feature = "sql"), expect(dead_code, reason = "only the planner asks for corrections"))]

use serde::{Deserialize, Serialize};
use std::cell::Cell;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Edition {
    First,
    /// NULLIF has the type of its first value, and the text of a TIMESTAMP(0) no fraction, whatever made it. TIME(3) keeps one.
    /// Hours do not make a timestamp of a date. Decimals beside doubles are doubles in ARRAY, BETWEEN SYMMETRIC and IS DISTINCT
    /// FROM, too. A common column of a RIGHT or FULL JOIN has the value of the side that has a row, a join matches NULLs by IS
    /// NOT DISTINCT FROM alone, also those of `(a, b) = (c, d)`, and NOT IN sees the rows that its subquery has for the query
    /// around it. EXISTS over an aggregate without keys is true, and ORDER BY 1 means the first column.
    /// `table.exec.source.cdc-events-duplicate` has an effect.
    #[default]
    Second,
}

impl Edition {
    /// All but the newest, the newer first.
    pub const EARLIER: [Edition; 1] = [Edition::First];
}

thread_local! {
    /// The edition in which this thread plans its text. Callbacks of the SQL parser and of DataFusion have no argument for it.
    static PLANNED: Cell<Edition> = const { Cell::new(Edition::Second) };
    static IS_CORRECTED: Cell<bool> = const { Cell::new(false) };
}

/// Plans in this edition, from now on in this thread.
pub fn begin(edition: Edition) {
    PLANNED.set(edition);
    IS_CORRECTED.set(false);
}

/// Whether a correction of this edition holds. To be asked only where it makes a difference to the text.
pub fn since(edition: Edition) -> bool {
    IS_CORRECTED.set(true);
    PLANNED.get() >= edition
}

/// Whether an earlier edition may have planned the text since [`begin`] in another way.
pub fn is_corrected() -> bool {
    IS_CORRECTED.get()
}
