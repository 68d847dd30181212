//! The interface of a process table function, which is the same in a WebAssembly module and in an embedded job.
//!
//! EdgeFlow orders each key's rows and timers, and passes them to the function as events. The function responds with
//! actions. Both consist of a kind, bytes and a number.

use super::serialize::{self, State};
use super::values::{Timestamp, Values};

/// A process table function. The type is the state of one key, which starts as its `Default`.
pub trait Process: State + Default {
    /// The columns of the input table. A row is skipped if it has a NULL in a column that is not an `Option`.
    type Input: Values;
    /// The constant arguments of the call.
    type Arguments: Values;
    /// The columns that the function emits.
    type Output: Values;

    /// Raise this when the fields of the state change, and implement [`Process::upgrade`].
    const STATE_VERSION: u32 = 1;

    fn on_row(&mut self, row: Self::Input, context: &mut Context<'_, Self>);

    fn on_timer(&mut self, _name: &str, _context: &mut Context<'_, Self>) {}

    /// Reads the state that an earlier version has stored, with [`State::get`].
    fn upgrade(version: u32, _bytes: &mut &[u8]) -> Self {
        panic!("the function has state of version {version}, but does not implement `upgrade`")
    }
}

/// What a function can do while it handles a row or a timer. Everything applies to the current key.
pub struct Context<'a, P: Process> {
    time_ms: i64,
    arguments: &'a P::Arguments,
    buffer: &'a mut Vec<u8>,
    act: ActionHandler<'a>,
}

impl<'a, P: Process> Context<'a, P> {
    /// The time of the current row or timer. For TIMESTAMP_LTZ and processing time, it is in UTC.
    pub fn time(&self) -> Timestamp {
        assert!(self.time_ms != NO_TIME, "the function reads the time, so its call needs on_time => DESCRIPTOR(…)");
        Timestamp(self.time_ms)
    }

    pub fn arguments(&self) -> &'a P::Arguments {
        self.arguments
    }

    pub fn emit(&mut self, row: P::Output) {
        self.buffer.clear();
        row.encode_row(self.buffer);
        (self.act)(ProcessAction::Emit, self.buffer, 0);
    }

    /// Replaces any timer of the same name. In `on_timer`, the time must be later than the current one.
    pub fn set_timer(&mut self, name: &str, time: Timestamp) {
        (self.act)(ProcessAction::SetTimer, name.as_bytes(), time.0);
    }

    pub fn clear_timer(&mut self, name: &str) {
        (self.act)(ProcessAction::ClearTimer, name.as_bytes(), 0);
    }

    pub fn clear_all_timers(&mut self) {
        (self.act)(ProcessAction::ClearAllTimers, &[], 0);
    }

    /// Deletes the state when the current callback returns.
    pub fn clear_state(&mut self) {
        (self.act)(ProcessAction::ClearState, &[], 0);
    }

    /// Deletes the timers and the state, so that the key takes no memory.
    pub fn clear_all(&mut self) {
        self.clear_all_timers();
        self.clear_state();
    }
}

/// The time of a row in a call without a time column.
pub const NO_TIME: i64 = i64::MIN;

/// The state version of a key that has no state.
pub const NO_STATE: u32 = 0;

/// A call from EdgeFlow. Modules depend on the numbers.
#[derive(Clone, Copy)]
pub enum ProcessEvent {
    /// The first event, with the arguments as a row.
    Open = 0,
    /// Begins the events of a key, with its state and the state's version.
    Load = 1,
    /// A row and its time.
    Row = 2,
    /// A timer's name and time.
    Timer = 3,
    /// Requests [`ProcessAction::Save`].
    Save = 4,
}

/// A call to EdgeFlow. Modules depend on the numbers.
#[derive(Clone, Copy)]
pub enum ProcessAction {
    Emit = 0,
    SetTimer = 1,
    ClearTimer = 2,
    ClearAllTimers = 3,
    ClearState = 4,
    Save = 5,
}

