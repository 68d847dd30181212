//! Wraps EdgeFlow's own row-wise operators, such as trees and encoders, as operators of tract.

use super::convert::{datum_type, from_tract, to_tract};
use crate::model::budget::RunBudget;
use crate::model::onnx::OnnxNode;
use crate::model::operators::{self, Operands, Operator};
use crate::model::tensor::{Tensor as Plain, value_count};
use prost::Message;
use std::fmt;
use std::sync::Arc;
use tract_onnx::model::ParsingContext;
use tract_onnx::pb::NodeProto;
use tract_onnx::prelude::*;
use tract_onnx::tract_hir::internal::*;

/// An error of a wrapped operator. Unlike tract's errors, its message is meant for users.
#[derive(Debug)]
pub struct RowWiseError(pub String);

impl fmt::Display for RowWiseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for RowWiseError {}

pub fn build(_: &ParsingContext, node: &NodeProto) -> TractResult<(Box<dyn InferenceOp>, Vec<String>)> {
    let mut node = OnnxNode::decode(&node.encode_to_vec()[..])?;
    let operator = operators::parse(&node).map_err(|error| RowWiseError(format!("{} {error}", node.shown())))?;
    node.attribute = Vec::new();
    Ok((expand(RowWiseOp(Arc::new((node, operator)))), vec![]))
}

#[derive(Clone)]
struct RowWiseOp(Arc<(OnnxNode, Operator)>);

impl RowWiseOp {
    /// Returns the outputs that the node names.
    fn apply(&self, input: &Tensor, is_test: bool) -> TractResult<Vec<Plain>> {
        let (node, operator) = &*self.0;
        let input = from_tract(input)?;
        let budget = &RunBudget::new(input.shape.first().copied().unwrap_or(1), 0);
        let found = operator(&Operands { node, tensors: &[Some(&input)], opset: i64::MAX, is_test, budget });
        let found = found.map_err(|error| RowWiseError(format!("{} {error}", node.shown())))?;
        Ok(found.into_iter().zip(&node.output).filter(|(_, name)| !name.is_empty()).map(|(output, _)| output).collect())
    }

    /// Finds the types and shapes of the outputs by running the operator on one row.
    fn facts(&self, input_type: DatumType, shape: &[TDim]) -> TractResult<TVec<TypedFact>> {
        let mut row = vec![1; shape.len()];
        for (length, dim) in row.iter_mut().zip(shape).skip(1) {
            *length = dim.to_usize()?;
        }

        let count = value_count(&row).map_err(RowWiseError)?;
        let sample = if input_type == String::datum_type() {
            tensor1(&vec![String::new(); count]).into_shape(&row)?
        } else {
            tensor1(&vec![0f32; count]).into_shape(&row)?
        };

        // The type `TDim`, which tract uses for 64-bit integers that it computes from shapes, has no zero.
        let sample =
            sample.cast_to_dt(if input_type == TDim::datum_type() { i64::datum_type() } else { input_type })?;
        let fact = |output: Plain| {
            let mut dims: TVec<TDim> = output.shape.iter().map(|dim| dim.to_dim()).collect();
            dims.iter_mut().zip(shape).take(1).for_each(|(rows, input_rows)| rows.clone_from(input_rows));
            Ok(datum_type(output.kind())?.fact(dims))
        };
        self.apply(&sample, true)?.into_iter().map(fact).collect()
    }
}

impl fmt::Debug for RowWiseOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.0.op_type)
    }
}

impl PartialEq for RowWiseOp {
    fn eq(&self, other: &RowWiseOp) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for RowWiseOp {}

impl Expansion for RowWiseOp {
    fn name(&self) -> StaticName {
        Op::name(self)
    }

    fn nboutputs(&self) -> TractResult<usize> {
        Ok(self.0.0.output.iter().filter(|name| !name.is_empty()).count())
    }

    fn rules<'r, 'p: 'r, 's: 'r>(
        &'s self,
        s: &mut Solver<'r>,
        inputs: &'p [TensorProxy],
        outputs: &'p [TensorProxy],
    ) -> InferenceResult {
        check_input_arity(inputs, 1)?;
        s.given_2(&inputs[0].datum_type, &inputs[0].shape, move |s, input_type, shape| {
            for (output, fact) in outputs.iter().zip(self.facts(input_type, &shape)?) {
                s.equals(&output.datum_type, fact.datum_type)?;
                s.equals(&output.shape, fact.shape.to_tvec())?;
            }
            Ok(())
        })
    }

    fn wire(&self, prefix: &str, model: &mut TypedModel, inputs: &[OutletId]) -> TractResult<TVec<OutletId>> {
        model.wire_node(prefix, self.clone(), inputs)
    }
}

impl Op for RowWiseOp {
    fn name(&self) -> StaticName {
        self.0.0.op_type.clone().into()
    }

    op_as_typed_op!();
}

impl EvalOp for RowWiseOp {
    op_out_of_plan!();

    fn eval(&self, _ctx: &EvalContext, inputs: TVec<TValue>) -> TractResult<TVec<TValue>> {
        let input = args_1!(inputs);
        self.apply(&input, false)?.into_iter().map(|tensor| Ok(to_tract(tensor)?.into_tvalue())).collect()
    }
}

impl TypedOp for RowWiseOp {
    fn output_facts(&self, inputs: &[&TypedFact]) -> TractResult<TVec<TypedFact>> {
        self.facts(inputs[0].datum_type, &inputs[0].shape)
    }

    as_op!();
}
