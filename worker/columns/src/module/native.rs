//! Native Rust functions, for applications that embed the library: `CREATE FUNCTION f AS 'native'`. The plan holds
//! their declarations as a module; every process that runs the job must register them.

use super::process::{ActionLog, ProcessEvent, ProcessInstance};
pub use super::template::callbacks::{Context, Process};
use super::template::callbacks::{EventDispatcher, ProcessDeclaration};
pub use super::template::serialize::State;
pub use super::template::values::{Date, Interval, Timestamp, TimestampLtz, Value, Values};
pub use crate::native_state as state;
use arrow_array::Array;
pub use arrow_array::ArrayRef;
use ef_proto::function::module;
use ef_proto::schema::DataType;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

/// A user-defined function written in Rust and linked into the binary. It takes columns and their number of rows, and
/// returns a column with as many rows.
type Native = dyn Fn(&[ArrayRef], usize) -> Result<ArrayRef, String> + Send + Sync;

/// The registered functions by name, each with its declaration.
static FUNCTIONS: LazyLock<Mutex<BTreeMap<String, (String, Arc<Native>)>>> = LazyLock::new(Mutex::default);

type ProcessFactory = fn() -> Box<dyn ProcessInstance>;

/// The registered process table functions by name, each with its declaration.
static PROCESSES: Mutex<BTreeMap<String, (String, ProcessFactory)>> = Mutex::new(BTreeMap::new());

/// `state!(Type { field, … });` serializes the state of a process table function as its fields in order.
#[macro_export]
macro_rules! native_state {
    ($type:ident { $($field:ident),* $(,)? }) => {
        #[allow(unused_variables)]
        impl $crate::module::native::State for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::module::native::State::put(&self.$field, out);)*
            }

            fn get(bytes: &mut &[u8]) -> $type {
                $type { $($field: $crate::module::native::State::get(bytes)),* }
            }
        }
    };
}

/// Adds a process table function, before any job is planned.
///
/// # Panics
/// Unless `input`, `arguments` and `output` have one name for each value of the function's tuples.
pub fn add_process<P>(name: &str, input: &[&str], arguments: &[&str], output: &[&str]) -> Result<(), String>
where
    P: Process + Send + 'static,
    P::Arguments: Send,
{
    let declaration = ProcessDeclaration::new::<P>(name, input, arguments, output);
    module::read(&module::native(&[declaration.as_str()]))?;

    let factory: ProcessFactory =
        || Box::new(NativeProcess::<P> { dispatcher: EventDispatcher::default(), actions: ActionLog::default() });
    let mut processes = PROCESSES.lock().unwrap_or_else(PoisonError::into_inner);
    processes.insert(name.into(), (declaration.as_str().into(), factory));
    Ok(())
}

/// Adds a function that is declared as in `scalar dew_point(DOUBLE, DOUBLE) RETURNS DOUBLE`, before any job is planned.
pub fn add(
    declaration: &str,
    function: impl Fn(&[ArrayRef], usize) -> Result<ArrayRef, String> + Send + Sync + 'static,
) -> Result<(), String> {
    let declared = module::read(&module::native(&[declaration]))?;
    let [declared] = declared.as_slice() else { return Err("a declaration must contain exactly one function".into()) };
    if declared.form == module::UdfKind::Aggregate {
        return Err(format!(
            "`{}`: an aggregate cannot be a native function; it needs a WebAssembly module",
            declared.name
        ));
    }
    if declared.form == module::UdfKind::Process {
        return Err(format!("`{}`: a process table function is added with `add_process`", declared.name));
    }

    let mut functions = FUNCTIONS.lock().unwrap_or_else(PoisonError::into_inner);
    functions.insert(declared.name.clone(), (declaration.into(), Arc::new(function)));
    Ok(())
}

/// Builds a stub WebAssembly module that only declares the registered native user-defined functions, for inclusion in
/// plans. `None` if there are none.
pub fn declarations() -> Option<Vec<u8>> {
    let functions = FUNCTIONS.lock().unwrap_or_else(PoisonError::into_inner);
    let processes = PROCESSES.lock().unwrap_or_else(PoisonError::into_inner);
    let mut lines: Vec<&str> = functions.values().map(|(declaration, _)| declaration.as_str()).collect();
    lines.extend(processes.values().map(|(declaration, _)| declaration.as_str()));
    (!lines.is_empty()).then(|| module::native(&lines))
}

