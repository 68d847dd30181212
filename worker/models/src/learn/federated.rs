//! Federated learning: what a site computes from its training window, and how the newest results of all sites become one model.

use super::guard::{GuardSettings, LabelledRow};
use super::moments::MomentLayout;
use super::site_gate::SiteValidation;
use super::site_levels::SiteLevels;
use super::validation::LabelTotals;
use super::{OnlineLearner, boost, newton, weight};
use crate::error::Result;
use crate::model::{ModelRunner, TreeNode};
use ef_proto::plan::LearnerConfig;
use ef_proto::plan::LearningAlgorithm::*;

/// A site withholds a class of naive Bayes with fewer rows, because its mean and variance would reveal them.
const CLASS_ROWS_MIN: usize = 3;

/// The most tree nodes that a site sends, and the most in a merged model.
const SITE_NODES_MAX: usize = boost::NODES_MAX / 2;
const MERGED_NODES_MAX: usize = boost::NODES_MAX * 2;

/// What a site sends instead of its rows.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteSums {
    /// Identifies the inputs and classes, which may differ in the sums that an offline site has from an earlier revision.
    #[prost(fixed64, tag = "1")]
    pub model: u64,
    #[prost(fixed64, tag = "2")]
    pub rows: u64,
    /// The moments of the algorithm, or the base score of the trees.
    #[prost(double, repeated, tag = "3")]
    pub values: Vec<f64>,
    #[prost(message, repeated, tag = "4")]
    pub trees: Vec<SiteTree>,
    /// Set if outlying sites are held back.
    #[prost(message, optional, tag = "5")]
    pub levels: Option<SiteLevels>,
    /// These two are for the promotion gate.
    #[prost(message, required, tag = "6")]
    pub labels: LabelTotals,
    #[prost(message, optional, tag = "7")]
    pub validation: Option<SiteValidation>,
}

/// One of the boosted trees of a site.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SiteTree {
    #[prost(message, repeated, tag = "1")]
    nodes: Vec<SiteTreeNode>,
}

/// A [`TreeNode`]. A leaf has no children, and its weight in `value`.
#[derive(Clone, PartialEq, prost::Message)]
struct SiteTreeNode {
    #[prost(float, tag = "1")]
    value: f32,
    #[prost(uint32, tag = "2")]
    feature: u32,
    #[prost(uint32, tag = "3")]
    yes: u32,
    #[prost(uint32, tag = "4")]
    no: u32,
    #[prost(bool, tag = "5")]
    missing_is_yes: bool,
}

/// The model of all sites.
pub struct MergedModel {
    /// An ONNX file that takes a matrix of encoded rows.
    pub file: Vec<u8>,
    /// The parameters of an [`OnlineLearner`]; empty for trees.
    pub parameters: Vec<f64>,
}

/// The moments at the start of a site's values.
fn layouts(learner: &LearnerConfig, inputs: usize) -> Vec<MomentLayout> {
    match learner.algorithm {
        Linear | Logistic => newton::layouts(inputs).into(),
        Mahalanobis => vec![MomentLayout::Covariance(inputs)],
        BoostedTrees => Vec::new(),
        _ => vec![MomentLayout::Variances(inputs); learner.classes.len().max(1)],
    }
}

fn measure_levels(settings: &GuardSettings, rows: &[f32], inputs: usize) -> SiteLevels {
    let mut levels = SiteLevels::default();
    let mut row = Vec::new();
    for values in rows.chunks_exact(inputs + 1) {
        row.clear();
        row.extend(values.iter().map(|value| f64::from(*value)));
        levels.add_row(settings, LabelledRow { inputs: &row[..inputs], label: row[inputs], time_ms: 0 }, f64::INFINITY);
    }

    levels.remove_rare_classes();
    levels
}

impl SiteSums {
    /// Summarizes a training window. `base` are the parameters of the site's current version. None if no trees fit the rows.
    pub fn from_training_rows(
        learner: &LearnerConfig,
        rows: &[f32],
        inputs: usize,
        base: &[f64],
    ) -> Result<Option<SiteSums>> {
        let mut sums = SiteSums { rows: (rows.len() / (inputs + 1)) as u64, ..SiteSums::default() };
        sums.levels = GuardSettings::new(learner).map(|settings| measure_levels(&settings, rows, inputs));
        sums.labels = LabelTotals::of_rows(learner, rows, inputs);

        match learner.algorithm {
            Linear | Logistic => sums.values = newton::sums(learner, rows, inputs, base),
            BoostedTrees => {
                let Some((trees, base)) = boost::grow(learner, rows, inputs, SITE_NODES_MAX)? else { return Ok(None) };
                sums.values = vec![base];
                sums.trees =
                    trees.iter().map(|tree| SiteTree { nodes: tree.iter().map(SiteTreeNode::of).collect() }).collect();
            }
            _ => {
                for (class, layout) in layouts(learner, inputs).into_iter().enumerate() {
                    let rows = rows.chunks_exact(inputs + 1).filter(|row| row[inputs] == class as f32);
                    let is_sent = learner.algorithm != NaiveBayes || rows.clone().count() >= CLASS_ROWS_MIN;
                    let widened = |row: &[f32]| {
                        (weight(learner, class as f64), Vec::from_iter(row.iter().map(|it| f64::from(*it))))
                    };
                    sums.values.extend(layout.of_rows(rows.filter(|_| is_sent).map(widened)));
                }
            }
        }
        Ok(Some(sums))
    }

