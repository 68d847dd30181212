//! Rewrites OVER windows: the order of NULLs, the bounds of frames, and RANK and DENSE_RANK.

use crate::text::build::{as_integer_literal, binary_op, number_literal, parenthesize};
use crate::text::error::PlannerError;
use crate::text::interval;
use crate::text::token::unsupported;
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, OrderByExpr, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;

/// Sorts NULL as the smallest value, as in Flink, unless the SQL has NULLS FIRST or NULLS LAST.
pub fn sort_nulls_lowest_by_default(sort_key: &mut OrderByExpr) {
    sort_key.options.nulls_first.get_or_insert(sort_key.options.asc != Some(false));
}

/// Rewrites the bounds of an OVER frame to plain numbers, which DataFusion's planner accepts. A RANGE frame is encoded
/// as a GROUPS frame with bounds in milliseconds; that is unambiguous because Flink has no GROUPS.
pub(super) fn normalize_frame_bounds(frame: &mut WindowFrame, span: TokenSpan) -> Result<(), PlannerError> {
    if !matches!(frame.end_bound, None | Some(WindowFrameBound::CurrentRow)) {
        return Err(unsupported_frame_error("a frame end other than CURRENT ROW", span));
    }

    let preceding = match (&frame.units, &frame.start_bound) {
        (WindowFrameUnits::Groups, _) => return Err(unsupported_frame_error("GROUPS", span)),
        (_, WindowFrameBound::Following(_)) => return Err(unsupported_frame_error("FOLLOWING", span)),
        (_, WindowFrameBound::Preceding(None)) => return Ok(()),
        (_, WindowFrameBound::CurrentRow) => Some(0),
        (WindowFrameUnits::Rows, WindowFrameBound::Preceding(Some(rows))) => as_integer_literal(rows),
        (WindowFrameUnits::Range, WindowFrameBound::Preceding(Some(length))) => {
            interval::parse_interval_millis(length).ok()
        }
    };

    let Some(preceding) = preceding.filter(|preceding| *preceding >= 0) else {
        return Err(unsupported_frame_error("this bound", span));
    };
    frame.start_bound = WindowFrameBound::Preceding(Some(Box::new(number_literal(preceding))));
    if frame.units == WindowFrameUnits::Range {
        frame.units = WindowFrameUnits::Groups;
    }
    Ok(())
}

fn unsupported_frame_error(construct: &str, span: TokenSpan) -> PlannerError {
    unsupported(format!("{construct} in an OVER window"), span, FRAMES)
}

const FRAMES: &str = "accepted: ROWS BETWEEN 5 PRECEDING AND CURRENT ROW, RANGE BETWEEN INTERVAL '1' HOUR PRECEDING \
                      AND CURRENT ROW, and UNBOUNDED PRECEDING";

/// Rewrites RANK and DENSE_RANK to counts. The window is ordered by time, and a row's peers are the rows with the same
/// time. RANK is the number of rows up to that time, minus the peers, plus one. DENSE_RANK counts the distinct times.
pub(super) fn rewrite_rank_as_counts(function: &Function, name: &str, span: TokenSpan) -> Result<Expr, PlannerError> {
    let Some(WindowType::WindowSpec(over)) = &function.over else {
        return Err(unsupported(format!("{name} without OVER (…)"), span, FRAMES));
    };

    let [sort_key] = over.order_by.as_slice() else {
        return Err(unsupported(format!("{name} without one column in ORDER BY"), span, "accepted: ORDER BY ts"));
    };

    if over.window_frame.is_some() {
        let hint = "accepted: OVER (PARTITION BY k ORDER BY ts)";
        return Err(unsupported(format!("a frame of {name} (ROWS or RANGE)"), span, hint));
    }

    if name == "DENSE_RANK" {
        let time = FunctionArgExpr::Expr(sort_key.expr.clone());
        return Ok(build_count_over(function, over, time, Some(DuplicateTreatment::Distinct), span));
    }

    // The planner encodes RANGE frames as GROUPS frames for DataFusion: see `normalize_frame_bounds`.
    let start_bound = WindowFrameBound::Preceding(Some(Box::new(number_literal(0))));
    let peer_frame = WindowFrame { units: WindowFrameUnits::Groups, start_bound, end_bound: None };
    let peer_window = WindowSpec { window_frame: Some(peer_frame), ..over.clone() };

    let rows_so_far = build_count_over(function, over, FunctionArgExpr::Wildcard, None, span);
    let peer_rows = build_count_over(function, &peer_window, FunctionArgExpr::Wildcard, None, span);
    let earlier_rows = binary_op(&rows_so_far, BinaryOperator::Minus, &peer_rows);
    Ok(parenthesize(binary_op(&parenthesize(earlier_rows), BinaryOperator::Plus, &number_literal(1))))
}

/// Builds `COUNT(arg) OVER window`, with the other clauses of `template`.
fn build_count_over(
    template: &Function,
    window: &WindowSpec,
    arg: FunctionArgExpr,
    duplicate_treatment: Option<DuplicateTreatment>,
    span: TokenSpan,
) -> Expr {
    let mut window = window.clone();
    window.order_by.iter_mut().for_each(sort_nulls_lowest_by_default);

    let args = FunctionArgumentList { duplicate_treatment, args: vec![FunctionArg::Unnamed(arg)], clauses: vec![] };
    Expr::Function(Function {
        name: Ident::with_span(span, "count").into(),
        over: Some(WindowType::WindowSpec(window)),
        args: FunctionArguments::List(args),
        ..template.clone()
    })
}
