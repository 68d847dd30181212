//! Runs ONNX graphs with the tract inference library: networks, linear models, and graphs that mix them with the
//! operators of `rows`, which
//! replace tract's own implementations.

use super::onnx;
use super::rows::{self, RowOp, RowOpOutputShape};
use super::tensor::{Tensor as Plain, TensorElementType, TensorValues};
use prost::Message;
use std::sync::Arc;
use tract_onnx::model::ParsingContext;
use tract_onnx::pb::{ModelProto, NodeProto};
use tract_onnx::prelude::*;
use tract_onnx::tract_hir::internal::*;

/// An ONNX model parsed by the tract inference library, ready to be compiled for a batch size.
pub struct TractEngine {
    proto: ModelProto,
    onnx: tract_onnx::Onnx,
}

/// A model that the tract inference library has compiled for specific input shapes.
pub struct TractPlan {
    model: Arc<TypedRunnableModel>,
    pub takes_any_rows: bool,
}

impl TractEngine {
    /// Creates the engine. `graph` is the decoded form of `bytes`, used for error messages.
    pub fn new(bytes: &[u8], graph: &onnx::OnnxGraph) -> std::result::Result<TractEngine, String> {
        let mut onnx = tract_onnx::onnx().with_ignore_value_info(true);
        for name in rows::NAMES {
            onnx.op_register.insert(name, row_op);
        }
        known(graph, &onnx)?;
        let proto = ModelProto::decode(bytes).map_err(|e| format!("is not an ONNX model: {e}"))?;
        Ok(TractEngine { proto, onnx })
    }

    /// Compiles a plan for `rows` rows, or for any number if None. `kinds` and `shapes` describe the inputs, without
    /// the row axis.
    pub fn plan(
        &self,
        kinds: &[TensorElementType],
        rows: Option<usize>,
        shapes: &[Vec<usize>],
    ) -> std::result::Result<TractPlan, String> {
        let build = || -> TractResult<TractPlan> {
            let mut model = self.onnx.parse(&self.proto, None)?.model;
            let first = rows.map_or_else(|| model.symbols.sym("rows").to_dim(), |rows| rows.to_dim());
            for (i, (shape, kind)) in shapes.iter().zip(kinds).enumerate() {
                let shape: TVec<TDim> =
                    [first.clone()].into_iter().chain(shape.iter().map(|dim| dim.to_dim())).collect();
                model.set_input_fact(i, InferenceFact::dt_shape(datum_type(*kind)?, shape))?;
            }
            if rows.is_none() {
                // Clear the declared output shapes, so that tract infers them: the file names the row count with a
                // different symbol than the inputs set here.
                (0..model.outputs.len()).try_for_each(|i| model.set_output_fact(i, InferenceFact::default()))?;
            }
            Ok(TractPlan { model: model.into_optimized()?.into_runnable()?, takes_any_rows: rows.is_none() })
        };
        // A malformed graph may trip an assertion inside tract; report that as an invalid file.
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(build))
            .map_err(|_| "the model's graph is inconsistent".to_string())?
            .map_err(|e| {
                let causes: Vec<String> = e.chain().map(|cause| cause.to_string()).collect();
                // The outer contexts name the node; the innermost cause describes the error.
                match &causes[..] {
                    [outer, .., inner] => format!("{outer}: {inner}"),
                    causes => causes.join(": "),
                }
            })
    }
}

impl TractPlan {
    pub fn run(&self, inputs: Vec<Plain>) -> std::result::Result<Vec<Plain>, String> {
        let run = || -> TractResult<Vec<Plain>> {
            let inputs = inputs.into_iter().map(|input| Ok(to_tract(input)?.into_tvalue()));
            let found = self.model.run(inputs.collect::<TractResult<TVec<TValue>>>()?)?;
            found.iter().map(|tensor| from_tract(tensor)).collect()
        };
        let ran = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
        ran.map_err(|_| "the model's graph failed on these input values".to_string())?
            .map_err(|e| e.root_cause().to_string())
    }
}

/// Returns an error for the first operator that tract does not support.
fn known(graph: &onnx::OnnxGraph, onnx: &tract_onnx::Onnx) -> std::result::Result<(), String> {
    for node in &graph.node {
        let op = node.op_type.as_str();
        if !onnx.op_register.0.contains_key(op) {
            return Err(format!("node {}: operator {op} is not supported", node.shown()));
        }
        for attribute in &node.attribute {
            attribute.g.iter().chain(&attribute.graphs).try_for_each(|inner| known(inner, onnx))?;
        }
    }
    Ok(())
}

fn datum_type(kind: TensorElementType) -> TractResult<DatumType> {
    Ok(match kind {
        TensorElementType::Float32 => f32::datum_type(),
        TensorElementType::Float64 => f64::datum_type(),
        TensorElementType::Int32 => i32::datum_type(),
        TensorElementType::Int64 => i64::datum_type(),
        TensorElementType::Boolean => bool::datum_type(),
        TensorElementType::Text => String::datum_type(),
        TensorElementType::Other(_) => bail!("elements of {kind} are not supported"),
    })
}

fn to_tract(plain: Plain) -> TractResult<Tensor> {
    let tensor = match plain.values {
        TensorValues::Float32(values) => tensor1(&values),
        TensorValues::Float64(values) => tensor1(&values),
        TensorValues::Int32(values) => tensor1(&values),
        TensorValues::Int64(values) => tensor1(&values),
        TensorValues::Boolean(values) => tensor1(&values),
        TensorValues::Text(values) => tensor1(&values),
    };
    tensor.into_shape(&plain.shape)
}

