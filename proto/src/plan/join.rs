//! Regular joins and interval joins, and the code that all joins share.

use super::explain::{duration, filtered, name, pairs};
use super::validate::{column, expression};
use super::*;

/// The operator for a regular or interval equi-join of two inputs. Inner, Left, Right and Full emit the left columns,
/// then the right ones; Semi and Anti only the left. The row kind column `_op` is last if rows may be retracted
/// ([`Join::updates`]).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Join {
    pub kind: JoinKind,
    /// The equi-join keys as (left column, right column), with equal types.
    pub keys: Vec<(usize, usize)>,
    /// NULL equals NULL, as in INTERSECT. Otherwise rows with a NULL key match nothing.
    pub matches_nulls: bool,
    /// An additional join condition over the left and then the right columns, both without `_op`.
    pub filter: Option<Expr>,
    /// The left input is a changelog.
    pub left_retracting: bool,
    pub right_retracting: bool,
    /// `SET 'table.exec.state.ttl'`: ms of processing time since a row arrived. `None`: state never expires.
    pub ttl_ms: Option<u64>,
    /// The state TTL of the right input's rows, if it differs from the left input's. 0: they never expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub right_ttl_ms: Option<u64>,
    /// Set for an interval join: the time bounds, which are derived from the join condition. An unmatched row is
    /// emitted once, when its interval has passed, so nothing is retracted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<JoinInterval>,
}

/// The bounds of an interval join: minimum and maximum of left event time minus right event time, in ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinInterval {
    pub left_time: usize,
    pub right_time: usize,
    pub least_ms: i64,
    pub most_ms: i64,
    /// The join attaches labels for a model guard or a learner. It holds a match back until the row's interval (the
    /// prediction horizon) has passed, and emits matched and unmatched rows together, in order of time. Not part of the
    /// operator id, because the join's results are the same.
    #[serde(default, skip_serializing_if = "is_false")]
    pub awaits_horizon: bool,
}

impl Join {
    /// The TTL of each input's rows.
    pub fn ttls_ms(&self) -> [Option<u64>; 2] {
        [self.ttl_ms, self.right_ttl_ms.map_or(self.ttl_ms, |ms| Some(ms).filter(|ms| *ms > 0))]
    }

    /// Whether insert-only inputs produce insert-only output.
    pub const fn appends(&self) -> bool {
        self.interval.is_some() || matches!(self.kind, JoinKind::Inner | JoinKind::Semi)
    }

    /// Whether this is an interval join that holds its matches back; see [`JoinInterval::awaits_horizon`].
    pub fn awaits_horizon(&self) -> bool {
        self.interval.is_some_and(|interval| interval.awaits_horizon)
    }

    pub const fn updates(&self) -> bool {
        self.left_retracting || self.right_retracting || !self.appends()
    }
}

/// The type of a SQL join, which determines how matched and unmatched rows are emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
    Semi,
    Anti,
}

impl OperatorKind {
    /// The equi-join keys of a join, as (left column, right column).
    pub fn pairs(&self) -> &[(usize, usize)] {
        match self {
            OperatorKind::WindowJoin(join) => &join.keys,
            OperatorKind::Join(join) => &join.keys,
            OperatorKind::TemporalJoin(join) => &join.keys,
            _ => &[],
        }
    }
}

/// The properties of a join whose inputs are partitioned by its keys. `changelogs` marks the inputs that are changelogs.
pub(super) fn meet(keys: &[(usize, usize)], changelogs: [bool; 2]) -> OperatorProperties {
    let left = keys.iter().map(|pair| pair.0);
    let right = keys.iter().map(|pair| pair.1);
    let inputs = vec![InputRequirement::by_key(left, changelogs[0]), InputRequirement::by_key(right, changelogs[1])];
    OperatorProperties { sql: "a join", ..OperatorProperties::new(inputs) }
}

/// The columns of both join inputs, without their row kind columns (`_op`).
pub(super) fn both(left: &Schema, right: &Schema) -> Schema {
    Schema::new(left.fields.iter().chain(&right.fields).cloned().collect())
}

/// A changelog's columns without `_op`.
pub(super) fn plain(schema: &Schema, changelog: bool) -> Schema {
    Schema::new(schema.fields[..schema.len() - usize::from(changelog)].to_vec())
}

pub(super) fn filter_identity(filter: &Option<Expr>) -> String {
    filter.as_ref().map(Expr::to_string).unwrap_or_default()
}

