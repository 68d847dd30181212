//! Parses statements: a recursive descent parser for Flink's DDL and job statements, around sqlparser's grammar of
//! queries, expressions and types.

pub mod common_parsers;
pub mod dialect;
pub mod expansion;
pub mod expression;
pub mod hints;
pub mod json;
pub mod like;
pub mod lookup_hint;
mod match_recognize;
pub mod table;
mod table_arguments;
pub mod table_functions;
pub mod tokens;
pub mod tree;
pub mod ttl;
pub mod width;

use crate::text::diagnose::convert_parser_error;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::SpannedName;
use crate::text::token::{
    consume_word, expect_word, fail_on_next_token, peek_any_word, peek_word, to_sql_span, unsupported,
};
use crate::text::vars::SubstitutedSql;
use common_parsers::{
    parse_field_list, parse_if_not_exists, parse_name, parse_name_list, parse_option_key_or_value, parse_options,
    parse_string_literal, skip_comment_clause,
};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use dialect::FlinkDialect;
use ef_proto::connector::edit_distance;
use ef_proto::schema::Schema;
use table::parse_create_table;
use tree::{DropTarget, ParsedStatement, ShowTarget, StatementKind};
use ttl::StateTtlHints;

/// All statements of a file, its STATE_TTL hints, and a notice for each hint without effect.
pub fn parse_script(
    source: &SubstitutedSql,
) -> Result<(Vec<ParsedStatement>, StateTtlHints, Vec<String>), PlannerError> {
    let (tokens, hints) = tokens::tokenize(source)?;
    let mut hinted_tables = hints.tables.into_iter().peekable();
    let dialect = FlinkDialect::with_budget_for_tokens(tokens.len());
    let mut parser = Parser::new(&dialect).with_tokens_with_locations(tokens);
    let mut statements = Vec::new();

    // The position of the open statement set. None outside of one.
    let mut open_set: Option<SqlSpan> = None;
    loop {
        while parser.consume_token(&Token::SemiColon) {}
        let start = parser.peek_token();
        let span = to_sql_span(start.span);
        if start.token == Token::EOF {
            break;
        }

        if open_set.is_some() && consume_word(&mut parser, "END") {
            open_set = None;
        } else if is_at_statement_set_start(&parser) {
            parse_statement_set_start(&mut parser).map_err(|error| convert_parser_error(error, span))?;
            if open_set.replace(span).is_some() {
                return Err(PlannerError::new("a statement set inside a statement set is not allowed", span));
            }
            continue;
        } else {
            let kind = parse_statement(&mut parser, span)?;
            if open_set.is_some() && !matches!(kind, StatementKind::Insert { .. }) {
                return Err(PlannerError::new("only INSERT INTO is allowed in a statement set", span));
            }

            // Each OPTIONS hint creates a copy of its table. Declare these copies just before the statement that
            // contains the hints.
            while let Some(table) = hinted_tables.next_if(|table| has_parsed_past(&parser, table.name.span)) {
                let span = table.name.span;
                statements.push(ParsedStatement { kind: StatementKind::CreateTable(Box::new(table)), span });
            }
            statements.push(ParsedStatement { kind, span });
        }

        check_at_statement_end(&parser)?;
    }

    match open_set {
        Some(span) => Err(PlannerError::new("the statement set is not closed", span).hint("accepted: END;")),
        None => Ok((statements, hints.ttls, hints.notices)),
    }
}

fn is_at_statement_set_start(parser: &Parser) -> bool {
    peek_word(parser, 0, "BEGIN") || (peek_word(parser, 0, "EXECUTE") && peek_word(parser, 1, "STATEMENT"))
}

fn has_parsed_past(parser: &Parser, span: SqlSpan) -> bool {
    let next = parser.peek_token_ref();
    next.token == Token::EOF || span.is_before(to_sql_span(next.span))
}

fn check_at_statement_end(parser: &Parser) -> Result<(), PlannerError> {
    let end = parser.peek_token();
    if end.token != Token::SemiColon && end.token != Token::EOF {
        return Err(PlannerError::new(format!("unexpected `{}`", end.token), to_sql_span(end.span))
            .hint("accepted: `;` and the next statement, or the end of the file"));
    }
    Ok(())
}

/// `BEGIN STATEMENT SET;` or `EXECUTE STATEMENT SET BEGIN`.
fn parse_statement_set_start(parser: &mut Parser) -> Result<(), ParserError> {
    let has_execute = consume_word(parser, "EXECUTE");
    if !has_execute {
        expect_word(parser, "BEGIN")?;
    }
    expect_word(parser, "STATEMENT")?;
    expect_word(parser, "SET")?;
    if has_execute { expect_word(parser, "BEGIN") } else { parser.expect_token(&Token::SemiColon).map(|_| ()) }
}

