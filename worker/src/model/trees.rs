//! Tree ensembles (`TreeEnsembleClassifier`, `TreeEnsembleRegressor`) as flat arrays, with onnxruntime's arithmetic:
//! comparisons and sums in 32-bit floats, trees in order. Labels are derived from the scores.

mod flat;

use super::onnx;
use super::rows::{RowOp, RowOpOutputShape};
use super::tensor::{Tensor, TensorElementType as TensorKind, TensorValues};
use flat::BranchFreeTrees;
use std::collections::HashMap;

const BLOCK_ROWS: usize = 128;

#[derive(Debug, Clone, Copy)]
enum SplitMode {
    Leq,
    Lt,
    Gte,
    Gt,
    Eq,
    Neq,
    /// A leaf. In a leaf node, the child fields `yes` and `no` instead hold the start and end of its entries in the
    /// list of leaf weights.
    Leaf,
}

#[derive(Debug, Clone, Copy)]
struct Node {
    feature: u32,
    value: f32,
    yes: u32,
    no: u32,
    mode: SplitMode,
    nan_is_yes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Aggregate {
    Sum,
    Average,
    Min,
    Max,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Transform {
    None,
    Softmax,
    SoftmaxZero,
    Logistic,
}

/// The decision trees of an ONNX tree ensemble, as flat arrays.
#[derive(Debug)]
pub struct TreeEnsemble {
    nodes: Vec<Node>,
    roots: Vec<u32>,
    /// The outputs of all leaves, each as the index of a class or regression target and the weight to add to its score.
    weights: Vec<(u32, f32)>,
    /// The minimum number of features in a row.
    features: usize,
    aggregate: Aggregate,
    transform: Transform,
    base: Vec<f32>,
    /// The number of scores per row: classes or targets, or 1 for a binary classifier whose weights all belong to one class.
    scores: usize,
    output: EnsembleKind,
    /// The branch-free form of the trees, which is faster. None if any node tests for equality instead of a threshold.
    flat: Option<BranchFreeTrees>,
}

#[derive(Debug)]
enum EnsembleKind {
    Classifier { labels: TensorValues, classes: usize, all_positive: bool },
    Regressor,
}

impl TreeEnsemble {
    pub fn parse(node: &onnx::OnnxNode) -> Result<TreeEnsemble, String> {
        let classifier = node.op_type == "TreeEnsembleClassifier";
        if let Some(attribute) = node.attribute.iter().find(|a| a.name.ends_with("_as_tensor")) {
            return Err(format!(
                "attribute `{}` (64-bit trees) is not supported; export the model with 32-bit floats",
                attribute.name
            ));
        }
        let prefix = if classifier { "class" } else { "target" };
        let leaf = |name: &str| format!("{prefix}_{name}");
        let weight_ids = node.ints(&leaf("ids"));
        let mut trees = TreeEnsemble {
            nodes: Vec::new(),
            roots: Vec::new(),
            weights: Vec::new(),
            features: 0,
            aggregate: match node.text("aggregate_function").as_deref().unwrap_or("SUM") {
                "SUM" => Aggregate::Sum,
                "AVERAGE" => Aggregate::Average,
                "MIN" => Aggregate::Min,
                "MAX" => Aggregate::Max,
                other => return Err(format!("aggregate function `{other}` is not supported")),
            },
            transform: match node.text("post_transform").as_deref().unwrap_or("NONE") {
                "NONE" => Transform::None,
                "SOFTMAX" => Transform::Softmax,
                "SOFTMAX_ZERO" => Transform::SoftmaxZero,
                "LOGISTIC" => Transform::Logistic,
                other => {
                    return Err(format!(
                        "post_transform `{other}` is not supported; NONE, SOFTMAX, SOFTMAX_ZERO and LOGISTIC are"
                    ));
                }
            },
            base: node.floats("base_values").to_vec(),
            scores: 0,
            output: EnsembleKind::Regressor,
            flat: None,
        };
        let weights = node.floats(&leaf("weights"));
        if classifier {
            let (numbers, names) = (node.ints("classlabels_int64s"), node.texts("classlabels_strings")?);
            let labels =
                if names.is_empty() { TensorValues::Int64(numbers.to_vec()) } else { TensorValues::Text(names) };
            let classes = labels.len();
            let one_class = classes == 2 && weight_ids.windows(2).all(|pair| pair[0] == pair[1]);
            trees.scores = if one_class { 1 } else { classes };
            trees.output =
                EnsembleKind::Classifier { labels, classes, all_positive: weights.iter().all(|w| *w >= 0.0) };
        } else {
            trees.scores = node.int("n_targets").unwrap_or(1) as usize;
        }
        if trees.scores == 0 || trees.scores > 1 << 16 {
            return Err(format!("{} has {} classes or targets", node.op_type, trees.scores));
        }
        let single = trees.scores == 1;
        let (base, scores) = (trees.base.len(), trees.scores);
        if base != 0 && base != scores && !(single && classifier && base == 2) && !(base == 1 && scores == 2) {
            return Err(format!("the tree ensemble has {base} base_values for {scores} scores"));
        }

        // Leaves first: (tree, node) → weights, in the file's order.
        let (leaf_trees, leaf_nodes) = (node.ints(&leaf("treeids")), node.ints(&leaf("nodeids")));
        if [leaf_trees.len(), leaf_nodes.len(), weight_ids.len()] != [weights.len(); 3] {
            return Err(format!("the {prefix}_* attributes differ in length"));
        }
        let mut leaves: HashMap<(i64, i64), Vec<(u32, f32)>> = HashMap::new();
        for i in 0..weights.len() {
            let id = if single { 0 } else { weight_ids[i] };
            if id < 0 || id as usize >= trees.scores {
                return Err(format!(
                    "{prefix} id {id} of a tree leaf is out of range: it must be below {}",
                    trees.scores
                ));
            }
            leaves.entry((leaf_trees[i], leaf_nodes[i])).or_default().push((id as u32, weights[i]));
        }
        trees.parse_nodes(node, &leaves)?;
        trees.flat = BranchFreeTrees::new(&trees.nodes, &trees.roots);
        Ok(trees)
    }

    fn parse_nodes(
        &mut self,
        node: &onnx::OnnxNode,
        leaves: &HashMap<(i64, i64), Vec<(u32, f32)>>,
    ) -> Result<(), String> {
        let ids = |name: &str| node.ints(name);
        let (tree_ids, node_ids) = (ids("nodes_treeids"), ids("nodes_nodeids"));
        let (features, yes, no) = (ids("nodes_featureids"), ids("nodes_truenodeids"), ids("nodes_falsenodeids"));
        let (values, modes) = (node.floats("nodes_values"), node.texts("nodes_modes")?);
        let missing = ids("nodes_missing_value_tracks_true");
        let count = node_ids.len();
        if count == 0 || [tree_ids.len(), features.len(), yes.len(), no.len(), values.len(), modes.len()] != [count; 6]
        {
            return Err("the nodes_* attributes differ in length or are empty".into());
        }
        let index: HashMap<(i64, i64), u32> = (0..count).map(|i| ((tree_ids[i], node_ids[i]), i as u32)).collect();
        if index.len() != count {
            return Err("a tree has two nodes with the same id".into());
        }
        for i in 0..count {
            let mode = match modes[i].as_str() {
                "BRANCH_LEQ" => SplitMode::Leq,
                "BRANCH_LT" => SplitMode::Lt,
                "BRANCH_GTE" => SplitMode::Gte,
                "BRANCH_GT" => SplitMode::Gt,
                "BRANCH_EQ" => SplitMode::Eq,
                "BRANCH_NEQ" => SplitMode::Neq,
                "LEAF" => SplitMode::Leaf,
                other => return Err(format!("node mode `{other}` is not supported")),
            };
            let (yes, no, feature) = if let SplitMode::Leaf = mode {
                let from = self.weights.len() as u32;
                self.weights.extend(leaves.get(&(tree_ids[i], node_ids[i])).into_iter().flatten());
                (from, self.weights.len() as u32, 0)
            } else {
                let child = |id: i64| {
                    let found = index.get(&(tree_ids[i], id)).copied();
                    found.ok_or_else(|| format!("tree {} has no node {id}", tree_ids[i]))
                };
                if features[i] < 0 || features[i] > 1 << 20 {
                    return Err(format!("a tree node has the invalid feature index {}", features[i]));
                }
                self.features = self.features.max(features[i] as usize + 1);
                (child(yes[i])?, child(no[i])?, features[i] as u32)
            };
            let nan_is_yes = missing.get(i).is_some_and(|flag| *flag != 0);
            self.nodes.push(Node { feature, value: values[i], yes, no, mode, nan_is_yes });
            if i == 0 || tree_ids[i] != tree_ids[i - 1] {
                self.roots.push(i as u32);
            }
        }
        // Reject cycles, so that every traversal ends: no node may be reached twice.
        let mut seen = vec![false; count];
        let mut open = self.roots.clone();
        while let Some(i) = open.pop() {
            if std::mem::replace(&mut seen[i as usize], true) {
                return Err("the nodes of a tree form a cycle".into());
            }
            let node = &self.nodes[i as usize];
            if !matches!(node.mode, SplitMode::Leaf) {
                open.extend([node.yes, node.no]);
            }
        }
        Ok(())
    }

    /// The leaf that `row` reaches.
    fn leaf(&self, root: u32, row: &[f32]) -> u32 {
        let mut at = root;
        loop {
            let node = &self.nodes[at as usize];
            let x = row[node.feature as usize];
            let yes = match node.mode {
                SplitMode::Leq => x <= node.value,
                SplitMode::Lt => x < node.value,
                SplitMode::Gte => x >= node.value,
                SplitMode::Gt => x > node.value,
                SplitMode::Eq => x == node.value,
                SplitMode::Neq => x != node.value,
                SplitMode::Leaf => return at,
            } || (node.nan_is_yes && x.is_nan());
            at = if yes { node.yes } else { node.no };
        }
    }

    /// Computes the scores of all rows, in row-major order. Rows pass through each tree in blocks that stay in the
    /// cache with the tree.
    fn scores(&self, input: &[f32], columns: usize) -> Vec<f32> {
        let none = match self.aggregate {
            Aggregate::Sum | Aggregate::Average => 0.0,
            Aggregate::Min => f32::INFINITY,
            Aggregate::Max => f32::NEG_INFINITY,
        };
        let mut all = vec![none; input.len() / columns * self.scores];
        for (rows, scores) in input.chunks(BLOCK_ROWS * columns).zip(all.chunks_mut(BLOCK_ROWS * self.scores)) {
            let flat = self.flat.as_ref().filter(|_| !rows.iter().any(|value| value.is_nan()));
            let leaves = &mut [0; BLOCK_ROWS][..rows.len() / columns];
            for (tree, root) in self.roots.iter().enumerate() {
                let walked = flat.map_or(0, |flat| flat.walk(tree, *root, rows, columns, leaves));
                for (leaf, row) in leaves[walked..].iter_mut().zip(rows[walked * columns..].chunks_exact(columns)) {
                    *leaf = self.leaf(*root, row);
                }
                for (row, leaf) in leaves.iter().enumerate() {
                    let leaf = &self.nodes[*leaf as usize];
                    for (class, weight) in &self.weights[leaf.yes as usize..leaf.no as usize] {
                        let score = &mut scores[row * self.scores + *class as usize];
                        match self.aggregate {
                            Aggregate::Sum | Aggregate::Average => *score += weight,
                            Aggregate::Min => *score = score.min(*weight),
                            Aggregate::Max => *score = score.max(*weight),
                        }
                    }
                }
            }
        }
        for score in &mut all {
            if self.aggregate == Aggregate::Average {
                *score /= self.roots.len() as f32;
            } else if score.is_infinite() {
                *score = 0.0; // no leaf has a weight for this target
            }
        }
        all
    }

    fn transform(&self, scores: &mut [f32]) {
        let max = scores.iter().copied().fold(f32::NEG_INFINITY, f32::max);
        match self.transform {
            Transform::None => return,
            Transform::Logistic => return scores.iter_mut().for_each(|score| *score = logistic(*score)),
            Transform::Softmax => scores.iter_mut().for_each(|score| *score = (*score - max).exp()),
            Transform::SoftmaxZero => scores.iter_mut().for_each(|score| {
                *score = if score.abs() > 1e-7 { (*score - max).exp() } else { *score * (-max).exp() }
            }),
        }
        let sum: f32 = scores.iter().sum();
        if sum != 0.0 {
            scores.iter_mut().for_each(|score| *score /= sum);
        }
    }

    /// Converts a binary classifier's single score to the winning class and both probabilities.
    fn binary(&self, score: f32, all_positive: bool) -> (usize, [f32; 2]) {
        let score = score + self.base.last().copied().unwrap_or(0.0);
        if all_positive && self.base.len() != 2 {
            return (usize::from(score > 0.5), [1.0 - score, score]);
        }
        let mut both = [-score, score];
        self.transform(&mut both);
        (usize::from(score > 0.0), both)
    }

    fn add_base(&self, scores: &mut [f32]) {
        scores.iter_mut().zip(&self.base).for_each(|(score, base)| *score += base);
    }
}

impl RowOp for TreeEnsemble {
    fn name(&self) -> &'static str {
        match self.output {
            EnsembleKind::Classifier { .. } => "TreeEnsembleClassifier",
            EnsembleKind::Regressor => "TreeEnsembleRegressor",
        }
    }

    fn outputs(&self) -> Vec<(Option<TensorKind>, RowOpOutputShape)> {
        match &self.output {
            EnsembleKind::Classifier { labels, classes, .. } => {
                vec![
                    (Some(labels.kind()), RowOpOutputShape::None),
                    (Some(TensorKind::Float32), RowOpOutputShape::Fixed(*classes)),
                ]
            }
            EnsembleKind::Regressor => vec![(Some(TensorKind::Float32), RowOpOutputShape::Fixed(self.scores))],
        }
    }

    fn eval(&self, input: &Tensor) -> Result<Vec<Tensor>, String> {
        let (rows, columns) = match &input.shape[..] {
            [rows, columns] => (*rows, *columns),
            shape => return Err(format!("expects a matrix as input, found shape {shape:?}")),
        };
        if columns < self.features.max(1) {
            return Err(format!("expects {} features, but the input has {columns}", self.features));
        }
        let input = input.values.float32().ok_or("expects numbers as input, found text")?;
        let width = if let EnsembleKind::Classifier { classes, .. } = self.output { classes } else { self.scores };
        let mut out = Vec::with_capacity(rows * width);
        let mut winners = Vec::with_capacity(rows);
        for scores in self.scores(&input, columns).chunks_exact_mut(self.scores) {
            match self.output {
                EnsembleKind::Classifier { classes: 2, all_positive, .. } if self.scores == 1 => {
                    let (winner, both) = self.binary(scores[0], all_positive);
                    winners.push(winner);
                    out.extend(both);
                }
                _ => {
                    self.add_base(scores);
                    let mut winner = 0;
                    for (class, score) in scores.iter().enumerate() {
                        if *score > scores[winner] {
                            winner = class;
                        }
                    }
                    winners.push(winner);
                    self.transform(scores);
                    out.extend(&*scores);
                }
            }
        }
        let out = Tensor::new(vec![rows, width], TensorValues::Float32(out));
        Ok(match &self.output {
            EnsembleKind::Classifier { labels, .. } => vec![Tensor::new(vec![rows], labels.pick(&winners)), out],
            EnsembleKind::Regressor => vec![out],
        })
    }
}

/// The logistic function as onnxruntime computes it: accurate for large positive and negative inputs.
fn logistic(x: f32) -> f32 {
    let y = 1.0 / (1.0 + (-x.abs()).exp());
    if x < 0.0 { 1.0 - y } else { y }
}
