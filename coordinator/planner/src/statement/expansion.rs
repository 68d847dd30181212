//! Estimates from the syntax tree how large a script becomes when it is planned, and rejects it before that work is done.
//!
//! A few lines can stand for millions of operators: every use of a view or WITH query is a copy of it, every grouping
//! set a copy of its SELECT, and `*`, named windows, aliases and computed columns repeat expressions.

use super::tokens::TABLE_ARGUMENT;
use super::tree::{ColumnDefKind, CreateTable, ParsedStatement, StatementKind};
use crate::text::build::{literal_text, unnamed};
use crate::text::error::PlannerError;
use crate::text::limits::{self, PLAN_DEPTH_MAX, PLAN_NODES_MAX};
use datafusion_sql::sqlparser::ast::{
    Expr, FunctionArguments, GroupByExpr, Query, Select, SelectItem, SetExpr, TableFactor, Visit, Visitor,
    visit_expressions,
};
use std::collections::HashMap;
use std::ops::ControlFlow;

/// Maximum number of expression nodes and columns that expansion may add to a script, beyond a multiple of those written.
const PARTS_ADDED_MAX: usize = 250_000;
const PARTS_PER_WRITTEN_MAX: usize = 4;
/// Maximum number of operators of all INSERT statements together.
const SCRIPT_OPERATORS_MAX: usize = 2 * PLAN_NODES_MAX;
/// How many times larger all views together may be than all INSERT statements. A view is checked, but not optimized.
const VIEWS_FACTOR: usize = 10;
/// A string or name of this length costs as much memory as an expression node.
const BYTES_PER_PART: usize = 200;

/// The estimated size of a relation after expansion.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    operators: usize,
    /// Expression nodes and columns, in all operators.
    parts: usize,
    /// The longest chain of operators.
    depth: usize,
    /// The sum of the depths of the deepest expressions along a chain of SELECTs, which the optimizer may merge.
    nesting: usize,
    columns: usize,
}

impl Size {
    /// Adds the size of an input or subquery.
    fn add(&mut self, other: Size) {
        self.operators = self.operators.saturating_add(other.operators);
        self.parts = self.parts.saturating_add(other.parts);
        self.depth = self.depth.max(other.depth);
        self.nesting = self.nesting.max(other.nesting);
    }

    /// The size with a chain of `count` more operators on top.
    fn below(self, count: usize) -> Size {
        Size { operators: self.operators.saturating_add(count), depth: self.depth + count, ..self }
    }
}

pub fn check(statements: &[ParsedStatement]) -> Result<(), PlannerError> {
    let mut estimator = Estimator::default();
    let mut inserts = Size::default();
    let mut views = Size::default();
    for statement in statements {
        match &statement.kind {
            StatementKind::CreateTable(table) => {
                let mut size = estimator.table(table);
                if let Some(query) = &table.query {
                    let filled = estimator.query(query);
                    inserts.add(filled);
                    (size.columns, size.parts) = (filled.columns, filled.columns);
                }
                // Computed columns are expanded when their table is declared, even if no query reads it.
                estimator.largest.parts = estimator.largest.parts.max(size.parts);
                views.add(size);
                estimator.relations.insert(table.name.text.clone(), size);
            }
            StatementKind::CreateView { name, query, .. } => {
                let size = estimator.query(query).below(1);
                views.add(size);
                estimator.relations.insert(name.text.clone(), size);
            }
            StatementKind::Insert { query, .. } | StatementKind::Query(query) => inserts.add(estimator.query(query)),
            _ => continue,
        }

        let largest = estimator.largest;
        let at = statement.span;
        let parts_max = PARTS_ADDED_MAX + PARTS_PER_WRITTEN_MAX * estimator.written;
        if largest.operators > PLAN_NODES_MAX || largest.depth > PLAN_DEPTH_MAX {
            return Err(limits::too_many_operators(at));
        }
        if largest.nesting > limits::MERGED_DEPTH_MAX {
            return Err(limits::too_deep(at));
        }
        if inserts.operators.max(views.operators / VIEWS_FACTOR) > SCRIPT_OPERATORS_MAX {
            let what = format!("a job of more than {SCRIPT_OPERATORS_MAX} operators is not supported");
            return Err(PlannerError::new(what, at).hint(limits::EACH_USE_COUNTS));
        }

        if largest.parts.max(inserts.parts).max(views.parts / VIEWS_FACTOR) > parts_max {
            let what =
                format!("the SQL has too many parts: it expands to more than {parts_max} expressions and columns");
            return Err(PlannerError::new(what, at).hint(
                "each use of a view, WITH query, named window, alias or computed column counts in full, as does each \
                 grouping set; a subquery inside an expression counts twice",
            ));
        }
        limits::at_most(largest.columns, limits::WIDTH_MAX, "columns in a SELECT", at)?;
    }
    Ok(())
}

