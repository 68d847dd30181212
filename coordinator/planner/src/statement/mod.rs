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
pub mod table;
pub mod table_functions;
pub mod tokens;
pub mod tree;
pub mod ttl;
pub mod width;

use crate::text::diagnose::from_parser;
use crate::text::error::{PlannerError, SqlSpan, edit_distance};
use crate::text::name::SpannedName;
use crate::text::token::{expect_word, peek_word, span, unexpected, word};
use crate::text::vars::SubstitutedSql;
use common_parsers::{comment, fields, if_not_exists, name, names, option_word, options, string};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use dialect::FlinkDialect;
use ef_proto::schema::Schema;
use table::create_table;
use tree::{DropTarget, ParsedStatement, ShowTarget, StatementKind};
use ttl::StateTtlHints;

/// All statements of a file, its STATE_TTL hints, and a notice for each hint without effect.
pub fn parse(source: &SubstitutedSql) -> Result<(Vec<ParsedStatement>, StateTtlHints, Vec<String>), PlannerError> {
    let (tokens, hints) = tokens::tokens(source)?;
    let mut hinted = hints.tables.into_iter().peekable();
    let dialect = FlinkDialect::for_tokens(tokens.len());
    let mut parser = Parser::new(&dialect).with_tokens_with_locations(tokens);
    let mut statements = Vec::new();

    // The position of the open statement set. None outside of one.
    let mut set: Option<SqlSpan> = None;
    loop {
        while parser.consume_token(&Token::SemiColon) {}
        let start = parser.peek_token();
        let at = span(start.span);
        if start.token == Token::EOF {
            break;
        }

        if set.is_some() && word(&mut parser, "END") {
            set = None;
        } else if peek_word(&parser, 0, "BEGIN")
            || peek_word(&parser, 0, "EXECUTE") && peek_word(&parser, 1, "STATEMENT")
        {
            begin_set(&mut parser).map_err(|error| from_parser(error, at))?;
            if set.replace(at).is_some() {
                return Err(PlannerError::new("a statement set inside a statement set is not allowed", at));
            }
            continue;
        } else {
            let kind = statement(&mut parser, at)?;
            if set.is_some() && !matches!(kind, StatementKind::Insert { .. }) {
                return Err(PlannerError::new("only INSERT INTO is allowed in a statement set", at));
            }

            // Each OPTIONS hint creates a copy of its table. Declare these copies just before the statement that
            // contains the hints.
            let end = parser.peek_token();
            let is_before = |place: SqlSpan| end.token == Token::EOF || place.is_before(span(end.span));
            while let Some(table) = hinted.next_if(|table| is_before(table.name.span)) {
                let at = table.name.span;
                statements.push(ParsedStatement { kind: StatementKind::CreateTable(Box::new(table)), span: at });
            }
            statements.push(ParsedStatement { kind, span: at });
        }

        let end = parser.peek_token();
        if end.token != Token::SemiColon && end.token != Token::EOF {
            return Err(PlannerError::new(format!("unexpected `{}`", end.token), span(end.span))
                .hint("accepted: `;` and the next statement, or the end of the file"));
        }
    }

    match set {
        Some(at) => Err(PlannerError::new("the statement set is not closed", at).hint("accepted: END;")),
        None => Ok((statements, hints.ttls, hints.notices)),
    }
}

/// `BEGIN STATEMENT SET;` or `EXECUTE STATEMENT SET BEGIN`.
fn begin_set(parser: &mut Parser) -> Result<(), ParserError> {
    let execute = word(parser, "EXECUTE");
    if !execute {
        expect_word(parser, "BEGIN")?;
    }
    expect_word(parser, "STATEMENT")?;
    expect_word(parser, "SET")?;
    if execute { expect_word(parser, "BEGIN") } else { parser.expect_token(&Token::SemiColon).map(|_| ()) }
}

const ACCEPTED: &str = "accepted: CREATE TABLE, CREATE VIEW, CREATE MODEL, CREATE FUNCTION, DROP, DESCRIBE, SHOW, SET, RESET, \
                        INSERT INTO, \
                        BEGIN STATEMENT SET, and one SELECT at the end";

