//! Which operators of a plan read images, or pass them to a model.

use super::*;
use crate::connector::{CAMERA, IMAGE_FORMAT, TableFormat, TelemetryFormat};

impl ModelSpec {
    /// Whether the model's only input is an image.
    pub fn takes_image(&self) -> bool {
        matches!(&self.inputs.fields[..], [input] if input.ty == DataType::Bytes)
    }
}

impl OperatorKind {
    /// Whether the operator is a source whose physical BYTES column holds images.
    pub fn reads_images(&self) -> bool {
        let OperatorKind::Source(source) = self else { return false };
        match (&source.connector, &source.format) {
            (_, Some(TableFormat::Telemetry(options))) => options.format == TelemetryFormat::Image,
            (SourceConnector::Described(spec), _) => {
                spec.connector.name == CAMERA || spec.connector.format() == Some(IMAGE_FORMAT)
            }
            _ => false,
        }
    }

    /// Like [`OperatorKind::table`], for the operators whose rows users can view: also an `ML_PREDICT` over images, under the
    /// name of its model.
    pub fn sampled(&self) -> Option<(&str, bool)> {
        match self {
            OperatorKind::Predict(Predict { model, .. }) | OperatorKind::Score(Score { model, .. })
                if model.takes_image() =>
            {
                Some((&model.name, false))
            }
            _ => self.table(),
        }
    }
}
