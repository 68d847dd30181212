//! `MATCH_RECOGNIZE`: finds sequences of rows that match a pattern.

use super::explain::{column_names, duration};
use super::identity::{list, option};
use super::validate::{column, condition, expression};
use super::*;

/// The operator for `MATCH_RECOGNIZE`. It matches the rows of each key, in arrival order, against a pattern, and emits
/// one row per match: keys, then measures. An upstream [`super::Over`] operator sorts the rows by time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Match {
    pub keys: Vec<usize>,
    pub time: TimeDomain,
    /// The variables of the MATCH_RECOGNIZE pattern, in order. They must match consecutive rows (strict contiguity).
    pub variables: Vec<PatternVariable>,
    /// The values, such as `LAST(A.price)`, that the DEFINE conditions and MEASURES read.
    pub items: Vec<PatternItem>,
    /// The MEASURES, as expressions over the values that are read from the matched rows ([`Match::items`]).
    pub measures: Vec<Expr>,
    pub skip: MatchSkipStrategy,
    /// The index of the pattern variable that `AFTER MATCH SKIP TO FIRST` or `TO LAST` names.
    pub skip_variable: Option<usize>,
    /// A match must span less than this time from its first row to its last.
    pub within_ms: Option<u64>,
    /// Unused. The field remains because plans of earlier versions store `table.exec.state.ttl` in it.
    pub ttl_ms: Option<u64>,
    /// The order of rows that arrive together with equal times. Empty: arrival order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ties: Vec<SortColumn>,
}

/// A variable of a MATCH_RECOGNIZE pattern, with its quantifier and condition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PatternVariable {
    pub least: u32,
    /// Maximum number of rows that the pattern variable may match. `None`: unbounded.
    pub most: Option<u32>,
    /// If set, the pattern variable matches as many rows as possible: the next variable gets no row that satisfies this
    /// one's condition.
    pub greedy: bool,
    /// The variable's DEFINE condition, as an expression over [`Match::items`]. `None`: every row matches.
    pub condition: Option<Expr>,
}

/// A value that MATCH_RECOGNIZE computes from the rows of a partial match, including the current row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PatternItem {
    /// The index of the pattern variable whose matched rows are read. `None`: all rows of the match.
    pub variable: Option<usize>,
    pub kind: PatternItemKind,
}

/// How a MATCH_RECOGNIZE value is computed from the matched rows: FIRST, LAST or an aggregate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PatternItemKind {
    First(NavigationColumn),
    Last(NavigationColumn),
    Aggregate(AggregateCall),
}

/// The argument of FIRST or LAST in MATCH_RECOGNIZE: a column, and the row's offset from the first or last matched row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NavigationColumn {
    pub column: usize,
    pub offset: u64,
}

/// The AFTER MATCH SKIP clause of MATCH_RECOGNIZE: where the next match may begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MatchSkipStrategy {
    PastLast,
    ToNext,
    ToFirst,
    ToLast,
}

impl PatternItem {
    /// The item's type. `None` if the input has no such column.
    pub fn ty(&self, input: &Schema) -> Option<DataType> {
        match &self.kind {
            PatternItemKind::First(picked) | PatternItemKind::Last(picked) => {
                Some(input.fields.get(picked.column)?.ty.clone())
            }
            PatternItemKind::Aggregate(aggregate) => Some(aggregate.ty.clone()),
        }
    }
}

impl Match {
    /// The input columns that the pattern's conditions and measures read.
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        self.items
            .iter()
            .flat_map(|item| match &item.kind {
                PatternItemKind::First(picked) | PatternItemKind::Last(picked) => [Some(picked.column), None],
                PatternItemKind::Aggregate(aggregate) => [aggregate.arg, aggregate.filter],
            })
            .flatten()
    }
}

impl PatternVariable {
    fn identity(&self) -> String {
        let PatternVariable { least, most, greedy, condition } = self;
        let condition = option(condition.as_ref(), identity::expression);
        format!("Variable {{ least: {least}, most: {most:?}, greedy: {greedy}, condition: {condition} }}")
    }

    fn text(&self) -> String {
        let most = self.most.map_or_else(|| "any number".into(), |most| most.to_string());
        let greedy = if self.greedy { ", greedy" } else { "" };
        match (self.least, self.most) {
            (1, Some(1)) => "1 row".to_string(),
            (least, _) => format!("{least} to {most} rows{greedy}"),
        }
    }
}