pub type ActionHandler<'a> = &'a mut dyn FnMut(ProcessAction, &[u8], i64);

/// Turns events into calls of a function.
pub struct EventDispatcher<P: Process> {
    arguments: Option<P::Arguments>,
    state: P,
    buffer: Vec<u8>,
}

impl<P: Process> Default for EventDispatcher<P> {
    fn default() -> Self {
        EventDispatcher { arguments: None, state: P::default(), buffer: Vec::new() }
    }
}

impl<P: Process> EventDispatcher<P> {
    pub fn dispatch_event(&mut self, event: ProcessEvent, bytes: &[u8], number: i64, act: ActionHandler<'_>) {
        if let ProcessEvent::Open = event {
            self.arguments = Values::decode_row(bytes);
        }
        let arguments = self.arguments.as_ref().expect("an argument is NULL, but the function requires a value");
        let mut context = Context { time_ms: number, arguments, buffer: &mut self.buffer, act };

        match event {
            ProcessEvent::Open => {}
            ProcessEvent::Load => self.state = load_state(number as u32, bytes),
            ProcessEvent::Row => {
                if let Some(row) = Values::decode_row(bytes) {
                    self.state.on_row(row, &mut context);
                }
            }
            ProcessEvent::Timer => self.state.on_timer(&String::from_utf8_lossy(bytes), &mut context),
            ProcessEvent::Save => {
                context.buffer.clear();
                self.state.put(context.buffer);
                (context.act)(ProcessAction::Save, context.buffer, 0);
            }
        }
    }
}

fn load_state<P: Process>(version: u32, mut bytes: &[u8]) -> P {
    if version == NO_STATE {
        return P::default();
    }
    if version != P::STATE_VERSION {
        return P::upgrade(version, &mut bytes);
    }

    let state = P::get(&mut bytes);
    assert!(bytes.is_empty(), "{}", serialize::CHANGED_LAYOUT);
    state
}

/// The line that declares a function to EdgeFlow. A module builds it at compile time.
pub struct ProcessDeclaration {
    bytes: [u8; 4096],
    length: usize,
}

impl ProcessDeclaration {
    /// Takes the names of the function, its input columns, its arguments and its result columns.
    pub const fn new<P: Process>(name: &str, input: &[&str], arguments: &[&str], output: &[&str]) -> Self {
        ProcessDeclaration { bytes: [0; 4096], length: 0 }
            .push_str("process ")
            .push_str(name)
            .push_str("(input TABLE(")
            .push_fields(input, <P::Input as Values>::SQL_TYPES)
            .push_str("),")
            .push_fields(arguments, <P::Arguments as Values>::SQL_TYPES)
            .push_str(") RETURNS (")
            .push_fields(output, <P::Output as Values>::SQL_TYPES)
            .push_str(") STATE ")
            .push_number(P::STATE_VERSION)
    }

    pub const fn as_str(&self) -> &str {
        match std::str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(line) => line,
            Err(_) => panic!("only strings are appended"),
        }
    }

    const fn push_fields(mut self, names: &[&str], types: &[&str]) -> Self {
        assert!(names.len() == types.len(), "each value of Input, Arguments and Output needs exactly one name");

        let mut index = 0;
        while index < names.len() {
            self = self.push_str("`").push_str(names[index]).push_str("` ").push_str(types[index]).push_str(",");
            index += 1;
        }
        self
    }

    const fn push_number(self, number: u32) -> Self {
        let line = if number >= 10 { self.push_number(number / 10) } else { self };
        line.push_bytes(&[b'0' + (number % 10) as u8])
    }

    const fn push_str(self, part: &str) -> Self {
        self.push_bytes(part.as_bytes())
    }

    const fn push_bytes(mut self, mut bytes: &[u8]) -> Self {
        while let [first, rest @ ..] = bytes {
            self.bytes[self.length] = *first;
            self.length += 1;
            bytes = rest;
        }
        self
    }
}
