//! Warns of expressions that are valid, but almost never mean what their author intended.

use crate::logical::catalog::{CatalogTable, ColumnKind};
use crate::statement::tree::{ColumnDefKind, CreateTable};
use crate::text::build::{as_string_literal, unnamed_arguments};
use crate::text::error::SqlSpan;
use crate::text::walk::{visit_expressions, walk};
use arrow_schema::DataType as Arrow;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_common::{DFSchema, DFSchemaRef, ScalarValue};
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, Operator};
use datafusion_sql::sqlparser::ast::{self, BinaryOperator, Spanned};
use ef_proto::function::Builtin;
use ef_proto::schema::Schema;
use std::cell::OnceCell;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The functions whose second argument is a date pattern.
const PATTERN_FUNCTIONS: [&str; 6] =
    ["DATE_FORMAT", "FROM_UNIXTIME", "TO_DATE", "TO_TIMESTAMP", "TO_TIMESTAMP_LTZ", "UNIX_TIMESTAMP"];
const STRFTIME_FIELDS: [&str; 7] = ["%Y", "%y", "%m", "%d", "%H", "%M", "%S"];
const READS_AT_ZERO: &str = "reads an array at [0], which is NULL; arrays start at [1]";
const COMPARES_STRING: &str = "compares a string with a number by casting it to the number's type, which can lose its \
                               fraction; write CAST(… AS DECIMAL(38, 18)) or CAST(… AS BIGINT) around the string";

/// Recognizes a mistake in an expression. The second argument builds the schema of the expression's input.
type TypedCheck = fn(&Expr, &dyn Fn() -> DFSchemaRef) -> bool;

/// The checks that need types, and their warnings.
const TYPED_CHECKS: [(TypedCheck, &str); 2] =
    [(is_array_at_zero, READS_AT_ZERO), (compares_string_with_exact_number, COMPARES_STRING)];

/// Lists the warnings for a query as it was written. `span` is the position of its statement.
pub(super) fn warn_of_likely_mistakes(query: &ast::Query, plan: &LogicalPlan, span: SqlSpan) -> Vec<String> {
    let mut notices = warn_of_syntax(query);
    for (check, warning) in TYPED_CHECKS {
        if contains_mistake(plan, check) {
            notices.push(format!("line {}: the query {warning}", span.line));
        }
    }
    // Most uses of TABLESAMPLE are refused earlier. Released SQL may have one after a call or with a group window.
    if walk(query, &mut TableSampleSearch).is_break() {
        notices.push(format!("line {}: TABLESAMPLE has no effect; the query reads all rows", span.line));
    }
    notices
}

/// A view has no order, so its ORDER BY is dropped unless it selects rows with a limit. Released SQL may have one.
pub(super) fn warn_of_sorted_view(query: &ast::Query, span: SqlSpan) -> Option<String> {
    let has_limit = query.limit_clause.is_some() || query.fetch.is_some();
    (query.order_by.is_some() && !has_limit).then(|| {
        format!(
            "line {}: ORDER BY without LIMIT has no effect in a view; its rows keep their order of arrival",
            span.line
        )
    })
}

/// A syntax tree visitor that stops at the first TABLESAMPLE.
struct TableSampleSearch;

impl ast::Visitor for TableSampleSearch {
    type Break = ();

    fn pre_visit_table_factor(&mut self, factor: &ast::TableFactor) -> ControlFlow<()> {
        match factor {
            ast::TableFactor::Table { sample: Some(_), .. } => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    }
}

/// Lists the warnings for the computed columns of `statement`, which declares `table`.
pub(super) fn warn_of_computed_columns(statement: &CreateTable, table: &CatalogTable) -> Vec<String> {
    let build_schema = || {
        let fields: Vec<_> = table.columns.iter().map(|column| column.field.clone()).collect();
        Arc::new(DFSchema::try_from(Schema::new(fields).to_arrow()).unwrap_or_else(|_| DFSchema::empty()))
    };

    let mut notices = Vec::new();
    for (written, bound) in statement.columns.iter().zip(&table.columns) {
        let ColumnDefKind::Computed { expr, span } = &written.kind else { continue };
        notices.extend(warn_of_syntax(expr));

        let ColumnKind::Computed { expr, .. } = &bound.kind else { continue };
        for (check, warning) in TYPED_CHECKS {
            if expr.exists(|expr| Ok(check(expr, &build_schema))).unwrap_or(false) {
                notices.push(format!("line {}: column `{}` {warning}", span.line, written.name.text));
            }
        }
    }
    notices
}

fn warn_of_syntax(tree: &impl ast::Visit) -> Vec<String> {
    let mut notices = Vec::new();
    let _ = visit_expressions(tree, |expr| {
        notices.extend(warn_of_null_comparison(expr));
        notices.extend(warn_of_strftime_pattern(expr));
        ControlFlow::<()>::Continue(())
    });
    notices.dedup();
    notices
}

fn warn_of_null_comparison(expr: &ast::Expr) -> Option<String> {
    let ast::Expr::BinaryOp { left, op, right } = expr else { return None };
    let remedy = match op {
        BinaryOperator::Eq => "IS NULL",
        BinaryOperator::NotEq => "IS NOT NULL",
        _ => return None,
    };

    let line = find_null_line(right).or_else(|| find_null_line(left))?;
    Some(format!("line {line}: `{op} NULL` is never true; write `{remedy}`"))
}

fn find_null_line(expr: &ast::Expr) -> Option<u64> {
    match expr {
        ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::Null, span }) => Some(span.start.line),
        _ => None,
    }
}

