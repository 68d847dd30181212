//! Limits for the depth of a statement. DataFusion and the planner walk trees by recursion, so deep nesting or a long
//! chain would overflow the stack: [`check_nesting_depth`] bounds the syntax tree before it is parsed, and
//! [`run_on_large_stack`] runs the planner on a large stack.
//!
//! The depth is estimated from the tokens alone: each open bracket and each operator of a chain adds one level. For
//! example, `a + (b * c * d)` has five: the statement, the `+`, the bracket and each `*`.

use super::error::{PlannerError, SqlSpan};
use super::token::{is_any_word, is_word, to_sql_span};
use crate::text::walk::{visit_expressions, walk};
use datafusion_sql::sqlparser::ast::{self, Visitor};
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

/// `CASE … END` counts as a pair of brackets. END has no token of its own, so this otherwise unused one stands for it.
const CASE_END: Token = Token::EOF;

const RELATIONAL_OPERATORS: [&str; 8] =
    ["UNION", "EXCEPT", "MINUS", "INTERSECT", "JOIN", "PIVOT", "UNPIVOT", "MATCH_RECOGNIZE"];

/// Runs the planner on a separate stack, because the caller's thread may have a small one.
pub fn run_on_large_stack<T: Send>(plan: impl FnOnce() -> Result<T, PlannerError> + Send) -> Result<T, PlannerError> {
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
    /// The token that closes the bracket: `)`, `]`, `>`, or `CASE_END`. None outside of all brackets.
    closing_token: Option<Token>,
    /// The joins and set operations so far.
    relational_operators: usize,
    /// The ANDs and ORs in the current expression.
    logical_operators: usize,
    /// All other operators, such as `+` and `=`, since the last AND or OR.
    other_operators: usize,
    /// The steps of a path such as `a.b[1].c`, or of a type such as `INT ARRAY ARRAY`.
    path_steps: usize,
    /// The depth of the deepest closed bracket in the current expression. Operators after it nest above it.
    closed_depth: usize,
    /// The greatest depth so far, which each further join or union increases.
    peak_depth: usize,
}

impl BracketLevel {
    /// The depth at which a bracket that opens now starts.
    fn nesting_depth(&self) -> usize {
        1 + self.relational_operators + self.logical_operators + self.other_operators
    }

    fn update_peak_depth(&mut self) {
        self.peak_depth = self.peak_depth.max(self.nesting_depth() + self.path_steps + self.closed_depth);
    }

    fn end_expression(&mut self) {
        self.logical_operators = 0;
        self.other_operators = 0;
        self.path_steps = 0;
        self.closed_depth = 0;
    }

    fn count_token(&mut self, token: &TokenWithSpan) {
        match &token.token {
            Token::Comma => self.end_expression(),
            Token::Period => self.path_steps += 1,
            Token::Number(..) | Token::SingleQuotedString(_) => {}
            Token::Word(name) if name.quote_style.is_some() => {}
            _ if is_any_word(token, &RELATIONAL_OPERATORS) => {
                self.relational_operators += 1;
                self.peak_depth += 1;
            }
            _ if is_any_word(token, &["SELECT", "FROM", "WHERE", "GROUP", "HAVING", "ON", "WHEN", "THEN", "ELSE"]) => {
                self.end_expression()
            }
            _ if is_any_word(token, &["AND", "OR"]) => {
                self.logical_operators += 1;
                self.other_operators = 0;
                self.path_steps = 0;
            }
            _ if is_any_word(token, &["ARRAY", "MULTISET", "INTERVAL"]) => self.path_steps += 1,
            Token::Word(name) if !is_operator_keyword(&name.value) => {}
            _ => {
                self.other_operators += 1;
                self.path_steps = 0;
            }
        }
    }
}

/// Refuses a file with a statement whose tree could be deeper than [`DEPTH_MAX`].
pub fn check_nesting_depth(tokens: &[TokenWithSpan]) -> Result<(), PlannerError> {
    let mut brackets = OpenBrackets::new();
    let mut previous = None;

    for token in tokens {
        let as_closing_token = if is_keyword(token, previous, "END") { &CASE_END } else { &token.token };
        if let Some(closing_token) = closing_token_for(token, previous) {
            brackets.open(closing_token);
        } else if brackets.innermost.closing_token.as_ref() == Some(as_closing_token) {
            brackets.close(&token.token);
        } else if token.token == Token::SemiColon {
            brackets = OpenBrackets::new();
        } else {
            brackets.innermost.count_token(token);
        }

        brackets.innermost.update_peak_depth();
        if brackets.outer_depth + brackets.innermost.peak_depth > DEPTH_MAX {
            return Err(too_deep_error(to_sql_span(token.span)));
        }
        previous = Some(token);
    }
    Ok(())
}

/// The brackets that enclose the current token. The statement itself is the outermost level.
struct OpenBrackets {
    innermost: BracketLevel,
    outer_levels: Vec<BracketLevel>,
    /// The sum of the depths of `outer_levels`.
    outer_depth: usize,
}

impl OpenBrackets {
    fn new() -> OpenBrackets {
        OpenBrackets { innermost: BracketLevel::default(), outer_levels: Vec::new(), outer_depth: 0 }
    }