fn statement(parser: &mut Parser, at: SqlSpan) -> Result<StatementKind, PlannerError> {
    let refuse = |what: &str, hint: &str| Err(PlannerError::new(format!("{what} is not supported"), at).hint(hint));
    let first = parser.peek_token();
    let keyword = match &first.token {
        Token::Word(word) => word.value.to_uppercase(),
        Token::LParen => "SELECT".into(),
        other => return Err(PlannerError::new(format!("unexpected `{other}`"), at).hint(ACCEPTED)),
    };

    let parsed = match keyword.as_str() {
        "CREATE" => return create(parser, at),
        "DROP" => drop_object(parser),
        "SET" => set(parser),
        "RESET" => reset(parser),
        "INSERT" => insert(parser),
        "SELECT" | "WITH" | "VALUES" => parser.parse_query().map(StatementKind::Query),
        "EXPLAIN" => return refuse("EXPLAIN", "use `efctl explain FILE`"),
        "DESCRIBE" | "DESC" => describe(parser),
        "SHOW" => show(parser),
        "ALTER" | "USE" | "LOAD" | "UNLOAD" | "ANALYZE" | "ADD" | "REMOVE" | "UPDATE" | "DELETE" | "MERGE"
        | "TRUNCATE" | "CALL" | "COMPILE" | "STOP" | "EXECUTE" => {
            return refuse(&keyword, ACCEPTED);
        }
        _ => {
            let known = ["CREATE", "DROP", "SET", "RESET", "INSERT", "SELECT", "WITH", "VALUES", "BEGIN"];
            let meant = known.iter().find(|known| edit_distance(known, &keyword) <= 2);
            return Err(PlannerError::new(format!("unexpected `{}`", first.token), at).hint(match meant {
                Some(meant) => format!("did you mean {meant}?"),
                None => ACCEPTED.to_string(),
            }));
        }
    };
    parsed.map_err(|error| from_parser(error, at))
}

fn create(parser: &mut Parser, at: SqlSpan) -> Result<StatementKind, PlannerError> {
    parser.next_token();
    if word(parser, "OR") {
        return Err(
            PlannerError::new("CREATE OR REPLACE is not supported", at).hint("accepted: CREATE … IF NOT EXISTS")
        );
    }

    if word(parser, "TEMPORARY") && peek_word(parser, 1, "FUNCTION") {
        word(parser, "SYSTEM");
    }

    let what = parser.peek_token();
    let located = |error| from_parser(error, at);
    if word(parser, "TABLE") {
        create_table(parser)
    } else if word(parser, "VIEW") {
        create_view(parser).map_err(located)
    } else if word(parser, "MODEL") {
        create_model(parser).map_err(located)
    } else if word(parser, "FUNCTION") {
        create_function(parser).map_err(located)
    } else {
        let text = what.token.to_string().to_uppercase();
        let at = span(what.span);
        let known = matches!(text.as_str(), "SYSTEM" | "CATALOG" | "DATABASE" | "CONNECTION" | "MATERIALIZED");
        let message =
            if known { format!("CREATE {text} is not supported") } else { format!("unexpected `{}`", what.token) };
        Err(PlannerError::new(message, at).hint("accepted: TABLE, VIEW, MODEL or FUNCTION after CREATE [TEMPORARY]"))
    }
}

fn create_view(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    let unless_exists = if_not_exists(parser)?;
    let name = name(parser)?;
    let mut columns = vec![];
    if parser.consume_token(&Token::LParen) {
        columns = parser.parse_comma_separated(|parser| {
            let column = self::name(parser)?;
            comment(parser)?;
            Ok(column)
        })?;
        parser.expect_token(&Token::RParen)?;
    }

    comment(parser)?;
    expect_word(parser, "AS")?;
    Ok(StatementKind::CreateView { name, columns, query: parser.parse_query()?, unless_exists })
}

