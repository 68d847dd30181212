//! Runs TensorFlow Lite files with LiteRT, through its C interface. Only a file's first signature is used, with fixed shapes.

use super::pool::SessionPool;
use super::{InferenceSession, library, narrowed};
use crate::model::tensor::{INT8, Tensor, TensorElementType, TensorValues, UINT8};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::sync::{Arc, LazyLock};

const VARIABLE: &str = "EDGEFLOW_LITERT";

/// Older releases lack this symbol, and some of their functions have other parameters.
const RECENT_SYMBOL: &str = "LiteRtGetRuntimeAbiVersion";

const LOG_LEVEL_OPTION: c_int = 25;
const INTEGER_VALUE: c_int = 2;
const SILENT: i64 = 4;
const PER_TENSOR_QUANTIZATION: c_int = 1;
const READ: c_int = 0;
const WRITE: c_int = 1;

type Handle = *mut c_void;

#[repr(C)]
struct EnvironmentOption {
    tag: c_int,
    value: AnyValue,
}

#[repr(C)]
struct AnyValue {
    kind: c_int,
    integer: i64,
}

#[repr(C)]
struct RankedTensorType {
    element: c_int,
    /// The lowest seven bits.
    rank: u32,
    dimensions: [i32; 8],
    strides: [u32; 8],
}

#[repr(C)]
struct Quantization {
    scale: f32,
    zero_point: i64,
}

macro_rules! functions {
    ($($field:ident $symbol:literal ($($parameter:ty),*) $(-> $result:ty)?;)+) => {
        /// The functions of the library, which is never unloaded.
        struct LiteRtApi {
            $($field: unsafe extern "C" fn($($parameter),*) $(-> $result)?),+
        }

        impl LiteRtApi {
            fn load() -> Result<LiteRtApi, libloading::Error> {
                // SAFETY: the worker's operator names the library, and the signatures are those of its headers.
                unsafe {
                    let library = libloading::Library::new(library::path(VARIABLE, "libLiteRt.so"))?;
                    library.get::<Handle>(RECENT_SYMBOL)?;
                    let api = LiteRtApi { $($field: *library.get(concat!("LiteRt", $symbol))?),+ };
                    std::mem::forget(library);
                    Ok(api)
                }
            }
        }
    };
}

functions! {
    create_environment "CreateEnvironment" (c_int, *const EnvironmentOption, *mut Handle) -> c_int;
    create_model "CreateModelFromBuffer" (Handle, *const u8, usize, *mut Handle) -> c_int;
    create_options "CreateOptions" (*mut Handle) -> c_int;
    set_accelerators "SetOptionsHardwareAccelerators" (Handle, c_int) -> c_int;
    compile "CreateCompiledModel" (Handle, Handle, Handle, *mut Handle) -> c_int;
    signature "GetModelSignature" (Handle, usize, *mut Handle) -> c_int;
    input_count "GetNumSignatureInputs" (Handle, *mut usize) -> c_int;
    output_count "GetNumSignatureOutputs" (Handle, *mut usize) -> c_int;
    input_name "GetSignatureInputName" (Handle, usize, *mut *const c_char) -> c_int;
    output_name "GetSignatureOutputName" (Handle, usize, *mut *const c_char) -> c_int;
    input_tensor "GetSignatureInputTensorByIndex" (Handle, usize, *mut Handle) -> c_int;
    output_tensor "GetSignatureOutputTensorByIndex" (Handle, usize, *mut Handle) -> c_int;
    input_requirements "GetCompiledModelInputBufferRequirements" (Handle, usize, usize, *mut Handle) -> c_int;
    output_requirements "GetCompiledModelOutputBufferRequirements" (Handle, usize, usize, *mut Handle) -> c_int;
    output_layouts "GetCompiledModelOutputTensorLayouts" (Handle, usize, usize, *mut [u32; 17], bool) -> c_int;
    tensor_type "GetRankedTensorType" (Handle, *mut RankedTensorType) -> c_int;
    quantization_kind "GetQuantizationTypeId" (Handle, *mut c_int) -> c_int;
    quantization "GetPerTensorQuantization" (Handle, *mut Quantization) -> c_int;
    create_buffer "CreateManagedTensorBufferFromRequirements" (Handle, *const RankedTensorType, Handle, *mut Handle) -> c_int;
    buffer_bytes "GetTensorBufferPackedSize" (Handle, *mut usize) -> c_int;
    lock "LockTensorBuffer" (Handle, *mut *mut u8, c_int) -> c_int;
    unlock "UnlockTensorBuffer" (Handle) -> c_int;
    run "RunCompiledModel" (Handle, usize, usize, *const Handle, usize, *const Handle) -> c_int;
    destroy_buffer "DestroyTensorBuffer" (Handle);
    destroy_compiled "DestroyCompiledModel" (Handle);
    destroy_options "DestroyOptions" (Handle);
    destroy_model "DestroyModel" (Handle);
    destroy_environment "DestroyEnvironment" (Handle);
}

