//! Conversions of the operator for process table functions. The plan holds its message as bytes, so that builds without
//! such functions contain none of this code.

use super::fault::{WireError, columns, list, nested, required};
use super::generated::plan as wire;
use super::message::message;
use crate::features::PROCESS_FUNCTIONS;
use crate::plan::Process;
use prost::Message;

message!(Process {
    function,
    uid,
    state_version,
    keys: columns,
    time: optional(nested),
    has_timers,
    is_ordered,
    ties: list,
    inputs: columns,
    input_names,
    arguments: list,
    results: required,
    ttl_ms,
});

impl From<&Process> for Vec<u8> {
    fn from(process: &Process) -> Vec<u8> {
        if PROCESS_FUNCTIONS { wire::Process::from(process).encode_to_vec() } else { Vec::new() }
    }
}

impl TryFrom<Vec<u8>> for Process {
    type Error = WireError;

    fn try_from(bytes: Vec<u8>) -> Result<Process, WireError> {
        if !PROCESS_FUNCTIONS {
            return Err(WireError::new("function", "needs a binary from `efctl build --with wasm`"));
        }

        let message = wire::Process::decode(bytes.as_slice());
        Process::try_from(message.map_err(|error| WireError::new("function", error.to_string()))?)
    }
}
