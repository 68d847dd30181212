//! A model at plan time ([`inspect`]) and at run time ([`ModelRunner`]).

mod learner_rows;
mod open_axes;
mod pending;

use super::BATCH_ROWS_DEFAULT;
use super::batching::BatchPlan;
use super::binding::{self, ModelOutputBinding, OutputColumnBuilder};
use super::device_error::{build_device_error, is_device_error};
use super::graph::ModelGraph;
use super::graph_input::{ModelGraphInput, shown};
use super::import::ImportedModel;
use super::inputs::{ModelInputLayout, declared_shape};
use super::predictions::ModelPredictions;
use super::tensor::Tensor;
use super::{steps, time_major};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::{ArrayRef, new_null_array};
use arrow_buffer::NullBuffer;
use ef_columns::select::concat;
use ef_proto::model_steps::SHAPE;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::{DataType, Field, Schema};
use open_axes::OpenAxes;
pub use pending::PendingPredictions;
use std::collections::BTreeMap;
use std::path::Path;
#[cfg(feature = "vision")]
use {super::image::ImageModel, super::image_rows::ImageScorer, ef_proto::model_steps::DetectionLayout};

/// A model version whose file is larger than this is compiled only once, for any number of rows, instead of once per batch size.
const SMALL_FILE_BYTES: usize = 1 << 20;

/// Checks the file against the declared columns by building it and running one row of zeros.
pub fn inspect(
    path: &Path,
    inputs: &Schema,
    outputs: &Schema,
    options: &BTreeMap<String, String>,
) -> Result<ModelSpec> {
    let ImportedModel { onnx, digest, .. } = ImportedModel::read(path)?;
    // The machine that submits a job need not have the worker's GPU.
    let mut declared =
        steps::move_to_cpu(&ModelSpec { steps: options.clone(), ..without_outputs(inputs.clone()) }, &onnx);
    let is_step = |name: &str| !["provider", "path", "null-inputs"].contains(&name) && !name.starts_with("onnx.");
    declared.steps.retain(|name, _| is_step(name) || name == SHAPE.name);
    let in_file = || format!("model file `{}`", path.display());
    let named = |error: Error| error.with_message(format!("{}: {error}", in_file()));
    let is_image = declared.takes_image();
    if is_image {
        super::trial::check(Some(&ModelSpec { outputs: outputs.clone(), ..declared.clone() }), &onnx).map_err(named)?;
    }

    let graph = steps::graph(Some(&declared), &onnx).invalid(in_file)?;
    if !is_image && !graph.is_interpreted() {
        // Not all of tract's allocations can be predicted, so a child process loads the graph first.
        super::trial::check(Some(&declared), &onnx).map_err(named)?;
    }

    let batch_rows = match options.get("onnx.batch-rows") {
        None => BATCH_ROWS_DEFAULT,
        Some(text) => text.parse().ok().filter(|rows| (1..=65_536).contains(rows)).ok_or_else(|| {
            Error::invalid(format!("'onnx.batch-rows' is `{text}`; a number from 1 to 65536 would be accepted"))
        })?,
    };

    let names = options.get("onnx.outputs").map(String::as_str);
    let graph_outputs = graph.outputs.clone();
    let bounds = match is_image {
        #[cfg(feature = "vision")]
        true if options.contains_key("backbone") => super::PatchBackbone::new(&declared, onnx).map(|_| Vec::new()),
        #[cfg(feature = "vision")]
        true => image_scorer(&ModelSpec { outputs: outputs.clone(), ..declared }, &graph, &onnx, names)
            .map(|it| it.bounds.unwrap_or_default()),
        _ => {
            let bindings = names.into_iter().map(Into::into).collect();
            ModelRunner::of_file(&ModelSpec { outputs: outputs.clone(), bindings, ..declared }, graph, &onnx, false)
                .map(|it| it.bounds)
        }
    };

    let bounds = bounds.map_err(|what| named(Error::invalid(what)))?;
    Ok(ModelSpec {
        name: String::new(),
        provider: "onnx".into(),
        path: path.display().to_string(),
        digest,
        inputs: inputs.clone(),
        outputs: outputs.clone(),
        bindings: bounds.iter().map(|bound| bound.shown(&graph_outputs)).collect(),
        batch_rows,
        null_is_missing: false,
        steps: BTreeMap::new(),
    })
}

#[cfg(feature = "vision")]
fn image_scorer(
    model: &ModelSpec,
    graph: &ModelGraph,
    file: &[u8],
    names: Option<&str>,
) -> std::result::Result<ImageScorer, String> {
    ImageScorer::new(model, graph, file, &steps::of(Some(model), file)?.0, names)
}

