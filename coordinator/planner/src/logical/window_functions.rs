//! Declares the non-aggregate window functions to DataFusion's planner, which never runs them.

use arrow_schema::{DataType, Field, FieldRef};
use datafusion_common::{Result, plan_err};
use datafusion_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion_expr::{PartitionEvaluator, Signature, TypeSignature, Volatility, WindowUDF, WindowUDFImpl};
use std::sync::Arc;

/// Looks up a non-aggregate window function, such as ROW_NUMBER or LAG, by name.
pub fn find_window_function(name: &str) -> Option<Arc<WindowUDF>> {
    let (name, signature) = match name {
        "row_number" => ("row_number", Signature::nullary(Volatility::Immutable)),
        "lag" => {
            let counts = (1..=3).map(TypeSignature::Any).collect();
            ("lag", Signature::one_of(counts, Volatility::Immutable))
        }
        "first_value" => ("first_value", Signature::any(1, Volatility::Immutable)),
        "last_value" => ("last_value", Signature::any(1, Volatility::Immutable)),
        _ => return None,
    };
    Some(Arc::new(WindowUDF::from(WindowFunctionStub { name, signature })))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct WindowFunctionStub {
    name: &'static str,
    signature: Signature,
}

impl WindowUDFImpl for WindowFunctionStub {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs<'_>) -> Result<Box<dyn PartitionEvaluator>> {
        plan_err!("{} is evaluated by the worker, not by the planner", self.name)
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        // ROW_NUMBER has no argument, and is a BIGINT that is never NULL. The others have the type of their first
        // argument, and may be NULL.
        let value_type = args.input_fields().first().map(|field| field.data_type().clone());
        let is_nullable = value_type.is_some();
        Ok(Arc::new(Field::new(args.name(), value_type.unwrap_or(DataType::Int64), is_nullable)))
    }
}
