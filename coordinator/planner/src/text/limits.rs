//! Limits for the depth of a statement. DataFusion and the planner walk trees by recursion, so deep nesting or a long
//! chain would overflow the stack: [`tokens`] bounds the syntax tree before it is parsed, and [`on_deep_stack`] runs the
//! planner on a large stack.

use super::error::{PlannerError, SqlSpan};
use super::token::{is_word, span};
use datafusion_sql::sqlparser::ast;
use datafusion_sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use std::ops::ControlFlow;

/// Maximum depth of a syntax tree. The parser itself limits bracket nesting to 50.
const DEPTH_MAX: usize = 500;
/// Maximum number of nodes of an expression after repeated arguments are expanded. An expression that is already larger
/// as written is accepted.
pub const PARTS_MAX: usize = 10_000;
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
}

impl BracketLevel {
    fn depth(&self) -> usize {
        1 + self.relations + self.logical + self.operators
    }
}

/// Refuses a file with a statement whose tree could be deeper than [`DEPTH_MAX`].
pub fn tokens(tokens: &[TokenWithSpan]) -> Result<(), PlannerError> {
    let mut open = vec![BracketLevel::default()];
    let mut depth = 1;
    let mut last: Option<&TokenWithSpan> = None;
    for token in tokens {
        let word = |words: &[&str]| words.iter().any(|word| is_word(token, word));
        let opens = match &token.token {
            Token::LParen => Some(Token::RParen),
            Token::LBracket => Some(Token::RBracket),
            Token::Lt if last.is_some_and(|last| ["ARRAY", "MAP", "ROW"].iter().any(|ty| is_word(last, ty))) => {
                Some(Token::Gt)
            }
            _ if word(&["CASE"]) => Some(Token::EOF),
            _ => None,
        };
        last = Some(token);
        let closes = if word(&["END"]) { &Token::EOF } else { &token.token };
        let top = open.len() - 1;
        if let Some(close) = opens {
            open.push(BracketLevel { close: Some(close), ..BracketLevel::default() });
            depth += 1;
        } else if open[top].close.as_ref() == Some(closes) {
            depth -= open[top].depth();
            open.pop();
        } else {
            let level = &mut open[top];
            depth -= level.depth();
            match &token.token {
                Token::SemiColon => {
                    open = vec![BracketLevel::default()];
                    depth = 1;
                    continue;
                }
                Token::Comma => (level.logical, level.operators) = (0, 0),
                _ if word(&["UNION", "EXCEPT", "INTERSECT", "JOIN"]) => level.relations += 1,
                _ if word(&["SELECT", "FROM", "WHERE", "GROUP", "HAVING", "ON", "WHEN", "THEN", "ELSE"]) => {
                    (level.logical, level.operators) = (0, 0);
                }
                _ if word(&["AND", "OR"]) => (level.logical, level.operators) = (level.logical + 1, 0),
                Token::Word(word) if word.quote_style.is_some() || !is_operator(&word.value) => {}
                Token::Number(..) | Token::SingleQuotedString(_) | Token::Period => {}
                _ => level.operators += 1,
            }
            depth += level.depth();
        }
        if depth > DEPTH_MAX {
            return Err(too_deep(span(token.span)));
        }
    }
    Ok(())
}

fn is_operator(word: &str) -> bool {
    ["NOT", "IS", "IN", "LIKE", "BETWEEN"].iter().any(|operator| word.eq_ignore_ascii_case(operator))
}

pub fn too_deep(at: SqlSpan) -> PlannerError {
    PlannerError::new("the statement is nested too deeply", at).hint(format!(
        "accepted: fewer than 50 brackets inside one another and {} operators in a row; IN (…) for many alternatives, \
         a view for each part of a long query",
        ef_proto::expr::DEPTH_MAX
    ))
}

pub fn too_large(at: SqlSpan) -> PlannerError {
    PlannerError::new("the expression has too many parts", at).hint(
        "accepted: fewer of COALESCE, NULLIF, BETWEEN, OVERLAPS, CASE x WHEN and NOT IN inside one another: \
         each repeats its value for every comparison",
    )
}

/// Rejects repeating a value `times` times if it is already large, because nested repetitions grow exponentially.
pub fn repeated(value: &ast::Expr, times: usize, at: SqlSpan) -> Result<(), PlannerError> {
    let mut parts = 0;
    let _: ControlFlow<()> = ast::visit_expressions(value, |_| {
        parts += 1;
        ControlFlow::Continue(())
    });
    if parts > PARTS_MAX / 100 && parts * times > PARTS_MAX { Err(too_large(at)) } else { Ok(()) }
}