static API: LazyLock<Result<LiteRtApi, String>> = LazyLock::new(|| {
    let cause = |error: libloading::Error| {
        std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string)
    };
    LiteRtApi::load().map_err(|error| library::missing("LiteRT 2.4 or later", VARIABLE, cause(error)))
});

fn check(status: c_int) -> Result<(), String> {
    if status == 0 { Ok(()) } else { Err(format!("is refused by LiteRT, with status {status}")) }
}

/// Calls a function that returns its result through a pointer.
///
/// # Safety
///
/// `call` must write a valid `T` if it returns 0.
unsafe fn result<T>(call: impl FnOnce(*mut T) -> c_int) -> Result<T, String> {
    let mut value = MaybeUninit::uninit();
    // SAFETY: the caller guarantees it.
    check(call(value.as_mut_ptr())).map(|()| unsafe { value.assume_init() })
}

/// An input or output of a TensorFlow Lite model.
#[derive(Clone)]
pub struct LiteRtTensor {
    pub name: String,
    pub kind: TensorElementType,
    pub shape: Vec<usize>,
    /// The scale and zero point of quantized values.
    quantization: Option<(f32, f32)>,
}

/// A compiled model with one buffer for each input and output.
struct LiteRtSession {
    api: &'static LiteRtApi,
    /// The library's objects with their destructors, in the order of their creation.
    owned: Vec<(Handle, unsafe extern "C" fn(Handle))>,
    compiled: Handle,
    /// The inputs and the outputs, each with its buffer.
    tensors: [Vec<LiteRtTensor>; 2],
    buffers: [Vec<Handle>; 2],
    /// The library reads the weights from here.
    file: Arc<[u8]>,
}

// SAFETY: the objects belong to this session alone and are not bound to a thread.
unsafe impl Send for LiteRtSession {}

impl Drop for LiteRtSession {
    fn drop(&mut self) {
        // SAFETY: each object is destroyed once, before those that it refers to.
        self.owned.drain(..).rev().for_each(|(handle, destroy)| unsafe { destroy(handle) });
    }
}

impl LiteRtSession {
    fn open(file: Arc<[u8]>, device: &str) -> Result<LiteRtSession, String> {
        // The CPU is not added to an accelerator, so that a missing one is an error.
        let accelerator = match device {
            "cpu" => 1,
            "gpu" => 2,
            _ => {
                return Err(format!(
                    "is a TensorFlow Lite model, but 'device' = '{device}' is for ONNX; accepted: cpu or gpu"
                ));
            }
        };

        let api = API.as_ref().map_err(String::clone)?;
        let compiled = std::ptr::null_mut();
        let mut session = LiteRtSession {
            api,
            owned: Vec::new(),
            compiled,
            tensors: Default::default(),
            buffers: Default::default(),
            file,
        };

        let quiet =
            EnvironmentOption { tag: LOG_LEVEL_OPTION, value: AnyValue { kind: INTEGER_VALUE, integer: SILENT } };
        let bytes = session.file.as_ptr();
        let length = session.file.len();

        // SAFETY: all handles come from the library and live as long as the session, and so does the file.
        unsafe {
            let environment = session.own(|out| (api.create_environment)(1, &quiet, out), api.destroy_environment)?;
            let model = session.own(|out| (api.create_model)(environment, bytes, length, out), api.destroy_model)?;
            let options = session.own(|out| (api.create_options)(out), api.destroy_options)?;
            check((api.set_accelerators)(options, accelerator))?;
            let compiled = session.own(|out| (api.compile)(environment, model, options, out), api.destroy_compiled);
            session.compiled = compiled.map_err(|why| match device {
                "cpu" => why,
                _ => format!("needs 'device' = '{device}', which this worker's LiteRT cannot use for it"),
            })?;
            session.create_buffers(environment, result(|out| (api.signature)(model, 0, out))?)?;
        }
        Ok(session)
    }

