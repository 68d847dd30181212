//! Scores a column of images, and builds the declared output columns.

use super::binding::{self, ModelOutputBinding, OutputColumnBuilder};
use super::graph::ModelGraph;
use super::image::ImageModel;
use crate::error::{Error, ErrorContext, Result};
use arrow_array::{ArrayRef, new_null_array};
use ef_columns::images::detections_column;
use ef_columns::select::concat;
use ef_proto::model_steps::ModelSteps;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::DataType;

/// An image model with its declared outputs.
pub struct ImageScorer {
    pub model: ImageModel,
    /// None: the only output is DETECTIONS.
    pub bounds: Option<Vec<ModelOutputBinding>>,
}

impl ImageScorer {
    pub fn new(
        spec: &ModelSpec,
        graph: &ModelGraph,
        steps: &ModelSteps,
        names: Option<&str>,
    ) -> std::result::Result<ImageScorer, String> {
        let detects = spec.outputs.fields.iter().any(|output| output.ty.is_detections());
        if detects && (spec.outputs.len() > 1 || names.is_some()) {
            return Err("an output of type DETECTIONS must be the only one, and takes no 'onnx.outputs'".into());
        }
        let model = ImageModel::new(graph, steps, detects)?;
        let bounds = (!detects).then(|| binding::bind(&spec.outputs, graph, &model.sample, names)).transpose()?;
        Ok(ImageScorer { model, bounds })
    }

    /// Returns columns of the types `outputs`, and the error of each image that could not be scored.
    pub fn score(&self, images: &ArrayRef, outputs: &[DataType]) -> Result<(Vec<ArrayRef>, Vec<String>)> {
        let mut errors = Vec::new();
        let Some(bounds) = &self.bounds else {
            let found = self.model.map_images(images, |image| self.model.detect(image));
            let found: Vec<_> =
                found.into_iter().map(|objects| objects?.map_err(|error| errors.push(error)).ok()).collect();
            return Ok((vec![detections_column(&found)], errors));
        };

        let row = |image: &ef_vision::RgbImage<'_>| {
            let tensors = self.model.outputs(image)?;
            let cell = |(ty, bound): (&DataType, &ModelOutputBinding)| {
                let mut cell = OutputColumnBuilder::new(ty).ok()?;
                let tensor = &tensors[bound.output];
                let width = cell.extend(tensor, *bound, *tensor.shape.first()?)?;
                let is_array = matches!(ty, DataType::Array(_));
                Some(cell.finish(is_array, width, None)).filter(|cell| cell.len() == 1)
            };
            let cells = outputs.iter().zip(bounds).map(cell).collect::<Option<Vec<ArrayRef>>>();
            cells.ok_or_else(|| "an output does not have the shape that it had in the test run".to_string())
        };

        let rows =
            self.model.map_images(images, row).into_iter().map(|row| row?.map_err(|error| errors.push(error)).ok());
        let rows: Vec<Option<Vec<ArrayRef>>> = rows.collect();
        let column = |(at, ty): (usize, &DataType)| {
            let none = new_null_array(&ty.to_arrow(), 0);
            let null = new_null_array(&ty.to_arrow(), 1);
            let cells = rows.iter().map(|row| row.as_ref().map_or(&null, |cells| &cells[at]));
            concat(&[&none].into_iter().chain(cells).map(|cell| cell.as_ref()).collect::<Vec<_>>())
                .internal(|| "a model's outputs".into())
        };
        Ok((outputs.iter().enumerate().map(column).collect::<std::result::Result<_, Error>>()?, errors))
    }
}
