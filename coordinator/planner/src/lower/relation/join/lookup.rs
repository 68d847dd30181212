//! Lowers lookup joins: decides which comparisons form the lookup key, which remain as a filter, and which columns the
//! lookup must return.
//!
//! Expressions of both sides use one combined row: the left side's output columns, then the table's physical columns.
//! Which of the latter are used is known only at the end.

use super::side;
use crate::logical::catalog::{CatalogTable, ColumnKind};
use crate::logical::lookup::LookupSource;
use crate::lower::graph::columns::{below, column_of};
use crate::lower::relation::expr::{self, to_type};
use crate::lower::relation::rel::{PendingRelation, ProjectionBuilder};
use crate::lower::relation::{RelationLowering, fields};
use crate::text::diagnose::datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::{DFSchema, JoinType, NullEquality};
use datafusion_expr::{Join, LogicalPlan, TableScan};
use ef_proto::connector::lookup::{LookupConnector, LookupOptions};
use ef_proto::connector::{CommonTableOptions, DeferredOptions, OptionError};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::plan::{JoinKind, LookupJoin, LookupKey, LookupKeyValue, OperatorKind};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The right side of a lookup join: the lookup table, with the filters and projection applied to it.
pub struct LookupSide {
    table: Arc<CatalogTable>,
    /// The output columns of the lookup join's right side, as expressions over the lookup table's physical columns.
    columns: Vec<Expr>,
    names: Vec<Field>,
    /// Filters on the lookup table, as expressions over its physical columns.
    filters: Vec<Expr>,
}

/// The right side of a join if it is a lookup table, including filters and projections that the optimizer has put on top of it.
pub fn right(plan: &LogicalPlan) -> Result<Option<LookupSide>, PlannerError> {
    match plan {
        LogicalPlan::TableScan(scan) => match scan.source.downcast_ref::<LookupSource>() {
            Some(source) => LookupSide::scan(scan, &source.table).map(Some),
            None => Ok(None),
        },
        LogicalPlan::SubqueryAlias(alias) => right(&alias.input),
        LogicalPlan::Filter(filter) => {
            let Some(mut side) = right(&filter.input)? else { return Ok(None) };
            let predicate = expr::lower(&filter.predicate, filter.input.schema())?;
            side.filters.push(to_type(predicate, &DataType::Boolean).substitute(&side.columns));
            Ok(Some(side))
        }
        LogicalPlan::Projection(projection) => {
            let Some(mut side) = right(&projection.input)? else { return Ok(None) };
            let lowered = projection.expr.iter().map(|expr| expr::lower(expr, projection.input.schema()));
            let lowered = lowered.map(|expr| Ok(expr?.substitute(&side.columns)));
            side.columns = lowered.collect::<Result<_, PlannerError>>()?;
            side.names = fields(&projection.schema);
            Ok(Some(side))
        }
        _ => Ok(None),
    }
}

impl LookupSide {
    fn scan(scan: &TableScan, table: &Arc<CatalogTable>) -> Result<LookupSide, PlannerError> {
        let physical = table.physical();
        let metadata = table.metadata().into_iter().map(|(field, _)| field);
        let readable = Schema::new(physical.fields.iter().cloned().chain(metadata).collect());
        let scope = DFSchema::try_from(readable.to_arrow().as_ref().clone()).map_err(datafusion)?;
        let all: Vec<usize> = (0..table.columns.len()).collect();
        let mut columns = Vec::new();
        let mut names = Vec::new();

        for at in scan.projection.as_ref().unwrap_or(&all) {
            let column = &table.columns[*at];
            let field = &column.field;
            let wrong = |what: &str| {
                let message =
                    format!("column `{}` of table `{}`, which is looked up, is {what}", field.name, table.name);
                PlannerError::new(message, table.span)
                    .hint("accepted: physical columns, and columns computed from physical columns")
            };

            columns.push(match &column.kind {
                ColumnKind::Physical => {
                    let index = physical.index_of(&field.name).expect("declared by the same table");
                    Expr::column(index, field.ty.clone())
                }
                ColumnKind::Computed { expr, .. } => {
                    let computed = expr::lower(expr, &scope).map_err(|error| error.or_at(table.span))?;
                    if !below(&computed, physical.len()) {
                        return Err(wrong("computed from METADATA"));
                    }
                    to_type(computed, &field.ty)
                }
                ColumnKind::Metadata { .. } => return Err(wrong("METADATA")),
                ColumnKind::Proctime => return Err(wrong("PROCTIME()")),
            });
            names.push(field.clone());
        }
        Ok(LookupSide { table: table.clone(), columns, names, filters: vec![] })
    }
}

