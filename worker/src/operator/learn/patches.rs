//! `ML_LEARN` with `'algorithm' = 'patch-memory'`: finds defects in images of manufactured parts. Each image is scored
//! with the newest model version, and then added to the sample from which the next version is chosen.
//!
//! A pretrained network, the backbone, turns each patch of an image into a vector. A version's memory holds vectors of
//! good parts, and an image's score is the distance of its farthest patch from that memory.
//!
//! In federated learning, images must not leave their edge site. There (`plan.at_sites()`), the operator only samples,
//! and emits the vectors that it chooses. [`merge`] creates the versions from those of all sites.
//!
//! State: one `KeyedEntryState` entry, a protobuf-encoded `PatchMemoryState`, and the blob of the
//! [`ModelVersionPublisher`].

mod merge;

use super::publisher::ModelVersionPublisher;
use crate::connector::BridgeRegistry;
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::learn::publish_trigger::PublishTrigger;
use crate::metrics::OperatorMetrics;
use crate::model::{ImportedModel, PatchBackbone, Tensor, TensorValues, build_output_columns};
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry};
use crate::operator::state::AnyKeyedState;
use crate::operator::{CheckpointPublisher, OperatorContext, StreamOperator};
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, BinaryArray, Int64Array, RecordBatch, StringArray};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, ModelSpec, PatchMemorySettings};
use ef_proto::schema::Schema;
use ef_vision::{PatchSample, farthest_patch};
use merge::PatchMergeOperator;
use prost::Message;
use std::sync::Arc;

/// The most values that a site sends at once: 16 MiB.
const SENT_VALUES_MAX: usize = 1 << 22;

/// A version records the distribution (profile) of each numeric input, but this model's only input is an image.
const NO_PROFILED_INPUTS: &[&str] = &[];

/// The feature vectors of image patches that a site sends in place of its images.
#[derive(Clone, PartialEq, Message)]
struct SiteVectors {
    /// The digest of the backbone.
    #[prost(string, tag = "1")]
    backbone: String,
    #[prost(uint64, tag = "2")]
    images: u64,
    #[prost(float, repeated, tag = "3")]
    values: Vec<f32>,
}

#[derive(Clone, PartialEq, Message)]
struct PatchMemoryState {
    /// The sampled vectors, and the number of vectors that they were drawn from.
    #[prost(float, repeated, tag = "1")]
    sample: Vec<f32>,
    #[prost(uint64, tag = "2")]
    seen: u64,
    /// The vectors of the newest version.
    #[prost(float, repeated, tag = "3")]
    memory: Vec<f32>,
    #[prost(message, required, tag = "4")]
    trigger: PublishTrigger,
}

impl PatchMemoryState {
    /// Lends the stored fields to `work` as a [`PatchSample`], without copying the vectors.
    fn with_sample<T>(&mut self, work: impl FnOnce(&mut PatchSample) -> T) -> T {
        let mut sample = PatchSample { values: std::mem::take(&mut self.sample), seen: self.seen };
        let result = work(&mut sample);
        self.sample = sample.values;
        self.seen = sample.seen;
        result
    }
}

