//! Models over the rows of a stream.

use super::explain::{column_names, field_names, name};
use super::validate::column;
use super::*;
use std::collections::HashSet;

/// `ML_PREDICT`: input columns, then the model's outputs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Predict {
    pub model: Model,
    /// Columns of the input that feed the model's declared inputs, in their order.
    pub args: Vec<usize>,
}

/// A model as `CREATE MODEL` declared it and the planner checked it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Model {
    pub name: String,
    /// `onnx`.
    pub provider: String,
    pub path: String,
    /// crc32 and length of the file that was checked at plan time; a worker refuses another.
    pub digest: String,
    pub inputs: Schema,
    pub outputs: Schema,
    /// Name of the graph's output for each declared output, in order (`'onnx.outputs'`, or by name, or by position).
    pub bindings: Vec<String>,
    /// Rows per inference call.
    pub batch_rows: u32,
}

impl Describe for Predict {
    fn facts(&self) -> Facts {
        Facts::new(vec![Input::any(false)])
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<Column>, String> {
        let (model, input) = (&self.model, &inputs[0]);
        if self.args.len() != model.inputs.len() {
            return Err(format!("{} columns for the {} inputs of the model", self.args.len(), model.inputs.len()));
        }
        for (arg, field) in self.args.iter().zip(&model.inputs.fields) {
            let ty = column(input, *arg, "argument")?;
            if *ty != field.ty {
                return Err(format!("input `{}` is {}, and column {arg} is {ty}", field.name, field.ty));
            }
        }
        if model.bindings.iter().collect::<HashSet<_>>().len() > model.outputs.len() {
            return Err("more bindings than outputs".into());
        }
        let scored = |field: &Field| Column::made(field.ty.clone(), self.args.clone(), format!("{}({{}})", model.name));
        Ok(Column::passed(0, input, input.len()).chain(model.outputs.fields.iter().map(scored)).collect())
    }

    fn identity(&self) -> String {
        format!("predict {} {:?}", self.model.name, self.args)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Predict({})", self.model.name)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let Model { name, provider, path, outputs, .. } = &self.model;
        let (args, outputs) = (column_names(&inputs[0], &self.args), field_names(outputs));
        format!("Predict(model={name} ({provider} {path}), inputs=[{args}], outputs=[{outputs}])")
    }

    fn added(&self, input: &Schema) -> String {
        let args: Vec<String> = self.args.iter().map(|arg| name(input, *arg)).collect();
        format!("{} of {args:?}", self.model.name)
    }
}