    /// Checks sums that a site has sent. A site cannot weigh more than a full training window.
    pub fn check(&self, learner: &LearnerConfig, inputs: usize) -> std::result::Result<(), &'static str> {
        let layouts = layouts(learner, inputs);
        let mut values = &self.values[..];
        let extra = usize::from(matches!(learner.algorithm, Linear | Logistic | BoostedTrees));
        if values.len() != layouts.iter().map(|layout| layout.length()).sum::<usize>() + extra {
            return Err("they have the wrong length");
        }

        let mut leaves = self.trees.iter().flat_map(|tree| &tree.nodes).filter(|node| node.yes == 0);
        if !values.iter().all(|value| (*value as f32).is_finite()) || !leaves.all(|leaf| leaf.value.is_finite()) {
            return Err("they are not finite");
        }
        if !(1..=learner.window_rows).contains(&self.rows) {
            return Err("they cover more rows than 'window.rows'");
        }

        let weight_max = (self.rows + 1) as f64 * learner.positive_weight.max(1.0);
        let are_possible = |layout: MomentLayout| {
            values.split_off(..layout.length()).is_some_and(|it| layout.are_possible(it, weight_max))
        };
        let loads =
            || ModelRunner::from_learned_file(&boost::write(learner, &self.trees(1.0), 0.0, inputs), inputs).is_ok();
        let is_valid = layouts.into_iter().all(are_possible) && (self.trees.is_empty() || loads());
        if is_valid { Ok(()) } else { Err("no rows can have them") }
    }

    /// The trees, with their leaves multiplied by `share`.
    fn trees(&self, share: f64) -> Vec<Vec<TreeNode>> {
        let node = |&SiteTreeNode { value, feature, yes, no, missing_is_yes }: &SiteTreeNode| match [feature, yes, no]
            .map(|it| it as usize)
        {
            [_, 0, _] => TreeNode::Leaf((f64::from(value) * share) as f32),
            [feature, yes, no] => TreeNode::Branch { feature, threshold: value, yes, no, missing_is_yes },
        };
        self.trees.iter().map(|tree| tree.nodes.iter().map(node).collect()).collect()
    }
}

impl SiteTreeNode {
    fn of(node: &TreeNode) -> SiteTreeNode {
        match *node {
            TreeNode::Leaf(value) => SiteTreeNode { value, ..SiteTreeNode::default() },
            TreeNode::Branch { feature, threshold, yes, no, missing_is_yes } => {
                let [feature, yes, no] = [feature, yes, no].map(|it| it as u32);
                SiteTreeNode { value: threshold, feature, yes, no, missing_is_yes }
            }
        }
    }
}

/// Merges checked sums of at least one site. `previous` are the parameters of the last merge. None while the rows make no model,
/// for example because they have only one class.
pub fn merge_site_sums(
    learner: &LearnerConfig,
    sites: &[SiteSums],
    names: &[String],
    previous: &[f64],
) -> Option<MergedModel> {
    let inputs = names.len();
    let rows = sites.iter().map(|site| site.rows as f64).sum::<f64>();
    let values: Vec<&[f64]> = sites.iter().map(|site| &site.values[..]).collect();
    let merged =
        |(at, layout): (usize, MomentLayout)| layout.merge(values.iter().map(|values| &values[at * layout.length()..]));
    let moments = || layouts(learner, inputs).into_iter().enumerate().map(merged).collect::<Vec<_>>();
    let all_have_label = |label: f64| values.iter().all(|values| values.last() == Some(&label));

    let parameters = match learner.algorithm {
        BoostedTrees => return Some(mean_of_trees(learner, sites, inputs, rows)),
        Logistic if all_have_label(0.0) || all_have_label(1.0) => return None,
        Linear | Logistic => newton::solve(learner, &values, inputs, previous),
        NaiveBayes if moments().iter().filter(|class| class[0] > 0.0).count() < 2 => return None,
        NaiveBayes => [vec![rows], moments().concat()].concat(),
        Mahalanobis if rows < learner.anomalies?.warm_up_rows.min(learner.window_rows) as f64 => return None,
        Mahalanobis => [&[rows, 0.0], &moments()[0][1..]].concat(),
        _ => moments().concat(),
    };
    Some(MergedModel { file: OnlineLearner::new(learner, inputs).export_onnx(&parameters, names)?, parameters })
}

/// The mean of the sites' margins, each weighted by its rows.
fn mean_of_trees(learner: &LearnerConfig, sites: &[SiteSums], inputs: usize, rows: f64) -> MergedModel {
    let mut all = Vec::new();
    let mut base = 0.0;
    for site in sites {
        let share = site.rows as f64 / rows;
        let mut trees = site.trees(share);
        boost::truncate(&mut trees, MERGED_NODES_MAX / sites.len());
        all.extend(trees);
        base += share * site.values[0];
    }
    MergedModel { file: boost::write(learner, &all, base, inputs), parameters: Vec::new() }
}
