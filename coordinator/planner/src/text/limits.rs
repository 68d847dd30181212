//! Limits for the depth of a statement. DataFusion and the planner walk trees by recursion, so deep nesting or a long
//! chain would overflow the stack: [`tokens`] bounds the syntax tree before it is parsed, and [`on_deep_stack`] runs the
//! planner on a large stack.

use super::error::{PlannerError, SqlSpan};
use super::token::{is_word, span};
use datafusion_sql::sqlparser::ast::{self, Visit, Visitor};
use datafusion_sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use std::ops::ControlFlow;

/// Maximum depth of a syntax tree. The parser itself limits bracket nesting to 50.
const DEPTH_MAX: usize = 500;
/// Maximum number of nodes of an expression after repeated arguments are expanded. An expression that is already larger
/// as written is accepted.
pub const PARTS_MAX: usize = 10_000;
/// Maximum number of operators of one query, and of levels of them, after views and WITH queries are expanded.
pub const PLAN_NODES_MAX: usize = 20_000;
pub const PLAN_DEPTH_MAX: usize = 1_000;
/// Maximum depth of an expression after the optimizer has merged consecutive projections and filters.
pub const MERGED_DEPTH_MAX: usize = 4_000;
/// Maximum number of columns of a table or query, and of the items in other lists of expressions.
pub const WIDTH_MAX: usize = 4_096;
/// Maximum number of grouping sets, enough for a CUBE of six columns.
pub const GROUPING_SETS_MAX: usize = 64;
/// The planner thread's stack size: enough for DataFusion's most stack-hungry traversal of the deepest allowed tree.
/// Only the used part takes memory.
const STACK_BYTES: usize = 128 << 20;

/// Runs the planner on a separate stack, because the caller's thread may have a small one.
pub fn on_deep_stack<T: Send>(plan: impl FnOnce() -> Result<T, PlannerError> + Send) -> Result<T, PlannerError> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("planner".into()).stack_size(STACK_BYTES);
        match thread.spawn_scoped(scope, plan) {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(error) => {
                Err(PlannerError::new(format!("cannot start the planner's thread: {error}"), SqlSpan::UNKNOWN))
            }
        }
    })
}

/// The number of SQL operators inside one open bracket, used to bound the depth of the syntax tree. `a AND b AND c` and
/// `a + b + c` nest to the left, one level per operator, and so do joins and unions.
#[derive(Default)]
struct BracketLevel {
    /// The token that closes the bracket: `)`, `]`, `>`, or EOF for the END of a CASE.
    close: Option<Token>,
    relations: usize,
    logical: usize,
    operators: usize,
    /// The steps of a path such as `a.b[1].c`, or of a type such as `INT ARRAY ARRAY`.
    steps: usize,
    /// The depth of the deepest closed bracket in the current expression. Operators after it nest above it.
    closed: usize,
    /// The greatest depth so far, which each further join or union increases.
    peak: usize,
}

impl BracketLevel {
    /// The depth at which a bracket that opens now starts.
    fn depth(&self) -> usize {
        1 + self.relations + self.logical + self.operators
    }

    fn end_expression(&mut self) {
        (self.logical, self.operators, self.steps, self.closed) = (0, 0, 0, 0);
    }

    fn count(&mut self, token: &TokenWithSpan) {
        let word = |words: &[&str]| words.iter().any(|word| is_word(token, word));
        match &token.token {
            Token::Comma => self.end_expression(),
            Token::Period => self.steps += 1,
            Token::Number(..) | Token::SingleQuotedString(_) => {}
            Token::Word(name) if name.quote_style.is_some() => {}
            _ if word(&["UNION", "EXCEPT", "MINUS", "INTERSECT", "JOIN", "PIVOT", "UNPIVOT", "MATCH_RECOGNIZE"]) => {
                (self.relations, self.peak) = (self.relations + 1, self.peak + 1);
            }
            _ if word(&["SELECT", "FROM", "WHERE", "GROUP", "HAVING", "ON", "WHEN", "THEN", "ELSE"]) => {
                self.end_expression()
            }
            _ if word(&["AND", "OR"]) => (self.logical, self.operators, self.steps) = (self.logical + 1, 0, 0),
            _ if word(&["ARRAY", "MULTISET", "INTERVAL"]) => self.steps += 1,
            Token::Word(name) if !is_operator(&name.value) => {}
            _ => (self.operators, self.steps) = (self.operators + 1, 0),
        }
    }
}

