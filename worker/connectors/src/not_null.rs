//! Enforces NOT NULL on written columns: a row with NULL there fails the job, or is dropped and counted, according to
//! `SET 'table.exec.sink.not-null-enforcer'`. A sink with an error table sends the row there. This is the same for all
//! sinks, so it wraps them.

use super::{CommitPermit, PublishProgress, RejectedRows, Sink};
use crate::error::{Error, ErrorCode, Result};
use crate::metrics::OperatorMetrics;
use crate::staged::StagedSnapshot;
use arrow_array::{Array, BooleanArray, RecordBatch};
use arrow_buffer::NullBuffer;
use ef_proto::checkpoint::StateFile;
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::rpc::SinkBacklog;
use ef_proto::schema::Schema;

/// How a row with NULL in a NOT NULL column is handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NotNullAction {
    #[default]
    Fail,
    Drop,
}

/// Wraps a sink, and fails on or drops the rows that have NULL in a NOT NULL column.
pub struct NotNullSink {
    sink: Box<dyn Sink>,
    table: String,
    schema: Schema,
    columns: Vec<(usize, String)>,
    nulls: NotNullAction,
    dropped: u64,
}

/// Wraps `sink` in the check, if `schema` has a NOT NULL column.
pub fn enforced(sink: Box<dyn Sink>, table: &str, schema: &Schema, nulls: NotNullAction) -> Box<dyn Sink> {
    let fields = schema.fields.iter().enumerate();
    let columns: Vec<_> = fields.filter(|(_, f)| !f.nullable).map(|(at, f)| (at, f.name.clone())).collect();
    if columns.is_empty() {
        return sink;
    }
    Box::new(NotNullSink { sink, table: table.into(), schema: schema.clone(), columns, nulls, dropped: 0 })
}