/// The output columns of a join of these inputs.
pub(super) fn joined(
    kind: JoinKind,
    keys: &[(usize, usize)],
    filter: Option<&Expr>,
    left: &Schema,
    right: &Schema,
) -> Result<Vec<OutputColumn>, String> {
    for (l, r) in keys {
        let l = column(left, *l, "left key")?;
        let r = column(right, *r, "right key")?;
        if l != r {
            return Err(format!("a join key is {l} on the left and {r} on the right; the types must match"));
        }
    }

    if let Some(filter) = filter {
        expression(filter, &both(left, right), "filter")?;
    }

    let side = |input: usize, schema: &Schema, is_whole: bool| {
        let origin = if is_whole { ColumnOrigin::Input } else { ColumnOrigin::Outer };
        let fields = schema.fields.iter().enumerate();
        fields.map(|(at, field)| OutputColumn { ty: field.ty.clone(), origin: origin(input, at) }).collect::<Vec<_>>()
    };
    let mut made = side(0, left, !matches!(kind, JoinKind::Right | JoinKind::Full));
    if !matches!(kind, JoinKind::Semi | JoinKind::Anti) {
        made.extend(side(1, right, matches!(kind, JoinKind::Inner | JoinKind::Right)));
    }
    Ok(made)
}

impl DescribeOperator for Join {
    fn facts(&self) -> OperatorProperties {
        let changes = match (self.appends(), self.updates()) {
            (false, _) => OutputChangelogMode::Updates,
            (true, true) => OutputChangelogMode::AsInputs,
            (true, false) => OutputChangelogMode::None,
        };
        // Inner and semi joins emit as soon as rows match, so unlike outer and anti joins they do not wait for the watermark.
        let waits = self.awaits_horizon() || !matches!(self.kind, JoinKind::Inner | JoinKind::Semi);
        let interval = self.interval.filter(|_| waits);
        let time = interval.map(|interval| TimeDomain::Event { column: interval.left_time });
        OperatorProperties { changes, time, ..meet(&self.keys, [self.left_retracting, self.right_retracting]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        if self.keys.is_empty() {
            return Err("the join has no key".into());
        }

        let left = plain(&inputs[0], self.left_retracting);
        let right = plain(&inputs[1], self.right_retracting);
        if let Some(interval) = &self.interval {
            TimeDomain::Event { column: interval.left_time }.check(&left)?;
            TimeDomain::Event { column: interval.right_time }.check(&right)?;
            if self.left_retracting || self.right_retracting || self.matches_nulls {
                return Err(
                    "an interval join accepts neither changelog input nor NULL keys that match each other".into()
                );
            }

            if interval.least_ms > interval.most_ms {
                return Err(format!(
                    "the bounds of the interval join are invalid: from {} to {} ms",
                    interval.least_ms, interval.most_ms
                ));
            }
        }

        let mut made = joined(self.kind, &self.keys, self.filter.as_ref(), &left, &right)?;
        made.extend(self.updates().then(|| OutputColumn::new(DataType::Int8)));
        Ok(made)
    }

    fn identity(&self) -> String {
        let nulls = if self.matches_nulls { " nulls" } else { "" };
        let nulls = self.interval.map_or(nulls, |_| " within an interval");
        format!("join {:?} on {:?}{nulls} where {}", self.kind, self.keys, filter_identity(&self.filter))
    }

    fn label(&self, _: &Schema) -> String {
        format!("Join({:?})", self.kind)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let both = both(&plain(&inputs[0], self.left_retracting), &plain(&inputs[1], self.right_retracting));
        let shown = |ttl: Option<u64>| ttl.map_or_else(|| "none".into(), |ttl| duration(ttl as i64));
        let kept = match (self.ttls_ms(), self.interval) {
            ([None, None], None) => String::new(),
            ([None, None], Some(interval)) => {
                let left = name(&inputs[0], interval.left_time);
                let right = name(&inputs[1], interval.right_time);
                let least = duration(interval.least_ms);
                let most = duration(interval.most_ms);
                let held = if interval.awaits_horizon { ", emits after the horizon" } else { "" };
                format!(", {left} - {right} = {least} to {most}{held}")
            }
            ([left, right], _) if left == right => format!(", state ttl {}", shown(left)),
            ([left, right], _) => format!(", state ttl {} and {}", shown(left), shown(right)),
        };

        let filter = filtered(&self.filter, &both);
        format!("Join({:?}, on=[{}]{filter}{kept})", self.kind, pairs(&self.keys, inputs))
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.filter.iter_mut().collect()
    }
}
