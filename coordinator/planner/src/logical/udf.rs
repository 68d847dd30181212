//! Loads user-defined functions (`CREATE FUNCTION`) from WebAssembly modules, and declares them to DataFusion.
//!
//! A module lists the names and SQL types of its functions. The planner only checks calls against these types. The
//! workers run the functions, and find them by [`CatalogFunction::reference`].

use super::udf_signature::{ProcessSignature, parse_result_type, parse_supported_type_list};
use crate::contract::inspector::ModelInspector;
use crate::functions::names;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::SpannedName;
use crate::text::types::from_arrow_type;
use arrow_schema::DataType as Arrow;
use datafusion_common::{DataFusionError, Result};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
    Signature, Volatility,
};
use ef_proto::function::module::{self, UdfKind, digest, reference};
use ef_proto::schema::DataType;
use std::collections::BTreeMap;
use std::fmt::Display;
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
    /// Set for a process table function, instead of `arguments` and `result`.
    pub process: Option<ProcessSignature>,
}

/// Loads a function declared with `AS 'file.wasm'`, or `AS 'file.wasm#function'` if its name in the module differs.
pub fn load_user_function(
    inspector: &dyn ModelInspector,
    name: &SpannedName,
    source: &SpannedName,
) -> Result<CatalogFunction, PlannerError> {
    check_name_is_not_builtin(name)?;

    let (path, exported_name) = match source.text.rsplit_once('#') {
        Some((path, exported_name)) => (path, Some(exported_name)),
        None => (source.text.as_str(), None),
    };
    let module_error =
        |error: &dyn Display| PlannerError::new(format!("function `{}`: '{path}': {error}", name.text), source.span);
    let bytes = inspector.read_module(path).map_err(|error| module_error(&error))?;
    let declarations = module::read(&bytes).map_err(|error| module_error(&error))?;

    let wanted = exported_name.unwrap_or(&name.text);
    let declaration = match declarations.iter().find(|function| function.name.eq_ignore_ascii_case(wanted)) {
        Some(declaration) => declaration,
        // If the module has only one function, its name need not match.
        None if declarations.len() == 1 && exported_name.is_none() => &declarations[0],
        None => {
            let names: Vec<&str> = declarations.iter().map(|function| function.name.as_str()).collect();
            let error = PlannerError::new(format!("'{path}' has no function `{wanted}`"), source.span);
            return Err(error.hint(format!("accepted: '{path}#name' where name is one of {}", names.join(", "))));
        }
    };

    let signature_error = |part: &str, text: &str, error: String| {
        let message = format!("'{path}' declares `{}` with the {part} `{text}`: {error}", declaration.name);
        PlannerError::new(message, source.span)
    };
    let mut function = CatalogFunction {
        name: name.text.clone(),
        form: declaration.form,
        arguments: Vec::new(),
        result: DataType::Null,
        retracts: declaration.retracts,
        reference: reference(&declaration.name, &digest(&bytes)),
        module: Arc::new(bytes),
        process: None,
    };

    if declaration.form == UdfKind::Process {
        let text = format!("({}) RETURNS {}", declaration.arguments, declaration.result);
        let signature = ProcessSignature::parse(&text).map_err(|error| signature_error("signature", &text, error))?;
        return Ok(CatalogFunction { process: Some(signature), ..function });
    }

    let has_names = false;
    let arguments = parse_supported_type_list(&declaration.arguments, has_names)
        .map_err(|error| signature_error("arguments", &declaration.arguments, error))?;
    function.arguments = arguments.into_iter().map(|field| field.ty).collect();
    function.result = parse_result_type(&declaration.result, declaration.form)
        .map_err(|error| signature_error("result", &declaration.result, error))?;

    if function.arguments.iter().any(|ty| matches!(ty, DataType::Array(_))) {
        function.reference.push_str(module::ARRAY_ARGUMENTS_SUFFIX);
    }
    Ok(function)
}