impl PatternItem {
    fn identity(&self) -> String {
        let picked = |NavigationColumn { column, offset }: &NavigationColumn| {
            format!("Picked {{ column: {column}, offset: {offset} }}")
        };
        let kind = match &self.kind {
            PatternItemKind::First(first) => format!("First({})", picked(first)),
            PatternItemKind::Last(last) => format!("Last({})", picked(last)),
            PatternItemKind::Aggregate(call) => format!("Aggregate({})", identity::aggregate(call)),
        };
        format!("Item {{ variable: {:?}, kind: {kind} }}", self.variable)
    }
}

impl DescribeOperator for Match {
    fn facts(&self) -> OperatorProperties {
        let inputs = vec![InputRequirement::by_key(self.keys.clone(), false)];
        OperatorProperties { time: Some(self.time), sql: "a MATCH_RECOGNIZE", ..OperatorProperties::new(inputs) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        self.time.check(input)?;
        self.ties.iter().try_for_each(|order| column(input, order.column, "order").map(drop))?;
        let mut items = Vec::with_capacity(self.items.len());

        for item in &self.items {
            if item.variable.is_some_and(|variable| variable >= self.variables.len()) {
                return Err("a condition or measure refers to a variable that is not in the pattern".into());
            }
            if let PatternItemKind::Aggregate(aggregate) = &item.kind {
                aggregate.check(input)?;
            }

            let ty = item.ty(input).ok_or_else(|| {
                format!(
                    "a condition or measure refers to a column that is not among the input's {} columns",
                    input.len()
                )
            })?;
            items.push(Field::new("item", ty, true));
        }

        let items = Schema::new(items);
        for variable in &self.variables {
            if variable.most.is_some_and(|most| most < variable.least || most == 0) {
                return Err(format!(
                    "a pattern variable has an invalid quantifier: at least {} and at most {:?} rows",
                    variable.least, variable.most
                ));
            }
            if let Some(fits) = &variable.condition {
                condition(fits, &items, "condition")?;
            }
        }

        if self.variables.iter().all(|variable| variable.least == 0) {
            return Err("the pattern can match an empty sequence of rows, which is not allowed".into());
        }

        let skips = matches!(self.skip, MatchSkipStrategy::ToFirst | MatchSkipStrategy::ToLast);
        if skips != self.skip_variable.is_some_and(|variable| variable < self.variables.len()) {
            return Err("the next match begins at a variable that is not in the pattern".into());
        }

        let mut made = OutputColumn::picked(input, &self.keys, "key")?;
        // For column lineage, assume that each measure depends on every column that the pattern reads.
        let read: Vec<usize> = self.columns().collect();
        for measure in &self.measures {
            expression(measure, &items, "measure")?;
            made.push(OutputColumn::made(measure.ty.clone(), read.clone(), "{}"));
        }
        Ok(made)
    }

    fn identity(&self) -> String {
        let variables = list(&self.variables, PatternVariable::identity);
        let items = list(&self.items, PatternItem::identity);
        let measures = list(&self.measures, identity::expression);
        // The operator's id is hashed from this string. Add nothing if there are no tie-breaking sort columns, so that
        // older ids stay the same.
        let ties = if self.ties.is_empty() { String::new() } else { format!(" order {}", identity::order(&self.ties)) };
        let keys = &self.keys;
        let by = self.time.identity();
        let variable = self.skip_variable;
        let within = self.within_ms;
        format!("match by {keys:?} {by} {variables} {items} {measures} {:?} {variable:?} {within:?}{ties}", self.skip)
    }

    fn label(&self, _: &Schema) -> String {
        "Match".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let variables: Vec<String> = self.variables.iter().map(PatternVariable::text).collect();
        let within = self.within_ms.map(|ms| format!(", within {}", duration(ms as i64))).unwrap_or_default();
        let keys = column_names(&inputs[0], &self.keys);
        format!("Match(by=[{keys}], pattern=[{}]{within})", variables.join(", then "))
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        let conditions = self.variables.iter_mut().filter_map(|variable| variable.condition.as_mut());
        conditions.chain(&mut self.measures).collect()
    }
}
