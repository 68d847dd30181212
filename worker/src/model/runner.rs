//! A model at plan time ([`inspect`]) and at run time ([`ModelRunner`]).
//!
//! A runner holds compiled inference plans for a few batch sizes and pads the last rows of a call to the smallest size
//! that fits, so that
//! a window of ten rows does not cost as much as a thousand. Each plan has its own copy of the weights, so a large
//! registry version gets a single plan for any number of rows.

use super::BATCH_ROWS_DEFAULT;
use super::binding::{self, ModelInputLayout, ModelOutputBinding, OutputColumnBuilder};
use super::embedded_models;
use super::graph::{InferencePlan, ModelGraph, ModelGraphInput, shown};
use super::tensor::{Tensor, TensorElementType};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use arrow_array::ArrayRef;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;
use std::path::Path;

/// A model version whose file is larger than this is compiled only once, for any number of rows, instead of once per batch size.
const SMALL_FILE_BYTES: usize = 1 << 20;

/// Checks the file against the declared columns by building it and running one row of zeros.
pub fn inspect(
    path: &Path,
    inputs: &Schema,
    outputs: &Schema,
    options: &BTreeMap<String, String>,
) -> Result<ModelSpec> {
    let graph = ModelGraph::read(path)?;
    let batch_rows = match options.get("onnx.batch-rows") {
        None => BATCH_ROWS_DEFAULT,
        Some(text) => text.parse().ok().filter(|rows| (1..=65_536).contains(rows)).ok_or_else(|| {
            Error::invalid(format!("'onnx.batch-rows' is `{text}`; a number from 1 to 65536 would be accepted"))
        })?,
    };
    let checked = ValidatedGraph::new(graph, inputs, outputs, options.get("onnx.outputs").map(String::as_str), false)
        .map_err(|what| Error::invalid(format!("model file `{}`: {what}", path.display())))?;
    Ok(ModelSpec {
        name: String::new(),
        provider: "onnx".into(),
        path: path.display().to_string(),
        digest: checked.graph.digest.clone(),
        inputs: inputs.clone(),
        outputs: outputs.clone(),
        bindings: checked.bounds.iter().map(|bound| bound.shown(&checked.graph.outputs)).collect(),
        batch_rows,
    })
}

/// An ONNX graph that was validated against the input and output columns declared in SQL.
struct ValidatedGraph {
    graph: ModelGraph,
    feed: ModelInputLayout,
    /// The input shapes, without the row axis.
    shapes: Vec<Vec<usize>>,
    bounds: Vec<ModelOutputBinding>,
}

impl ValidatedGraph {
    fn new(
        graph: ModelGraph,
        inputs: &Schema,
        outputs: &Schema,
        names: Option<&str>,
        by_type: bool,
    ) -> std::result::Result<ValidatedGraph, String> {
        let (feed, shapes) = binding::feed(&graph, inputs)?;
        check_rows(&graph)?;
        let found = warm_up(&graph, &shapes, &graph.plan(Some(1), &shapes)?, 1)?;
        let bounds = binding::bind(outputs, &graph.outputs, &found, names, by_type)?;
        Ok(ValidatedGraph { graph, feed, shapes, bounds })
    }

    /// Compiles the graph into an inference plan for `rows` rows, or for any number if None, and warms it up.
    fn plan(&self, rows: Option<usize>) -> std::result::Result<InferencePlan, String> {
        let plan = self.graph.plan(rows, &self.shapes)?;
        warm_up(&self.graph, &self.shapes, &plan, rows.unwrap_or(2))?;
        Ok(plan)
    }

    /// Whether the graph's batch size is fixed at one row.
    fn single(&self) -> bool {
        self.graph.inputs.iter().any(|port| port.shape.as_ref().is_some_and(|shape| shape.first() == Some(&Some(1))))
    }
}

fn check_rows(graph: &ModelGraph) -> std::result::Result<(), String> {
    match graph.inputs.iter().filter_map(|port| port.shape.as_ref()?.first().copied()?).find(|rows| *rows > 1) {
        Some(rows) => Err(format!("the graph takes exactly {rows} rows per call; export it with a dynamic batch axis")),
        None => Ok(()),
    }
}

/// Creates an all-zero tensor of `rows` rows for each input.
fn zeros(ports: &[ModelGraphInput], shapes: &[Vec<usize>], rows: usize) -> std::result::Result<Vec<Tensor>, String> {
    let zeros = ports.iter().zip(shapes).map(|(port, rest)| {
        let shape = [rows].into_iter().chain(rest.iter().copied()).collect();
        Tensor::zeros(port.kind, shape).ok_or_else(|| format!("input {} has a type without a zero value", port.shown()))
    });
    zeros.collect()
}

