//! Conversions of windows, time attributes and aggregates.

use super::enumeration::{WireEnum, enumeration, known};
use super::fault::{WireError, chosen, columns, list, narrow, nested, required};
use super::generated::plan as wire;
use super::generated::plan::{time, window};
use super::message::message;
use crate::plan::{
    AggregateCall, AggregateFunction, AggregationPhase, CalendarWindows, GroupAggregate, TimeDomain, WindowAggregate,
    WindowAssign, WindowKind,
};

enumeration!(AggregationPhase as Phase: Single, Local, Global, Slices, Merge);

impl WireEnum for AggregateFunction {
    const ALL: &'static [Self] = AggregateFunction::ALL;

    fn number(self) -> i32 {
        self as i32
    }

    fn of_number(number: i32) -> Option<Self> {
        Self::ALL.iter().copied().find(|function| function.number() == number)
    }
}

impl From<&WindowKind> for wire::Window {
    fn from(window: &WindowKind) -> wire::Window {
        use window::Kind;
        let kind = match *window {
            WindowKind::Tumble { size_ms, offset_ms } => Kind::Tumble(wire::Tumble { size_ms, offset_ms }),
            WindowKind::Hop { size_ms, slide_ms, offset_ms } => Kind::Hop(wire::Hop { size_ms, slide_ms, offset_ms }),
            WindowKind::Cumulate { max_ms, step_ms, offset_ms } => {
                Kind::Cumulate(wire::Cumulate { max_ms, step_ms, offset_ms })
            }
            WindowKind::Session { gap_ms } => Kind::Session(wire::Session { gap_ms }),
            WindowKind::Attached { start, end } => Kind::Attached((&(start, end)).into()),
            WindowKind::Calendar(calendar) => Kind::Calendar((&calendar).into()),
        };
        wire::Window { kind: Some(kind) }
    }
}

impl TryFrom<wire::Window> for WindowKind {
    type Error = WireError;

    fn try_from(window: wire::Window) -> Result<WindowKind, WireError> {
        use window::Kind;
        Ok(match chosen(window.kind, "kind", "tumble, hop, cumulate, session, attached, calendar")? {
            Kind::Calendar(calendar) => WindowKind::Calendar(nested(calendar, "calendar")?),
            Kind::Tumble(wire::Tumble { size_ms, offset_ms }) => WindowKind::Tumble { size_ms, offset_ms },
            Kind::Hop(wire::Hop { size_ms, slide_ms, offset_ms }) => WindowKind::Hop { size_ms, slide_ms, offset_ms },
            Kind::Cumulate(wire::Cumulate { max_ms, step_ms, offset_ms }) => {
                WindowKind::Cumulate { max_ms, step_ms, offset_ms }
            }
            Kind::Session(wire::Session { gap_ms }) => WindowKind::Session { gap_ms },
            Kind::Attached(columns) => {
                let (start, end) = nested(columns, "attached")?;
                WindowKind::Attached { start, end }
            }
        })
    }
}

message!(CalendarWindows { size_months, step_months, step_ms, offset_months, offset_ms, cumulates });
message!((start, end): (usize, usize) => WindowColumns { start: narrow, end: narrow });

impl From<&TimeDomain> for wire::Time {
    fn from(time: &TimeDomain) -> wire::Time {
        use time::Kind;
        let kind = match time {
            TimeDomain::Event { column } => Kind::EventColumn(*column as u64),
            TimeDomain::Processing => Kind::Processing(wire::Nothing {}),
        };
        wire::Time { kind: Some(kind) }
    }
}

impl TryFrom<wire::Time> for TimeDomain {
    type Error = WireError;

    fn try_from(time: wire::Time) -> Result<TimeDomain, WireError> {
        use time::Kind;
        Ok(match chosen(time.kind, "kind", "event_column, processing")? {
            Kind::EventColumn(column) => TimeDomain::Event { column: narrow(column, "event_column")? },
            Kind::Processing(_) => TimeDomain::Processing,
        })
    }
}

message!(WindowAssign { window: required, time: required, zone });
message!(WindowAggregate {
    window: required,
    time: required,
    ltz,
    zone,
    keys: columns,
    aggregates: list,
    phase: known,
    late_output,
});
message!(GroupAggregate { keys: columns, aggregates: list, retracting, ttl_ms });
message!(AggregateCall { function, own, arg, arg_ty: arg_type, filter, distinct, ty: r#type } => Aggregate {
    function: known, own, arg: optional(narrow), arg_type: required, filter: optional(narrow), distinct, r#type: required,
});