pub(super) fn call(name: &str, columns: &[ArrayRef], rows: usize, ty: &DataType) -> Result<ArrayRef, String> {
    let functions = FUNCTIONS.lock().unwrap_or_else(PoisonError::into_inner);
    let found = functions.get(name).map(|(_, function)| function.clone());
    drop(functions);
    let function = found.ok_or_else(|| format!("{name}: this binary was built without this function"))?;
    let result = function(columns, rows).map_err(|error| format!("{name}: {error}"))?;

    if result.len() == rows && *result.data_type() == ty.to_arrow() {
        Ok(result)
    } else {
        Err(format!(
            "{name}: the function returned {} values of type {}; expected: {rows} of {}",
            result.len(),
            result.data_type(),
            ty.to_arrow()
        ))
    }
}

/// `planned` is the module of the plan, which another binary may have written.
pub(super) fn instantiate_process(name: &str, planned: &[u8]) -> Result<Box<dyn ProcessInstance>, String> {
    let registered = PROCESSES.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned();
    let (declaration, factory) = registered.ok_or("this binary was built without this function")?;

    let planned = module::read(planned)?;
    if !module::read(&module::native(&[declaration.as_str()]))?.iter().all(|own| planned.contains(own)) {
        return Err(format!("the job was planned for another declaration than this binary's: {declaration}"));
    }
    Ok(factory())
}

struct NativeProcess<P: Process> {
    dispatcher: EventDispatcher<P>,
    actions: ActionLog,
}

impl<P: Process + Send> ProcessInstance for NativeProcess<P>
where
    P::Arguments: Send,
{
    fn handle_event(&mut self, event: ProcessEvent, bytes: &[u8], number: i64) -> Result<&ActionLog, String> {
        let NativeProcess { dispatcher, actions } = self;
        actions.clear();

        let outcome = catch_unwind(AssertUnwindSafe(|| {
            dispatcher.dispatch_event(event, bytes, number, &mut |action, bytes, number| {
                // Only unwinding can stop a native function that emits without end.
                if let Err(message) = actions.push(action, bytes, number) {
                    std::panic::resume_unwind(Box::new(message));
                }
            });
        }));

        let Err(panic) = outcome else { return Ok(actions) };
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        Err(formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or("the function has panicked").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::module::{LoadedModules, ModuleFunction};
    use arrow_array::Int64Array;
    use arrow_array::cast::AsArray;
    use arrow_array::types::Int64Type;

    #[test]
    fn native_function_is_called_like_a_module_function() {
        let twice = |columns: &[ArrayRef], _: usize| {
            let column = columns[0].as_primitive::<Int64Type>();
            Ok(Arc::new(column.unary::<_, Int64Type>(|n| n * 2)) as ArrayRef)
        };
        add("scalar twice(BIGINT) RETURNS BIGINT", twice).expect("declared");
        assert!(add("aggregate f(BIGINT) RETURNS BIGINT", twice).is_err() && add("twice(BIGINT)", twice).is_err());
        let code = declarations().expect("there is one");
        let digest = module::digest(&code);
        let _held = LoadedModules::load(&BTreeMap::from([(digest.clone(), code)])).expect("no sandbox is needed");
        let function = ModuleFunction::find(&module::reference("twice", &digest)).expect("it is there");
        let call = |column: ArrayRef, ty: DataType| function.call("", (&[column], 2), None, &ty);
        let doubled = call(Arc::new(Int64Array::from(vec![1, 2])), DataType::Int64).expect("called");
        assert_eq!(doubled.as_primitive::<Int64Type>().values(), &[2, 4]);
        let error = call(Arc::new(Int64Array::from(vec![1])), DataType::Int64).unwrap_err();
        assert!(error.contains("the function returned 1 values"), "{error}");
    }
}
