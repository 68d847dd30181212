//! `TRACK`: follows detected objects through the frames of a video. Each input row is one frame with a list of objects,
//! and each output row is one object with an id that it keeps from frame to frame. A track is the path of one object.
//!
//! Each key, usually a camera, has one tracker, which takes frames as they arrive. A frame that is not newer than the
//! last of its key is late. A NULL list means that there was no picture, which changes nothing.
//!
//! State: see [`KeyedEntryState`]; an entry is a protobuf-encoded [`StoredTracker`]. It is removed when the watermark
//! has passed the end of all its tracks, which no later frame could continue anyway.

use super::batches::{OUTPUT_BYTES, estimate_row_bytes, gather_rows};
use super::keyed::{KeyedEntryState, KeyedStateEntry};
use super::state::AnyKeyedState;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use arrow_array::builder::{BooleanBuilder, Float32Builder, Int64Builder, StringBuilder};
use arrow_array::types::{TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType};
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_columns::images::DetectionsReader;
use ef_proto::counters::Counter;
use ef_proto::plan;
use ef_proto::schema::{DataType, Schema, TimestampUnit};
use ef_vision::{BoundingBox, TrackState, TrackedObject, Tracker};
use prost::Message;
use std::sync::Arc;

#[derive(Clone, PartialEq, Message)]
struct StoredTracker {
    #[prost(sint64, optional, tag = "1")]
    frame_ms: Option<i64>,
    #[prost(sint64, optional, tag = "2")]
    expires_ms: Option<i64>,
    #[prost(message, repeated, tag = "3")]
    tracks: Vec<StoredTrack>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredTrack {
    #[prost(sint64, tag = "1")]
    id: i64,
    #[prost(sint64, tag = "2")]
    first_ms: i64,
    #[prost(sint64, tag = "3")]
    seen_ms: i64,
    #[prost(uint32, tag = "4")]
    frames: u32,
    /// The state of the motion filter: the position, the speed and the covariance, concatenated.
    #[prost(float, repeated, tag = "5")]
    filter: Vec<f32>,
    #[prost(string, repeated, tag = "6")]
    labels: Vec<String>,
    /// How often the object was detected with each of `labels`.
    #[prost(uint32, repeated, tag = "7")]
    votes: Vec<u32>,
}

impl StoredTrack {
    fn from_state(track: &TrackState) -> StoredTrack {
        let TrackState { id, first_ms, seen_ms, frames, .. } = *track;
        let (labels, votes) = track.votes.iter().cloned().unzip();
        let filter = [&track.position[..], &track.speed, &track.covariance].concat();
        StoredTrack { id, first_ms, seen_ms, frames, filter, labels, votes }
    }

    /// Returns None if `filter` has a wrong length.
    fn into_state(self) -> Option<TrackState> {
        let StoredTrack { id, first_ms, seen_ms, frames, filter, labels, votes } = self;
        let (position, rest) = filter.split_first_chunk()?;
        let (speed, covariance) = rest.split_first_chunk()?;

        Some(TrackState {
            id,
            first_ms,
            seen_ms,
            frames,
            position: *position,
            speed: *speed,
            covariance: covariance.try_into().ok()?,
            votes: labels.into_iter().zip(votes).collect(),
        })
    }
}

/// The tracks of one key, which is usually a camera.
#[derive(Default)]
struct CameraTracks {
    tracker: Tracker,
    expires_ms: Option<i64>,
}

impl KeyedStateEntry for CameraTracks {
    const OWNER: &'static str = "a TRACK";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        let tracks = self.tracker.tracks.iter().map(StoredTrack::from_state).collect();
        let stored = StoredTracker { frame_ms: self.tracker.frame_ms, expires_ms: self.expires_ms, tracks };
        stored.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<CameraTracks> {
        const FAILED: &str = "cannot decode the state of a TRACK";

        let stored = StoredTracker::decode(bytes).corrupt(|| FAILED.into())?;
        let tracks = stored
            .tracks
            .into_iter()
            .map(StoredTrack::into_state)
            .collect::<Option<_>>()
            .ok_or("a track is incomplete")
            .corrupt(|| FAILED.into())?;
        Ok(CameraTracks { tracker: Tracker { frame_ms: stored.frame_ms, tracks }, expires_ms: stored.expires_ms })
    }

    fn is_empty(&self) -> bool {
        self.expires_ms.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.tracker.tracks.capacity() * 2 * size_of::<TrackState>()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        self.expires_ms
    }
}

/// The columns that `TRACK` appends, while they are built.
#[derive(Default)]
struct TrackColumns {
    /// The input row of each output row.
    rows: Vec<u32>,
    labels: StringBuilder,
    /// The score, the box, and the middle of its lower edge.
    numbers: [Float32Builder; 7],
    ids: Int64Builder,
    first_seen: Int64Builder,
    is_new: BooleanBuilder,
}

impl TrackColumns {
    fn push(&mut self, row: usize, TrackedObject { id, first_ms, is_new, object }: TrackedObject<'_>) {
        let BoundingBox { x1, y1, x2, y2 } = object.area;
        self.rows.push(row as u32);
        self.labels.append_value(object.label);
        for (builder, value) in self.numbers.iter_mut().zip([object.score, x1, y1, x2, y2, (x1 + x2) / 2.0, y2]) {
            builder.append_value(value);
        }
        self.ids.append_value(id);
        self.first_seen.append_value(first_ms);
        self.is_new.append_value(is_new);
    }