/// A syntax tree visitor that adds up the sizes of queries.
#[derive(Default)]
struct Estimator {
    /// The tables and views that have been declared.
    relations: HashMap<String, Size>,
    /// The WITH queries in scope, by name. An inner definition is pushed onto those that it hides.
    named: HashMap<String, Vec<Size>>,
    /// The queries and SELECTs around the visited node, outermost first.
    open: Vec<OpenQuery>,
    /// The greatest value of each measure in any query so far.
    largest: Size,
    /// The number of expression nodes and columns as written.
    written: usize,
}

/// A query or SELECT whose children are being visited.
#[derive(Default)]
struct OpenQuery {
    size: Size,
    /// The names of the WITH queries that have not been visited yet, last first. They precede all other children.
    undefined: Vec<String>,
    /// The number of expressions that enclose the visited node.
    expressions: usize,
    /// The depth of the deepest expression.
    deepest: usize,
    /// The number of calls with OVER.
    windows: usize,
    /// The sizes of the SELECT's expressions by their aliases.
    aliases: HashMap<String, usize>,
}

/// The number of expression nodes in `node`, where a name in `sizes` counts as the expression that it stands for.
fn parts_of(node: &impl Visit, sizes: &HashMap<String, usize>) -> usize {
    let mut parts = 0usize;
    let _: ControlFlow<()> = visit_expressions(node, |expr| {
        let named = if let Expr::Identifier(name) = expr { sizes.get(&name.value) } else { None };
        parts = parts.saturating_add(named.copied().unwrap_or(1));
        ControlFlow::Continue(())
    });
    parts
}

/// The number of grouping sets. It is capped, because more are rejected with a message of their own.
fn grouping_sets(group_by: &GroupByExpr) -> usize {
    let GroupByExpr::Expressions(exprs, _) = group_by else { return 1 };
    let sets = |expr: &Expr| match expr {
        Expr::GroupingSets(sets) => sets.len(),
        Expr::Rollup(parts) => parts.len() + 1,
        Expr::Cube(parts) => 1 << parts.len().min(8),
        _ => 1,
    };
    exprs.iter().map(sets).fold(1, usize::saturating_mul).clamp(1, limits::GROUPING_SETS_MAX)
}

/// The number of set operations, such as UNION.
fn set_operations(body: &SetExpr) -> usize {
    let SetExpr::SetOperation { left, right, .. } = body else { return 0 };
    set_operations(left) + set_operations(right) + 1
}

impl Estimator {
    fn query(&mut self, query: &Query) -> Size {
        self.open.push(OpenQuery::default());
        let _ = query.visit(self);
        self.close().size
    }

    fn table(&mut self, table: &CreateTable) -> Size {
        let like = table.like.as_ref().and_then(|like| self.relations.get(&like.table.text));
        let mut size = Size { operators: 1, depth: 1, ..like.copied().unwrap_or_default() };
        let mut computed = HashMap::new();
        for column in &table.columns {
            let mut parts = 1;
            if let ColumnDefKind::Computed { expr, .. } = &column.kind {
                self.written += parts_of(expr, &HashMap::new());
                parts = parts_of(expr, &computed);
                computed.insert(column.name.text.clone(), parts);
            }
            self.written += 1;
            (size.columns, size.parts) = (size.columns + 1, size.parts.saturating_add(parts));
        }
        size
    }

    fn innermost(&mut self) -> &mut OpenQuery {
        self.open.last_mut().expect("`query` has opened one")
    }

    fn close(&mut self) -> OpenQuery {
        self.open.pop().expect("each query is opened before it is closed")
    }

    /// Counts one use of a table, view or WITH query. Other names, such as those of columns, have no effect.
    fn read(&mut self, name: &str) {
        let named = self.named.get(name).and_then(|sizes| sizes.last()).map(|size| size.below(1));
        let Some(size) = named.or_else(|| self.relations.get(name).copied()) else { return };
        let reader = &mut self.innermost().size;
        reader.add(size);
        reader.columns = reader.columns.saturating_add(size.columns);
    }
}