    unsafe fn own(
        &mut self,
        create: impl FnOnce(*mut Handle) -> c_int,
        destroy: unsafe extern "C" fn(Handle),
    ) -> Result<Handle, String> {
        // SAFETY: `create` is a constructor of the library.
        let handle = unsafe { result(create)? };
        self.owned.push((handle, destroy));
        Ok(handle)
    }

    unsafe fn create_buffers(&mut self, environment: Handle, signature: Handle) -> Result<(), String> {
        let api = self.api;
        let compiled = self.compiled;
        let sides = [
            (api.input_count, api.input_name, api.input_tensor, api.input_requirements),
            (api.output_count, api.output_name, api.output_tensor, api.output_requirements),
        ];

        for (side, (count, name, tensor, requirements)) in sides.into_iter().enumerate() {
            // SAFETY: the handles are those of this session's model, and the indexes are below its counts.
            unsafe {
                let count = result(|out| count(signature, out))?;
                // The file lacks the shapes of a custom operator's outputs, so they are taken from the compiled model.
                let mut layouts = vec![[0u32; 17]; count * side];
                if side == 1 {
                    check((api.output_layouts)(compiled, 0, count, layouts.as_mut_ptr(), true))?;
                }

                for at in 0..count {
                    let name = CStr::from_ptr(result(|out| name(signature, at, out))?).to_string_lossy().into_owned();
                    let tensor = result(|out| tensor(signature, at, out))?;
                    let mut ty: RankedTensorType = result(|out| (api.tensor_type)(tensor, out))?;
                    if let Some(layout) = layouts.get(at) {
                        (ty.rank, ty.dimensions) =
                            (layout[0] & 0x7f, std::array::from_fn(|axis| layout[1 + axis] as i32));
                    }

                    ty.dimensions = ty.dimensions.map(|length| length.max(1));
                    let quantization = match result(|out| (api.quantization_kind)(tensor, out))? {
                        PER_TENSOR_QUANTIZATION => Some(result(|out| (api.quantization)(tensor, out))?),
                        _ => None,
                    };
                    let kind = element_type(ty.element).ok_or_else(|| {
                        format!("has the tensor `{name}` of another type than float32, int32, uint8 or int8")
                    })?;
                    let shape =
                        ty.dimensions.iter().take(ty.rank as usize & 0x7f).map(|length| *length as usize).collect();
                    let quantization = quantization.map(|it: Quantization| (it.scale, it.zero_point as f32));
                    self.tensors[side].push(LiteRtTensor { name, kind, shape, quantization });

                    let needs = result(|out| requirements(compiled, 0, at, out))?;
                    let buffer =
                        self.own(|out| (api.create_buffer)(environment, &ty, needs, out), api.destroy_buffer)?;
                    self.buffers[side].push(buffer);
                }
            }
        }
        Ok(())
    }

    fn locked<T>(&self, buffer: Handle, mode: c_int, work: impl FnOnce(&mut [u8]) -> T) -> Result<T, String> {
        // SAFETY: a locked buffer is this many bytes of host memory, which nothing else uses meanwhile.
        unsafe {
            let length = result(|out| (self.api.buffer_bytes)(buffer, out))?;
            let done = work(std::slice::from_raw_parts_mut(result(|out| (self.api.lock)(buffer, out, mode))?, length));
            check((self.api.unlock)(buffer)).map(|()| done)
        }
    }