    fn finish(&mut self, time_type: &DataType) -> Vec<ArrayRef> {
        let (DataType::Timestamp(unit) | DataType::TimestampLtz(unit)) = time_type else {
            unreachable!("the plan is valid")
        };

        let millis = self.first_seen.finish();
        let ty = time_type.to_arrow();
        let to_ticks = |ms: i64| ms.saturating_mul(unit.per_milli());
        let first_seen: ArrayRef = match unit {
            TimestampUnit::Milli => Arc::new(millis.unary::<_, TimestampMillisecondType>(to_ticks).with_data_type(ty)),
            TimestampUnit::Micro => Arc::new(millis.unary::<_, TimestampMicrosecondType>(to_ticks).with_data_type(ty)),
            TimestampUnit::Nano => Arc::new(millis.unary::<_, TimestampNanosecondType>(to_ticks).with_data_type(ty)),
        };

        let [score, x1, y1, x2, y2, x, y] =
            self.numbers.each_mut().map(|numbers| Arc::new(numbers.finish()) as ArrayRef);
        let label = Arc::new(self.labels.finish());
        let id = Arc::new(self.ids.finish());
        let is_new = Arc::new(self.is_new.finish());
        vec![label, score, x1, y1, x2, y2, id, first_seen, is_new, x, y]
    }
}

/// The `TRACK` operator, which gives each object an id that it keeps from frame to frame.
pub struct TrackOperator {
    plan: plan::Track,
    cameras: KeyedEntryState<CameraTracks>,
    time_type: DataType,
    schema: SchemaRef,
    track_columns: TrackColumns,
    untimely: UntimelyRowCounts,
    untracked_objects: u64,
}

impl TrackOperator {
    pub fn new(plan: &plan::Track, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<TrackOperator> {
        Ok(TrackOperator {
            plan: plan.clone(),
            cameras: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, None)?,
            time_type: input.fields[plan.time].ty.clone(),
            schema: output.to_arrow(),
            track_columns: TrackColumns::default(),
            untimely: UntimelyRowCounts::default(),
            untracked_objects: 0,
        })
    }

    /// Emits the collected rows, in batches whose copies of the input's images and boxes have a bounded size.
    fn emit_tracked_rows(
        &mut self,
        batch: &RecordBatch,
        row_sizes: &[usize],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let input_rows = UInt32Array::from(std::mem::take(&mut self.track_columns.rows));
        let track_columns = self.track_columns.finish(&self.time_type);

        let mut start = 0;
        let mut bytes = 0;
        for (index, input_row) in input_rows.values().iter().enumerate() {
            let end = index + 1;
            bytes += row_sizes[*input_row as usize];
            if bytes < OUTPUT_BYTES && end < input_rows.len() {
                continue;
            }

            let mut columns = gather_rows(
                batch.columns(),
                &input_rows.slice(start, end - start),
                "cannot select the frames of a TRACK",
            )?;
            columns.extend(track_columns.iter().map(|column| column.slice(start, end - start)));
            context.emit(&self.schema, columns, "cannot build the output of a TRACK")?;

            start = end;
            bytes = 0;
        }
        Ok(())
    }
}

impl StreamOperator for TrackOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let settings = self.plan.settings;
        let row_sizes = estimate_row_bytes(batch.columns(), batch.num_rows());
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(self.plan.time), &mut times)?;
        self.cameras.advance_ttl_clock(context.now_ms);

        let slots = self.cameras.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
        let detections = DetectionsReader::new(batch.column(self.plan.objects));
        for (row, (slot, time_ms)) in slots.into_iter().zip(times).enumerate() {
            let Some(objects) = detections.get(row) else { continue };
            let last_frame_ms = self.cameras.entry(slot).tracker.frame_ms;
            match (time_ms, last_frame_ms) {
                (None, _) => self.untimely.null_time_rows += 1,
                (Some(time_ms), Some(last_ms)) if time_ms <= last_ms => self.untimely.count_late(1, time_ms, last_ms),
                (Some(time_ms), _) => self.cameras.update_entry(slot, |camera| {
                    // A track can still continue after exactly `keep_ms`. The cap keeps the timer before the end of
                    // time.
                    camera.expires_ms = Some(time_ms.saturating_add_unsigned(settings.keep_ms + 1).min(i64::MAX - 1));
                    let (tracked, untracked_objects) = camera.tracker.step(&objects, time_ms, &settings);
                    for object in tracked {
                        self.track_columns.push(row, object);
                    }
                    self.untracked_objects += untracked_objects as u64;
                }),
            }

            if self.track_columns.rows.len() >= BATCH_ROWS {
                self.emit_tracked_rows(&batch, &row_sizes, context)?;
            }
        }

        self.cameras.remove_empty_keys();
        self.emit_tracked_rows(&batch, &row_sizes, context)
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.cameras.remove_due_entries(watermark, context.store)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.cameras)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.cameras)
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus { untimely: self.untimely, ..TimeStatus::default() }
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::DroppedRows, self.untracked_objects);
    }
}
