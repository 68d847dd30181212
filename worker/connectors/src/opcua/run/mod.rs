//! Reads an `opcua` table.
//!
//! The rules have no I/O: `subscription` gets each message exactly once or notices the gap, and `timeline` turns
//! messages and gaps into records. `driver` executes their actions with `services`, `browse` and `monitoring`, over a
//! `session` on a secure `channel`. The task's `decoder` turns each `record` of the ingest log into rows.

mod binary;
mod browse;
mod channel;
mod decoder;
mod discovery;
mod driver;
mod endpoint;
mod identity;
mod login_pause;
mod monitoring;
mod record;
mod repeats;
mod response;
pub mod sample;
mod services;
mod session;
#[cfg(test)]
mod simulation;
mod stored;
mod subscription;
#[cfg(test)]
mod tests;
mod timeline;
mod warnings;

use super::options::OpcUaOptions;
use crate::Source;
use crate::connector::SourceArguments;
use crate::error::Result;
use crate::intake::{IdleSubtask, IntakeCursor, IntakeSource, IntakeThread, decode_position};
use decoder::{ReadingDecoder, ReadingPosition};
use driver::SubscriptionDriver;

pub fn open_source(arguments: SourceArguments<'_>) -> Result<Box<dyn Source>> {
    let SourceArguments { mut opening, source, restored, clock } = arguments;
    let context = opening.place;
    if context.index > 0 {
        return Ok(Box::new(IdleSubtask::new(false)));
    }

    let options = OpcUaOptions::parse(&mut opening.options)?;
    let cursor = IntakeCursor::open("opcua", options.log_bytes, context, restored, clock)?;
    let position: ReadingPosition = decode_position(restored)?.unwrap_or_default();
    let moved_at_ms = position.newest_ms.filter(|_| !cursor.is_restored());
    let decoder = ReadingDecoder::new(source, position, options.subscription.lifetime_ms)?;

    let driver = SubscriptionDriver::new(options, context, cursor.log().clone(), moved_at_ms)?;
    let thread = IntakeThread::start_with_stop_signal("opcua-source", |stopped| driver.run(stopped))?;
    Ok(Box::new(IntakeSource::new(thread, cursor, decoder)))
}
