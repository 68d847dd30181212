//! User-defined functions (`CREATE FUNCTION`): their module's declarations, as DataFusion's planner sees them. The
//! workers run them, and find them by [`CatalogFunction::reference`].

use crate::contract::inspector::ModelInspector;
use crate::functions::names;
use crate::statement::dialect::FlinkDialect;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::SpannedName;
use crate::text::types::{closed, parse_type};
use arrow_schema::DataType as Arrow;
use datafusion_common::{DataFusionError, Result};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::function::module::{self, UdfKind, digest, reference};
use ef_proto::schema::{DataType, Field};
use std::collections::BTreeMap;
use std::sync::Arc;

/// User-defined functions by lower-case name, since function names are case-insensitive.
pub type UserFunctionMap = BTreeMap<String, Arc<CatalogFunction>>;

/// The prefix that the planner adds to the names of user-defined functions, so that they cannot clash with DataFusion's
/// function names.
const PREFIX: &str = "__own ";

/// A user-defined function declared by `CREATE FUNCTION`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct CatalogFunction {
    /// The function's name in `CREATE FUNCTION`.
    pub name: String,
    pub form: UdfKind,
    pub arguments: Vec<DataType>,
    /// The result type. For a table function it is an array of rows.
    pub result: DataType,
    /// Whether the function is an aggregate that supports retraction.
    pub retracts: bool,
    /// The name by which workers find the function.
    pub reference: String,
    pub module: Arc<Vec<u8>>,
}

/// Loads a function declared with `AS 'file.wasm'`, or `AS 'file.wasm#function'` if its name in the module differs.
pub fn create(
    files: &dyn ModelInspector,
    name: &SpannedName,
    source: &SpannedName,
) -> Result<CatalogFunction, PlannerError> {
    let upper = name.text.to_uppercase();
    let taken = names::known_names().contains(&upper) && !names::yields(&upper);
    if taken {
        let error = PlannerError::new(format!("function `{}` already exists", name.text), name.span);
        return Err(error.hint("accepted: a name that no built-in function has"));
    }

    let wrong = |message: String| PlannerError::new(message, source.span);
    let (path, wanted) = match source.text.rsplit_once('#') {
        Some((path, wanted)) => (path, Some(wanted)),
        None => (source.text.as_str(), None),
    };
    let bytes = files.module(path).map_err(|error| wrong(format!("function `{}`: '{path}': {error}", name.text)))?;
    let declared =
        module::read(&bytes).map_err(|error| wrong(format!("function `{}`: '{path}': {error}", name.text)))?;
    let by_name = |wanted: &str| declared.iter().find(|function| function.name.eq_ignore_ascii_case(wanted));

    let found = match (by_name(wanted.unwrap_or(&name.text)), declared.as_slice()) {
        (Some(found), _) => found,
        // If the module has only one function, its name need not match.
        (None, [only]) if wanted.is_none() => only,
        _ => {
            let names: Vec<&str> = declared.iter().map(|function| function.name.as_str()).collect();
            let message = format!("'{path}' has no function `{}`", wanted.unwrap_or(&name.text));
            return Err(
                wrong(message).hint(format!("accepted: '{path}#name' where name is one of {}", names.join(", ")))
            );
        }
    };

    let odd = |what: &str, text: &str, error: String| {
        wrong(format!("'{path}' declares `{}` with the {what} `{text}`: {error}", found.name))
    };
    let arguments = types(&found.arguments, false).map_err(|error| odd("arguments", &found.arguments, error))?;
    let results = types(&found.result, found.form == UdfKind::Table);
    let mut results = results.map_err(|error| odd("result", &found.result, error))?;

    let result = match found.form {
        UdfKind::Table => DataType::Array(Box::new(DataType::Row(results))),
        _ if results.len() == 1 => results.remove(0).ty,
        _ => {
            return Err(odd(
                "result",
                &found.result,
                "one type is expected as the result of a scalar or aggregate function".into(),
            ));
        }
    };

    Ok(CatalogFunction {
        name: name.text.clone(),
        form: found.form,
        arguments: arguments.into_iter().map(|field| field.ty).collect(),
        result,
        retracts: found.retracts,
        reference: reference(&found.name, &digest(&bytes)),
        module: Arc::new(bytes),
    })
}

/// Parses a type list: `DOUBLE, STRING`, or `(word STRING, length INT)` if `named`.
fn types(text: &str, named: bool) -> Result<Vec<Field>, String> {
    let read = || -> Result<Vec<Field>, ParserError> {
        let dialect = FlinkDialect::default();
        let mut parser = Parser::new(&dialect).try_with_sql(text)?;
        let mut fields = Vec::new();
        if named {
            parser.expect_token(&Token::LParen)?;
        }

        while !matches!(parser.peek_token().token, Token::EOF | Token::RParen) {
            let name = if named { parser.parse_identifier()?.value } else { format!("f{}", fields.len()) };
            let (ty, _) = parse_type(&mut parser)?;
            fields.push(Field::new(name, ty, true));
            if !parser.consume_token(&Token::Comma) {
                break;
            }
        }

        if named {
            parser.expect_token(&Token::RParen)?;
        }

        parser.expect_token(&Token::EOF)?;
        Ok(fields)
    };

    let fields = read().map_err(|error| error.to_string())?;
    match fields.iter().find(|field| field.ty.is_nested() || matches!(field.ty, DataType::Interval | DataType::Null)) {
        Some(field) => Err(format!(
            "the type {} cannot be passed to or from functions; accepted: scalar types, not nested types or \
             intervals",
            field.ty
        )),
        None if named && fields.is_empty() => {
            Err("a table function must have at least one column, but this one declares none".into())
        }
        None => Ok(fields),
    }
}

