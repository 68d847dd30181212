//! The interface between an engine and an operator.

use super::axes::position;
use crate::model::budget::RunBudget;
use crate::model::onnx::OnnxNode;
use crate::model::tensor::{Tensor, check_rank};

/// An operator's result, or the end of a sentence that starts with the operator's name.
pub type OperatorResult<T> = Result<T, String>;

/// A parsed node of an ONNX graph, which computes the node's outputs.
pub type Operator = Box<dyn Fn(&Operands) -> OperatorResult<Vec<Tensor>> + Send + Sync>;

/// The arguments of one call of an [`Operator`].
#[derive(Clone, Copy)]
pub struct Operands<'a> {
    /// The node. An engine need not keep its attributes: an operator that needs them has its own copy.
    pub node: &'a OnnxNode,
    /// The node's inputs. None for an optional input that is omitted.
    pub tensors: &'a [Option<&'a Tensor>],
    /// The model's version of the standard operator set.
    pub opset: i64,
    /// The rows are made up, to test the model. An unknown category in them is no error.
    pub is_test: bool,
    /// The engine accounts for reading the inputs and writing the outputs; an operator only for work beyond that.
    pub budget: &'a RunBudget,
}

impl<'a> Operands<'a> {
    pub fn optional(&self, at: usize) -> Option<&'a Tensor> {
        self.tensors.get(at).copied().flatten()
    }

    pub fn get(&self, at: usize) -> OperatorResult<&'a Tensor> {
        self.optional(at).ok_or_else(|| format!("lacks its input number {}", at + 1))
    }

    pub fn all(&self) -> Vec<&'a Tensor> {
        self.tensors.iter().copied().flatten().collect()
    }

    /// The attribute `axis`, or else `default`, as an axis of the first input.
    pub fn axis(&self, default: i64) -> OperatorResult<usize> {
        position(self.node.int("axis").unwrap_or(default), self.get(0)?.shape.len())
    }

    /// A list of integers that is the input `at` in newer operator sets, and the attribute `name` in older ones.
    pub fn integers(&self, at: usize, name: &str) -> OperatorResult<Vec<i64>> {
        Ok(match self.optional(at) {
            Some(tensor) => tensor.integers()?.into_owned(),
            None => self.node.ints(name).to_vec(),
        })
    }

    /// The `axes` of a tensor with `rank` axes, read as by [`Operands::integers`].
    pub fn axes(&self, at: usize, rank: usize) -> OperatorResult<Vec<usize>> {
        let axes = self.integers(at, "axes")?;
        check_rank(axes.len())?;
        axes.into_iter().map(|axis| position(axis, rank)).collect()
    }
}