/// Runs rows of zeros; returns type and shape of each output.
fn warm_up(
    graph: &ModelGraph,
    shapes: &[Vec<usize>],
    plan: &InferencePlan,
    rows: usize,
) -> std::result::Result<Vec<(TensorElementType, Vec<usize>)>, String> {
    let found = zeros(&graph.inputs, shapes, rows).and_then(|zeros| plan.run(zeros));
    let found = found.map_err(|e| format!("a test run on a row of zeros failed: {e}"))?;
    Ok(found.into_iter().map(|tensor| (tensor.values.kind(), tensor.shape)).collect())
}

/// Runs `load`, and reports a panic in it as an invalid model file.
fn caught<T>(load: impl FnOnce() -> std::result::Result<T, String>) -> Result<T> {
    let loaded = std::panic::catch_unwind(std::panic::AssertUnwindSafe(load));
    loaded.unwrap_or_else(|_| Err("the model's graph is inconsistent".into())).map_err(Error::invalid)
}

/// Describes a model file's inputs and outputs for users. If the input shapes are known, the model is run on a row of zeros.
pub fn signature(file: &[u8]) -> Result<String> {
    caught(|| {
        let graph = ModelGraph::decode(file).map_err(|what| format!("the file {what}"))?;
        check_rows(&graph)?;
        let shape =
            |port: &ModelGraphInput| port.shape.as_ref()?.get(1..)?.iter().copied().collect::<Option<Vec<usize>>>();
        let mut outputs: Vec<String> = graph.outputs.iter().map(|name| format!("`{name}`")).collect();
        if let Some(shapes) = graph.inputs.iter().map(shape).collect::<Option<Vec<_>>>() {
            let found = warm_up(&graph, &shapes, &graph.plan(Some(1), &shapes)?, 1)?;
            for (output, (kind, shape)) in outputs.iter_mut().zip(found) {
                let dims: Vec<_> = shape.iter().enumerate().map(|(axis, dim)| (axis > 0).then_some(*dim)).collect();
                *output = format!("{output} {}", shown(kind, Some(&dims)));
            }
        }
        if graph.inputs.is_empty() || outputs.is_empty() {
            return Err("the model's graph has no inputs or no outputs".into());
        }
        Ok(format!(
            "{} → {}",
            graph.inputs.iter().map(ModelGraphInput::shown).collect::<Vec<_>>().join(", "),
            outputs.join(", ")
        ))
    })
}

/// A loaded model, ready for inference. It retains only the compiled plans, not the file.
pub struct ModelRunner {
    name: String,
    ports: Vec<ModelGraphInput>,
    /// The names of the graph's outputs.
    names: Vec<String>,
    feed: ModelInputLayout,
    shapes: Vec<Vec<usize>>,
    bounds: Vec<ModelOutputBinding>,
    outputs: Vec<DataType>,
    /// The compiled inference plans by batch size, the smallest first.
    plans: Vec<(usize, InferencePlan)>,
}

impl ModelRunner {
    /// Loads and warms up the model. Fails if the file is not the one checked at plan time.
    pub fn load(model: &ModelSpec) -> Result<ModelRunner> {
        let graph = match embedded_models::bytes(&model.digest) {
            Some(bytes) => {
                let what = || format!("model `{}` inside this standalone binary", model.name);
                ModelGraph::decode(&bytes.invalid(what)?).invalid(what)?
            }
            None => ModelGraph::read(Path::new(&model.path))?,
        };
        if graph.digest != model.digest {
            return Err(Error::invalid(format!(
                "model `{}`: file `{}` has changed since the job was planned ({} then, {} now); submit the job again",
                model.name, model.path, model.digest, graph.digest
            )));
        }
        ModelRunner::new(model, graph, false, false)
            .map_err(|what| Error::invalid(format!("model `{}`: {what}", model.name)))
    }

    /// Loads a model version from the registry and binds it to the declared columns.
    pub fn of_version(model: &ModelSpec, file: &[u8]) -> Result<ModelRunner> {
        caught(|| {
            let graph = ModelGraph::decode(file).map_err(|what| format!("the file {what}"))?;
            ModelRunner::new(model, graph, true, file.len() > SMALL_FILE_BYTES)
        })
    }

    /// Loads an ONNX file that has `inputs` float inputs and no columns declared in SQL, for [`ModelRunner::run`] and
    /// [`ModelRunner::outputs_of`].
    pub fn of_learner(file: &[u8], inputs: usize) -> Result<ModelRunner> {
        let inputs = Schema::new(vec![Field::new("", DataType::Float32, false); inputs]);
        let (name, provider, path, digest, outputs, bindings) = Default::default();
        let model = ModelSpec { name, provider, path, digest, inputs, outputs, bindings, batch_rows: 1 };
        ModelRunner::of_version(&model, file)
    }

