//! A compiled module and its instances, each with a memory of its own.

use super::arrays::convert_arrays_to_bytes;
use super::columns;
use super::process::{ActionLog, ProcessAction, ProcessEvent, ProcessInstance};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::ArrayRef;
use ef_proto::schema::DataType;
use std::sync::{LazyLock, Mutex, PoisonError};
use wasmtime::{Caller, Config, Engine, Extern, InstancePre, Linker, Memory, ResourceLimiter, Store, TypedFunc};

/// Maximum total size of one WebAssembly instance's memories and tables.
const MEMORY_BYTES_MAX: usize = 64 << 20;
/// A WebAssembly instance that uses more memory than this is discarded instead of being returned to the pool.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// Maximum number of pooled WebAssembly instances.
const IDLE_MAX: usize = 16;
/// Wasmtime fuel (instructions) for each call; each row adds a further few milliseconds' worth. A call that runs out of
/// fuel is assumed not to terminate.
const FUEL: u64 = 100_000_000;
const FUEL_OF_ROW: u64 = 1_000_000;
/// Enough for a Fourier transform of an array.
const FUEL_OF_BYTE: u64 = 100;
/// Larger arguments, such as a batch of waveforms, are passed in several calls.
const CALL_BYTES_MAX: usize = 8 << 20;

static ENGINE: LazyLock<std::result::Result<Engine, String>> = LazyLock::new(|| {
    let mut config = Config::new();
    config.consume_fuel(true);
    Engine::new(&config).map_err(|error| error.to_string())
});

/// A compiled WebAssembly module with a pool of isolated instances.
pub struct Sandbox {
    code: Vec<u8>,
    ready: InstancePre<HostState>,
    idle: Mutex<Vec<Instance>>,
}

/// What EdgeFlow holds for one instance.
#[derive(Default)]
struct HostState {
    limiter: MemoryLimiter,
    /// Set only for a process table function.
    process_memory: Option<Memory>,
    actions: ActionLog,
}

/// A resource limiter that keeps a WebAssembly instance's memory within [`MEMORY_BYTES_MAX`].
#[derive(Default)]
struct MemoryLimiter {
    bytes: usize,
}

impl MemoryLimiter {
    fn grow(&mut self, current: usize, desired: usize, maximum: Option<usize>, size: usize) -> bool {
        let bytes = desired.saturating_sub(current).saturating_mul(size).saturating_add(self.bytes);
        // Do not charge growth beyond the WebAssembly memory's declared maximum to the limit, because that growth fails anyway.
        let grows = bytes <= MEMORY_BYTES_MAX && maximum.is_none_or(|maximum| desired <= maximum);
        if grows {
            self.bytes = bytes;
        }
        grows
    }
}

impl ResourceLimiter for MemoryLimiter {
    fn memory_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> wasmtime::Result<bool> {
        Ok(self.grow(current, desired, maximum, 1))
    }

    /// Charges each element of a WebAssembly table to the memory limit as one pointer.
    fn table_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> wasmtime::Result<bool> {
        Ok(self.grow(current, desired, maximum, size_of::<usize>()))
    }
}

/// An instance of a WebAssembly module, ready to be called.
struct Instance {
    store: Store<HostState>,
    instance: wasmtime::Instance,
    memory: Memory,
    /// The WebAssembly module's export `edgeflow_reserve(bytes) -> address`, which allocates space for the arguments
    /// until the next call.
    reserve: TypedFunc<u32, u32>,
}

impl Sandbox {
    pub fn compile(code: &[u8]) -> Result<Sandbox> {
        let engine = ENGINE.as_ref().map_err(|error| Error::new(crate::error::ErrorCode::Internal, error.clone()))?;
        let module = wasmtime::Module::new(engine, code)
            .invalid(|| "cannot load a WebAssembly module of user-defined functions".into())?;
        let mut linker: Linker<HostState> = Linker::new(engine);

        let fail = |mut caller: Caller<'_, HostState>, at: u32, length: u32| -> wasmtime::Result<()> {
            let memory = caller.get_export("memory").and_then(Extern::into_memory);
            let text = memory.and_then(|memory| {
                let text = memory.data(&caller).get(at as usize..)?.get(..length as usize)?;
                Some(String::from_utf8_lossy(text).into_owned())
            });
            Err(wasmtime::Error::msg(text.unwrap_or_else(|| "the function failed without a message".into())))
        };