impl KeyedStateEntry for PatchMemoryState {
    const OWNER: &'static str = "an ML_LEARN";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<PatchMemoryState> {
        PatchMemoryState::decode(bytes).corrupt(|| "cannot decode the state of a patch memory".into())
    }

    fn is_empty(&self) -> bool {
        self.seen == 0
    }

    fn heap_bytes(&self) -> usize {
        4 * (self.sample.len() + self.memory.len())
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// The `ML_LEARN` operator for images of good parts.
pub struct PatchMemoryOperator {
    plan: plan::Learn,
    backbone: PatchBackbone,
    state: KeyedEntryState<PatchMemoryState>,
    publisher: ModelVersionPublisher,
    schema: SchemaRef,
    unlearned_rows: u64,
    has_logged_error: bool,
}

fn load_backbone(plan: &plan::Learn) -> Result<PatchBackbone> {
    let path = PatchMemorySettings::parse(&plan.model.name, &plan.model.steps)?.backbone;
    let file = ImportedModel::from_plan(&ModelSpec { path: path.clone(), ..plan.model.clone() })?.onnx;
    PatchBackbone::new(&plan.model, file).invalid(|| format!("backbone `{path}`"))
}

/// The number of values in the vector of one patch.
#[inline]
fn vector_length(backbone: &PatchBackbone) -> usize {
    backbone.length
}

/// Chooses a site's vectors, and returns them as one row of [`plan::Federation::summary`].
fn summarize_sample(state: &mut PatchMemoryState, backbone: &PatchBackbone, digest: &str, site: &str) -> Vec<ArrayRef> {
    let count = backbone.settings.memory_vectors.min(SENT_VALUES_MAX.div_ceil(vector_length(backbone)));
    let memory = state.with_sample(|sample| sample.memory(vector_length(backbone), count));

    // Sort for privacy: a small sample is in the order of the patches, from which an image could be reconstructed.
    let mut vectors: Vec<&[f32]> = memory.chunks_exact(vector_length(backbone)).collect();
    vectors.sort_by(|a, b| a.iter().map(|value| value.to_bits()).cmp(b.iter().map(|value| value.to_bits())));
    vectors.dedup();

    let sent = SiteVectors { backbone: digest.into(), images: state.trigger.rows, values: vectors.concat() };
    vec![
        Arc::new(StringArray::from_iter_values([site])),
        // The column `base_version`: the vectors depend on no model version.
        Arc::new(Int64Array::from(vec![0])),
        Arc::new(Int64Array::from(vec![sent.images as i64])),
        Arc::new(BinaryArray::from_iter_values([sent.encode_to_vec()])),
    ]
}

impl PatchMemoryOperator {
    /// Creates the operator for `plan`. In a federated learner, the sites sample and the top tier merges their vectors.
    pub fn create(
        plan: &plan::Learn,
        publisher: ModelVersionPublisher,
        bridges: &BridgeRegistry,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<Box<dyn StreamOperator>> {
        if plan.federation.as_ref().is_some_and(|federation| federation.merges) {
            return Ok(Box::new(PatchMergeOperator::new(plan, publisher, bridges.clone(), max_parallelism)?));
        }

        Ok(Box::new(PatchMemoryOperator {
            plan: plan.clone(),
            backbone: load_backbone(plan)?,
            state: KeyedEntryState::new(Vec::new(), max_parallelism, None)?,
            publisher,
            schema: output.to_arrow(),
            unlearned_rows: 0,
            has_logged_error: false,
        }))
    }

    /// Publishes a new memory if one is due. A site emits its vectors instead.
    fn create_version_if_due(&mut self, has_input_ended: bool, context: &mut OperatorContext<'_>) -> Result<()> {
        let PatchMemoryOperator { plan, backbone, state, publisher, schema, .. } = self;
        let Some(publish) = &plan.publish else { return Ok(()) };
        if !has_input_ended && !publisher.has_capacity() {
            return Ok(());
        }

        let slot = state.find_or_load_unkeyed_slot(context.store)?;
        let trigger = &state.entry(slot).trigger;
        let reason = match trigger.find_due_reason(publish, context.now_ms) {
            Some(reason) => reason.to_owned(),
            None if has_input_ended && trigger.has_unpublished_learning() => "its input has ended".to_owned(),
            None => {
                state.remove_empty_keys();
                return Ok(());
            }
        };

        if let Some(federation) = plan.at_sites() {
            let columns = state.update_entry(slot, |state| {
                state.trigger.record_new_version(NO_PROFILED_INPUTS, context.now_ms);
                summarize_sample(state, backbone, &plan.model.digest, &federation.site)
            });
            context.emit(schema, columns, "a site's vectors")?;
        } else {
            let (file, statistics) = state.update_entry(slot, |state| {
                state.memory = state
                    .with_sample(|sample| sample.memory(vector_length(backbone), backbone.settings.memory_vectors));
                (
                    backbone.build_version_file(&state.memory),
                    state.trigger.record_new_version(NO_PROFILED_INPUTS, context.now_ms),
                )
            });
            publisher.add_version(plan, file.map_err(Error::invalid)?, statistics, &reason, context.now_ms)?;
        }

        state.remove_empty_keys();
        Ok(())
    }

    /// Returns each image's score, and the x and y of its most unusual patch. None: the image is unusable, or there is
    /// no version yet.
    fn score_and_sample_images(&mut self, slot: u32, images: &ArrayRef) -> Result<Vec<Option<[f32; 3]>>> {
        let PatchMemoryOperator { plan, backbone, state, .. } = self;
        let memory = &state.entry(slot).memory;
        let results = backbone.model.map_images(images, |tiles| {
            let patches = backbone.compute_patch_vectors(&tiles[0].tensors)?;
            let farthest =
                if memory.is_empty() { None } else { Some(farthest_patch(&patches, memory, vector_length(backbone))) };
            Ok((farthest, patches))
        })?;

        let mut scores = Vec::new();
        for result in results {
            if let Some(Err(error)) = &result
                && !self.has_logged_error
            {
                tracing::warn!("model `{}`: {error}; such rows are not learned", plan.model.name);
                self.has_logged_error = true;
            }
            let Some(Ok((farthest, patches))) = result else {
                self.unlearned_rows += 1;
                scores.push(None);
                continue;
            };

            scores.push(farthest.map(|(patch, score)| {
                let [x, y] = backbone.patch_centre(patch);
                [score, x, y]
            }));
            state.update_entry(slot, |state| {
                state.with_sample(|sample| {
                    sample.add(&patches, vector_length(backbone), backbone.settings.sample_vectors)
                });
                if let Some(publish) = &plan.publish {
                    let profiled_values = &[];
                    let loss = None;
                    state.trigger.record_learned_row(publish, profiled_values, loss);
                }
            });
        }
        Ok(scores)
    }
}

impl StreamOperator for PatchMemoryOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let slot = self.state.find_or_load_unkeyed_slot(context.store)?;
        let images = batch.column(self.plan.args[0]);
        let scores = self.score_and_sample_images(slot, images)?;
        self.state.remove_empty_keys();

        if self.plan.at_sites().is_some() {
            return Ok(());
        }

        // One tensor each for the score, x and y.
        let tensors = [0, 1, 2].map(|output| {
            let values = scores.iter().map(|row| row.map_or(0.0, |row| row[output])).collect();
            Tensor::new(vec![scores.len(), 1], TensorValues::Float32(values))
        });
        let validity = scores.iter().map(Option::is_some).collect();
        let outputs =
            build_output_columns(&self.plan.model, self.plan.learner.graph_outputs(), &tensors, Some(validity))?;
        context.emit(&self.schema, [batch.columns(), &outputs].concat(), "cannot append a model's outputs to the rows")
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let has_input_ended = watermark == END_OF_TIME;
        if has_input_ended { self.create_version_if_due(has_input_ended, context) } else { Ok(()) }
    }

    fn before_barrier(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        let has_input_ended = false;
        self.create_version_if_due(has_input_ended, context)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write_to_store(store)?;
        // Unpublished versions enter the checkpoint through `checkpoint_publisher`.
        Ok(ModelVersionPublisher::EMPTY_STATE.to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.publisher.restore(blobs)?;
        let is_fresh_start = blobs.is_empty();
        self.state.restore(store, is_fresh_start)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn checkpoint_publisher(&mut self) -> Option<&mut dyn CheckpointPublisher> {
        if self.plan.at_sites().is_some() { None } else { Some(&mut self.publisher) }
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned_rows);
        metrics.set_runtime(self.backbone.model.description());
    }
}