/// Refuses a file with a statement whose tree could be deeper than [`DEPTH_MAX`].
pub fn tokens(tokens: &[TokenWithSpan]) -> Result<(), PlannerError> {
    let mut level = BracketLevel::default();
    let mut outer = Vec::new();
    // The sum of the depths of the levels in `outer`.
    let mut base = 0;
    let mut last: Option<&TokenWithSpan> = None;

    for token in tokens {
        let follows = |words: &[&str]| last.is_some_and(|last| words.iter().any(|word| is_word(last, word)));
        // After a period, CASE and END are names of columns.
        let is_keyword = |word| is_word(token, word) && last.is_none_or(|last| last.token != Token::Period);
        let opens = match &token.token {
            Token::LParen => Some(Token::RParen),
            Token::LBracket => Some(Token::RBracket),
            Token::Lt if follows(&["ARRAY", "MAP", "ROW"]) => Some(Token::Gt),
            _ if is_keyword("CASE") => Some(Token::EOF),
            _ => None,
        };

        let closes = if is_keyword("END") { &Token::EOF } else { &token.token };
        last = Some(token);
        if opens.is_some() {
            base += level.depth();
            outer.push(std::mem::replace(&mut level, BracketLevel { close: opens, ..BracketLevel::default() }));
        } else if level.close.as_ref() == Some(closes)
            && let Some(around) = outer.pop()
        {
            let inner = std::mem::replace(&mut level, around);
            base -= level.depth();
            level.closed = level.closed.max(inner.peak);
            level.steps += usize::from(*closes == Token::RBracket);
        } else if token.token == Token::SemiColon {
            (level, outer, base) = Default::default();
        } else {
            level.count(token);
        }

        level.peak = level.peak.max(level.depth() + level.steps + level.closed);
        if base + level.peak > DEPTH_MAX {
            return Err(too_deep(span(token.span)));
        }
    }
    Ok(())
}

/// Whether the first operands of an expression nest deeper than [`DEPTH_MAX`]. The parser asks before each operator,
/// because [`tokens`] does not know all operators that are words.
pub fn is_long_chain(expr: &ast::Expr) -> bool {
    struct FirstOperands(usize);
    impl Visitor for FirstOperands {
        type Break = ();

        fn pre_visit_expr(&mut self, _: &ast::Expr) -> ControlFlow<()> {
            self.0 += 1;
            ControlFlow::Continue(())
        }

        fn post_visit_expr(&mut self, _: &ast::Expr) -> ControlFlow<()> {
            ControlFlow::Break(())
        }
    }

    let mut depth = FirstOperands(0);
    let _ = expr.visit(&mut depth);
    depth.0 > DEPTH_MAX
}

/// Rejects a list of `length` items that is about to be rewritten to a chain of operators.
pub fn chained(length: usize, at: SqlSpan) -> Result<(), PlannerError> {
    if length > DEPTH_MAX { Err(too_deep(at)) } else { Ok(()) }
}

fn is_operator(word: &str) -> bool {
    ["NOT", "IS", "IN", "LIKE", "BETWEEN"].iter().any(|operator| word.eq_ignore_ascii_case(operator))
}

pub fn too_deep(at: SqlSpan) -> PlannerError {
    PlannerError::new("the statement is nested too deeply", at).hint(format!(
        "accepted: fewer than 50 brackets inside one another and {} operators in a row; use IN (…) for many \
         alternatives, a view for each part of a long query",
        ef_proto::expr::DEPTH_MAX
    ))
}

pub const EACH_USE_COUNTS: &str =
    "each use of a view or WITH query counts all its operators again; split the query into several jobs";

pub fn too_many_operators(at: SqlSpan) -> PlannerError {
    let limits =
        format!("more than {PLAN_NODES_MAX} operators, or more than {PLAN_DEPTH_MAX} levels of nested operators");
    PlannerError::new(format!("a query of {limits}, is not supported"), at).hint(EACH_USE_COUNTS)
}

/// Rejects more than `most` of something. `what` is its plural, such as `columns in a table`.
pub fn at_most(count: usize, most: usize, what: &str, at: SqlSpan) -> Result<(), PlannerError> {
    if count <= most {
        return Ok(());
    }
    Err(PlannerError::new(format!("the SQL has too many {what}: {count}"), at)
        .hint(format!("accepted: at most {most}")))
}

pub fn too_large(at: SqlSpan) -> PlannerError {
    PlannerError::new("the expression has too many parts", at).hint(
        "accepted: less nesting of COALESCE, NULLIF, BETWEEN, OVERLAPS, CASE x WHEN and NOT IN: each repeats \
         its value for every comparison",
    )
}

/// The number of nodes of an expression.
pub fn parts(expr: &ast::Expr) -> usize {
    let mut parts = 0;
    let _: ControlFlow<()> = ast::visit_expressions(expr, |_| {
        parts += 1;
        ControlFlow::Continue(())
    });
    parts
}

/// Rejects repeating a value in a chain of `times` comparisons if it is already large, because nested repetitions grow
/// exponentially.
pub fn repeated(value: &ast::Expr, times: usize, at: SqlSpan) -> Result<(), PlannerError> {
    let parts = parts(value);
    if parts > PARTS_MAX / 100 && parts * times > PARTS_MAX { Err(too_large(at)) } else { chained(times, at) }
}
