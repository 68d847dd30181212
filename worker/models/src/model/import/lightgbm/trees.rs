//! Reads one of LightGBM's trees: parallel lists with one entry per split, and the values of the leaves. A value goes left if it
//! is at most the threshold, or if it is among the categories of a categorical split.

use super::section::Section;
use crate::model::import::document::index;
use crate::model::import::forest::{Forest, SavedNode, category_cuts};
use crate::model::write::InputColumn;

/// LightGBM reads a value of at most this magnitude as zero.
const ZERO: f64 = 1e-35f32 as f64;

/// The bits of `decision_type`. The next two bits select the value that is missing.
const CATEGORICAL: usize = 1;
const MISSING_IS_LEFT: usize = 2;

/// Adds the tree to `forest`, and marks the features whose thresholds need 64-bit floats.
pub fn add(tree: &Section, output: usize, forest: &mut Forest, features: &mut [InputColumn]) -> Result<(), String> {
    if tree.get("is_linear").is_some_and(|flag| flag != "0") {
        return Err("linear trees are not supported; train without `linear_tree`".into());
    }

    let leaves = tree.numbers("leaf_value", tree.count("num_leaves")?)?;
    let splits = leaves.len().saturating_sub(1);
    let per_split = |key: &str| tree.numbers(key, splits);
    let tested = per_split("split_feature")?;
    let thresholds = per_split("threshold")?;
    let kinds = per_split("decision_type")?;
    let left = per_split("left_child")?;
    let right = per_split("right_child")?;
    let mut sets = CategorySets::parse(tree)?;

    // Leaf n is written as −1 − n. Here, the leaves are numbered after the splits.
    let child = |number: f64| {
        if number < 0.0 {
            index(-1.0 - number).map(|leaf| splits + leaf)
        } else {
            index(number).filter(|split| *split < splits)
        }
    };

    forest.add_tree(splits + leaves.len(), |at| {
        if at >= splits {
            return Ok(SavedNode::Leaf { first_output: output, weights: vec![leaves[at - splits]] });
        }

        let (Some(feature), Some(left), Some(right)) = (index(tested[at]), child(left[at]), child(right[at])) else {
            return Err("the node's feature index or a child index is not a non-negative integer".into());
        };

        let kind = index(kinds[at]).filter(|kind| kind >> 2 <= 2);
        let kind = kind.ok_or_else(|| format!("`decision_type` {} is not supported", kinds[at]))?;
        if kind & CATEGORICAL != 0 {
            return Ok(SavedNode::Split {
                feature,
                cuts: sets.take(thresholds[at])?,
                children: [right, left],
                missing: 0,
            });
        }

        if let Some(feature) = features.get_mut(feature) {
            feature.is_double |= !is_between_floats(thresholds[at]);
        }

        let (cuts, missing) = numeric_split(thresholds[at], kind);
        Ok(SavedNode::Split { feature, cuts, children: [left, right], missing })
    })
}

/// Returns the cuts of a numeric split, and the side of NaN: 0 for left.
fn numeric_split(threshold: f64, kind: usize) -> (Vec<f64>, usize) {
    let below_zero = (-ZERO).next_down();
    // Move a threshold among the values that count as zero to the edge of them.
    let threshold = match threshold.abs() <= ZERO {
        true if threshold < 0.0 => below_zero,
        true => ZERO,
        false => threshold,
    };
    let side_of_zero = usize::from(threshold < 0.0);
    let side_of_missing = usize::from(kind & MISSING_IS_LEFT == 0);

    match kind >> 2 {
        // Training saw no missing value. NaN counts as zero.
        0 => (vec![threshold], side_of_zero),
        // Zero and NaN are missing, and zero does not go where the threshold would send it.
        1 if side_of_zero != side_of_missing => {
            let mut cuts = vec![threshold, below_zero, ZERO];
            cuts.sort_by(f64::total_cmp);
            (cuts, side_of_missing)
        }
        _ => (vec![threshold], side_of_missing),
    }
}

/// Whether a threshold may come from 32-bit training data. LightGBM takes the next 64-bit float above the mean of two training
/// values, and the mean of two 32-bit floats ends in zero bits. An enormous threshold separates NaN from all numbers.
fn is_between_floats(threshold: f64) -> bool {
    [threshold, threshold.next_down()].iter().any(|mean| mean.to_bits().trailing_zeros() >= 12)
        || threshold.abs() >= 1e300
}

/// The category codes of a tree's categorical splits: bit sets, concatenated as 32-bit words.
struct CategorySets {
    words: Vec<f64>,
    /// The words of each set. None once a split has used the set.
    ranges: Vec<Option<std::ops::Range<usize>>>,
}

impl CategorySets {
    fn parse(tree: &Section) -> Result<CategorySets, String> {
        let count = tree.count("num_cat")?;
        let ends = if count == 0 { Vec::new() } else { tree.numbers("cat_boundaries", count + 1)? };
        let ends = ends.into_iter().map(index).collect::<Option<Vec<usize>>>().filter(|ends| ends.is_sorted());
        let ends = ends.ok_or("`cat_boundaries` is not a list of ascending positions")?;
        let words = tree.numbers("cat_threshold", ends.last().copied().unwrap_or(0))?;
        if words.iter().any(|word| f64::from(*word as u32) != *word) {
            return Err("`cat_threshold` is not a list of 32-bit words".into());
        }
        Ok(CategorySets { words, ranges: ends.windows(2).map(|pair| Some(pair[0]..pair[1])).collect() })
    }

    /// Returns the cuts for set `number`. Each split has its own set, which keeps the work linear in the file's size.
    fn take(&mut self, number: f64) -> Result<Vec<f64>, String> {
        let range = index(number).and_then(|number| self.ranges.get_mut(number)?.take());
        let words = self.words
            [range.ok_or("the node's set of categories is missing, or is already used by another node")?]
        .iter()
        .map(|word| *word as u32);
        let words = words.enumerate().filter(|(_, word)| *word != 0);
        let codes =
            words.flat_map(|(at, word)| (0..32).filter(move |bit| word >> bit & 1 == 1).map(move |bit| 32 * at + bit));
        category_cuts(codes, -1.0)
    }
}