/// An equality condition on a column of a lookup join's table, which can become part of the lookup key.
struct KeyComparison {
    /// The index of the compared column among the lookup table's physical columns.
    column: usize,
    /// The value to compare with, of the column's type: a literal or an expression over the left side's output.
    value: Expr,
}

impl RelationLowering<'_> {
    pub fn lookup_join(&mut self, join: &Join, right: LookupSide) -> Result<PendingRelation, PlannerError> {
        let span = side::span(join);
        let kind = match join.join_type {
            JoinType::Inner => JoinKind::Inner,
            JoinType::Left => JoinKind::Left,
            other => {
                return Err(PlannerError::new(
                    format!("a {other} join with FOR SYSTEM_TIME AS OF is not supported"),
                    span,
                )
                .hint("accepted: JOIN, LEFT JOIN"));
            }
        };
        let mut left = self.rows(&join.left)?;
        if join.null_equality == NullEquality::NullEqualsNull {
            return Err(
                PlannerError::new("a lookup on IS NOT DISTINCT FROM is not supported", span).hint("accepted: =")
            );
        }
        let visible = left.columns.len();
        let (compared, mut residual) = comparisons(join, &right, visible)?;

        let table = right.table.clone();
        let physical = table.physical();
        let fail = |error: OptionError| table.option_error(error);
        let mut given = DeferredOptions::new(&table.name, &table.options, &physical, &[]);
        let capacity = self.settings.lookup_capacity;
        let timeout_ms = self.settings.lookup_timeout_ms;
        let parsed = given.sample(|given, options| {
            let (connector, format) = ef_connectors::parse_lookup(given, options)?;
            Ok((connector, format, LookupOptions::parse(options, capacity, timeout_ms)?))
        });
        let ((connector, format, lookup), mut options) = parsed.map_err(fail)?;
        let common = CommonTableOptions::parse(&mut options).map_err(fail)?;
        options.finish().map_err(fail)?;

        let chosen = keys(&connector, &table, &compared, &residual, visible).map_err(|error| error.or_at(span))?;
        for (_, other) in compared.iter().enumerate().filter(|(i, _)| !chosen.contains(i)) {
            let column = Expr::column(visible + other.column, other.value.ty.clone());
            residual.push(Expr::binary(BinaryOp::Eq, other.value.clone(), column, DataType::Boolean));
        }
        let is_key = |at: usize| chosen.iter().any(|i| compared[*i].column == at);
        let values = physical.fields.iter().enumerate().filter(|(at, _)| !is_key(*at)).map(|(_, field)| field.clone());
        connector.fits(format.as_ref(), &Schema::new(values.collect())).map_err(|what| {
            PlannerError::new(format!("table `{}`: {what}", table.name), table.place_of("connector"))
        })?;

        let mut read = ProjectionBuilder::of(&left);
        let mut lookup_keys = Vec::with_capacity(chosen.len());
        for i in &chosen {
            let KeyComparison { column, value } = &compared[*i];
            let field = physical.fields[*column].clone();
            let value = match &value.kind {
                ExprKind::Literal(scalar) => LookupKeyValue::Constant(scalar.clone()),
                _ => LookupKeyValue::Column(read.place(value.clone(), "lookup key")),
            };
            lookup_keys.push(LookupKey { field, value });
        }
        left.project(read.exprs, read.names, &mut self.graph)?;
        left.make(&mut self.graph)?;
        let width = left.base.len();

        // In a LEFT lookup join, the table's computed columns must be NULL if no row matches. A NULL key column shows
        // that none did.
        let first_key = compared[chosen[0]].column;
        let guarded = |column: Expr| match column.kind {
            ExprKind::Column(_) => column,
            _ if kind == JoinKind::Inner => column,
            _ => {
                let ty = column.ty.clone();
                let there = Expr::unary(UnaryOp::IsNotNull, physical.column(first_key), DataType::Boolean);
                Expr::case(vec![(there, column)], None, ty)
            }
        };
        let columns: Vec<Expr> = right.columns.into_iter().map(guarded).collect();
        let filtered = residual.iter().flat_map(Expr::columns).filter_map(|at| at.checked_sub(visible));
        let used: BTreeSet<usize> = columns.iter().flat_map(Expr::columns).chain(filtered).collect();
        let used: Vec<usize> = used.into_iter().collect();
        let place = |at: usize| width + used.binary_search(&at).expect("used");
        let nullable = |field: &Field| field.nullable || kind == JoinKind::Left;
        let fields = used.iter().map(|at| &physical.fields[*at]);
        let fields = fields.map(|field| Field { nullable: nullable(field), ..field.clone() });
        let right_schema = Schema::new(fields.collect());
        let to = |at: usize| if at < visible { at } else { place(at - visible) };
        let filter = residual.into_iter().map(|expr| expr.map_columns(&to)).reduce(Expr::and);

        let schema = Schema::new(left.base.fields.iter().chain(&right_schema.fields).cloned().collect());
        let node = OperatorKind::LookupJoin(LookupJoin {
            table: table.name.clone(),
            connector,
            format,
            options: lookup,
            kind,
            keys: lookup_keys,
            right: right_schema,
            filter,
            row_key: if left.changelog { (0..width).collect() } else { Vec::new() },
            ttl_ms: self.ttl_ms(&left).filter(|_| left.changelog),
        });
        let port = self.graph.add(node, vec![left.ports.clone()], schema.clone(), left.changelog);
        self.graph.give(port, given);
        if !common.constraint.is_any() {
            self.places.insert(port.node, common.constraint);
        }
        let mut out = PendingRelation::of(vec![port], schema, left.changelog);
        out.roles[..left.roles.len()].copy_from_slice(&left.roles);
        out.windowing = left.windowing;
        out.carry = left.carry;
        let lefts = (0..visible).map(|at| out.base.column(at));
        out.columns = lefts.chain(columns.into_iter().map(|expr| expr.map_columns(&place))).collect();
        let rights = right.names.into_iter().map(|name| Field { nullable: nullable(&name), ..name });
        out.names = left.names.into_iter().take(visible).chain(rights).collect();
        Ok(out)
    }
}

