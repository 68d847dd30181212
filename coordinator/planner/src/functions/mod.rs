//! The functions that a query may call: the worker's built-in functions under Flink's names, aggregates with Flink's
//! result types, and those DataFusion functions that have Flink's semantics.
//!
//! The planner never evaluates a built-in function. DataFusion's constant folder tries, gets an error, and keeps the
//! call.

pub mod bounded_replace;
pub mod builtin;
pub mod catalog;
pub mod date_patterns;
pub mod names;
pub mod numeric;
pub mod other_dialects;
mod row_arguments;
pub mod static_results;
pub mod time_series;

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::text::types::{check_type_size, from_arrow_type};
use arrow_schema::{DataType as Arrow, Field, FieldRef};
use builtin::BuiltinUdf;
use datafusion_common::{DataFusionError, Result, ScalarValue};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use ef_proto::function::{Builtin, decimal};
use ef_proto::plan::AggregateFunction;
use ef_proto::schema::DataType;
use row_arguments::{replace_rows_by_placeholders, restore_placeholder, restore_placeholders_in_row};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

/// All SQL functions that DataFusion's planner can resolve, by lower-case internal name. Users write Flink's names,
/// which are rewritten to these.
pub struct FunctionLibrary {
    pub scalars: HashMap<String, Arc<ScalarUDF>>,
    pub aggregates: HashMap<String, Arc<AggregateUDF>>,
}

pub static LIBRARY: LazyLock<FunctionLibrary> = LazyLock::new(|| {
    let mut scalars = HashMap::new();
    let datafusion_scalars = datafusion_functions::all_default_functions()
        .into_iter()
        .chain(datafusion_functions_nested::all_default_nested_functions());

    for function in datafusion_scalars {
        if CLOCKS.contains(&function.name()) {
            continue;
        }
        let function = match function.name() {
            "replace" => Arc::new(ScalarUDF::from(bounded_replace::BoundedReplace(function))),
            _ => function,
        };
        for alias in function.aliases() {
            scalars.insert(alias.to_lowercase(), function.clone());
        }
        scalars.insert(function.name().to_lowercase(), function);
    }

    for builtin in Builtin::ALL {
        scalars.insert(builtin.name().into(), Arc::new(ScalarUDF::from(BuiltinUdf::new(*builtin))));
    }

    let mut aggregates = HashMap::new();
    for function in AggregateFunction::ALL {
        let aggregate = Arc::new(AggregateUDF::from(FlinkAggregate::new(*function)));
        aggregates.extend(function.sql_names().iter().map(|name| (name.to_lowercase(), aggregate.clone())));
    }

    aggregates.insert(
        time_series::TIME_SERIES_UDAF.into(),
        Arc::new(AggregateUDF::from(time_series::TimeSeriesUdaf::default())),
    );
    FunctionLibrary { scalars, aggregates }
});

/// DataFusion's clock functions, which are excluded because they return one time for the whole query. Flink's names map
/// to [`Builtin::CurrentTimestamp`] instead.
const CLOCKS: [&str; 4] = ["now", "current_date", "current_time", "today"];

fn convert_argument_types(args: &[Arrow]) -> Result<Vec<DataType>> {
    args.iter().map(from_arrow_type).collect()
}

impl BuiltinUdf {
    fn coerce_arrow_types(&self, args: &[Arrow]) -> Result<Vec<Arrow>> {
        let coerced = self.coerce_argument_types(convert_argument_types(args)?);

        // Computing the result type checks the arguments.
        match self.builtin.result(&coerced) {
            Ok(_) => Ok(coerced.iter().map(DataType::to_arrow).collect()),
            Err(expected) => Err(self.argument_type_error(&expected, &convert_argument_types(args)?)),
        }
    }

    fn derive_result_type(&self, args: &[Arrow]) -> Result<Arrow> {
        let args = self.coerce_argument_types(convert_argument_types(args)?);
        let ty = self.builtin.result(&args).map_err(|expected| self.argument_type_error(&expected, &args))?;
        // The first version of the planner's rules gave SIGN its argument's type, although a DECIMAL(2, 2) cannot hold
        // 1. Keep that bug for jobs whose state was written under those rules.
        if self.builtin == Builtin::Sign && ty != args[0] && !is_edition_at_least(PlannerEdition::Second) {
            return Ok(args[0].to_arrow());
        }
        Ok(ty.to_arrow())
    }
}