fn create_model(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    let unless_exists = if_not_exists(parser)?;
    let name = name(parser)?;
    expect_word(parser, "INPUT")?;
    let inputs = Schema::new(fields(parser, false)?.into_iter().map(|(field, _)| field).collect());
    expect_word(parser, "OUTPUT")?;

    let outputs = fields(parser, true)?;
    comment(parser)?;
    expect_word(parser, "WITH")?;
    Ok(StatementKind::CreateModel(Box::new(tree::CreateModel {
        name,
        inputs,
        outputs,
        options: options(parser)?,
        unless_exists,
    })))
}

/// `CREATE FUNCTION name AS 'file.wasm' [LANGUAGE WASM]`.
fn create_function(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    let unless_exists = if_not_exists(parser)?;
    let name = name(parser)?;
    expect_word(parser, "AS")?;
    let at = span(parser.peek_token().span);
    let source = SpannedName { text: string(parser)?, span: at };
    if word(parser, "LANGUAGE") && !word(parser, "WASM") {
        return unexpected(
            parser,
            "WASM (functions are WebAssembly modules, compiled from Rust, C or other languages)",
        );
    }

    if peek_word(parser, 0, "USING") {
        return unexpected(parser, "the module after AS, as in CREATE FUNCTION f AS 'file.wasm'");
    }
    Ok(StatementKind::CreateFunction { name, source, unless_exists })
}

fn drop_object(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    if word(parser, "TEMPORARY") && peek_word(parser, 1, "FUNCTION") {
        word(parser, "SYSTEM");
    }

    let what = if word(parser, "TABLE") {
        DropTarget::Table
    } else if word(parser, "VIEW") {
        DropTarget::View
    } else if word(parser, "MODEL") {
        DropTarget::Model
    } else if word(parser, "FUNCTION") {
        DropTarget::Function
    } else {
        return unexpected(parser, "TABLE, VIEW, MODEL or FUNCTION");
    };

    let if_exists = word(parser, "IF");
    if if_exists {
        expect_word(parser, "EXISTS")?;
    }
    Ok(StatementKind::Drop { what, name: name(parser)?, if_exists })
}

/// Parses `SET 'key' = 'value'`, or the older `SET key = value` of Flink's SQL client.
fn set(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    let key = option_word(parser, "SET 'key' = 'value'")?;
    parser.expect_token(&Token::Eq)?;
    let value = option_word(parser, "SET 'key' = 'value'")?;
    Ok(StatementKind::Set { key, value })
}

fn describe(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    word(parser, "TABLE");
    Ok(StatementKind::Describe(name(parser)?))
}

fn show(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    word(parser, "USER");
    let all = [
        ("TABLES", ShowTarget::Tables),
        ("VIEWS", ShowTarget::Views),
        ("MODELS", ShowTarget::Models),
        ("FUNCTIONS", ShowTarget::Functions),
    ];
    match all.into_iter().find(|(name, _)| word(parser, name)) {
        Some((_, shown)) => Ok(StatementKind::Show(shown)),
        None => unexpected(parser, "TABLES, VIEWS, MODELS or FUNCTIONS"),
    }
}

fn reset(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    let all = matches!(parser.peek_token().token, Token::SemiColon | Token::EOF);
    Ok(StatementKind::Reset { key: if all { None } else { Some(option_word(parser, "RESET 'key'")?) } })
}

fn insert(parser: &mut Parser) -> Result<StatementKind, ParserError> {
    parser.next_token();
    if peek_word(parser, 0, "OVERWRITE") {
        return unexpected(parser, "INTO (INSERT OVERWRITE is not supported)");
    }

    expect_word(parser, "INTO")?;
    let table = name(parser)?;
    if peek_word(parser, 0, "PARTITION") {
        return unexpected(parser, "a query (PARTITION (…) of an INSERT is not supported)");
    }

    let listed = parser.peek_token().token == Token::LParen
        && !["SELECT", "WITH", "VALUES"].iter().any(|word| peek_word(parser, 1, word))
        && parser.peek_nth_token(1).token != Token::LParen;
    let columns = if listed { names(parser)? } else { vec![] };
    Ok(StatementKind::Insert { table, columns, query: parser.parse_query()? })
}