/// Splits the join condition into equalities on the table's columns and the remaining conditions.
fn comparisons(
    join: &Join,
    right: &LookupSide,
    visible: usize,
) -> Result<(Vec<KeyComparison>, Vec<Expr>), PlannerError> {
    let shifted = |expr: Expr| expr.map_columns(&|at| visible + at);
    let mut compared = Vec::new();
    let mut conjuncts = Vec::new();
    for (l, r) in &join.on {
        let value = expr::lower(l, join.left.schema())?;
        let r = expr::lower(r, join.right.schema())?.substitute(&right.columns);
        let value = to_type(value, &r.ty);
        match column_of(&r) {
            Some(column) => compared.push(KeyComparison { column, value }),
            None => conjuncts.push(Expr::binary(BinaryOp::Eq, value, shifted(r), DataType::Boolean)),
        }
    }

    right.filters.iter().for_each(|filter| split(shifted(filter.clone()), &mut conjuncts));
    if let Some(filter) = &join.filter {
        let mut joined = join.left.schema().as_ref().clone();
        joined.merge(join.right.schema());
        // Merging the two sides' schemas drops columns with duplicate names, which the join condition could not
        // distinguish anyway.
        let filter = to_type(expr::lower(filter, &joined)?, &DataType::Boolean);

        let places = joined.iter().map(|(qualifier, field)| {
            let find = |schema: &DFSchema| schema.index_of_column_by_name(qualifier, field.name());
            match (find(join.left.schema()), find(join.right.schema())) {
                (Some(at), _) => Expr::column(at, DataType::from_arrow(field.data_type()).unwrap_or(DataType::Null)),
                (None, Some(at)) => shifted(right.columns[at].clone()),
                (None, None) => unreachable!("the column belongs to neither side of the join"),
            }
        });

        let places: Vec<Expr> = places.collect();
        split(filter.substitute(&places), &mut conjuncts);
    }

    let mut residual = Vec::new();
    for conjunct in conjuncts {
        match constant(&conjunct, visible) {
            Some(constant) => compared.push(constant),
            None if conjunct.kind == ExprKind::Literal(LiteralValue::Boolean(true)) => {}
            None => residual.push(conjunct),
        }
    }
    Ok((compared, residual))
}

