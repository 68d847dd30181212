//! Scoring in two steps, so that a task can read its next rows while a device computes.

use super::{ModelPredictions, ModelRunner};
use crate::error::Result;
#[cfg(feature = "vision")]
use crate::model::image_rows::PendingImages;
use arrow_array::ArrayRef;

/// The predictions for a batch, which a device may still be computing.
pub struct PendingPredictions(PredictionStage);

enum PredictionStage {
    Done(ModelPredictions),
    #[cfg(feature = "vision")]
    OnDevice(PendingImages),
}

impl PendingPredictions {
    /// Whether [`PendingPredictions::wait`] would return at once.
    pub fn is_ready(&self) -> bool {
        match &self.0 {
            PredictionStage::Done(_) => true,
            #[cfg(feature = "vision")]
            PredictionStage::OnDevice(images) => images.is_ready(),
        }
    }

    pub fn wait(self) -> Result<ModelPredictions> {
        match self.0 {
            PredictionStage::Done(predictions) => Ok(predictions),
            #[cfg(feature = "vision")]
            PredictionStage::OnDevice(images) => images.wait(),
        }
    }
}

impl ModelRunner {
    /// Like [`ModelRunner::predict_or_null`], but does not wait for a device that scores images.
    pub fn start_predictions(&self, args: &[ArrayRef], rows: usize) -> Result<PendingPredictions> {
        #[cfg(feature = "vision")]
        if let Some(images) = self.images.as_ref().filter(|_| self.count_rows_in_flight_max() > 0) {
            return Ok(PendingPredictions(PredictionStage::OnDevice(images.start(&args[0])?)));
        }
        Ok(PendingPredictions(PredictionStage::Done(self.predict_or_null(args, rows)?)))
    }

    /// The number of rows that a task should have started to keep the model's device busy. 0 if predictions are never pending.
    pub fn count_rows_in_flight_max(&self) -> usize {
        #[cfg(feature = "vision")]
        if let Some(images) = &self.images {
            return images.model.count_images_in_flight_max().unwrap_or(0);
        }
        0
    }
}
