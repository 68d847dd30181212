//! Which operators of a plan read images, or pass them to a model, and what their workers must not report.

use super::*;
use crate::connector::{CAMERA, IMAGE_FORMAT, TableFormat, TelemetryFormat};

/// The prefixes of plan options that end in an operator's id. Only the planner sets them.
const WITHHELD_ERRORS: &str = "job.withheld-errors.";
const WITHHELD_COLUMNS: &str = "job.withheld-columns.";

impl Plan {
    /// Keeps an operator's error messages in its worker's log, because they may quote an image that must stay there.
    pub fn withhold_errors(&mut self, operator: OperatorId) {
        self.config.insert(format!("{WITHHELD_ERRORS}{operator}"), "true".into());
    }

    pub fn has_withheld_errors(&self, operator: OperatorId) -> bool {
        self.config.contains_key(&format!("{WITHHELD_ERRORS}{operator}"))
    }

    /// Leaves these columns out of the samples of an operator's rows.
    pub fn withhold_columns(&mut self, operator: OperatorId, columns: &[usize]) {
        let columns: Vec<String> = columns.iter().map(usize::to_string).collect();
        self.config.insert(format!("{WITHHELD_COLUMNS}{operator}"), columns.join(","));
    }

    pub fn list_withheld_columns(&self, operator: OperatorId) -> Vec<usize> {
        let columns = self.config.get(&format!("{WITHHELD_COLUMNS}{operator}")).map_or("", String::as_str);
        columns.split(',').filter_map(|column| column.parse().ok()).collect()
    }
}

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
