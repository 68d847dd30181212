//! Runs ONNX graphs with the tract inference library: large networks, and graphs with operators that the interpreter lacks.
//!
//! EdgeFlow's own operators replace some of tract's (`row_wise`, `quantize`), and `nan` corrects those that lose a NaN. tract's
//! error messages describe its internals, so they are only logged; users get the node and a remedy.

mod convert;
mod memory;
mod nan;
mod nan_origin;
mod outline;
mod quantize;
mod row_wise;

use super::graph_input;
use super::runtime::{InferencePlan as SharedPlan, InferenceRuntime, InferenceSession};
use super::support::OTHER_RUNTIME;
use super::tensor::{FLOAT16, Tensor as Plain, TensorElementType};
use super::{onnx, operators};
use convert::{datum_type, from_tract, to_input};
use memory::ShapeFault;
pub use outline::check_outline;
use prost::Message;
use row_wise::RowWiseError;
use std::sync::Arc;
use tract_onnx::pb::ModelProto;
use tract_onnx::prelude::*;
use tract_onnx::tract_core::floats::FloatPrecisionTranslator;
use tract_onnx::tract_core::model::translator::Translate;
use tract_onnx::tract_hir::internal::*;

const REMEDY: &str =
    "export the model with 32-bit floats, with fixed lengths for all axes but the first, or without this operator";

const MISFIT: &str = "cannot run with its attributes and inputs";

/// A larger file gets no [`TractPlan::fused`], which would hold a second copy of its weights. Its layers are wide, so that
/// the corrections for NaN cost little in comparison.
const FUSED_FILE_BYTES_MAX: usize = 32 << 20;

/// An ONNX model parsed by the tract inference library, ready to be compiled for a batch size.
pub struct TractEngine {
    proto: ModelProto,
    onnx: tract_onnx::Onnx,
    nodes: NodeNames,
    file_bytes: usize,
    /// The element type of each input.
    declared: Vec<TensorElementType>,
}

/// A model that the tract inference library has compiled for specific input shapes.
#[derive(Clone)]
pub struct TractPlan {
    model: Arc<TypedRunnableModel>,
    /// The faster plan for batches of ordinary numbers, without the corrections for NaN that only other batches need.
    fused: Option<Arc<TypedRunnableModel>>,
    nodes: NodeNames,
}

/// The name of each of the graph's nodes, and its description for error messages.
#[derive(Clone)]
struct NodeNames(Arc<[(String, String)]>);

impl TractEngine {
    /// Creates the engine. `graph` is the decoded form of `bytes`.
    pub fn new(bytes: &[u8], graph: &onnx::OnnxGraph) -> std::result::Result<TractEngine, String> {
        let mut onnx = tract_onnx::onnx().with_ignore_value_info(true).with_ignore_output_shapes(true);
        onnx.op_register.insert(quantize::OPERATOR, quantize::build);
        register(graph, &mut onnx)?;
        let mut proto = ModelProto::decode(bytes).map_err(|_| "is not an ONNX model: it is damaged")?;
        nan::keep(&mut proto, &mut onnx)?;
        let nodes = NodeNames(graph.node.iter().map(|node| (node.label().to_string(), node.shown())).collect());
        let declared = graph_input::inputs(graph)?.iter().map(|input| input.declared).collect();
        Ok(TractEngine { proto, onnx, nodes, file_bytes: bytes.len(), declared })
    }

    /// Compiles a plan for inputs like `sample`, or with any number of rows, and returns it with its outputs for `sample`.
    fn plan(&self, sample: &[Plain], takes_any_rows: bool) -> std::result::Result<(TractPlan, Vec<Plain>), String> {
        let misfit = |error| self.nodes.explain(&error, MISFIT, REMEDY);
        let mut model = self
            .parse(self.declared.iter().zip(sample).map(|(kind, input)| (*kind, &input.shape[..])))
            .map_err(misfit)?;
        // tract's own analysis reports any other fault.
        if let Ok(Err(fault @ ShapeFault::TooLarge(..))) = caught(|| Ok(memory::check(model.clone(), 0))) {
            return Err(self.nodes.explain_fault(fault));
        }
        let typed = caught(|| {
            for at in (0..sample.len()).filter(|_| takes_any_rows) {
                let rows = model.symbols.sym("rows").to_dim();
                model.input_fact_mut(at)?.shape.set_dim(0, rows);
            }
            model.into_typed()
        });
        let mut typed = typed.map_err(misfit)?;
        if self.declared.contains(&TensorElementType::Other(FLOAT16)) {
            // Most processors emulate 16-bit floats, and sums of them lose precision.
            let translator = FloatPrecisionTranslator::new(DatumType::F16, DatumType::F32);
            typed = caught(|| translator.translate_model(&typed)).unwrap_or(typed);
        }

        let tested = |model: &TypedModel, optimize: fn(TypedModel) -> TractResult<TypedModel>| {
            caught(|| {
                let plan = optimize(model.clone())?.into_runnable()?;
                let outputs = eval(&plan, sample.to_vec())?;
                Ok((plan, outputs))
            })
        };
        // tract's optimizer fails on some valid graphs, which still run with fewer optimizations.
        let (model, outputs) = tested(&typed, TypedModel::into_optimized)
            .or_else(|_| tested(&typed, TypedModel::into_decluttered))
            .or_else(|_| tested(&typed, Ok))
            .map_err(|error| self.nodes.explain(&error, "fails in a test run on a row of zeros", REMEDY))?;
        let fuse = || {
            let plain = caught(|| nan::for_ordinary_inputs(&typed)).ok()??;
            Some(tested(&plain, TypedModel::into_optimized).ok()?.0)
        };
        let fused = (self.file_bytes <= FUSED_FILE_BYTES_MAX).then(fuse).flatten();
        Ok((TractPlan { model, fused, nodes: self.nodes.clone() }, outputs))
    }