fn check_name_is_not_builtin(name: &SpannedName) -> Result<(), PlannerError> {
    let uppercase = name.text.to_uppercase();
    if names::known_function_names().contains(&uppercase) && !names::can_be_shadowed_by_udf(&uppercase) {
        let error = PlannerError::new(format!("function `{}` already exists", name.text), name.span);
        return Err(error.hint("accepted: a name that no built-in function has"));
    }
    Ok(())
}

/// The internal, prefixed name by which a rewritten query calls a user-defined function.
pub fn to_internal_name(name: &str) -> String {
    format!("{PREFIX}{}", name.to_lowercase())
}

/// Looks up a user-defined function by the internal, prefixed name that a rewritten query uses.
fn find_by_internal_name<'a>(name: &str, functions: &'a UserFunctionMap) -> Option<&'a Arc<CatalogFunction>> {
    functions.get(name.strip_prefix(PREFIX)?)
}

/// Also finds table functions, which are planned as scalar functions that return an array of rows.
pub fn find_scalar_udf(name: &str, functions: &UserFunctionMap) -> Option<Arc<ScalarUDF>> {
    let function = find_by_internal_name(name, functions)
        .filter(|function| matches!(function.form, UdfKind::Scalar | UdfKind::Table))?;
    Some(Arc::new(ScalarUDF::from(UserFunctionAdapter::new(name, function))))
}

pub fn find_aggregate_udf(name: &str, functions: &UserFunctionMap) -> Option<Arc<AggregateUDF>> {
    let function = find_by_internal_name(name, functions).filter(|function| function.form == UdfKind::Aggregate)?;
    Some(Arc::new(AggregateUDF::from(UserFunctionAdapter::new(name, function))))
}

/// The user-defined function behind a call in a logical plan, if any.
pub fn as_user_scalar_function(function: &ScalarUDF) -> Option<&CatalogFunction> {
    function.inner().downcast_ref::<UserFunctionAdapter>().map(|adapter| adapter.function.as_ref())
}

pub fn as_user_aggregate_function(function: &AggregateUDF) -> Option<&CatalogFunction> {
    function.inner().downcast_ref::<UserFunctionAdapter>().map(|adapter| adapter.function.as_ref())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct UserFunctionAdapter {
    /// The function name as it appears in the rewritten query. It must match exactly, or DataFusion would add a column
    /// alias.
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
    fn coerce_argument_types(&self, given: &[Arrow]) -> Result<Vec<Arrow>> {
        let given = given.iter().map(from_arrow_type).collect::<Result<Vec<_>>>()?;
        let wanted = &self.function.arguments;
        if given.len() == wanted.len() && given.iter().zip(wanted).all(|(from, to)| from.casts_implicitly(to)) {
            return Ok(wanted.iter().map(DataType::to_arrow).collect());
        }

        let name = &self.function.name;
        let wanted = format_type_list(wanted);
        let given = format_type_list(&given);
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
        self.coerce_argument_types(args)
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
        self.coerce_argument_types(args)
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
pub fn misplaced_function_error(function: &CatalogFunction, span: SqlSpan) -> PlannerError {
    let name = &function.name;
    let (problem, accepted) = match function.form {
        UdfKind::Table => (
            "is a table function: it gives rows, not a value",
            format!("accepted: FROM t, LATERAL TABLE({name}(…)) AS u (column, …)"),
        ),
        UdfKind::Process => (
            "is a process table function: it takes a table and gives rows",
            format!("accepted: FROM {name}(TABLE t PARTITION BY key, …)"),
        ),
        UdfKind::Scalar => {
            ("is a scalar function: it gives a value, not rows", format!("accepted: SELECT {name}(…) FROM t"))
        }
        UdfKind::Aggregate => (
            "is an aggregate function: it gives a value for many rows",
            format!("accepted: SELECT {name}(…) FROM t GROUP BY k"),
        ),
    };
    PlannerError::new(format!("`{name}` {problem}"), span).hint(accepted)
}

fn format_type_list(types: &[DataType]) -> String {
    types.iter().map(DataType::to_string).collect::<Vec<_>>().join(", ")
}