        linker.func_wrap("edgeflow", "fail", fail).internal(|| "the sandbox".into())?;
        linker.func_wrap("edgeflow", "act", record_action).internal(|| "the sandbox".into())?;
        let allowed = |import: &wasmtime::ImportType<'_>| {
            import.module() == "edgeflow" && matches!(import.name(), "fail" | "act")
        };
        if let Some(import) = module.imports().find(|import| !allowed(import)) {
            return Err(Error::invalid(format!(
                "a user-defined function module imports `{}.{}`; a module gets no files, no network and no \
                 clock (in Rust build for wasm32-unknown-unknown)",
                import.module(),
                import.name()
            )));
        }

        let ready = linker
            .instantiate_pre(&module)
            .invalid(|| "cannot load a WebAssembly module of user-defined functions".into())?;
        let module = Sandbox { code: code.to_vec(), ready, idle: Mutex::default() };
        let first = module.instance().map_err(Error::invalid)?;
        module.idle.lock().unwrap_or_else(PoisonError::into_inner).push(first);
        Ok(module)
    }

    pub fn is(&self, code: &[u8]) -> bool {
        self.code == code
    }

    fn instance(&self) -> std::result::Result<Instance, String> {
        let engine = self.ready.module().engine();
        let mut store = Store::new(engine, HostState::default());
        store.limiter(|host| &mut host.limiter);
        store.set_fuel(FUEL).map_err(|error| error.to_string())?;
        let instance = self.ready.instantiate(&mut store).map_err(|error| reason(&error))?;
        let memory = instance.get_memory(&mut store, "memory").ok_or("the module exports no `memory`")?;
        let reserve = instance
            .get_typed_func(&mut store, "edgeflow_reserve")
            .map_err(|_| "the module exports no `edgeflow_reserve(bytes: i32) -> i32`")?;
        Ok(Instance { store, instance, memory, reserve })
    }

    pub fn instantiate_process(&self, name: &str) -> std::result::Result<Box<dyn ProcessInstance>, String> {
        let mut instance = self.instance()?;
        instance.store.data_mut().process_memory = Some(instance.memory);
        let function = instance
            .instance
            .get_typed_func(&mut instance.store, name)
            .map_err(|_| "the module's export of the function does not have the signature (i32, i32, i32, i64)")?;
        Ok(Box::new(SandboxedProcess { instance, function, buffer_address: 0, buffer_bytes: 0 }))
    }

    pub fn call(
        &self,
        name: &str,
        (columns, rows): (&[ArrayRef], usize),
        more: Option<(&[ArrayRef], usize)>,
        ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        let columns = convert_array_columns(name, columns)?;
        let Some((more_columns, more_rows)) = more else { return self.call_in_parts(name, &columns, rows, ty) };

        let more_columns = convert_array_columns(name, more_columns)?;
        self.call_pooled_instance(name, (&columns, rows), Some((&more_columns, more_rows)), ty)
    }

    fn call_in_parts(
        &self,
        name: &str,
        columns: &[ArrayRef],
        rows: usize,
        ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        if rows <= 1 || columns::bytes(columns, rows) <= CALL_BYTES_MAX {
            return self.call_pooled_instance(name, (columns, rows), None, ty);
        }

        let mut results = Vec::new();
        for half in [0..rows / 2, rows / 2..rows] {
            let part: Vec<ArrayRef> = columns.iter().map(|column| column.slice(half.start, half.len())).collect();
            results.push(self.call_in_parts(name, &part, half.len(), ty)?);
        }
        crate::select::concat(&[results[0].as_ref(), results[1].as_ref()]).map_err(|error| format!("{name}: {error}"))
    }

    fn call_pooled_instance(
        &self,
        name: &str,
        columns: (&[ArrayRef], usize),
        more: Option<(&[ArrayRef], usize)>,
        ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut instance = idle.map_or_else(|| self.instance(), Ok)?;
        let result = instance.call(name, columns, more, ty).map_err(|error| format!("{name}: {error}"))?;
        if instance.store.data().limiter.bytes <= KEPT_BYTES_MAX {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            if idle.len() < IDLE_MAX {
                idle.push(instance);
            }
        }
        Ok(result)
    }
}

impl Instance {
    /// Returns the address of `bytes` bytes in the module's memory, which replace the last such buffer.
    fn reserve_buffer(&mut self, bytes: usize) -> std::result::Result<u32, String> {
        let wanted = u32::try_from(bytes).map_err(|_| "a batch of more than 4 GiB cannot be passed to the function")?;
        let at = self.reserve.call(&mut self.store, wanted).map_err(|error| reason(&error))?;

        let available = self.memory.data_size(&self.store).checked_sub(at as usize);
        if available.is_none_or(|available| available < bytes) || !at.is_multiple_of(8) {
            return Err(format!(
                "`edgeflow_reserve` returned {at} for {bytes} bytes; expected: the address of free space at \
                 a multiple of 8"
            ));
        }
        Ok(at)
    }