/// The internal, prefixed name by which a rewritten query calls a user-defined function.
pub fn called(name: &str) -> String {
    format!("{PREFIX}{}", name.to_lowercase())
}

/// Looks up a user-defined function by the internal, prefixed name that a rewritten query uses.
fn named<'a>(name: &str, functions: &'a UserFunctionMap) -> Option<&'a Arc<CatalogFunction>> {
    functions.get(name.strip_prefix(PREFIX)?)
}

pub fn scalar(name: &str, functions: &UserFunctionMap) -> Option<Arc<ScalarUDF>> {
    let function = named(name, functions).filter(|function| function.form != UdfKind::Aggregate)?;
    Some(Arc::new(ScalarUDF::from(UserFunctionAdapter::new(name, function))))
}

pub fn aggregate(name: &str, functions: &UserFunctionMap) -> Option<Arc<AggregateUDF>> {
    let function = named(name, functions).filter(|function| function.form == UdfKind::Aggregate)?;
    Some(Arc::new(AggregateUDF::from(UserFunctionAdapter::new(name, function))))
}

/// The user-defined function behind a call in a logical plan, if any.
pub fn of_scalar(function: &ScalarUDF) -> Option<&CatalogFunction> {
    function.inner().downcast_ref::<UserFunctionAdapter>().map(|own| own.function.as_ref())
}

pub fn of_aggregate(function: &AggregateUDF) -> Option<&CatalogFunction> {
    function.inner().downcast_ref::<UserFunctionAdapter>().map(|own| own.function.as_ref())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct UserFunctionAdapter {
    /// The function name as it appears in the rewritten query. It must match exactly, or DataFusion would add a column alias.
    name: String,
    function: Arc<CatalogFunction>,
    signature: Signature,
}

impl UserFunctionAdapter {
    fn new(name: &str, function: &Arc<CatalogFunction>) -> UserFunctionAdapter {
        let signature = match function.arguments.len() {
            0 => Signature::nullary(Volatility::Immutable),
            _ => Signature::user_defined(Volatility::Immutable),
        };
        UserFunctionAdapter { name: name.into(), function: function.clone(), signature }
    }

    /// The declared argument types, if the given types can be implicitly cast to them.
    fn coerced(&self, given: &[Arrow]) -> Result<Vec<Arrow>> {
        let given = given.iter().map(closed).collect::<Result<Vec<_>>>()?;
        let wanted = &self.function.arguments;
        if given.len() == wanted.len() && given.iter().zip(wanted).all(|(from, to)| from.casts_implicitly(to)) {
            return Ok(wanted.iter().map(DataType::to_arrow).collect());
        }
        let list = |types: &[DataType]| types.iter().map(DataType::to_string).collect::<Vec<_>>().join(", ");
        let name = &self.function.name;
        let wanted = list(wanted);
        let given = list(&given);
        Err(DataFusionError::Plan(format!("{name} takes ({wanted}), found ({given})")))
    }
}

impl ScalarUDFImpl for UserFunctionAdapter {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, args: &[Arrow]) -> Result<Vec<Arrow>> {
        self.coerced(args)
    }

    fn return_type(&self, _args: &[Arrow]) -> Result<Arrow> {
        Ok(self.function.result.to_arrow())
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(DataFusionError::NotImplemented(format!(
            "{} is evaluated by the worker, not by the planner",
            self.function.name
        )))
    }
}

impl AggregateUDFImpl for UserFunctionAdapter {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, args: &[Arrow]) -> Result<Vec<Arrow>> {
        self.coerced(args)
    }

    fn return_type(&self, _args: &[Arrow]) -> Result<Arrow> {
        Ok(self.function.result.to_arrow())
    }

    fn accumulator(&self, _args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Err(DataFusionError::NotImplemented(format!(
            "{} is evaluated by the worker, not by the planner",
            self.function.name
        )))
    }
}

/// The error for a scalar, aggregate or table function used where that kind is not allowed.
pub fn misplaced(function: &CatalogFunction, at: SqlSpan) -> PlannerError {
    let name = &function.name;
    let (what, accepted) = match function.form {
        UdfKind::Table => (
            "is a table function: it gives rows, not a value",
            format!("accepted: FROM t, LATERAL TABLE({name}(…)) AS u (column, …)"),
        ),
        UdfKind::Scalar => {
            ("is a scalar function: it gives a value, not rows", format!("accepted: SELECT {name}(…) FROM t"))
        }
        UdfKind::Aggregate => (
            "is an aggregate function: it gives a value for many rows",
            format!("accepted: SELECT {name}(…) FROM t GROUP BY k"),
        ),
    };
    PlannerError::new(format!("`{name}` {what}"), at).hint(accepted)
}