const ACCEPTED: &str = "accepted: CREATE TABLE, CREATE VIEW, CREATE MODEL, CREATE FUNCTION, DROP, DESCRIBE, SHOW, \
                        SET, RESET, INSERT INTO, BEGIN STATEMENT SET, and one SELECT at the end";

const INCLUDE_REFUSAL: &str = "INCLUDE works only in SQL that efctl reads: a coordinator never reads a file for it";
const INCLUDE_REMEDY: &str = "use `efctl submit` or `efctl apply`, or paste the file's declarations here";

fn parse_statement(parser: &mut Parser, span: SqlSpan) -> Result<StatementKind, PlannerError> {
    let first = parser.peek_token();
    let keyword = match &first.token {
        Token::Word(word) => word.value.to_uppercase(),
        Token::LParen => "SELECT".into(),
        other => return Err(PlannerError::new(format!("unexpected `{other}`"), span).hint(ACCEPTED)),
    };

    let parsed = match keyword.as_str() {
        "CREATE" => return parse_create(parser, span),
        "DROP" => parse_drop(parser),
        "SET" => parse_set(parser),
        "RESET" => parse_reset(parser),
        "INSERT" => parse_insert(parser),
        "SELECT" | "WITH" | "VALUES" => parser.parse_query().map(StatementKind::Query),
        "EXPLAIN" => return Err(unsupported("EXPLAIN", first.span, "use `efctl explain FILE`")),
        "INCLUDE" => return Err(PlannerError::new(INCLUDE_REFUSAL, span).hint(INCLUDE_REMEDY)),
        "IMPORT" | "SOURCE" => return Err(unsupported(&keyword, first.span, "accepted: INCLUDE 'tables.sql';")),
        "DESCRIBE" | "DESC" => parse_describe(parser),
        "SHOW" => parse_show(parser),
        "ALTER" | "USE" | "LOAD" | "UNLOAD" | "ANALYZE" | "ADD" | "REMOVE" | "UPDATE" | "DELETE" | "MERGE"
        | "TRUNCATE" | "CALL" | "COMPILE" | "STOP" | "EXECUTE" => {
            return Err(unsupported(&keyword, first.span, ACCEPTED));
        }
        _ => {
            let known = ["CREATE", "DROP", "SET", "RESET", "INSERT", "SELECT", "WITH", "VALUES", "BEGIN", "INCLUDE"];
            let suggestion = known.iter().find(|known| edit_distance(known, &keyword) <= 2);
            let message = format!("unexpected `{}`", first.token);
            return Err(PlannerError::new(message, span).hint(match suggestion {
                Some(suggestion) => format!("did you mean {suggestion}?"),
                None => ACCEPTED.to_string(),
            }));
        }
    };
    parsed.map_err(|error| convert_parser_error(error, span))
}

fn parse_create(parser: &mut Parser, span: SqlSpan) -> Result<StatementKind, PlannerError> {
    parser.next_token();
    if consume_word(parser, "OR") {
        let message = "CREATE OR REPLACE is not supported";
        return Err(PlannerError::new(message, span).hint("accepted: CREATE … IF NOT EXISTS"));
    }

    skip_temporary_keywords(parser);

    let object_kind = parser.peek_token();
    let syntax_error = |error| convert_parser_error(error, span);
    if consume_word(parser, "TABLE") {
        parse_create_table(parser)
    } else if consume_word(parser, "VIEW") {
        parse_create_view(parser).map_err(syntax_error)
    } else if consume_word(parser, "MODEL") {
        parse_create_model(parser).map_err(syntax_error)
    } else if consume_word(parser, "FUNCTION") {
        parse_create_function(parser).map_err(syntax_error)
    } else {
        let text = object_kind.token.to_string().to_uppercase();
        let span = to_sql_span(object_kind.span);
        let is_flink_keyword =
            matches!(text.as_str(), "SYSTEM" | "CATALOG" | "DATABASE" | "CONNECTION" | "MATERIALIZED");
        let message = if is_flink_keyword {
            format!("CREATE {text} is not supported")
        } else {
            format!("unexpected `{}`", object_kind.token)
        };
        Err(PlannerError::new(message, span).hint("accepted: TABLE, VIEW, MODEL or FUNCTION after CREATE [TEMPORARY]"))
    }
}

/// Skips TEMPORARY, or TEMPORARY SYSTEM before FUNCTION. They have no effect: a declaration lasts only for its script.
fn skip_temporary_keywords(parser: &mut Parser) {
    if consume_word(parser, "TEMPORARY") && peek_word(parser, 1, "FUNCTION") {
        consume_word(parser, "SYSTEM");
    }
}

fn parse_create_view(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    let unless_exists = parse_if_not_exists(parser)?;
    let name = parse_name(parser)?;
    let mut columns = vec![];
    if parser.consume_token(&Token::LParen) {
        columns = parser.parse_comma_separated(|parser| {
            let column = parse_name(parser)?;
            skip_comment_clause(parser)?;
            Ok(column)
        })?;
        parser.expect_token(&Token::RParen)?;
    }

    skip_comment_clause(parser)?;
    expect_word(parser, "AS")?;
    Ok(StatementKind::CreateView { name, columns, query: parser.parse_query()?, unless_exists })
}

