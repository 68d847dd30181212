//! Opens a subtask of a Modbus source.

use super::decoder::{PollPosition, ReadingDecoder};
use super::poller::UnitPoller;
use super::pool;
use super::record::PollRecord;
use super::store::RecordStore;
use crate::error::{ErrorContext, Result};
use crate::intake::{IdleSubtask, IntakeCursor, IntakeSource, IntakeThread, decode_position};
use crate::modbus::options::ModbusOptions;
use crate::{ProcessingClock, Source, SubtaskContext};
use ef_proto::plan;
use tokio::sync::mpsc;

/// It covers a sync of three seconds at ten polls per second. While the queue is full, polls are skipped.
const QUEUED_RECORDS_MAX: usize = 32;

pub fn open_source(
    options: ModbusOptions,
    source: &plan::Source,
    context: &SubtaskContext,
    restored: &[Vec<u8>],
    clock: ProcessingClock,
) -> Result<Box<dyn Source>> {
    if context.index > 0 {
        return Ok(Box::new(IdleSubtask::new(false)));
    }

    let cursor = IntakeCursor::open("readings", options.log_bytes, context, restored, clock)?;
    let position: PollPosition = decode_position(restored)?.unwrap_or_default();
    let missed_poll_ms = find_missed_poll_ms(&cursor, position)?;
    let decoder = ReadingDecoder::new(source, options.columns.clone(), position, cursor.log().durable())?;

    let runtime = pool::share_runtime()?;
    let (sender, receiver) = mpsc::channel(QUEUED_RECORDS_MAX);
    let poller = UnitPoller::new(options, context, cursor.log().clone(), sender);
    let store = RecordStore::new(context, cursor.log().clone());

    let thread = IntakeThread::start_with_stop_signal("modbus-log", move |stopped| async move {
        let polling = runtime.spawn(poller.run(missed_poll_ms));
        tokio::select! {
            () = store.run(receiver) => {}
            _ = stopped => polling.abort(),
        }

        // The poller holds the log's lock until it has ended.
        polling.await.internal(|| "the poller of a Modbus source has ended".into())?
    })?;
    Ok(Box::new(IntakeSource::new(thread, cursor, decoder)))
}

/// When the previous run would have polled next. None: this is the first run.
fn find_missed_poll_ms(cursor: &IntakeCursor, position: PollPosition) -> Result<Option<i64>> {
    if !cursor.has_record() {
        return Ok(position.next_poll_ms);
    }

    let last_record = cursor.log().read_last_record()?;
    let logged_ms = last_record.as_deref().and_then(PollRecord::parse).map(|record| record.next_poll_ms);
    Ok(logged_ms.max(position.next_poll_ms))
}