    /// Builds tract's graph for inputs of these types and shapes.
    fn parse<'a>(&self, inputs: impl Iterator<Item = (TensorElementType, &'a [usize])>) -> TractResult<InferenceModel> {
        caught(|| {
            let mut model = self.onnx.parse(&self.proto, None)?.model;
            for (at, (kind, shape)) in inputs.enumerate() {
                let shape: TVec<TDim> = shape.iter().map(|dim| dim.to_dim()).collect();
                model.set_input_fact(at, InferenceFact::dt_shape(datum_type(kind)?, shape))?;
            }
            // Clear the declared outputs, so that tract infers them: exporters declare wrong types and row counts.
            (0..model.outputs.len()).try_for_each(|at| model.set_output_fact(at, InferenceFact::default()))?;
            Ok(model)
        })
    }
}

impl TractPlan {
    /// The numbers of nodes in the plan for all batches, and in the fused one.
    #[cfg(test)]
    pub fn node_counts(&self) -> (usize, Option<usize>) {
        let count = |plan: &Arc<TypedRunnableModel>| plan.order_without_consts().len();
        (count(&self.model), self.fused.as_ref().map(count))
    }
}

impl InferenceRuntime for TractEngine {
    fn compile(&self, sample: &[Plain], takes_any_rows: bool) -> std::result::Result<(SharedPlan, Vec<Plain>), String> {
        let (plan, outputs) = self.plan(sample, takes_any_rows)?;
        Ok((Arc::new(plan), outputs))
    }
}

impl InferenceSession for TractPlan {
    fn description(&self) -> String {
        "tract on cpu".into()
    }

    fn run(&self, inputs: Vec<Plain>, _: bool) -> std::result::Result<Vec<Plain>, String> {
        let remedy = "check that the inputs, such as indexes, are in the range that the model was trained on";
        let plan = self.fused.as_ref().filter(|_| nan_origin::are_ordinary(&inputs)).unwrap_or(&self.model);
        caught(|| eval(plan, inputs)).map_err(|error| self.nodes.explain(&error, "fails on these values", remedy))
    }
}

fn eval(plan: &Arc<TypedRunnableModel>, inputs: Vec<Plain>) -> TractResult<Vec<Plain>> {
    let inputs = inputs
        .into_iter()
        .enumerate()
        .map(|(at, input)| Ok(to_input(input, plan.model().input_fact(at)?.datum_type)?.into_tvalue()));
    let found = plan.run(inputs.collect::<TractResult<TVec<TValue>>>()?)?;
    found.iter().map(|tensor| from_tract(tensor)).collect()
}

impl NodeNames {
    fn explain_fault(&self, fault: ShapeFault) -> String {
        match fault {
            ShapeFault::TooLarge(error, bytes) => self.explain(
                &error,
                &format!("makes the graph's tensors take more than {} MB of memory", bytes >> 20),
                "use a smaller model",
            ),
            ShapeFault::Misfit(error) => self.explain(&error, MISFIT, REMEDY),
        }
    }

    /// Describes an error of tract as a `problem` of the node that it mentions.
    fn explain(&self, error: &TractError, problem: &str, remedy: &str) -> String {
        if let Some(RowWiseError(message)) = error.downcast_ref() {
            return message.clone();
        }

        let details = format!("{error:#}");
        tracing::debug!("tract: {details}");
        // tract quotes a node's name, and appends a suffix to it for the nodes that it derives from that node.
        let mention = |name: &str| ["\"", "."].iter().filter_map(|end| details.find(&format!("\"{name}{end}"))).min();
        let mentioned =
            self.0.iter().filter_map(|(name, shown)| Some((mention(name)?, usize::MAX - name.len(), shown)));
        match mentioned.min() {
            Some((.., node)) => format!("{node} {problem}; {remedy}"),
            None => format!("an operator of the graph {problem}; {remedy}"),
        }
    }
}

/// Runs `work`, and turns a panic into an error: a malformed graph may trip an assertion inside tract.
fn caught<T>(work: impl FnOnce() -> TractResult<T>) -> TractResult<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).unwrap_or_else(|_| Err(format_err!("panicked")))
}

/// Registers the graph's row-wise operators with tract. Returns an error for the first operator that tract cannot run.
fn register(graph: &onnx::OnnxGraph, onnx: &mut tract_onnx::Onnx) -> std::result::Result<(), String> {
    for node in &graph.node {
        if node.is_standard() && operators::row_wise(&node.op_type).is_some() {
            onnx.op_register.0.insert(node.op_type.clone(), row_wise::build);
        } else if !onnx.op_register.0.contains_key(node.op_type.as_str()) {
            let remedy = "export the model without it, for example by computing that step in SQL";
            return Err(format!("{} is not supported; {remedy}{OTHER_RUNTIME}", node.shown()));
        }
        for attribute in &node.attribute {
            attribute.g.iter().chain(&attribute.graphs).try_for_each(|inner| register(inner, onnx))?;
        }
    }
    Ok(())
}