fn split(expr: Expr, into: &mut Vec<Expr>) {
    match expr.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => {
            split(*left, into);
            split(*right, into);
        }
        kind => into.push(Expr { kind, ty: expr.ty }),
    }
}

/// Matches `column = 'constant'`, in either order.
fn constant(expr: &Expr, visible: usize) -> Option<KeyComparison> {
    let ExprKind::Binary { op: BinaryOp::Eq, left, right } = &expr.kind else { return None };
    [(left, right), (right, left)].into_iter().find_map(|(column, value)| {
        let at = column_of(column)?.checked_sub(visible)?;
        let ExprKind::Literal(scalar) = &value.kind else { return None };
        let fits = *scalar != LiteralValue::Null && value.ty == column.ty;
        fits.then(|| KeyComparison { column: at, value: value.as_ref().clone() })
    })
}

/// Selects the comparisons that form the connector's lookup key, in key order.
fn keys(
    connector: &LookupConnector,
    table: &CatalogTable,
    compared: &[KeyComparison],
    residual: &[Expr],
    visible: usize,
) -> Result<Vec<usize>, PlannerError> {
    let physical = table.physical();
    let of = |at: usize| compared.iter().position(|one| one.column == at);
    let found = physical.fields.iter().enumerate().filter(|(at, _)| of(*at).is_some());
    let names: Vec<String> = found.map(|(_, field)| field.name.clone()).collect();

    // If the join condition does not cover a lookup key column, the likely reason is that the comparison casts that
    // column, so report that.
    let cast = |name: Option<&str>| {
        let cast = residual.iter().flat_map(|expr| expr.children()).find_map(|side| {
            let ExprKind::Cast { input, .. } = &side.kind else { return None };
            let field = &physical.fields[column_of(input)?.checked_sub(visible)?];
            (name.is_none_or(|name| name == field.name)).then_some((field, &side.ty))
        })?;
        let (Field { name, ty, .. }, other) = cast;
        let message = format!(
            "column `{name}` of table `{}` is {ty}, and is compared as {other}, so it cannot be used as a key",
            table.name
        );
        Some(PlannerError::new(message, SqlSpan::UNKNOWN).hint(format!("accepted: CAST(… AS {ty}) = {name}")))
    };

    if names.is_empty() {
        let message =
            format!("a lookup of table `{}` without an equality with one of its columns is not supported", table.name);
        let error = PlannerError::new(message, SqlSpan::UNKNOWN).hint("accepted: ON o.device_id = d.id");
        return Err(cast(None).unwrap_or(error));
    }

    let literal = |at: usize| matches!(compared[at].value.kind, ExprKind::Literal(_));
    let joined = names.iter().filter(|name| {
        let at = physical.index_of(name).and_then(of);
        at.is_some_and(|at| !literal(at))
    });
    let joined: Vec<String> = joined.cloned().collect();

    let wanted = connector.keys(&table.primary_key, &names, &joined).map_err(|missing| {
        let message = format!(
            "`{missing}` is part of the key of table `{}`, and the join does not compare it: a lookup needs \
             every key column",
            table.name
        );
        let error = PlannerError::new(message, SqlSpan::UNKNOWN).hint(format!("accepted: … AND o.x = d.{missing}"));
        cast(Some(&missing)).unwrap_or(error)
    })?;

    let mut chosen = Vec::with_capacity(wanted.len());
    for name in wanted {
        let at = physical.index_of(&name).expect("a connector takes only the table's columns");
        let ty = &physical.fields[at].ty;
        if !ty.has_text() {
            return Err(PlannerError::new(
                format!("`{name}` is {ty}, which cannot be a key of a lookup"),
                SqlSpan::UNKNOWN,
            )
            .hint("accepted: strings, numbers, booleans, dates and times"));
        }
        chosen.push(of(at).expect("compared"));
    }
    Ok(chosen)
}
