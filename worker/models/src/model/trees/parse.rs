//! Reads and validates the attributes of the ONNX operators for tree ensembles.

use super::flat::BranchFreeTrees;
use super::{Aggregate, EnsembleKind, Node, SplitMode, TreeEnsemble, rank};
use crate::model::onnx::OnnxNode;
use crate::model::scores::{ScoreTransform, class_labels};
use crate::model::tensor::{Tensor, TensorElementType};
use std::collections::HashMap;

/// The most distinct 64-bit thresholds whose ranks are exact in a 32-bit float.
const WIDE_THRESHOLDS_MAX: usize = 1 << 23;

/// The comparisons by name, in the order of their numbers in the operator `TreeEnsemble`.
const MODES: [(&str, SplitMode); 6] = [
    ("BRANCH_LEQ", SplitMode::Leq),
    ("BRANCH_LT", SplitMode::Lt),
    ("BRANCH_GTE", SplitMode::Gte),
    ("BRANCH_GT", SplitMode::Gt),
    ("BRANCH_EQ", SplitMode::Eq),
    ("BRANCH_NEQ", SplitMode::Neq),
];

/// The number, in the operator `TreeEnsemble`, of the test whether a value is in a set.
const MEMBER: i64 = 6;

const UNEQUAL_LENGTHS: &str = "has attributes for its nodes or leaves that differ in length or are empty";

/// The nodes of an ensemble while they are read.
#[derive(Default)]
struct TreeBuilder {
    nodes: Vec<Node>,
    /// The threshold of each node, at its full precision.
    thresholds: Vec<f64>,
    roots: Vec<u32>,
    weights: Vec<(u32, f32)>,
}

impl TreeEnsemble {
    pub fn parse(node: &OnnxNode) -> Result<TreeEnsemble, String> {
        let (output, scores) = if node.op_type == "TreeEnsembleClassifier" {
            let labels = class_labels(node, "classlabels_int64s")?;
            let is_one_class = labels.len() == 2 && node.ints("class_ids").windows(2).all(|ids| ids[0] == ids[1]);
            let scores = if is_one_class { 1 } else { labels.len() as i64 };
            let all_positive = numbers(node, "class_weights")?.iter().all(|weight| *weight >= 0.0);
            (EnsembleKind::Classifier { labels, all_positive }, scores)
        } else {
            (EnsembleKind::Regressor, node.int("n_targets").unwrap_or(1))
        };

        if !(1..=1 << 16).contains(&scores) {
            return Err(format!("has {scores} classes or targets; 1 to 65536 would be accepted"));
        }

        let scores = scores as usize;
        let is_classifier = matches!(output, EnsembleKind::Classifier { .. });
        let base: Vec<f32> = numbers(node, "base_values")?.iter().map(|value| *value as f32).collect();
        if !(base.is_empty() || base.len() == scores || base.len() + scores == 3 && (is_classifier || scores == 2)) {
            return Err(format!("has {} base_values for {scores} scores", base.len()));
        }

        let mut trees = TreeBuilder::default();
        match node.op_type.as_str() {
            "TreeEnsemble" => trees.read_indexed(node)?,
            _ => trees.read_by_id(node, if is_classifier { "class" } else { "target" })?,
        }

        if scores == 1 {
            trees.weights.iter_mut().for_each(|(score, _)| *score = 0);
        } else if trees.weights.iter().any(|(score, _)| *score as usize >= scores) {
            return Err(format!("has a leaf whose class or target id is out of range: it must be below {scores}"));
        }

        let thresholds =
            ["nodes_values_as_tensor", "nodes_splits"].iter().find_map(|name| node.attribute(name)?.t.as_ref());
        let is_wide = thresholds.is_some_and(|it| TensorElementType::of(it.data_type) == TensorElementType::Float64);
        let wide_thresholds = if is_wide { trees.rank_thresholds()? } else { Vec::new() };
        let depths = trees.depths()?;
        let TreeBuilder { nodes, roots, weights, .. } = trees;
        let aggregate = aggregate(node)?;
        let is_one_sum = scores == 1 && matches!(aggregate, Aggregate::Sum | Aggregate::Average);

        Ok(TreeEnsemble {
            features: nodes.iter().map(|node| node.feature as usize + 1).max().unwrap_or(1),
            flat: BranchFreeTrees::new(&nodes, depths),
            summands: if is_one_sum { single_weights(&nodes, &weights).unwrap_or_default() } else { Vec::new() },
            aggregate,
            transform: ScoreTransform::parse(node)?,
            nodes,
            roots,
            weights,
            base,
            scores,
            output,
            wide_thresholds,
        })
    }
}

/// The weight of each leaf, and 0 for the other nodes. None if a leaf does not have exactly one weight.
fn single_weights(nodes: &[Node], weights: &[(u32, f32)]) -> Option<Vec<f32>> {
    let weight = |node: &Node| match node.mode {
        SplitMode::Leaf => match weights.get(node.yes as usize..node.no as usize)? {
            [(_, weight)] => Some(*weight),
            _ => None,
        },
        _ => Some(0.0),
    };
    nodes.iter().map(weight).collect()
}

