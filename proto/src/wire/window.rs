//! Conversions of windows, time attributes and aggregates.

use super::enumeration::{Enumeration, enumeration, known};
use super::fault::{Fault, chosen, columns, list, narrow, nested, required};
use super::generated::plan as wire;
use super::generated::plan::{time, window};
use super::message::message;
use crate::plan::{Aggregate, AggregateFunction, GroupAggregate, Phase, Time, Window, WindowAggregate, WindowAssign};

enumeration!(Phase: Single, Local, Global, Slices);

impl Enumeration for AggregateFunction {
    const ALL: &'static [Self] = AggregateFunction::ALL;

    fn number(self) -> i32 {
        self as i32
    }

    fn of_number(number: i32) -> Option<Self> {
        Self::ALL.iter().copied().find(|function| function.number() == number)
    }
}

impl From<&Window> for wire::Window {
    fn from(window: &Window) -> wire::Window {
        use window::Kind;
        let kind = match *window {
            Window::Tumble { size_ms, offset_ms } => Kind::Tumble(wire::Tumble { size_ms, offset_ms }),
            Window::Hop { size_ms, slide_ms, offset_ms } => Kind::Hop(wire::Hop { size_ms, slide_ms, offset_ms }),
            Window::Cumulate { max_ms, step_ms, offset_ms } => {
                Kind::Cumulate(wire::Cumulate { max_ms, step_ms, offset_ms })
            }
            Window::Session { gap_ms } => Kind::Session(wire::Session { gap_ms }),
            Window::Attached { start, end } => Kind::Attached((&(start, end)).into()),
        };
        wire::Window { kind: Some(kind) }
    }
}

impl TryFrom<wire::Window> for Window {
    type Error = Fault;

    fn try_from(window: wire::Window) -> Result<Window, Fault> {
        use window::Kind;
        Ok(match chosen(window.kind, "kind", "tumble, hop, cumulate, session, attached")? {
            Kind::Tumble(wire::Tumble { size_ms, offset_ms }) => Window::Tumble { size_ms, offset_ms },
            Kind::Hop(wire::Hop { size_ms, slide_ms, offset_ms }) => Window::Hop { size_ms, slide_ms, offset_ms },
            Kind::Cumulate(wire::Cumulate { max_ms, step_ms, offset_ms }) => {
                Window::Cumulate { max_ms, step_ms, offset_ms }
            }
            Kind::Session(wire::Session { gap_ms }) => Window::Session { gap_ms },
            Kind::Attached(columns) => {
                let (start, end) = nested(columns, "attached")?;
                Window::Attached { start, end }
            }
        })
    }
}

message!((start, end): (usize, usize) => WindowColumns { start: narrow, end: narrow });

impl From<&Time> for wire::Time {
    fn from(time: &Time) -> wire::Time {
        use time::Kind;
        let kind = match time {
            Time::Event { column } => Kind::EventColumn(*column as u64),
            Time::Processing => Kind::Processing(wire::Nothing {}),
        };
        wire::Time { kind: Some(kind) }
    }
}

impl TryFrom<wire::Time> for Time {
    type Error = Fault;

    fn try_from(time: wire::Time) -> Result<Time, Fault> {
        use time::Kind;
        Ok(match chosen(time.kind, "kind", "event_column, processing")? {
            Kind::EventColumn(column) => Time::Event { column: narrow(column, "event_column")? },
            Kind::Processing(_) => Time::Processing,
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
message!(Aggregate { function, own, arg, arg_ty: arg_type, filter, distinct, ty: r#type } => Aggregate {
    function: known, own, arg: optional(narrow), arg_type: required, filter: optional(narrow), distinct, r#type: required,
});