impl Visitor for Estimator {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let named = query.with.iter().flat_map(|with| &with.cte_tables);
        let undefined = named.rev().map(|cte| cte.alias.name.value.clone()).collect();
        self.open.push(OpenQuery { undefined, ..OpenQuery::default() });
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let OpenQuery { mut size, aliases, .. } = self.close();
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.named.get_mut(&cte.alias.name.value).and_then(Vec::pop);
        }

        let operations = set_operations(&query.body);
        size.operators = size.operators.saturating_add(operations);
        size.depth += operations.min(1);
        size.parts = size.parts.saturating_add(parts_of(&query.order_by, &aliases));

        // Each operand of a set operation has added the same columns.
        size.columns /= operations + 1;
        self.largest = Size {
            operators: self.largest.operators.max(size.operators),
            parts: self.largest.parts.max(size.parts),
            depth: self.largest.depth.max(size.depth),
            nesting: self.largest.nesting.max(size.nesting),
            columns: self.largest.columns.max(size.columns),
        };

        let outer = self.innermost();
        if let Some(name) = outer.undefined.pop() {
            self.named.entry(name).or_default().push(size);
        } else if outer.expressions > 0 {
            // The optimizer's work doubles with each level of subqueries inside expressions.
            outer.size.add(Size { parts: size.parts.saturating_mul(2), ..size });
        } else {
            outer.size.add(size);
            outer.size.columns = outer.size.columns.saturating_add(size.columns);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, _: &Select) -> ControlFlow<()> {
        self.open.push(OpenQuery::default());
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let OpenQuery { mut size, windows, deepest, .. } = self.close();
        size.nesting += deepest;
        let mut aliases = HashMap::new();
        let mut columns = 0usize;
        let none = HashMap::new();
        let has_references = select.having.is_some() || select.group_by != GroupByExpr::Expressions(vec![], vec![]);

        for item in &select.projection {
            columns = columns.saturating_add(match item {
                SelectItem::Wildcard(_) => size.columns,
                // `t.*` is assumed to have an equal share of the columns.
                SelectItem::QualifiedWildcard(..) => size.columns / tables_of(select),
                _ => 1,
            });
            if let SelectItem::ExprWithAlias { expr, alias } = item {
                aliases.insert(alias.value.clone(), parts_of(expr, &none));
                size.parts = size.parts.saturating_add(alias.value.len() / BYTES_PER_PART);
            }
        }

        let referenced = if has_references {
            parts_of(&select.group_by, &aliases).saturating_add(parts_of(&select.having, &aliases))
        } else {
            0
        };

        // A window's definition may copy another one, and every OVER may copy the largest.
        let largest_window = select.named_window.iter().map(|window| parts_of(window, &none)).max().unwrap_or(0);
        let copied = largest_window.saturating_mul(windows + select.named_window.len());
        size.parts = [columns, referenced, copied].into_iter().fold(size.parts, usize::saturating_add);
        size = size.below(1 + usize::from(select.selection.is_some()) + usize::from(has_references));

        let sets = grouping_sets(&select.group_by);
        size.operators = size.operators.saturating_add(tables_of(select) - 1).saturating_mul(sets);
        size.parts = size.parts.saturating_mul(sets);
        let query = self.innermost();
        query.size.add(size);
        (query.size.columns, query.aliases) = (query.size.columns.saturating_add(columns), aliases);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: None, .. } = factor
            && let Some(name) = name.0.last().and_then(|part| part.as_ident())
        {
            self.read(&name.value);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let bytes = match expr {
            Expr::Identifier(name) => name.value.len(),
            Expr::Value(_) => literal_text(expr).map_or(0, str::len),
            _ => 0,
        };
        self.written += 1 + bytes / BYTES_PER_PART;

        let query = self.innermost();
        query.expressions += 1;
        query.deepest = query.deepest.max(query.expressions);
        query.size.parts = query.size.parts.saturating_add(1 + bytes / BYTES_PER_PART);

        if let Expr::Function(function) = expr {
            query.windows += usize::from(function.over.is_some());
            if function.name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| name.value == TABLE_ARGUMENT)
                && let FunctionArguments::List(list) = &function.args
                && let Some(Expr::Identifier(table)) = list.args.first().and_then(unnamed)
            {
                self.read(&table.value);
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.innermost().expressions -= 1;
        ControlFlow::Continue(())
    }
}

/// The number of tables in FROM, but at least 1.
fn tables_of(select: &Select) -> usize {
    select.from.iter().map(|from| 1 + from.joins.len()).sum::<usize>().max(1)
}