fn aggregate(node: &OnnxNode) -> Result<Aggregate, String> {
    let name = node.text("aggregate_function").filter(|name| !name.is_empty());
    match name.unwrap_or_else(|| node.int("aggregate_function").unwrap_or(1).to_string()).as_str() {
        "AVERAGE" | "0" => Ok(Aggregate::Average),
        "SUM" | "1" => Ok(Aggregate::Sum),
        "MIN" | "2" => Ok(Aggregate::Min),
        "MAX" | "3" => Ok(Aggregate::Max),
        other => Err(format!("has the aggregate_function `{other}`; SUM, AVERAGE, MIN or MAX would be accepted")),
    }
}

/// Reads an attribute that is a list of floats or a tensor. A tensor's name may end in `_as_tensor`.
fn numbers(node: &OnnxNode, name: &str) -> Result<Vec<f64>, String> {
    match Tensor::of_attribute(node, name)?.or(Tensor::of_attribute(node, &format!("{name}_as_tensor"))?) {
        Some(tensor) => Ok(tensor.numbers()?.into_owned()),
        None => Ok(node.floats(name).iter().copied().map(f64::from).collect()),
    }
}

impl TreeBuilder {
    fn leaf(&mut self, weights: impl Iterator<Item = (i64, f64)>) {
        let yes = self.weights.len() as u32;
        self.weights.extend(weights.map(|(score, weight)| (u32::try_from(score).unwrap_or(u32::MAX), weight as f32)));
        let no = self.weights.len() as u32;
        self.nodes.push(Node { feature: 0, value: 0.0, yes, no, mode: SplitMode::Leaf, nan_is_yes: false });
        self.thresholds.push(0.0);
    }

    /// Adds a branch that tests the feature of the file's branch number `at`.
    fn branch(
        &mut self,
        (features, missing, at): (&[i64], &[i64], usize),
        (mode, threshold): (SplitMode, f64),
        [yes, no]: [u32; 2],
    ) -> Result<(), String> {
        let feature @ 0..=0x10_0000 = features[at] else {
            return Err(format!("has a node with the invalid feature index {}", features[at]));
        };
        let nan_is_yes = missing.get(at).is_some_and(|flag| *flag != 0);
        self.nodes.push(Node { feature: feature as u32, value: threshold as f32, yes, no, mode, nan_is_yes });
        self.thresholds.push(threshold);
        Ok(())
    }

    /// Reads `TreeEnsembleClassifier` or `TreeEnsembleRegressor`, which identify a node by the ids of tree and node. The
    /// attributes of their leaves start with `prefix`.
    fn read_by_id(&mut self, node: &OnnxNode, prefix: &str) -> Result<(), String> {
        let [trees, ids, features, yes, no] = ["treeids", "nodeids", "featureids", "truenodeids", "falsenodeids"]
            .map(|it| node.ints(&format!("nodes_{it}")));
        let [leaf_trees, leaf_ids, scores] =
            ["treeids", "nodeids", "ids"].map(|it| node.ints(&format!("{prefix}_{it}")));
        let thresholds = numbers(node, "nodes_values")?;
        let modes = node.texts("nodes_modes")?;
        let weights = numbers(node, &format!("{prefix}_weights"))?;
        let missing = node.ints("nodes_missing_value_tracks_true");
        if ids.is_empty()
            || [trees.len(), features.len(), yes.len(), no.len(), thresholds.len(), modes.len()] != [ids.len(); 6]
            || [leaf_trees.len(), leaf_ids.len(), scores.len()] != [weights.len(); 3]
        {
            return Err(UNEQUAL_LENGTHS.into());
        }

        let index: HashMap<(i64, i64), u32> = (0..ids.len()).map(|at| ((trees[at], ids[at]), at as u32)).collect();
        if index.len() != ids.len() {
            return Err("has a tree with two nodes of the same id".into());
        }

        // For each node, the positions of its weights.
        let mut leaves = vec![Vec::new(); ids.len()];
        for at in 0..weights.len() {
            if let Some(leaf) = index.get(&(leaf_trees[at], leaf_ids[at])) {
                leaves[*leaf as usize].push(at);
            }
        }

        for (at, tree) in trees.iter().copied().enumerate() {
            let child = |id| index.get(&(tree, id)).copied().ok_or_else(|| format!("has no node {id} in tree {tree}"));
            match MODES.iter().find(|(name, _)| *name == modes[at]) {
                Some((_, mode)) => {
                    self.branch((features, missing, at), (*mode, thresholds[at]), [child(yes[at])?, child(no[at])?])?;
                }
                None if modes[at] == "LEAF" => self.leaf(leaves[at].iter().map(|at| (scores[*at], weights[*at]))),
                None => return Err(format!("has a node with the unknown mode `{}`", modes[at])),
            }
            if at == 0 || tree != trees[at - 1] {
                self.roots.push(at as u32);
            }
        }
        Ok(())
    }