fn from_tract(tensor: &Tensor) -> TractResult<Plain> {
    fn values<T: Datum>(tensor: &Tensor) -> TractResult<Vec<T>> {
        Ok(tensor.try_as_plain_ram()?.as_slice::<T>()?.to_vec())
    }
    let ty = tensor.datum_type();
    let found = if ty == f32::datum_type() {
        TensorValues::Float32(values(tensor)?)
    } else if ty == f64::datum_type() {
        TensorValues::Float64(values(tensor)?)
    } else if ty == i32::datum_type() {
        TensorValues::Int32(values(tensor)?)
    } else if ty == i64::datum_type() {
        TensorValues::Int64(values(tensor)?)
    } else if ty == bool::datum_type() {
        TensorValues::Boolean(values(tensor)?)
    } else if ty == String::datum_type() {
        TensorValues::Text(values(tensor)?)
    } else if ty.is_float() {
        TensorValues::Float32(values(&*tensor.cast_to::<f32>()?)?)
    } else {
        TensorValues::Int64(values(&*tensor.cast_to::<i64>()?)?)
    };
    Ok(Plain::new(tensor.shape().to_vec(), found))
}

/// Wraps one of EdgeFlow's own row-wise ONNX operators (module `rows`) as a tract operator.
fn row_op(_: &ParsingContext, node: &NodeProto) -> TractResult<(Box<dyn InferenceOp>, Vec<String>)> {
    let node = onnx::OnnxNode::decode(&node.encode_to_vec()[..])?;
    let op = rows::operator(&node).context("registered by its name")?.map_err(|e| format_err!("{e}"))?;
    Ok((expand(TractRowOp(op)), vec![]))
}

#[derive(Debug, Clone)]
struct TractRowOp(Arc<dyn RowOp>);

impl TractRowOp {
    fn outputs(&self) -> TractResult<Vec<(Option<DatumType>, RowOpOutputShape)>> {
        let outputs = self.0.outputs().into_iter();
        outputs.map(|(kind, columns)| Ok((kind.map(datum_type).transpose()?, columns))).collect()
    }
}

impl PartialEq for TractRowOp {
    fn eq(&self, other: &TractRowOp) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for TractRowOp {}

impl Expansion for TractRowOp {
    fn name(&self) -> StaticName {
        self.0.name().into()
    }

    fn nboutputs(&self) -> TractResult<usize> {
        Ok(self.0.outputs().len())
    }

    fn rules<'r, 'p: 'r, 's: 'r>(
        &'s self,
        s: &mut Solver<'r>,
        inputs: &'p [TensorProxy],
        outputs: &'p [TensorProxy],
    ) -> InferenceResult {
        check_input_arity(inputs, 1)?;
        for (i, (datum_type, columns)) in self.outputs()?.into_iter().enumerate() {
            match datum_type {
                Some(datum_type) => s.equals(&outputs[i].datum_type, datum_type)?,
                None => s.equals(&outputs[i].datum_type, &inputs[0].datum_type)?,
            }
            match columns {
                RowOpOutputShape::AsInput => s.equals(&outputs[i].shape, &inputs[0].shape)?,
                RowOpOutputShape::None => {
                    s.equals(&outputs[i].rank, 1)?;
                    s.equals(&outputs[i].shape[0], &inputs[0].shape[0])?;
                }
                RowOpOutputShape::Fixed(columns) => {
                    s.equals(&outputs[i].rank, 2)?;
                    s.equals(&outputs[i].shape[0], &inputs[0].shape[0])?;
                    s.equals(&outputs[i].shape[1], columns.to_dim())?;
                }
            }
        }
        Ok(())
    }

    fn wire(&self, prefix: &str, model: &mut TypedModel, inputs: &[OutletId]) -> TractResult<TVec<OutletId>> {
        model.wire_node(prefix, self.clone(), inputs)
    }
}

impl Op for TractRowOp {
    fn name(&self) -> StaticName {
        self.0.name().into()
    }

    op_as_typed_op!();
}

impl EvalOp for TractRowOp {
    op_out_of_plan!();

    fn eval(&self, _ctx: &EvalContext, inputs: TVec<TValue>) -> TractResult<TVec<TValue>> {
        let input = args_1!(inputs);
        let found = self.0.eval(&from_tract(&input)?).map_err(|e| format_err!("{}: {e}", self.0.name()))?;
        found.into_iter().map(|tensor| Ok(to_tract(tensor)?.into_tvalue())).collect()
    }
}

impl TypedOp for TractRowOp {
    fn output_facts(&self, inputs: &[&TypedFact]) -> TractResult<TVec<TypedFact>> {
        let rows = inputs[0].shape[0].clone();
        let fact = |(datum_type, columns): (Option<DatumType>, RowOpOutputShape)| {
            let datum_type = datum_type.unwrap_or(inputs[0].datum_type);
            match columns {
                RowOpOutputShape::None => datum_type.fact([rows.clone()]),
                RowOpOutputShape::Fixed(columns) => datum_type.fact([rows.clone(), columns.to_dim()]),
                RowOpOutputShape::AsInput => datum_type.fact(inputs[0].shape.iter()),
            }
        };
        Ok(self.outputs()?.into_iter().map(fact).collect())
    }

    as_op!();
}
