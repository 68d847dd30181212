//! Model inference over the rows of a stream.

use super::explain::{column_names, field_names, name};
use super::validate::column;
use super::*;
use std::collections::HashSet;

/// The operator for `ML_PREDICT` with a model file. It emits the input columns, then the model's outputs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Predict {
    pub model: ModelSpec,
    /// Columns of the input that feed the model's declared inputs, in their order.
    pub args: Vec<usize>,
}

/// The definition of an ML model, as declared by `CREATE MODEL` and checked by the planner.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ModelSpec {
    pub name: String,
    /// Where the model comes from: `onnx` (a file), `registry`, or `learn` (trained by the job). Only `onnx` uses the
    /// field `digest`.
    pub provider: String,
    /// The path of the model file, or the model's name in the registry.
    pub path: String,
    /// CRC32 and length of the file that was checked at planning time. A worker rejects a different file.
    pub digest: String,
    pub inputs: Schema,
    pub outputs: Schema,
    /// Name of the ONNX graph's output for each declared output, in order (`'onnx.outputs'`, or by name, type or position).
    pub bindings: Vec<String>,
    /// Rows per inference call.
    pub batch_rows: u32,
    /// `'null-inputs' = 'missing'`: a NULL input is passed to the model as a missing value, instead of skipping the row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub null_is_missing: bool,
    /// The options that [`crate::model_steps`] parses, and those of a patch memory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub steps: BTreeMap<String, String>,
}

impl ModelSpec {
    /// Whether a build without the cargo feature `vision` supports the steps.
    pub fn has_built_in_steps(&self) -> bool {
        let is_default = |value: &str| matches!(value, "auto" | "tract" | "cpu");
        self.steps.iter().all(|(name, value)| name == crate::model_steps::SHAPE.name || is_default(value))
    }

    /// The model's output columns for the input columns `args`.
    pub(super) fn columns(&self, input: &Schema, args: &[usize]) -> Result<Vec<OutputColumn>, String> {
        if args.len() != self.inputs.len() {
            return Err(format!(
                "the call passes {} columns for the {} inputs of the model",
                args.len(),
                self.inputs.len()
            ));
        }

        for (arg, field) in args.iter().zip(&self.inputs.fields) {
            let ty = column(input, *arg, "argument")?;
            if *ty != field.ty {
                return Err(format!("the model's input `{}` is {}, but column {arg} is {ty}", field.name, field.ty));
            }
        }

        if self.bindings.iter().collect::<HashSet<_>>().len() > self.outputs.len() {
            return Err("the prediction refers to more distinct outputs than the model has: each output column needs \
                 a model output"
                .into());
        }

        let scored =
            |field: &Field| OutputColumn::made(field.ty.clone(), args.to_vec(), format!("{}({{}})", self.name));
        Ok(self.outputs.fields.iter().map(scored).collect())
    }

    /// Maps a model's declared output columns to a classifier's outputs by their types. One float column gets the
    /// probability of the second of two classes, several get one class each, an ARRAY gets all probabilities, and any
    /// other column gets the label. `None` if the number of float columns does not fit.
    pub fn by_type(outputs: &Schema, label: &str, probabilities: &str, classes: usize) -> Option<Vec<String>> {
        let is_float = |ty: &DataType| matches!(ty, DataType::Float32 | DataType::Float64);
        let mut next = match outputs.fields.iter().filter(|field| is_float(&field.ty)).count() {
            1 if classes == 2 => 1..,
            floats if floats == classes || floats == 0 => 0..,
            _ => return None,
        };
        let binding = |field: &Field| match &field.ty {
            DataType::Array(_) => Some(probabilities.to_string()),
            ty if is_float(ty) => Some(format!("{probabilities}[{}]", next.next()?)),
            _ => Some(label.to_string()),
        };
        outputs.fields.iter().map(binding).collect()
    }
}

impl DescribeOperator for Predict {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties::new(vec![InputRequirement::any(false)])
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        Ok(OutputColumn::passed(0, input, input.len()).chain(self.model.columns(input, &self.args)?).collect())
    }

    fn identity(&self) -> String {
        format!("predict {} {:?}", self.model.name, self.args)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Predict({})", self.model.name)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let ModelSpec { name, provider, path, outputs, .. } = &self.model;
        let args = column_names(&inputs[0], &self.args);
        let outputs = field_names(outputs);
        format!("Predict(model={name} ({provider} {path}), inputs=[{args}], outputs=[{outputs}])")
    }

    fn added(&self, input: &Schema) -> String {
        let args: Vec<String> = self.args.iter().map(|arg| name(input, *arg)).collect();
        format!("{} of {args:?}", self.model.name)
    }
}
