//! DataFusion's `replace`, which the optimizer evaluates for constants. Nested calls can multiply a string's length
//! each time, so a call whose result grows much is left to the worker.

use arrow_schema::DataType as Arrow;
use datafusion_common::{Result, not_impl_err};
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};
use std::sync::Arc;

/// Maximum length of a constant result that is longer than its argument.
const BYTES_MAX: usize = 16 << 10;

/// A wrapper around DataFusion's `replace` that does not compute long results.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct BoundedReplace(pub Arc<ScalarUDF>);

impl ScalarUDFImpl for BoundedReplace {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, args: &[Arrow]) -> Result<Arrow> {
        self.0.return_type(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if let Some(text) = constant_string_argument(&args, 0)
            && let Some(old) = constant_string_argument(&args, 1)
            && let Some(new) = constant_string_argument(&args, 2)
        {
            let added_bytes = text.matches(old).count().saturating_mul(new.len().saturating_sub(old.len()));
            // Growth by at most one copy of `new` is harmless: the result is no longer than the arguments together.
            // An error makes the optimizer keep the call instead of folding it.
            if added_bytes > new.len() && text.len().saturating_add(added_bytes) > BYTES_MAX {
                return not_impl_err!("a long result of REPLACE is computed by the worker, not by the planner");
            }
        }
        self.0.invoke_with_args(args)
    }
}

fn constant_string_argument(call: &ScalarFunctionArgs, index: usize) -> Option<&str> {
    match call.args.get(index) {
        Some(ColumnarValue::Scalar(value)) => value.try_as_str().flatten(),
        _ => None,
    }
}