impl ScalarUDFImpl for BuiltinUdf {
    fn name(&self) -> &str {
        self.builtin.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, args: &[Arrow]) -> Result<Vec<Arrow>> {
        if self.builtin != Builtin::MakeRow {
            return self.coerce_arrow_types(args);
        }

        // Reject a row that is too large before its fields' types are converted, which is slow.
        check_type_size(&Arrow::Struct(args.iter().map(|ty| Field::new("", ty.clone(), true)).collect()))?;
        let coerced = self.coerce_arrow_types(&replace_rows_by_placeholders(args)?)?;
        Ok(coerced.iter().zip(args).map(|(bound, argument)| restore_placeholder(bound, argument)).collect())
    }

    fn return_type(&self, args: &[Arrow]) -> Result<Arrow> {
        if self.builtin != Builtin::MakeRow {
            return self.derive_result_type(args);
        }

        let row = self.derive_result_type(&replace_rows_by_placeholders(args)?)?;
        Ok(restore_placeholders_in_row(row, args))
    }

    /// Rounding a decimal to a literal number of digits gives a result with that scale.
    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        if let Some(known) = static_results::argument_dependent_result_field(self, &args)? {
            return Ok(known);
        }

        let types: Vec<Arrow> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        // ROUND(x) means ROUND(x, 0).
        let digits = match args.scalar_arguments {
            [_] => Some(0),
            [_, Some(ScalarValue::Int64(digits))] => *digits,
            _ => None,
        };

        let ty = match (self.builtin, types.first(), digits) {
            (Builtin::Round | Builtin::Truncate, Some(Arrow::Decimal128(precision, scale)), Some(digits)) => {
                decimal::rounded(*precision, *scale, digits).to_arrow()
            }
            (Builtin::ToTimestampLtz, ..)
                if let [_, Some(ScalarValue::Utf8(Some(pattern))), ..] = args.scalar_arguments =>
            {
                // This call only checks the argument types. The pattern decides the result's precision.
                self.return_type(&types)?;
                DataType::TimestampLtz(date_patterns::timestamp_unit_for_pattern(pattern)).to_arrow()
            }
            _ => self.return_type(&types)?,
        };
        Ok(Arc::new(static_results::with_type_metadata(Field::new(self.name(), ty, true), |flag| {
            self.builtin.is(flag)
        })))
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        static_results::simplify_builtin_call(self, args, context)
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(DataFusionError::NotImplemented(format!("{} is evaluated by the worker, not by the planner", self.name())))
    }
}

/// A SQL aggregate function as a DataFusion UDAF with Flink's result type. Arguments keep their types: no cast to
/// DOUBLE before an AVG.
#[derive(Debug, PartialEq, Eq, Hash)]
struct FlinkAggregate {
    function: AggregateFunction,
    name: String,
    signature: Signature,
}

impl FlinkAggregate {
    fn new(function: AggregateFunction) -> FlinkAggregate {
        let signature = Signature::user_defined(Volatility::Immutable);
        FlinkAggregate { function, name: function.sql().to_lowercase(), signature }
    }

    fn result_type(&self, args: &[DataType]) -> Result<DataType> {
        let name = self.function.sql();
        let [arg] = args else {
            return Err(DataFusionError::Plan(format!("{name} takes one argument, found {}", args.len())));
        };
        self.function
            .result(arg)
            .map_err(|accepted| DataFusionError::Plan(format!("{name} takes {accepted}, found ({arg})")))
    }
}

impl AggregateUDFImpl for FlinkAggregate {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, args: &[Arrow]) -> Result<Vec<Arrow>> {
        let args = convert_argument_types(args)?;
        // Computing the result type checks the arguments.
        self.result_type(&args)?;
        Ok(args.iter().map(DataType::to_arrow).collect())
    }

    fn return_type(&self, args: &[Arrow]) -> Result<Arrow> {
        let args = convert_argument_types(args)?;
        Ok(self.result_type(&args)?.to_arrow())
    }

    fn return_field(&self, args: &[FieldRef]) -> Result<FieldRef> {
        let types: Vec<Arrow> = args.iter().map(|field| field.data_type().clone()).collect();
        let field = Field::new(self.name(), self.return_type(&types)?, self.is_nullable());
        Ok(Arc::new(static_results::aggregate_result_field(self.function, field, args)))
    }

    fn is_nullable(&self) -> bool {
        self.function != AggregateFunction::Count
    }

    /// The aggregate's result for empty input, which a scalar subquery may have.
    fn default_value(&self, ty: &Arrow) -> Result<ScalarValue> {
        if self.function == AggregateFunction::Count { ScalarValue::new_zero(ty) } else { ScalarValue::try_from(ty) }
    }

    fn accumulator(&self, _args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Err(DataFusionError::NotImplemented(format!("{} is evaluated by the worker, not by the planner", self.name())))
    }
}

/// Builds a call of a built-in function.
pub fn call_builtin(builtin: Builtin, args: Vec<Expr>) -> Expr {
    LIBRARY.scalars[builtin.name()].call(args)
}