fn parse_create_model(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    let unless_exists = parse_if_not_exists(parser)?;
    let name = parse_name(parser)?;
    expect_word(parser, "INPUT")?;
    let inputs_take_metadata = false;
    let inputs =
        Schema::new(parse_field_list(parser, inputs_take_metadata)?.into_iter().map(|(field, _)| field).collect());
    expect_word(parser, "OUTPUT")?;

    let outputs_take_metadata = true;
    let outputs = parse_field_list(parser, outputs_take_metadata)?;
    skip_comment_clause(parser)?;
    expect_word(parser, "WITH")?;
    Ok(StatementKind::CreateModel(Box::new(tree::CreateModel {
        name,
        inputs,
        outputs,
        options: parse_options(parser)?,
        unless_exists,
    })))
}

/// `CREATE FUNCTION name AS 'file.wasm' [LANGUAGE WASM]`.
fn parse_create_function(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    let unless_exists = parse_if_not_exists(parser)?;
    let name = parse_name(parser)?;
    expect_word(parser, "AS")?;
    let span = to_sql_span(parser.peek_token().span);
    let source = SpannedName { text: parse_string_literal(parser)?, span };
    if consume_word(parser, "LANGUAGE") && !consume_word(parser, "WASM") {
        return fail_on_next_token(
            parser,
            "WASM (functions are WebAssembly modules, compiled from Rust, C or other languages)",
        );
    }

    if peek_word(parser, 0, "USING") {
        return fail_on_next_token(parser, "the module after AS, as in CREATE FUNCTION f AS 'file.wasm'");
    }
    Ok(StatementKind::CreateFunction { name, source, unless_exists })
}

fn parse_drop(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    skip_temporary_keywords(parser);

    let target = if consume_word(parser, "TABLE") {
        DropTarget::Table
    } else if consume_word(parser, "VIEW") {
        DropTarget::View
    } else if consume_word(parser, "MODEL") {
        DropTarget::Model
    } else if consume_word(parser, "FUNCTION") {
        DropTarget::Function
    } else {
        return fail_on_next_token(parser, "TABLE, VIEW, MODEL or FUNCTION");
    };

    let if_exists = consume_word(parser, "IF");
    if if_exists {
        expect_word(parser, "EXISTS")?;
    }
    Ok(StatementKind::Drop { target, name: parse_name(parser)?, if_exists })
}

/// Parses `SET 'key' = 'value'`, or the older `SET key = value` of Flink's SQL client.
fn parse_set(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    let key = parse_option_key_or_value(parser, "SET 'key' = 'value'")?;
    parser.expect_token(&Token::Eq)?;
    let value = parse_option_key_or_value(parser, "SET 'key' = 'value'")?;
    Ok(StatementKind::Set { key, value })
}

fn parse_describe(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    consume_word(parser, "TABLE");
    Ok(StatementKind::Describe(parse_name(parser)?))
}

fn parse_show(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    consume_word(parser, "USER");
    let targets = [
        ("TABLES", ShowTarget::Tables),
        ("VIEWS", ShowTarget::Views),
        ("MODELS", ShowTarget::Models),
        ("FUNCTIONS", ShowTarget::Functions),
    ];
    match targets.into_iter().find(|(name, _)| consume_word(parser, name)) {
        Some((_, target)) => Ok(StatementKind::Show(target)),
        None => fail_on_next_token(parser, "TABLES, VIEWS, MODELS or FUNCTIONS"),
    }
}

fn parse_reset(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    let resets_all = matches!(parser.peek_token().token, Token::SemiColon | Token::EOF);
    Ok(StatementKind::Reset {
        key: if resets_all { None } else { Some(parse_option_key_or_value(parser, "RESET 'key'")?) },
    })
}

fn parse_insert(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    if peek_word(parser, 0, "OVERWRITE") {
        return fail_on_next_token(parser, "INTO (INSERT OVERWRITE is not supported)");
    }

    expect_word(parser, "INTO")?;
    let table = parse_name(parser)?;
    if peek_word(parser, 0, "PARTITION") {
        return fail_on_next_token(parser, "a query (PARTITION (…) of an INSERT is not supported)");
    }

    // A parenthesis after the table starts either a list of columns or the query.
    let has_column_list = parser.peek_token().token == Token::LParen
        && !peek_any_word(parser, 1, &["SELECT", "WITH", "VALUES"])
        && parser.peek_nth_token(1).token != Token::LParen;
    let columns = if has_column_list { parse_name_list(parser)? } else { vec![] };
    Ok(StatementKind::Insert { table, columns, query: parser.parse_query()? })
}
