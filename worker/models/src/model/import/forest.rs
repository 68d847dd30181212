//! Turns the trees of XGBoost and LightGBM into ONNX's flat form, whose only test is `value <= threshold`.
//!
//! Every kind of split cuts the number line into intervals that alternate between two children: a threshold makes two
//! intervals, "zero is missing" up to four, and a set of categories two for each run of codes. A split becomes a chain with one
//! test for each cut. Only the `yes` edges of a chain share children, which is the sharing that onnxruntime accepts.

use crate::model::write::{EnsembleNode, LeafWeight};
use std::collections::VecDeque;

/// The most nodes, and the most leaf weights, in a model. More would hardly fit into the size limit of a model file.
const NODES_MAX: usize = 3_000_000;

/// The most cuts in one split.
const CUTS_MAX: usize = 1 << 16;

/// Category codes are below this number, up to which 32-bit floats hold every integer.
pub const CODE_LIMIT: usize = 1 << 24;

/// A node of a tree as the training tool saved it.
pub enum SavedNode {
    /// Adds `weights` to consecutive outputs, beginning with `first_output`.
    Leaf { first_output: usize, weights: Vec<f64> },
    /// `cuts` ascend. A value up to the first cut goes to `children[0]`, a greater one up to the second cut to `children[1]`,
    /// and so on in turn. NaN goes to `children[missing]`.
    Split { feature: usize, cuts: Vec<f64>, children: [usize; 2], missing: usize },
}

/// The trees of an imported model.
pub struct Forest {
    features: usize,
    outputs: usize,
    trees: u32,
    pub nodes: Vec<EnsembleNode>,
    pub weights: Vec<LeafWeight>,
}

impl Forest {
    pub fn new(features: usize, outputs: usize) -> Forest {
        Forest { features, outputs, trees: 0, nodes: Vec::new(), weights: Vec::new() }
    }

    /// Adds a tree of `count` saved nodes whose root is node 0. `saved` is called once for each node that the root leads to.
    pub fn add_tree(
        &mut self,
        count: usize,
        mut saved: impl FnMut(usize) -> Result<SavedNode, String>,
    ) -> Result<(), String> {
        let first = self.nodes.len();
        // The id in the flat form of each saved node that was reached.
        let mut ids = vec![None; count];
        let mut open = VecDeque::from([0]);

        // The last test of each chain. Its `no`, like every `yes`, holds a saved node's number until all nodes have ids.
        let mut chain_ends = Vec::new();
        while let Some(at) = open.pop_front() {
            let id = (self.nodes.len() - first) as u32;
            if ids.get_mut(at).ok_or_else(|| format!("node {at} does not exist"))?.replace(id).is_some() {
                return Err(format!("node {at} is reached twice from the tree's root"));
            }

            match saved(at).map_err(|why| format!("node {at}: {why}"))? {
                SavedNode::Leaf { first_output, weights } => self.add_leaf(id, first_output, &weights)?,
                SavedNode::Split { feature, mut cuts, children, missing } => {
                    if feature >= self.features {
                        return Err(format!(
                            "node {at} tests feature {feature}, but the model has only {} features",
                            self.features
                        ));
                    }

                    if cuts.iter().any(|cut| cut.is_nan()) {
                        return Err(format!("the threshold of node {at} is NaN"));
                    }
                    if cuts.is_empty() {
                        cuts.push(f64::INFINITY);
                    }

                    for (step, threshold) in cuts.iter().copied().enumerate() {
                        let id = id + step as u32;
                        let side = step % 2;
                        self.nodes.push(EnsembleNode {
                            tree: self.trees,
                            id,
                            is_branch: true,
                            feature: feature as u32,
                            threshold,
                            yes: children[side] as u32,
                            no: if step + 1 < cuts.len() { id + 1 } else { children[1 - side] as u32 },
                            missing_is_yes: side == missing,
                        });
                    }

                    chain_ends.push(self.nodes.len() - 1);
                    open.extend(children);
                }
            }

            if self.nodes.len().max(self.weights.len()) > NODES_MAX {
                return Err(format!("the model has more than {NODES_MAX} nodes or leaf values"));
            }
        }

        let resolve = |child: &mut u32| *child = ids[*child as usize].expect("every child was visited");
        self.nodes[first..].iter_mut().filter(|node| node.is_branch).for_each(|test| resolve(&mut test.yes));
        chain_ends.into_iter().for_each(|test| resolve(&mut self.nodes[test].no));
        self.trees += 1;
        Ok(())
    }

    fn add_leaf(&mut self, id: u32, first_output: usize, weights: &[f64]) -> Result<(), String> {
        if first_output + weights.len() > self.outputs {
            return Err(format!(
                "a leaf has a value for output {}, but the model has only {} outputs",
                first_output + weights.len(),
                self.outputs
            ));
        }

        for (target, weight) in (first_output as u32..).zip(weights) {
            if !(*weight as f32).is_finite() {
                return Err(format!("a leaf has the value {weight:e}, which is not a finite 32-bit float"));
            }
            self.weights.push(LeafWeight { tree: self.trees, node: id, target, weight: *weight as f32 });
        }

        self.nodes.push(EnsembleNode { tree: self.trees, id, ..EnsembleNode::default() });
        Ok(())
    }
}

/// The cuts of a split that sends the ascending category `codes` to its second child. Both tools truncate a fractional value;
/// `below_zero` is the greatest value that they do not read as code 0.
pub fn category_cuts(codes: impl Iterator<Item = usize>, below_zero: f64) -> Result<Vec<f64>, String> {
    let below = |code: usize| if code == 0 { below_zero } else { (code as f64).next_down() };
    let mut cuts = Vec::new();
    for code in codes {
        if code >= CODE_LIMIT || cuts.len() >= CUTS_MAX {
            return Err(format!(
                "it has a category code of {CODE_LIMIT} or more, or more than {} categories",
                CUTS_MAX / 2
            ));
        }
        // Consecutive codes form one interval.
        if cuts.pop_if(|end| *end == below(code)).is_none() {
            cuts.push(below(code));
        }
        cuts.push(below(code + 1));
    }
    Ok(cuts)
}