    fn new(
        model: &ModelSpec,
        graph: ModelGraph,
        by_type: bool,
        is_large: bool,
    ) -> std::result::Result<ModelRunner, String> {
        let names = Some(model.bindings.join(",")).filter(|names| !names.is_empty());
        let checked = ValidatedGraph::new(graph, &model.inputs, &model.outputs, names.as_deref(), by_type)?;
        let most = if checked.single() { 1 } else { model.batch_rows.max(1) as usize };
        let mut sizes = vec![1, most.min(32), most];
        sizes.dedup();
        let plans = match (is_large && most > 1).then(|| checked.plan(None)) {
            Some(Ok(plan)) => vec![(most, plan)],
            // Some graphs use their row count in computations, so tract needs a fixed batch size.
            _ => sizes
                .into_iter()
                .map(|size| Ok((size, checked.plan(Some(size))?)))
                .collect::<std::result::Result<_, String>>()?,
        };
        let ValidatedGraph { graph, feed, shapes, bounds } = checked;
        let outputs = model.outputs.fields.iter().map(|field| field.ty.clone()).collect();
        Ok(ModelRunner {
            name: model.name.clone(),
            ports: graph.inputs,
            names: graph.outputs,
            feed,
            shapes,
            bounds,
            outputs,
            plans,
        })
    }

    /// Runs a batch of zeros of the maximum size.
    pub fn run_full_batch(&self) -> Result<()> {
        let (rows, plan) = &self.plans[self.plans.len() - 1];
        caught(|| plan.run(zeros(&self.ports, &self.shapes, *rows)?).map(drop))
    }

    /// Runs a graph that has one input and accepts any number of rows, and returns all outputs.
    pub fn run(&self, input: Tensor) -> Result<Vec<Tensor>> {
        self.plans[0].1.run(vec![input]).map_err(Error::invalid)
    }

    /// Runs one row of numbers and returns each graph output with its name.
    pub fn outputs_of(&self, row: &[f64]) -> Result<Vec<(String, Vec<serde_json::Value>)>> {
        use super::tensor::TensorValues;
        let column = |value: &f64| std::sync::Arc::new(arrow_array::Float64Array::from(vec![*value])) as ArrayRef;
        let args: Vec<ArrayRef> = row.iter().map(column).collect();
        let inputs = binding::tensors(self.feed, &self.ports, &self.shapes, &args, None, 0..1, 1)?;
        let values = |tensor: Tensor| match tensor.values {
            TensorValues::Float32(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Float64(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Int32(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Int64(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Boolean(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Text(values) => values.into_iter().map(Into::into).collect(),
        };
        let outputs = self.plans[0].1.run(inputs).map_err(Error::invalid)?;
        Ok(self.names.iter().cloned().zip(outputs.into_iter().map(values)).collect())
    }

    /// Runs inference on `rows` rows of the declared inputs and returns the declared output columns.
    pub fn predict(&self, args: &[ArrayRef], rows: usize) -> Result<Vec<ArrayRef>> {
        let valid = binding::complete(args);
        let mut columns = self.outputs.iter().map(OutputColumnBuilder::new).collect::<Result<Vec<_>>>()?;
        let mut widths = vec![1; columns.len()];
        let mut from = 0;
        while from < rows {
            let left = rows - from;
            let (size, plan) =
                self.plans.iter().find(|(size, _)| *size >= left).unwrap_or(&self.plans[self.plans.len() - 1]);
            let to = from + left.min(*size);
            let size = if plan.takes_any_rows() { to - from } else { *size };
            let ModelRunner { name, ports, names, feed, shapes, bounds, .. } = self;
            let inputs = binding::tensors(*feed, ports, shapes, args, valid.as_ref(), from..to, size)
                .map_err(|e| e.with_message(format!("model `{name}`: {e}")))?;
            let found = plan.run(inputs).invalid(|| format!("model `{name}`"))?;
            for ((column, bound), width) in columns.iter_mut().zip(bounds).zip(&mut widths) {
                let tensor = &found[bound.output];
                if tensor.shape.first() != Some(&size) {
                    return Err(Error::new(
                        ErrorCode::Invalid,
                        format!(
                            "model `{name}`: output `{}` has shape {:?} for {size} rows",
                            names[bound.output], tensor.shape
                        ),
                    ));
                }
                let taken = column.extend(tensor, *bound, to - from);
                *width = taken.ok_or("a model output has changed its type").internal(|| format!("model `{name}`"))?;
            }
            from = to;
        }
        let arrays = columns.into_iter().zip(&self.outputs).zip(widths);
        Ok(arrays
            .map(|((column, ty), width)| column.finish(matches!(ty, DataType::Array(_)), width, valid.clone()))
            .collect())
    }
}