    /// Reads `TreeEnsemble`, which lists branches and leaves separately and identifies them by position. A test for
    /// membership in a set becomes a chain of tests for equality.
    fn read_indexed(&mut self, node: &OnnxNode) -> Result<(), String> {
        let [features, yes, is_yes_leaf, no, is_no_leaf] =
            ["featureids", "truenodeids", "trueleafs", "falsenodeids", "falseleafs"]
                .map(|name| node.ints(&format!("nodes_{name}")));
        let thresholds = numbers(node, "nodes_splits")?;
        let modes = numbers(node, "nodes_modes")?;
        let targets = node.ints("leaf_targetids");
        let weights = numbers(node, "leaf_weights")?;
        let members = numbers(node, "membership_values")?;
        let missing = node.ints("nodes_missing_value_tracks_true");
        let lengths = [yes.len(), is_yes_leaf.len(), no.len(), is_no_leaf.len(), thresholds.len(), modes.len()];
        if lengths != [features.len(); 6] || targets.len() != weights.len() || node.ints("tree_roots").is_empty() {
            return Err(UNEQUAL_LENGTHS.into());
        }

        targets.iter().zip(weights).for_each(|(target, weight)| self.leaf([(*target, weight)].into_iter()));
        // For each branch, its comparison, its thresholds and the position of its first node.
        let mut sets = members.split(|value| value.is_nan());
        let mut branches = Vec::new();
        let mut next = targets.len();

        for (mode, threshold) in modes.iter().zip(thresholds.chunks(1)) {
            let (mode, values) = match MODES.get(*mode as usize) {
                Some((_, mode)) => (*mode, threshold),
                // No value equals NaN, so NaN stands for the empty set.
                None if *mode as i64 == MEMBER => {
                    (SplitMode::Eq, sets.next().filter(|set| !set.is_empty()).unwrap_or(&[f64::NAN]))
                }
                None => return Err(format!("has a node with the unknown mode {mode}")),
            };
            branches.push((mode, values, next as u32));
            next += values.len();
        }

        let position = |id: i64, is_leaf: i64| {
            let found = match usize::try_from(id) {
                Ok(leaf) if is_leaf != 0 => (leaf < targets.len()).then_some(leaf as u32),
                branch => branch.ok().and_then(|branch| Some(branches.get(branch)?.2)),
            };
            found.ok_or_else(|| format!("has no node or leaf {id}"))
        };

        for (at, (mode, values, _)) in branches.iter().enumerate() {
            let yes = position(yes[at], is_yes_leaf[at])?;
            let no = position(no[at], is_no_leaf[at])?;
            for (value, left) in values.iter().zip((0..values.len()).rev()) {
                let no = if left == 0 { no } else { self.nodes.len() as u32 + 1 };
                self.branch((features, missing, at), (*mode, *value), [yes, no])?;
            }
        }

        self.roots = node.ints("tree_roots").iter().map(|root| position(*root, 0)).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Replaces the nodes' thresholds by their ranks, and returns the thresholds in ascending order.
    fn rank_thresholds(&mut self) -> Result<Vec<f64>, String> {
        let mut sorted: Vec<f64> = self.thresholds.iter().copied().filter(|value| !value.is_nan()).collect();
        sorted.sort_unstable_by(f64::total_cmp);
        sorted.dedup();
        if sorted.len() > WIDE_THRESHOLDS_MAX {
            return Err(format!("has over {WIDE_THRESHOLDS_MAX} 64-bit thresholds; export with 32-bit floats"));
        }
        self.nodes.iter_mut().zip(&self.thresholds).for_each(|(node, value)| node.value = rank(&sorted, *value));
        Ok(sorted)
    }

    /// Returns the depth of each tree. Branches may share a child, but a cycle is refused, so that every traversal ends.
    fn depths(&self) -> Result<Vec<u32>, String> {
        let mut depths = vec![None; self.nodes.len()];
        let mut is_entered = vec![false; self.nodes.len()];
        let mut path = Vec::new();
        for root in &self.roots {
            path.push(*root as usize);
            while let Some(&at) = path.last() {
                is_entered[at] = true;
                let Node { yes, no, mode, .. } = self.nodes[at];
                let children = if let SplitMode::Leaf = mode { &[][..] } else { &[yes as usize, no as usize] };
                match children.iter().find(|child| depths[**child].is_none()) {
                    Some(child) if is_entered[*child] => return Err("has a tree whose nodes form a cycle".into()),
                    Some(child) => path.push(*child),
                    None => {
                        let deepest: Option<u32> = children.iter().filter_map(|child| depths[*child]).max();
                        depths[at] = Some(deepest.map_or(0, |depth| depth + 1));
                        path.pop();
                    }
                }
            }
        }
        Ok(self.roots.iter().filter_map(|root| depths[*root as usize]).collect())
    }
}
