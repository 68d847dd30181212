//! Decides how far the clock may jump while a test waits. No clock and no I/O.
//!
//! Operators catch up with any jump, so each one is an eighth of the silence so far, and a day takes a hundred. Only if
//! an operator reads the clock when another's timer fires does the time of the tick matter. Such a job gets regular
//! ticks.

use crate::planning::list_sources;
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::plan::{OperatorKind, Plan, TimeDomain};

const JUMP_MS_MIN: i64 = 125;
/// The interval at which a silent task ticks in production.
const IDLE_TICK_MS: i64 = 500;
/// A key expires at most this fraction of its TTL later than in production.
const TICKS_PER_TTL: u64 = 64;
const TICKS_MAX: i64 = 2_000_000;
const WAIT_MS_MAX: i64 = 3_660 * 86_400_000;

#[derive(Clone, Copy)]
pub struct ClockPace {
    /// The clock stops at every multiple of this.
    interval_ms: i64,
}

impl ClockPace {
    pub fn for_plan(plan: &Plan) -> ClockPace {
        let may_idle = list_sources(plan).filter_map(|it| it.watermark.as_ref()).any(|it| it.idle_timeout_ms.is_some());
        let timers = plan.operators.iter().filter(|operator| {
            let time = operator.kind.about().facts().time;
            operator.kind.has_state() && time.is_some_and(|time| may_idle || time == TimeDomain::Processing)
        });

        let readers = timers.flat_map(|timer| plan.downstream(timer.id));
        ClockPace { interval_ms: readers.filter_map(|it| find_precision_ms(&it.kind)).fold(WAIT_MS_MAX, i64::min) }
    }

    pub fn find_longest_wait_ms(self) -> i64 {
        self.interval_ms.saturating_mul(TICKS_MAX).min(WAIT_MS_MAX)
    }

    /// The next time at which sites take a checkpoint, in a wait that has begun at `start_ms`.
    pub fn find_next_checkpoint_ms(start_ms: i64, now_ms: i64) -> i64 {
        now_ms + ((now_ms - start_ms) / 8).max(JUMP_MS_MIN)
    }

    pub fn find_next_tick_ms(self, now_ms: i64) -> i64 {
        now_ms + self.interval_ms - now_ms.rem_euclid(self.interval_ms)
    }
}

/// How precisely an operator must know when its rows arrive. None: it does not read the clock.
fn find_precision_ms(kind: &OperatorKind) -> Option<i64> {
    let reads_clock = kind.about().facts().time == Some(TimeDomain::Processing)
        || kind.clone().about_mut().expressions().into_iter().any(|expr| calls_clock(expr));
    if reads_clock {
        return Some(IDLE_TICK_MS);
    }

    let ttl_ms = (0..kind.about().facts().inputs.len()).filter_map(|input| kind.ttl_ms(input)).min()?;
    Some(((ttl_ms / TICKS_PER_TTL) as i64).max(IDLE_TICK_MS))
}

fn calls_clock(expr: &Expr) -> bool {
    matches!(&expr.kind, ExprKind::Call { function, .. } if function == Builtin::CurrentTimestamp.name())
        || expr.children().into_iter().any(calls_clock)
}
