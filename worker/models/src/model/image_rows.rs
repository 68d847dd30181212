//! Scores a column of images, and builds the declared output columns.

use super::binding::{self, ModelOutputBinding, OutputColumnBuilder};
use super::graph::ModelGraph;
use super::image::{ImageModel, TileOutputs, separate_failures};
use super::predictions::ModelPredictions;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, new_null_array};
use ef_columns::images::{ImageFault, cores, detections_column};
use ef_columns::select::concat;
use ef_proto::model_steps::ModelSteps;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::DataType;
use ef_vision::Detection;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};

/// The threads that decode images for all devices, and read the devices' outputs.
static IMAGE_THREADS: LazyLock<std::io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(cores()).thread_name("images").build());

/// An image model with its declared outputs.
pub struct ImageScorer {
    name: String,
    pub model: ImageModel,
    /// None: the only output is DETECTIONS.
    pub bounds: Option<Vec<ModelOutputBinding>>,
    outputs: Vec<DataType>,
}

/// The declared outputs for one image.
enum ImageRow {
    Objects(Vec<Detection<String>>),
    /// An array of one value for each output.
    Cells(Vec<ArrayRef>),
}

/// A column of images that are being decoded, or that a device is scoring.
pub struct PendingImages {
    scorer: Arc<ImageScorer>,
    /// None for NULL.
    rows: Vec<Option<PendingImage>>,
}

struct PendingImage {
    task: tokio::task::JoinHandle<()>,
    result: Receiver<Result<(ImageRow, Option<ImageFault>)>>,
}

impl ImageScorer {
    pub fn new(
        spec: &ModelSpec,
        graph: &ModelGraph,
        file: &[u8],
        steps: &ModelSteps,
        names: Option<&str>,
    ) -> std::result::Result<ImageScorer, String> {
        let detects = spec.outputs.fields.iter().any(|output| output.ty.is_detections());
        if detects && (spec.outputs.len() > 1 || names.is_some()) {
            return Err("an output of type DETECTIONS must be the only one, and takes no 'onnx.outputs'".into());
        }

        let model = ImageModel::new(graph, file, steps, detects)?;
        let bounds = (!detects).then(|| binding::bind(&spec.outputs, graph, &model.sample, names)).transpose()?;
        let outputs = spec.outputs.fields.iter().map(|field| field.ty.clone()).collect();
        Ok(ImageScorer { name: spec.name.clone(), model, bounds, outputs })
    }

    pub fn score(&self, images: &ArrayRef) -> Result<ModelPredictions> {
        self.build_predictions(self.model.map_images(images, |tiles| self.build_row(tiles)))
    }

    /// Starts to score the images on the model's device.
    pub fn start(self: &Arc<Self>, images: &ArrayRef) -> Result<PendingImages> {
        let threads = IMAGE_THREADS.as_ref().map_err(|cause| {
            Error::new(ErrorCode::Unavailable, format!("cannot start the threads that decode images: {cause}"))
        })?;

        // All images are announced before the first one arrives, so that it waits for the others.
        let announce = |row| images.is_valid(row).then(|| self.model.announce_image()).flatten();
        let announcements: Vec<_> = (0..images.len()).map(announce).collect();

        let start_row = |(row, announcement): (usize, Option<_>)| {
            let announcement = announcement?;
            let scorer = self.clone();
            let images = images.clone();
            let (reply, result) = sync_channel(1);
            let task = threads.spawn(async move {
                let outputs = scorer.model.run_announced_file(images.as_binary::<i32>().value(row), announcement).await;
                let scored =
                    outputs.and_then(|(tiles, fault)| Ok((scorer.build_row(tiles).map_err(Error::invalid)?, fault)));
                // The task's thread then holds the last reference, and closes the device before the process can exit.
                drop(scorer);
                drop(reply.send(scored));
            });
            Some(PendingImage { task, result })
        };
        Ok(PendingImages { scorer: self.clone(), rows: announcements.into_iter().enumerate().map(start_row).collect() })
    }

    fn build_row(&self, tiles: Vec<TileOutputs>) -> std::result::Result<ImageRow, String> {
        let Some(bounds) = &self.bounds else { return self.model.decode_objects(tiles).map(ImageRow::Objects) };

        let cell = |(ty, bound): (&DataType, &ModelOutputBinding)| {
            let mut cell = OutputColumnBuilder::new(ty).ok()?;
            let tensor = &tiles[0].tensors[bound.output];
            let width = cell.extend(tensor, *bound, *tensor.shape.first()?)?;
            let is_array = matches!(ty, DataType::Array(_));
            Some(cell.finish(is_array, width, None)).filter(|cell| cell.len() == 1)
        };
        let cells = self.outputs.iter().zip(bounds).map(cell).collect::<Option<Vec<ArrayRef>>>();
        cells.map(ImageRow::Cells).ok_or_else(|| "an output does not have the shape that it had in the test run".into())
    }

    fn build_predictions(
        &self,
        rows: Result<Vec<Option<std::result::Result<ImageRow, String>>>>,
    ) -> Result<ModelPredictions> {
        let name_model = |error: Error| error.with_message(format!("model `{}`: {error}", self.name));
        let rows = rows.map_err(name_model)?;
        let skipped = rows.iter().filter(|row| row.is_none()).count();

        let mut errors = Vec::new();
        let rows = rows.into_iter().map(|row| row?.map_err(|error| errors.push(error)).ok());
        let columns = self.build_columns(rows.collect())?;

        let failed = errors.len();
        let error = errors.into_iter().next().map(Error::invalid).map(name_model);
        Ok(ModelPredictions { columns, skipped, failed, error })
    }

    fn build_columns(&self, rows: Vec<Option<ImageRow>>) -> Result<Vec<ArrayRef>> {
        if self.bounds.is_none() {
            let objects = |row| if let Some(ImageRow::Objects(objects)) = row { Some(objects) } else { None };
            return Ok(vec![detections_column(&Vec::from_iter(rows.into_iter().map(objects)))]);
        }

        let column = |(at, ty): (usize, &DataType)| {
            let none = new_null_array(&ty.to_arrow(), 0);
            let null = new_null_array(&ty.to_arrow(), 1);
            let cells = rows.iter().map(|row| if let Some(ImageRow::Cells(cells)) = row { &cells[at] } else { &null });
            concat(&[&none].into_iter().chain(cells).map(|cell| cell.as_ref()).collect::<Vec<_>>())
                .internal(|| "a model's outputs".into())
        };
        self.outputs.iter().enumerate().map(column).collect()
    }
}

impl PendingImages {
    pub fn is_ready(&self) -> bool {
        self.rows.iter().flatten().all(|row| row.task.is_finished())
    }

    pub fn wait(mut self) -> Result<ModelPredictions> {
        let receive = |row: Option<PendingImage>| {
            let result = row.map(|row| row.result.recv()).transpose();
            result.internal(|| "the thread that scored an image has panicked".into())
        };
        let results = std::mem::take(&mut self.rows).into_iter().map(receive).collect::<Result<_>>()?;
        self.scorer.build_predictions(separate_failures(results))
    }
}

impl Drop for PendingImages {
    /// A cancelled task skips the images that are not yet decoded, and leaves no thread that uses its model.
    fn drop(&mut self) {
        self.rows.iter().flatten().for_each(|row| row.task.abort());
        self.rows.iter().flatten().for_each(|row| drop(row.result.recv()));
    }
}