fn warn_of_strftime_pattern(expr: &ast::Expr) -> Option<String> {
    let ast::Expr::Function(call) = expr else { return None };
    let name = call.name.to_string().to_uppercase();
    if !PATTERN_FUNCTIONS.contains(&name.as_str()) {
        return None;
    }

    let arguments = unnamed_arguments(call)?;
    let pattern = as_string_literal(arguments.get(1)?)?;
    let field = STRFTIME_FIELDS.into_iter().find(|field| pattern.contains(*field))?;
    let line = call.name.span().start.line;
    Some(format!("line {line}: {name} does not know `{field}`; write a pattern such as 'yyyy-MM-dd HH:mm:ss'"))
}

fn contains_mistake(plan: &LogicalPlan, check: TypedCheck) -> bool {
    let mut is_found = false;
    let _ = plan.apply_with_subqueries(|node| {
        let schema = OnceCell::new();
        let build_schema = || Arc::clone(schema.get_or_init(|| Arc::new(merge_schema(&node.inputs()))));

        node.apply_expressions(|expr| {
            is_found |= expr.exists(|expr| Ok(check(expr, &build_schema)))?;
            Ok(TreeNodeRecursion::Continue)
        })
    });
    is_found
}

/// This check needs types, because 0 is a valid key of a map.
fn is_array_at_zero(expr: &Expr, build_schema: &dyn Fn() -> DFSchemaRef) -> bool {
    let Expr::ScalarFunction(call) = expr else { return false };
    let [collection, index] = call.args.as_slice() else { return false };

    call.func.name() == Builtin::ElementAt.name()
        && is_zero(index)
        && matches!(collection.get_type(build_schema().as_ref()), Ok(Arrow::List(_)))
}

fn is_zero(expr: &Expr) -> bool {
    match expr {
        Expr::Cast(cast) => is_zero(&cast.expr),
        _ => matches!(expr, Expr::Literal(ScalarValue::Int32(Some(0)) | ScalarValue::Int64(Some(0)), _)),
    }
}

/// Flink refuses `=` between a string and a number. For `<` and `>` it loses the fraction too.
fn compares_string_with_exact_number(expr: &Expr, build_schema: &dyn Fn() -> DFSchemaRef) -> bool {
    let operands = list_compared_operands(expr);
    let mut types: Vec<Arrow> =
        operands.into_iter().filter_map(|operand| find_written_type(operand, &build_schema())).collect();
    if let Expr::InSubquery(test) = expr {
        types.extend(test.subquery.subquery.schema().fields().iter().map(|field| field.data_type().clone()));
    }

    types.contains(&Arrow::Utf8) && types.iter().any(|ty| ty.is_numeric() && !ty.is_floating())
}

fn list_compared_operands(expr: &Expr) -> Vec<&Expr> {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};

    match expr {
        Expr::BinaryExpr(binary) => match binary.op {
            Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom => {
                vec![binary.left.as_ref(), binary.right.as_ref()]
            }
            _ => Vec::new(),
        },
        Expr::Between(range) => vec![range.expr.as_ref(), range.low.as_ref(), range.high.as_ref()],
        Expr::InList(test) => test.list.iter().chain([test.expr.as_ref()]).collect(),
        Expr::InSubquery(test) => vec![test.expr.as_ref()],
        Expr::Case(case) if case.expr.is_some() => {
            case.when_then_expr.iter().map(|(value, _)| value.as_ref()).chain(case.expr.as_deref()).collect()
        }
        _ => Vec::new(),
    }
}

/// The type before implicit casts; the user's own casts are calls. None for a string literal, as in `id = '7'`.
fn find_written_type(operand: &Expr, schema: &DFSchema) -> Option<Arrow> {
    match operand {
        Expr::Cast(cast) => find_written_type(&cast.expr, schema),
        Expr::Literal(ScalarValue::Utf8(_), _) => None,
        _ => operand.get_type(schema).ok(),
    }
}