/// A model that scores one row per call, and has no declared outputs.
fn without_outputs(inputs: Schema) -> ModelSpec {
    let (name, provider, path, digest, outputs, bindings, null_is_missing, steps) = Default::default();
    ModelSpec { name, provider, path, digest, inputs, outputs, bindings, batch_rows: 1, null_is_missing, steps }
}

/// Runs `load`, and reports a panic in it as an invalid model file.
fn caught<T>(load: impl FnOnce() -> std::result::Result<T, String>) -> Result<T> {
    let loaded = std::panic::catch_unwind(std::panic::AssertUnwindSafe(load));
    loaded.unwrap_or_else(|_| Err("the model's graph is inconsistent".into())).map_err(Error::invalid)
}

/// Describes a model file's inputs and outputs for users. If the input shapes are known, the model is run on a row of zeros.
pub fn signature(file: &[u8]) -> Result<String> {
    caught(|| {
        let graph = steps::graph(None, file).map_err(|what| format!("the file {what}"))?;
        #[cfg(feature = "vision")]
        if let (steps, true) = steps::of(None, file)? {
            // The preset of classifiers also serves networks whose outputs are features.
            let detects =
                steps.layout.is_some_and(|it| it != DetectionLayout::Classes || !steps.detect.labels.is_empty());
            let outputs = ImageModel::new(&graph, file, &steps, detects).map(|_| graph.outputs.join("`, `"))?;
            return Ok(if detects { "image → DETECTIONS".into() } else { format!("image → `{outputs}`") });
        }

        let shape =
            |port: &ModelGraphInput| port.shape.as_ref()?.get(1..)?.iter().copied().collect::<Option<Vec<usize>>>();
        let mut outputs: Vec<String> = graph.outputs.iter().map(|name| format!("`{name}`")).collect();
        if let Some(shapes) = graph.inputs.iter().map(shape).collect::<Option<Vec<_>>>() {
            let (_, found) = BatchPlan::single(&graph, &shapes)?;
            for (output, Tensor { shape, values }) in outputs.iter_mut().zip(found) {
                let dims: Vec<_> = shape.iter().enumerate().map(|(axis, dim)| (axis > 0).then_some(*dim)).collect();
                *output = format!("{output} {}", shown(values.kind(), Some(&dims)));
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
    /// The names of the graph's outputs.
    names: Vec<String>,
    layout: ModelInputLayout,
    bounds: Vec<ModelOutputBinding>,
    outputs: Vec<DataType>,
    /// The compiled inference plans by batch size, the smallest first.
    plans: Vec<BatchPlan>,
    /// Set if the arrays decide the shape of the input. `layout` and `plans` then serve only to check the model.
    open: Option<Box<OpenAxes>>,
    /// Set for a model whose input is an image, which has no `layout`, `bounds` or `plans`.
    #[cfg(feature = "vision")]
    images: Option<std::sync::Arc<ImageScorer>>,
}

impl ModelRunner {
    /// Loads and warms up the model. Fails if the file is not the one checked at plan time.
    pub fn load(model: &ModelSpec) -> Result<ModelRunner> {
        let file = ImportedModel::from_plan(model)?.onnx;
        let graph =
            steps::graph(Some(model), &file).invalid(|| format!("model `{}`: file `{}`", model.name, model.path))?;
        ModelRunner::of_file(model, graph, &file, false)
            .map_err(|what| Error::invalid(format!("model `{}`: {what}", model.name)))
    }

    /// Loads a model version from the registry and binds it to the declared columns.
    pub fn from_registry_version(model: &ModelSpec, file: &[u8]) -> Result<ModelRunner> {
        caught(|| {
            let graph = steps::graph(Some(model), file).map_err(|what| format!("the file {what}"))?;
            ModelRunner::of_file(model, graph, file, file.len() > SMALL_FILE_BYTES)
        })
    }

    fn of_file(
        model: &ModelSpec,
        graph: ModelGraph,
        _file: &[u8],
        is_large: bool,
    ) -> std::result::Result<ModelRunner, String> {
        #[cfg(feature = "vision")]
        if model.takes_image() {
            let names = Some(model.bindings.join(",")).filter(|names| !names.is_empty());
            let images = Some(image_scorer(model, &graph, _file, names.as_deref())?.into());
            let name = model.name.clone();
            let outputs = model.outputs.fields.iter().map(|field| field.ty.clone()).collect();
            let (names, layout, bounds, plans) = Default::default();
            return Ok(ModelRunner { name, names, layout, bounds, outputs, plans, open: None, images });
        }

        let graph = time_major::with_batch_first(graph, model);
        match OpenAxes::of(model, &graph) {
            Some(axes) => OpenAxes::runner(model, graph, axes),
            None => ModelRunner::new(model, &graph, is_large),
        }
    }

    /// Loads a file as a detector, outside any job. `steps` are added to those that the file stores.
    #[cfg(feature = "vision")]
    pub fn detector(file: &[u8], steps: BTreeMap<String, String>) -> Result<ImageModel> {
        let model =
            ModelSpec { steps, ..without_outputs(Schema::new(vec![Field::new("image", DataType::Bytes, true)])) };
        caught(|| {
            let graph = steps::graph(Some(&model), file).map_err(|what| format!("the file {what}"))?;
            ImageModel::new(&graph, file, &steps::of(Some(&model), file)?.0, true)
        })
    }

    /// The library and the device that run the model, for users.
    pub fn describe_runtime(&self) -> String {
        #[cfg(feature = "vision")]
        if let Some(images) = &self.images {
            return images.model.description();
        }
        self.plans[0].plan.description()
    }

    /// Loads an ONNX file that has `inputs` float inputs and no columns declared in SQL, for [`ModelRunner::run`] and
    /// [`ModelRunner::outputs_of`].
    pub fn from_learned_file(file: &[u8], inputs: usize) -> Result<ModelRunner> {
        ModelRunner::of_columns(file, &vec![String::new(); inputs])
    }

    /// Like [`ModelRunner::from_learned_file`], but feeds a graph's named inputs from the columns with those names.
    pub fn of_columns(file: &[u8], columns: &[String]) -> Result<ModelRunner> {
        let inputs = Schema::new(columns.iter().map(|name| Field::new(name, DataType::Float32, false)).collect());
        ModelRunner::from_registry_version(&without_outputs(inputs), file)
    }

    pub(super) fn new(
        model: &ModelSpec,
        graph: &ModelGraph,
        is_large: bool,
    ) -> std::result::Result<ModelRunner, String> {
        ModelRunner::of_shape(model, graph, is_large, declared_shape(model).as_deref())
    }

    fn of_shape(
        model: &ModelSpec,
        graph: &ModelGraph,
        is_large: bool,
        array_shape: Option<&[usize]>,
    ) -> std::result::Result<ModelRunner, String> {
        let layout = ModelInputLayout::new(&graph.inputs, &model.inputs, array_shape, model.null_is_missing)?;
        let shapes = layout.shapes();
        let names = Some(model.bindings.join(",")).filter(|names| !names.is_empty());
        let (single, found) = BatchPlan::single(graph, &shapes)?;
        let bounds = binding::bind(&model.outputs, graph, &found, names.as_deref())?;
        let used: Vec<usize> = bounds.iter().map(|bound| bound.output).collect();
        let rows_max = model.batch_rows.max(1) as usize;

        Ok(ModelRunner {
            name: model.name.clone(),
            names: graph.outputs.clone(),
            outputs: model.outputs.fields.iter().map(|field| field.ty.clone()).collect(),
            plans: single.with_batches(graph, &shapes, &used, rows_max, is_large),
            layout,
            bounds,
            open: None,
            #[cfg(feature = "vision")]
            images: None,
        })
    }

    /// The most rows that one inference call scores.
    pub fn batch_rows(&self) -> usize {
        self.plans[self.plans.len() - 1].rows_max
    }

    /// Runs a graph that has one input and accepts any number of rows, and returns all outputs.
    pub fn run(&self, input: Tensor) -> Result<Vec<Tensor>> {
        self.plans[0].plan.run(vec![input], false).map_err(Error::invalid)
    }

    /// Runs one row of numbers and returns each graph output with its name.
    pub fn outputs_of(&self, row: &[f64]) -> Result<Vec<(String, Vec<serde_json::Value>)>> {
        use super::tensor::TensorValues;
        let column = |value: &f64| std::sync::Arc::new(arrow_array::Float64Array::from(vec![*value])) as ArrayRef;
        let args = row.iter().map(column).collect::<Vec<ArrayRef>>();
        let rows = self.plans[0].padded(&[0]);
        let inputs = self.layout.tensors(&args, &ModelInputLayout::convert(&args)?, &rows);

        let values = |tensor: Tensor| match tensor.first_row(rows.len()).values {
            TensorValues::Float32(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Float64(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Int32(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Int64(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Boolean(values) => values.into_iter().map(Into::into).collect(),
            TensorValues::Text(values) => values.into_iter().map(Into::into).collect(),
        };

        let outputs = self.plans[0].run(inputs, rows.len(), false).map_err(Error::invalid)?;
        Ok(self.names.iter().cloned().zip(outputs.into_iter().map(values)).collect())
    }

    /// Runs inference on `rows` rows of the declared inputs and returns the declared output columns.
    pub fn predict(&self, args: &[ArrayRef], rows: usize) -> Result<Vec<ArrayRef>> {
        let ModelPredictions { columns, error, .. } = self.predict_or_null(args, rows)?;
        error.map_or(Ok(columns), Err)
    }

    /// Like [`ModelRunner::predict`], but a row on which the model fails gets NULL outputs. A failing batch is bisected.
    /// A failure of the device is an error.
    pub fn predict_or_null(&self, args: &[ArrayRef], rows: usize) -> Result<ModelPredictions> {
        #[cfg(feature = "vision")]
        if let Some(images) = &self.images {
            return images.score(&args[0]);
        }

        if let Some(open) = &self.open {
            return open.predict(self, args);
        }

        let mut valid = self.layout.scorable(args);
        let skipped = valid.as_ref().map_or(0, NullBuffer::null_count);
        let error = self.layout.remove_misfits(args, &mut valid).map(|error| self.named(error));
        let failed = valid.as_ref().map_or(0, NullBuffer::null_count) - skipped;

        match self.predict_valid(args, rows, valid) {
            Ok(columns) => return Ok(ModelPredictions { columns, skipped, failed, error }),
            Err(error) if is_device_error(&error) => return Err(self.named(error)),
            Err(error) if rows == 1 => {
                return Ok(ModelPredictions {
                    columns: self.nulls(1),
                    skipped,
                    failed: 1,
                    error: Some(self.named(error)),
                });
            }
            Err(_) => {}
        }

        let half =
            |from, rows| self.predict_or_null(&Vec::from_iter(args.iter().map(|arg| arg.slice(from, rows))), rows);
        let first = half(0, rows / 2)?;
        let second = half(rows / 2, rows - rows / 2)?;
        let columns = first.columns.iter().zip(&second.columns).map(|(first, second)| concat(&[first, second]));
        let columns = columns.collect::<std::result::Result<_, _>>().internal(|| "a model's outputs".into())?;
        Ok(ModelPredictions {
            columns,
            skipped,
            failed: first.failed + second.failed,
            error: first.error.or(second.error),
        })
    }

    fn named(&self, error: Error) -> Error {
        error.with_message(format!("model `{}`: {error}", self.name))
    }

    fn nulls(&self, rows: usize) -> Vec<ArrayRef> {
        self.outputs.iter().map(|ty| new_null_array(&ty.to_arrow(), rows)).collect()
    }

    /// Scores the `valid` rows. The graph never sees the others.
    fn predict_valid(&self, args: &[ArrayRef], rows: usize, valid: Option<NullBuffer>) -> Result<Vec<ArrayRef>> {
        let valid = valid.filter(|valid| valid.null_count() > 0);
        let scored: Vec<usize> = valid.as_ref().map_or_else(|| (0..rows).collect(), |it| it.valid_indices().collect());
        if scored.is_empty() {
            return Ok(self.nulls(rows));
        }

        let converted = ModelInputLayout::convert(args)?;
        let mut columns = self.outputs.iter().map(OutputColumnBuilder::new).collect::<Result<Vec<_>>>()?;
        let mut widths = vec![None; columns.len()];
        for rows in scored.chunks(self.batch_rows()) {
            let plan = self.plans.iter().find(|plan| plan.rows_max >= rows.len()).expect("the last plan takes a chunk");
            let padded = plan.padded(rows);
            let inputs = || self.layout.tensors(args, &converted, &padded);
            let size = padded.len();
            let found =
                plan.run(inputs(), size, false).map_err(|cause| match plan.plan.is_device_at_fault(&inputs) {
                    true => build_device_error(&cause),
                    false => Error::invalid(cause),
                })?;

            for ((column, bound), width) in columns.iter_mut().zip(&self.bounds).zip(&mut widths) {
                let name = &self.names[bound.output];
                let tensor = &found[bound.output];
                let misfit = || {
                    Error::invalid(format!(
                        "model output `{name}` has shape {:?}, which does not match the {size} input rows",
                        tensor.shape
                    ))
                };
                let taken = (tensor.shape.first() == Some(&size)).then(|| column.extend(tensor, *bound, rows.len()));
                *width =
                    Some(taken.flatten().filter(|taken| width.is_none_or(|width| width == *taken)).ok_or_else(misfit)?);
            }
        }

        let finish = |((mut column, ty), width): ((OutputColumnBuilder, &DataType), Option<usize>)| {
            let (is_array, Some(width @ 1..)) = (matches!(ty, DataType::Array(_)), width) else {
                return Err(Error::invalid("a model output has no values"));
            };
            if width > 1 && !is_array {
                return Err(Error::invalid(format!("a model output has {width} values per row, but is declared {ty}")));
            }
            if let Some(valid) = &valid {
                column.spread(valid, width);
            }
            Ok(column.finish(is_array, width, valid.clone()))
        };
        columns.into_iter().zip(&self.outputs).zip(widths).map(finish).collect()
    }
}
