//! Planner editions: versions of the rules that translate SQL to operators.
//!
//! When a bug in the planner's translation is fixed, the affected operator gets a different id and
//! incompatible state: the keys, sums and rows stored by the old expression differ from those of the corrected one. So
//! a job that resumes from state is planned in the newest edition whose operators can restore all of that state.
//!
//! A correction that changes an operator id for any previously accepted SQL must be guarded by [`is_edition_at_least`]
//! with the newest edition, and the old branch stays. The first such correction after a release starts a new edition.
//! `lower/tests/ids.rs` fails if a correction lacks the guard.

#![cfg_attr(not(feature = "sql"), expect(dead_code, reason = "only the planner asks for corrections"))]

use serde::{Deserialize, Serialize};
use std::cell::Cell;

/// A version of the planner's translation rules. Old editions are kept, so that jobs get the operator ids under which
/// their state was stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PlannerEdition {
    First,
    /// The corrections of this edition:
    ///
    /// - NULLIF has the type of its first argument.
    /// - A TIMESTAMP(0) is formatted without a fraction, whichever expression produced it. TIME(3) keeps its fraction.
    /// - Adding hours to a date does not turn it into a timestamp.
    /// - Decimals mixed with doubles become doubles in ARRAY, BETWEEN SYMMETRIC and IS DISTINCT FROM too.
    /// - A common column of a RIGHT or FULL JOIN takes its value from the side that has a row.
    /// - A join matches NULLs only with IS NOT DISTINCT FROM; this also applies to `(a, b) = (c, d)`.
    /// - NOT IN considers the rows that its subquery returns for the current outer row.
    /// - EXISTS over an aggregate without keys is true.
    /// - ORDER BY 1 means the first column.
    /// - `table.exec.source.cdc-events-duplicate` has an effect.
    Second,
    /// The corrections of this edition:
    ///
    /// - Date patterns write and read the time zone, and FROM_UNIXTIME has the same letters in every time zone.
    /// - TO_TIMESTAMP_LTZ keeps the microseconds or nanoseconds that its pattern reads.
    /// - REPLACE finds an empty string before and after every character.
    /// - An `ML_PREDICT` or `ML_LEARN` that several queries read is one operator.
    /// - A timestamp literal, or a timestamp from a view, is cast to a string with the digits of its precision.
    /// - Beside ROLLUP, CUBE and GROUPING SETS, a subquery's own columns and aggregates are left alone.
    /// - An uncorrelated subquery over an aggregate without keys has a row for empty input: its COUNT is 0.
    /// - An interval join that feeds a model guard or a learner holds its rows until their horizon has passed.
    /// - A condition stays above a projection whose expressions it would repeat many times.
    Third,
    /// The corrections of this edition:
    ///
    /// - Implicit casts of numbers and of the keys of temporal joins do not overflow, and do not round compared values.
    /// - A CAST to a DECIMAL that may overflow is nullable.
    /// - A Debezium table with a PRIMARY KEY is normalized by that key.
    /// - A filter on a broadcast table that is updated by key removes the rows that no longer pass it.
    /// - Changes that may reach an upsert sink out of order are materialized.
    /// - So is a ranking with a column such as `CURRENT_TIMESTAMP`, if the key of its sink omits the rank.
    /// - A learner with `'publish.every'` or `'window.time'` gets its rows in the order of event time.
    /// - A time-series aggregate that no outer query reads still gives windows without rows a result.
    /// - A row that is late for a time-series aggregate reaches the `'late.table'` while its window is open too.
    /// - A temporal join over a window TVF gets each row once for each of its windows.
    /// - A filter before a `SESSION` without `GROUP BY` removes rows before they extend a session.
    /// - A window aggregate whose calls share an expression still assigns the rows to slices itself.
    /// - A GROUP BY above a temporal join or an UNNEST has exactly the written keys, also if it reads another GROUP BY.
    /// - Images in any format stay in their tier, and so does whatever depends on their content. A patch memory over
    ///   them learns at the sites, and they are deduplicated there.
    /// - Beside ROLLUP, CUBE and GROUPING SETS, an OVER window is refused instead of computed for each set, and a sort
    ///   key with an aggregate or GROUPING means the column that selects it.
    /// - `GROUP_ID()` numbers the repetitions of a grouping set, and DISTINCT applies to the rows of all sets together.
    /// - DISTINCT in a model metric, such as `ML_MAE`, is refused instead of applied to the losses.
    #[default]
    Fourth,
}

impl PlannerEdition {
    /// All planner editions except the newest, from newer to older.
    pub const EARLIER: [PlannerEdition; 3] = [PlannerEdition::Third, PlannerEdition::Second, PlannerEdition::First];
}

thread_local! {
    /// The version (edition) of the translation rules that this thread is planning with. Thread-local, because
    /// callbacks of the SQL parser and DataFusion cannot take it as an argument.
    static CURRENT_EDITION: Cell<PlannerEdition> = const { Cell::new(PlannerEdition::Fourth) };
    static DEPENDS_ON_EDITION: Cell<bool> = const { Cell::new(false) };
}

/// Sets the version (edition) of the translation rules that this thread plans with from now on.
pub fn set_current_edition(edition: PlannerEdition) {
    CURRENT_EDITION.set(edition);
    DEPENDS_ON_EDITION.set(false);
}

/// Whether the current planning run applies the bug fixes introduced in this version (edition) of the planner's rules.
/// Call it only where the answer changes the plan: the call records that earlier editions plan this SQL differently.
pub fn is_edition_at_least(edition: PlannerEdition) -> bool {
    DEPENDS_ON_EDITION.set(true);
    CURRENT_EDITION.get() >= edition
}

/// Whether an earlier version (edition) of the planner's rules might plan the current SQL differently, because planning
/// has called [`is_edition_at_least`].
pub fn plan_depends_on_edition() -> bool {
    DEPENDS_ON_EDITION.get()
}