    fn run(&mut self, inputs: Vec<Tensor>) -> Result<Vec<Tensor>, String> {
        let [ins, outs] = &self.buffers;
        for ((input, declared), buffer) in inputs.iter().zip(&self.tensors[0]).zip(ins) {
            if input.shape != declared.shape {
                return Err(format!(
                    "input `{}` takes the shape {:?}, not {:?}",
                    declared.name, declared.shape, input.shape
                ));
            }
            self.locked(*buffer, WRITE, |bytes| write(&input.values, declared.kind, bytes))??;
        }

        // SAFETY: there is one buffer of the right type for each input and output.
        check(unsafe { (self.api.run)(self.compiled, 0, ins.len(), ins.as_ptr(), outs.len(), outs.as_ptr()) })?;
        let output = |(declared, buffer): (&LiteRtTensor, &Handle)| {
            Ok(Tensor::new(declared.shape.clone(), self.locked(*buffer, READ, |bytes| read(bytes, declared))?))
        };
        self.tensors[1].iter().zip(outs).map(output).collect()
    }
}

fn element_type(number: c_int) -> Option<TensorElementType> {
    Some(match number {
        1 => TensorElementType::Float32,
        2 => TensorElementType::Int32,
        3 => TensorElementType::Other(UINT8),
        9 => TensorElementType::Other(INT8),
        _ => return None,
    })
}

fn write(values: &TensorValues, kind: TensorElementType, bytes: &mut [u8]) -> Result<(), String> {
    fn fill<T, const N: usize>(bytes: &mut [u8], values: impl IntoIterator<Item = T>, encode: impl Fn(T) -> [u8; N]) {
        bytes.as_chunks_mut().0.iter_mut().zip(values).for_each(|(to, value)| *to = encode(value));
    }

    match (values, kind) {
        (TensorValues::Float32(values), _) => fill(bytes, values.iter().copied(), f32::to_ne_bytes),
        (TensorValues::Int32(values), TensorElementType::Other(UINT8)) => {
            fill(bytes, narrowed(values)?, u8::to_ne_bytes)
        }
        (TensorValues::Int32(values), TensorElementType::Other(INT8)) => {
            fill(bytes, narrowed(values)?, i8::to_ne_bytes)
        }
        (TensorValues::Int32(values), _) => fill(bytes, values.iter().copied(), i32::to_ne_bytes),
        (other, _) => return Err(format!("an input of {kind} cannot take {}", other.kind())),
    }
    Ok(())
}

/// Reads an output. Quantized values become floats.
fn read(bytes: &[u8], declared: &LiteRtTensor) -> TensorValues {
    let words = || bytes.as_chunks().0.iter().copied();
    let integers: Vec<i32> = match declared.kind {
        TensorElementType::Float32 => return TensorValues::Float32(words().map(f32::from_ne_bytes).collect()),
        TensorElementType::Other(UINT8) => bytes.iter().map(|byte| i32::from(*byte)).collect(),
        TensorElementType::Other(INT8) => bytes.iter().map(|byte| i32::from(byte.cast_signed())).collect(),
        _ => words().map(i32::from_ne_bytes).collect(),
    };

    match declared.quantization {
        Some((scale, zero)) => {
            TensorValues::Float32(integers.iter().map(|value| (*value as f32 - zero) * scale).collect())
        }
        None => TensorValues::Int32(integers),
    }
}

/// A model in LiteRT.
pub struct LiteRtModel {
    sessions: SessionPool<LiteRtSession>,
    device: &'static str,
}

impl LiteRtModel {
    /// Loads a file, and also returns its inputs and outputs.
    pub fn load(file: &[u8], device: &'static str) -> Result<(LiteRtModel, [Vec<LiteRtTensor>; 2]), String> {
        let file: Arc<[u8]> = file.into();
        let sessions = SessionPool::new(move || LiteRtSession::open(file.clone(), device))?;
        let tensors = sessions.with(|session| Ok(session.tensors.clone()))?;
        Ok((LiteRtModel { sessions, device }, tensors))
    }
}

impl InferenceSession for LiteRtModel {
    fn run(&self, inputs: Vec<Tensor>, _: bool) -> Result<Vec<Tensor>, String> {
        self.sessions.with(|session| session.run(inputs))
    }

    /// All inputs have the shapes that the model was compiled for.
    fn is_device_at_fault(&self, _: &dyn Fn() -> Vec<Tensor>) -> bool {
        self.device != "cpu"
    }

    fn description(&self) -> String {
        format!("litert on {}", self.device)
    }
}
