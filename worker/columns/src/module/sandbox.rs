//! A compiled module and its instances, each with a memory of its own.

use super::columns;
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

static ENGINE: LazyLock<std::result::Result<Engine, String>> = LazyLock::new(|| {
    let mut config = Config::new();
    config.consume_fuel(true);
    Engine::new(&config).map_err(|error| error.to_string())
});

/// A compiled WebAssembly module with a pool of isolated instances.
pub struct Sandbox {
    code: Vec<u8>,
    ready: InstancePre<MemoryLimiter>,
    idle: Mutex<Vec<Instance>>,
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
    store: Store<MemoryLimiter>,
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
        let mut linker: Linker<MemoryLimiter> = Linker::new(engine);

        let fail = |mut caller: Caller<'_, MemoryLimiter>, at: u32, length: u32| -> wasmtime::Result<()> {
            let memory = caller.get_export("memory").and_then(Extern::into_memory);
            let text = memory.and_then(|memory| {
                let text = memory.data(&caller).get(at as usize..)?.get(..length as usize)?;
                Some(String::from_utf8_lossy(text).into_owned())
            });
            Err(wasmtime::Error::msg(text.unwrap_or_else(|| "the function failed without a message".into())))
        };

        linker.func_wrap("edgeflow", "fail", fail).internal(|| "the sandbox".into())?;
        let allowed = |import: &wasmtime::ImportType<'_>| (import.module(), import.name()) == ("edgeflow", "fail");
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
        let mut store = Store::new(engine, MemoryLimiter::default());
        store.limiter(|taken| taken);
        store.set_fuel(FUEL).map_err(|error| error.to_string())?;
        let instance = self.ready.instantiate(&mut store).map_err(|error| reason(&error))?;
        let memory = instance.get_memory(&mut store, "memory").ok_or("the module exports no `memory`")?;
        let reserve = instance
            .get_typed_func(&mut store, "edgeflow_reserve")
            .map_err(|_| "the module exports no `edgeflow_reserve(bytes: i32) -> i32`")?;
        Ok(Instance { store, instance, memory, reserve })
    }

    pub fn call(
        &self,
        name: &str,
        columns: (&[ArrayRef], usize),
        more: Option<(&[ArrayRef], usize)>,
        ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut instance = idle.map_or_else(|| self.instance(), Ok)?;
        let result = instance.call(name, columns, more, ty).map_err(|error| format!("{name}: {error}"))?;
        if instance.store.data().bytes <= KEPT_BYTES_MAX {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            if idle.len() < IDLE_MAX {
                idle.push(instance);
            }
        }
        Ok(result)
    }
}

impl Instance {
    fn call(
        &mut self,
        name: &str,
        (columns, rows): (&[ArrayRef], usize),
        more: Option<(&[ArrayRef], usize)>,
        ty: &DataType,
    ) -> std::result::Result<ArrayRef, String> {
        let all = rows + more.map_or(0, |(_, rows)| rows);
        self.store.set_fuel(FUEL + FUEL_OF_ROW * all as u64).map_err(|error| error.to_string())?;
        let function: TypedFunc<(u32, u32), u32> = self
            .instance
            .get_typed_func(&mut self.store, name)
            .map_err(|_| "the module's export of the function does not have the signature (i32, i32) -> i32")?;
        let lists = [Some((columns, rows)), more];
        let bytes: usize = lists.iter().flatten().map(|(columns, rows)| columns::bytes(columns, *rows)).sum();
        let wanted = u32::try_from(bytes).map_err(|_| "a batch of more than 4 GiB cannot be passed to the function")?;
        let mut at = self.reserve.call(&mut self.store, wanted).map_err(|error| reason(&error))?;
        let memory = self.memory.data_mut(&mut self.store);
        let available = memory.len().checked_sub(at as usize);
        if available.is_none_or(|available| available < bytes) || !at.is_multiple_of(8) {
            return Err(format!(
                "`edgeflow_reserve` returned {at} for {bytes} bytes; expected: the address of free space at \
                 a multiple of 8"
            ));
        }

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

/// Describes the error, without the module's backtrace addresses.
fn reason(error: &wasmtime::Error) -> String {
    match error.downcast_ref::<wasmtime::Trap>() {
        Some(wasmtime::Trap::OutOfFuel) => "the function does not terminate within its instruction limit".into(),
        Some(wasmtime::Trap::UnreachableCodeReached) => "the function has trapped (a panic or an abort)".into(),
        Some(trap) => trap.to_string(),
        None => error.root_cause().to_string(),
    }
}