impl Sink for NotNullSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let nulls = |at: usize| batch.column(at).logical_nulls().filter(|nulls| nulls.null_count() > 0);
        let mut missing = self.columns.iter().filter_map(|(at, name)| Some((name, nulls(*at)?))).peekable();
        let Some((name, _)) = missing.peek() else { return self.sink.write(batch) };
        let error_table = self.sink.rejected_rows().filter(|rejected| rejected.has_table());

        if self.nulls == NotNullAction::Fail && error_table.is_none() {
            let message = format!(
                "column `{name}` of table `{}` is NOT NULL, and a row has NULL for it; with SET \
                 'table.exec.sink.not-null-enforcer' = 'DROP' such rows are left out",
                self.table
            );
            return Err(Error::new(ErrorCode::Invalid, message));
        }

        let whole = missing.fold(None, |all, (_, nulls)| NullBuffer::union(all.as_ref(), Some(&nulls)));
        let whole = whole
            .map(NullBuffer::into_inner)
            .ok_or_else(|| Error::new(ErrorCode::Internal, "the NOT NULL check found no null mask"))?;

        match error_table {
            Some(rejected) => (0..batch.num_rows()).filter(|row| !whole.value(*row)).try_for_each(|row| {
                let null = self.columns.iter().find(|(at, _)| nulls(*at).is_some_and(|nulls| nulls.is_null(row)));
                let name = null.map_or("", |(_, name)| name);
                let why = format!("column `{name}` is NOT NULL, and the row has NULL for it");
                rejected.reject_as_json(&self.schema, batch, row, &why)
            })?,
            None => self.dropped += (batch.num_rows() - whole.count_set_bits()) as u64,
        }

        let kept = arrow_select::filter::filter_record_batch(batch, &BooleanArray::new(whole, None));
        let kept =
            kept.map_err(|e| Error::new(ErrorCode::Internal, format!("cannot filter out the rows with NULL: {e}")))?;
        self.sink.write(&kept)
    }

    fn on_watermark(&mut self, watermark: i64) {
        self.sink.on_watermark(watermark);
    }

    fn on_idle(&mut self) {
        self.sink.on_idle();
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.sink.prepare(epoch)
    }

    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Result<(Vec<u8>, Option<StagedSnapshot>)> {
        self.sink.stage_for_checkpoint(epoch)
    }

    fn record_uploaded_files(&mut self, sequence: u64, files: Vec<StateFile>) {
        self.sink.record_uploaded_files(sequence, files);
    }

    fn confirm_snapshot(&mut self, sequence: u64) {
        self.sink.confirm_snapshot(sequence);
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        self.sink.commit(permit)
    }

    fn on_input_end(&mut self) -> Result<()> {
        self.sink.on_input_end()
    }

    fn on_job_stop(&mut self) {
        self.sink.on_job_stop();
    }

    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        self.sink.poll_publish_progress()
    }

    fn set_waker(&mut self, waker: std::task::Waker) -> bool {
        self.sink.set_waker(waker)
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.sink.on_clock(now_ms)
    }

    fn wants_checkpoint(&mut self) -> bool {
        self.sink.wants_checkpoint()
    }

    fn begin_span(&mut self, span: Option<crate::SourceSpan>) -> Result<()> {
        self.sink.begin_span(span)
    }

    fn lacks_space(&mut self) -> Result<bool> {
        self.sink.lacks_space()
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        self.sink.interrupt_callback()
    }

    fn bytes_written(&self) -> u64 {
        self.sink.bytes_written()
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        self.sink.rejected_rows()
    }

    fn rows_dropped(&self) -> u64 {
        self.dropped + self.sink.rows_dropped()
    }

    fn update_metrics(&self, to: &OperatorMetrics) {
        self.sink.update_metrics(to);
        to.set(Counter::DroppedRows, self.rows_dropped());
    }

    fn backlog(&self) -> Option<SinkBacklog> {
        self.sink.backlog()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{Int64Array, StringArray};
    use ef_proto::schema::{DataType, Field};
    use std::sync::{Arc, Mutex};

    struct Kept(Arc<Mutex<Vec<usize>>>);

    impl Sink for Kept {
        fn write(&mut self, batch: &RecordBatch) -> Result<()> {
            self.0.lock().unwrap().push(batch.num_rows());
            Ok(())
        }

        fn prepare(&mut self, _: Epoch) -> Result<Vec<u8>> {
            Ok(vec![])
        }

        fn commit(&mut self, _: &CommitPermit) -> Result<()> {
            Ok(())
        }
    }

    fn table() -> Schema {
        let field = |name: &str, ty, nullable| Field::new(name, ty, nullable);
        Schema::new(vec![
            field("id", DataType::Int64, false),
            field("note", DataType::String, true),
            field("name", DataType::String, false),
        ])
    }

    /// A batch as the upstream operator delivers it: the columns of the query, all nullable.
    fn batch(ids: [Option<i64>; 3], names: [Option<&str>; 3]) -> RecordBatch {
        let fields = table().fields.into_iter().map(|field| Field { nullable: true, ..field }).collect();
        let notes = StringArray::from(vec![None::<&str>; 3]);
        let ids = Int64Array::from(ids.to_vec());
        let names = StringArray::from(names.to_vec());
        let columns: Vec<arrow_array::ArrayRef> = vec![Arc::new(ids), Arc::new(notes), Arc::new(names)];
        RecordBatch::try_new(Schema::new(fields).to_arrow(), columns).unwrap()
    }

    fn sink(nulls: NotNullAction) -> (Box<dyn Sink>, Arc<Mutex<Vec<usize>>>) {
        let kept = Arc::new(Mutex::new(vec![]));
        (enforced(Box::new(Kept(kept.clone())), "o", &table(), nulls), kept)
    }

    #[test]
    fn null_in_a_not_null_column_fails_with_the_columns_name() {
        let (mut sink, kept) = sink(NotNullAction::Fail);
        sink.write(&batch([Some(1), Some(2), Some(3)], [Some("a"); 3])).unwrap();
        let error = sink.write(&batch([Some(1), Some(2), Some(3)], [Some("a"), None, Some("c")])).unwrap_err();
        assert!(error.message.contains("column `name` of table `o` is NOT NULL"), "{}", error.message);
        assert_eq!((kept.lock().unwrap().as_slice(), error.code), (&[3][..], ErrorCode::Invalid));
    }

    #[test]
    fn dropped_rows_are_counted_and_the_others_written() {
        let (mut sink, kept) = sink(NotNullAction::Drop);
        sink.write(&batch([Some(1), None, Some(3)], [Some("a"), None, None])).unwrap();
        sink.write(&batch([Some(1), Some(2), Some(3)], [Some("a"); 3])).unwrap();
        assert_eq!((kept.lock().unwrap().as_slice(), sink.rows_dropped()), (&[1, 3][..], 2));
    }
}