    fn call(
        &mut self,
        name: &str,
        (columns, rows): (&[ArrayRef], usize),
        more: Option<(&[ArrayRef], usize)>,
        ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        let all = rows + more.map_or(0, |(_, rows)| rows);
        let function: TypedFunc<(u32, u32), u32> = self
            .instance
            .get_typed_func(&mut self.store, name)
            .map_err(|_| "the module's export of the function does not have the signature (i32, i32) -> i32")?;
        let lists = [Some((columns, rows)), more];
        let bytes: usize = lists.iter().flatten().map(|(columns, rows)| columns::bytes(columns, *rows)).sum();
        let fuel = FUEL + FUEL_OF_ROW * all as u64 + FUEL_OF_BYTE * bytes as u64;
        self.store.set_fuel(fuel).map_err(|error| error.to_string())?;

        let mut at = self.reserve_buffer(bytes)?;
        let memory = self.memory.data_mut(&mut self.store);
        let mut starts = [0; 2];
        for (start, list) in starts.iter_mut().zip(lists) {
            if let Some((columns, rows)) = list {
                *start = at;
                at = columns::write(columns, rows, memory, at)?;
            }
        }

        let result = function.call(&mut self.store, (starts[0], starts[1])).map_err(|error| reason(&error))?;
        columns::read(self.memory.data(&self.store), result, rows, ty)
    }
}

fn convert_array_columns(name: &str, columns: &[ArrayRef]) -> std::result::Result<Vec<ArrayRef>, String> {
    columns.iter().map(|column| convert_arrays_to_bytes(column).map_err(|error| format!("{name}: {error}"))).collect()
}

/// A process table function with its own instance.
struct SandboxedProcess {
    instance: Instance,
    /// Takes the kind of event, the address and length of its bytes, and its number.
    function: TypedFunc<(u32, u32, u32, i64), ()>,
    buffer_address: u32,
    buffer_bytes: usize,
}

impl ProcessInstance for SandboxedProcess {
    fn handle_event(
        &mut self,
        event: ProcessEvent,
        bytes: &[u8],
        number: i64,
    ) -> std::result::Result<&ActionLog, String> {
        self.instance.store.set_fuel(FUEL).map_err(|error| error.to_string())?;
        if self.buffer_bytes <= bytes.len() {
            self.buffer_bytes = bytes.len() + bytes.len() / 4 + 1024;
            self.buffer_address = self.instance.reserve_buffer(self.buffer_bytes)?;
        }

        let store = &mut self.instance.store;
        let (memory, host) = self.instance.memory.data_and_store_mut(&mut *store);
        memory[self.buffer_address as usize..][..bytes.len()].copy_from_slice(bytes);
        host.actions.clear();

        let parameters = (event as u32, self.buffer_address, bytes.len() as u32, number);
        self.function.call(&mut *store, parameters).map_err(|error| reason(&error))?;
        Ok(&store.data().actions)
    }
}

/// The import `edgeflow.act`.
fn record_action(
    mut caller: Caller<'_, HostState>,
    action: u32,
    address: u32,
    length: u32,
    number: i64,
) -> wasmtime::Result<()> {
    use ProcessAction::{ClearAllTimers, ClearState, ClearTimer, Emit, Save, SetTimer};

    let Some(action) = [Emit, SetTimer, ClearTimer, ClearAllTimers, ClearState, Save].get(action as usize).copied()
    else {
        return Err(wasmtime::Error::msg(format!("this version of EdgeFlow does not know the action {action}")));
    };
    let Some(memory) = caller.data().process_memory else {
        return Err(wasmtime::Error::msg("only a process table function can emit rows and set timers"));
    };

    let (memory, host) = memory.data_and_store_mut(&mut caller);
    let Some(bytes) = memory.get(address as usize..).and_then(|rest| rest.get(..length as usize)) else {
        return Err(wasmtime::Error::msg("the function passed bytes outside of its memory"));
    };
    host.actions.push(action, bytes, number).map_err(wasmtime::Error::msg)
}

/// Describes the error, without the module's backtrace addresses.
fn reason(error: &wasmtime::Error) -> String {
    match error.downcast_ref::<wasmtime::Trap>() {
        Some(wasmtime::Trap::OutOfFuel) => "the function does not terminate within its instruction limit".into(),
        Some(wasmtime::Trap::UnreachableCodeReached) => "the function has trapped (a panic or an abort)".into(),
        Some(trap) => trap.to_string(),
        None => error.root_cause().to_string(),
    }
}
