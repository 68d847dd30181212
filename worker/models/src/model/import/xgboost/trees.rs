//! Reads XGBoost's trees. A tree is a set of parallel lists with one entry per node. A value goes left if it is below the
//! threshold, compared as 32-bit floats, or if it is not among the categories of a categorical split.

use crate::model::import::document::{DocumentValue, index};
use crate::model::import::forest::{Forest, SavedNode, category_cuts};
use std::collections::HashMap;

/// Reads `trees`. Each tree adds to the output that `groups` has for it, multiplied by its entry in `weights` if there is one.
pub fn parse(
    trees: &[DocumentValue],
    groups: &[f64],
    weights: &[f64],
    features: usize,
    outputs: usize,
) -> Result<Forest, String> {
    let mut forest = Forest::new(features, outputs);
    for (number, tree) in trees.iter().enumerate() {
        let mut add = || {
            let output =
                groups.get(number).copied().and_then(index).ok_or("`tree_info` has no output index for this tree")?;
            let tree = SavedTree::parse(tree, output, weights.get(number).copied().unwrap_or(1.0))?;
            forest.add_tree(tree.left.len(), |at| tree.node(at))
        };
        add().map_err(|why| format!("tree {number} is invalid: {why}"))?;
    }
    Ok(forest)
}

struct SavedTree {
    first_output: usize,
    weight: f64,
    /// The left child of each node, or −1 for a leaf.
    left: Vec<f64>,
    right: Vec<f64>,
    features: Vec<f64>,
    /// The threshold of a split, or the value of a leaf with one output.
    conditions: Vec<f64>,
    missing_is_left: Vec<f64>,
    /// Empty in files that are older than categorical splits.
    split_types: Vec<f64>,
    /// The ascending category codes of each categorical split.
    categories: HashMap<usize, Vec<usize>>,
    vector_leaves: Option<VectorLeaves>,
}

/// The leaves of a tree that adds to several outputs.
struct VectorLeaves {
    width: usize,
    values: Vec<f64>,
    /// Since version 3.2, only leaves have values, and a leaf's right child is its number. Before, each node had values.
    is_by_leaf: bool,
}

impl SavedTree {
    fn parse(tree: &DocumentValue, first_output: usize, weight: f64) -> Result<SavedTree, String> {
        let left = tree.numbers("left_children")?;
        let per_node = |name: &str| match tree.numbers(name)? {
            numbers if numbers.len() == left.len() => Ok(numbers),
            numbers => Err(format!("`{name}` has {} entries for {} nodes", numbers.len(), left.len())),
        };
        let split_types = tree.get("split_type").map(|_| tree.numbers("split_type")).transpose()?.unwrap_or_default();

        let vector_leaves = match tree.field("tree_param")?.count("size_leaf_vector")? {
            Some(width @ 2..) => {
                let is_by_leaf = tree.get("leaf_weights").is_some();
                let values = tree.numbers(if is_by_leaf { "leaf_weights" } else { "base_weights" })?;
                Some(VectorLeaves { width, values, is_by_leaf })
            }
            _ => None,
        };

        Ok(SavedTree {
            first_output,
            weight,
            right: per_node("right_children")?,
            features: per_node("split_indices")?,
            conditions: per_node("split_conditions")?,
            missing_is_left: per_node("default_left")?,
            categories: if split_types.contains(&1.0) { categories(tree)? } else { HashMap::new() },
            split_types,
            left,
            vector_leaves,
        })
    }

    fn node(&self, at: usize) -> Result<SavedNode, String> {
        // The decimal digits in a JSON file only approximate the 32-bit float.
        let condition = f64::from(self.conditions[at] as f32);
        if self.left[at] == -1.0 {
            let values = match &self.vector_leaves {
                None => &[condition][..],
                Some(VectorLeaves { width, values, is_by_leaf }) => {
                    let number = if *is_by_leaf { index(self.right[at]) } else { Some(at) };
                    number
                        .and_then(|number| values.chunks_exact(*width).nth(number))
                        .ok_or("the leaf's values are missing")?
                }
            };
            let weights = values.iter().map(|value| value * self.weight).collect();
            return Ok(SavedNode::Leaf { first_output: self.first_output, weights });
        }

        let cuts = match if self.split_types.is_empty() { Some(&0.0) } else { self.split_types.get(at) } {
            Some(0.0) => vec![condition.next_down()],
            Some(1.0) => {
                let codes = self.categories.get(&at).ok_or("the categories of a categorical split are missing")?;
                category_cuts(codes.iter().copied(), 0f64.next_down())?
            }
            Some(other) => return Err(format!("`split_type` {other} is not supported")),
            None => return Err("the node's `split_type` is missing".into()),
        };

        let [Some(feature), Some(left), Some(right)] = [self.features[at], self.left[at], self.right[at]].map(index)
        else {
            return Err("the node's feature index or a child index is not a non-negative integer".into());
        };

        let missing = usize::from(self.missing_is_left[at] == 0.0);
        Ok(SavedNode::Split { feature, cuts, children: [left, right], missing })
    }
}

/// Reads the categories by node. The list `categories` has one segment for each categorical split, in order.
fn categories(tree: &DocumentValue) -> Result<HashMap<usize, Vec<usize>>, String> {
    let indexes = |name: &str| {
        let indexes: Option<Vec<usize>> = tree.numbers(name)?.into_iter().map(index).collect();
        indexes.ok_or_else(|| format!("`{name}` is not a list of non-negative integers"))
    };
    let codes = indexes("categories")?;
    let nodes = indexes("categories_nodes")?;
    let segments = indexes("categories_segments")?.into_iter().zip(indexes("categories_sizes")?);
    let mut by_node = HashMap::new();
    let mut end = 0;

    for (node, (start, size)) in nodes.into_iter().zip(segments) {
        let segment = codes.get(start..start + size).filter(|_| start >= end);
        let mut segment = segment.ok_or("the ranges in `categories_segments` do not match `categories`")?.to_vec();
        segment.sort_unstable();
        segment.dedup();
        by_node.insert(node, segment);
        end = start + size;
    }
    Ok(by_node)
}