    fn open(&mut self, closing_token: Token) {
        self.outer_depth += self.innermost.nesting_depth();
        let inner = BracketLevel { closing_token: Some(closing_token), ..BracketLevel::default() };
        self.outer_levels.push(std::mem::replace(&mut self.innermost, inner));
    }

    fn close(&mut self, closing_token: &Token) {
        let Some(mut outer) = self.outer_levels.pop() else { return };
        self.outer_depth -= outer.nesting_depth();
        outer.closed_depth = outer.closed_depth.max(self.innermost.peak_depth);
        // A subscript, as in `a[1]`, is one more step of a path.
        outer.path_steps += usize::from(*closing_token == Token::RBracket);
        self.innermost = outer;
    }
}

/// If `token` opens a bracket, returns the token that closes it.
fn closing_token_for(token: &TokenWithSpan, previous: Option<&TokenWithSpan>) -> Option<Token> {
    match &token.token {
        Token::LParen => Some(Token::RParen),
        Token::LBracket => Some(Token::RBracket),
        Token::Lt if previous.is_some_and(|name| is_any_word(name, &["ARRAY", "MAP", "ROW"])) => Some(Token::Gt),
        _ if is_keyword(token, previous, "CASE") => Some(CASE_END),
        _ => None,
    }
}

/// Whether `token` is this keyword. After a period, CASE and END are names of columns.
fn is_keyword(token: &TokenWithSpan, previous: Option<&TokenWithSpan>, keyword: &str) -> bool {
    is_word(token, keyword) && previous.is_none_or(|previous| previous.token != Token::Period)
}

/// Whether the first operands of an expression nest deeper than [`DEPTH_MAX`]. The parser asks before each operator,
/// because [`check_nesting_depth`] does not know all operators that are words.
pub fn is_operator_chain_too_long(expr: &ast::Expr) -> bool {
    /// Counts the expressions on the way down to the first leaf, and stops there.
    struct FirstOperands {
        depth: usize,
    }
    impl Visitor for FirstOperands {
        type Break = ();

        fn pre_visit_expr(&mut self, _: &ast::Expr) -> ControlFlow<()> {
            self.depth += 1;
            ControlFlow::Continue(())
        }

        fn post_visit_expr(&mut self, _: &ast::Expr) -> ControlFlow<()> {
            ControlFlow::Break(())
        }
    }

    let mut first_operands = FirstOperands { depth: 0 };
    let _ = walk(expr, &mut first_operands);
    first_operands.depth > DEPTH_MAX
}

/// Rejects a list of `length` items that is about to be rewritten to a chain of operators.
pub fn check_chain_length(length: usize, span: SqlSpan) -> Result<(), PlannerError> {
    if length > DEPTH_MAX { Err(too_deep_error(span)) } else { Ok(()) }
}

fn is_operator_keyword(word: &str) -> bool {
    ["NOT", "IS", "IN", "LIKE", "BETWEEN"].iter().any(|operator| word.eq_ignore_ascii_case(operator))
}

pub fn too_deep_error(span: SqlSpan) -> PlannerError {
    PlannerError::new("the statement is nested too deeply", span).hint(format!(
        "accepted: about 45 levels of brackets, half as many for subqueries or brackets that follow an operator, and {} \
         operators in a row; use IN (…) for many alternatives, a view for each part of a long query",
        ef_proto::expr::DEPTH_MAX
    ))
}

pub const EACH_USE_COUNTS: &str =
    "each use of a view or WITH query counts all its operators again; split the query into several jobs";

pub fn too_many_operators_error(span: SqlSpan) -> PlannerError {
    let limits =
        format!("more than {PLAN_NODES_MAX} operators, or more than {PLAN_DEPTH_MAX} levels of nested operators");
    PlannerError::new(format!("a query of {limits}, is not supported"), span).hint(EACH_USE_COUNTS)
}

/// Rejects more than `max` of something. `plural_noun` names it, such as `columns in a table`.
pub fn check_at_most(count: usize, max: usize, plural_noun: &str, span: SqlSpan) -> Result<(), PlannerError> {
    if count <= max {
        return Ok(());
    }
    Err(PlannerError::new(format!("the SQL has too many {plural_noun}: {count}"), span)
        .hint(format!("accepted: at most {max}")))
}

pub fn too_large_error(span: SqlSpan) -> PlannerError {
    PlannerError::new("the expression has too many parts", span).hint(
        "accepted: less nesting of COALESCE, NULLIF, BETWEEN, OVERLAPS, CASE x WHEN and NOT IN: each repeats \
         its value for every comparison",
    )
}

/// The number of nodes of an expression.
pub fn count_nodes(expr: &ast::Expr) -> usize {
    let mut node_count = 0;
    let _: ControlFlow<()> = visit_expressions(expr, |_| {
        node_count += 1;
        ControlFlow::Continue(())
    });
    node_count
}

/// Rejects repeating a value in a chain of `times` comparisons if it is already large, because nested repetitions grow
/// exponentially.
pub fn check_repetition_size(value: &ast::Expr, times: usize, span: SqlSpan) -> Result<(), PlannerError> {
    let node_count = count_nodes(value);
    let is_large_value = node_count > PARTS_MAX / 100;
    if is_large_value && node_count * times > PARTS_MAX {
        Err(too_large_error(span))
    } else {
        check_chain_length(times, span)
    }
}
