//! Runs ONNX graphs with ONNX Runtime, on the CPU or with one of its execution providers.

use super::pool::SessionPool;
use super::providers::{ProviderSession, open_session};
use super::{InferenceSession, library, narrowed};
use crate::model::tensor::{FLOAT16, INT8, Tensor, TensorElementType, TensorValues, UINT8};
use ef_columns::sync::lock;
use ef_proto::model_steps::DeviceSettings;
use half::f16;
use half::slice::HalfFloatSliceExt;
use ort::environment::Environment;
use ort::memory::Allocator;
use ort::session::{Session, SessionInputValue};
use ort::value::{DynTensor, DynTensorValueType, DynValue, Tensor as OrtTensor, TensorElementType as OrtType};
use std::sync::{Arc, LazyLock, Mutex};

const VARIABLE: &str = "EDGEFLOW_ONNXRUNTIME";

/// The library stores a device id and events unless this is set when it is loaded. Its API does not prevent that.
const NO_TELEMETRY: &str = "ORT_DISABLE_TELEMETRY";

static LOADED: LazyLock<Result<Environment, String>> = LazyLock::new(|| {
    disable_telemetry();
    let environment = ort::init_from(library::path(VARIABLE, "libonnxruntime.so"));
    let environment = environment.map_err(|cause| library::missing("ONNX Runtime", VARIABLE, cause))?;
    let log = |_, _: &str, _: &str, _: &str, message: &str| tracing::debug!("ONNX Runtime: {message}");
    environment
        .with_telemetry(false)
        .with_logger(Arc::new(log))
        .build()
        .map_err(|cause| library::missing("ONNX Runtime", VARIABLE, cause))
});

/// EdgeFlow's binaries call this before they start a thread.
pub fn disable_telemetry() {
    if std::env::var_os(NO_TELEMETRY).is_none_or(|value| value != "1") {
        // SAFETY: Rust's own readers of the environment take a lock. Only an application that embeds EdgeFlow gets here with
        // other threads running; the manual asks it to set the variable itself.
        unsafe { std::env::set_var(NO_TELEMETRY, "1") };
    }
}

/// Whether `'runtime' = 'auto'` takes this runtime. A library that the user names but that fails to load is an error, not a
/// reason to run at a fraction of the speed.
pub fn is_installed() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|path| !path.is_empty())
        || std::env::var_os(VARIABLE).is_none() && LOADED.is_ok()
}

pub(super) fn load_environment() -> Result<&'static Environment, String> {
    LOADED.as_ref().map_err(String::clone)
}

/// A model in ONNX Runtime.
///
/// A device has one session, whatever the number of threads. Test runs stay on the CPU, and so does the second attempt at a call
/// that failed on the device: only rows that fail there too are themselves the cause.
pub struct OnnxRuntimeModel {
    on_cpu: SessionPool<Session>,
    on_device: Option<Mutex<Session>>,
    /// The element type of each input.
    declared: Vec<TensorElementType>,
    description: String,
}

impl OnnxRuntimeModel {
    pub fn load(
        file: &[u8],
        declared: Vec<TensorElementType>,
        device: DeviceSettings,
    ) -> Result<OnnxRuntimeModel, String> {
        let (on_device, description) = match device.is_cpu() {
            true => (None, "onnxruntime on cpu".into()),
            false => {
                let ProviderSession { session, description } = open_session(file, device)?;
                (Some(Mutex::new(session)), description)
            }
        };

        let file = file.to_vec();
        let on_cpu = SessionPool::new(move || Ok(open_session(&file, DeviceSettings::CPU)?.session))?;
        Ok(OnnxRuntimeModel { on_cpu, on_device, declared, description })
    }

    fn convert_inputs(&self, inputs: Vec<Tensor>) -> Result<Vec<SessionInputValue<'static>>, String> {
        inputs.into_iter().zip(&self.declared).map(|(input, declared)| Ok(to_ort(input, *declared)?.into())).collect()
    }

    fn run_on_cpu(&self, inputs: Vec<Tensor>) -> Result<Vec<Tensor>, String> {
        let inputs = self.convert_inputs(inputs)?;
        self.on_cpu.with(|session| run_session(session, &inputs))
    }
}

impl InferenceSession for OnnxRuntimeModel {
    fn run(&self, inputs: Vec<Tensor>, is_test: bool) -> Result<Vec<Tensor>, String> {
        match &self.on_device {
            Some(session) if !is_test => {
                let inputs = self.convert_inputs(inputs)?;
                run_session(&mut lock(session), &inputs)
            }
            _ => self.run_on_cpu(inputs),
        }
    }

    fn is_device_at_fault(&self, inputs: &dyn Fn() -> Vec<Tensor>) -> bool {
        self.on_device.is_some() && self.run_on_cpu(inputs()).is_ok()
    }

    fn description(&self) -> String {
        self.description.clone()
    }
}

pub fn run_session(session: &mut Session, inputs: &[SessionInputValue<'_>]) -> Result<Vec<Tensor>, String> {
    let outputs = session.run(inputs).map_err(|error| error.to_string().trim().to_owned())?;
    outputs.iter().map(|(name, value)| from_ort(&value).map_err(|what| format!("output `{name}` {what}"))).collect()
}

pub fn to_ort(Tensor { shape, values }: Tensor, declared: TensorElementType) -> Result<DynValue, String> {
    macro_rules! value {
        ($values:expr) => {
            OrtTensor::from_array((shape, $values)).map(OrtTensor::into_dyn)
        };
    }

    let value = match values {
        TensorValues::Int32(values) if declared == TensorElementType::Other(UINT8) => value!(narrowed::<u8>(&values)?),
        TensorValues::Int32(values) if declared == TensorElementType::Other(INT8) => value!(narrowed::<i8>(&values)?),
        TensorValues::Float32(values) if declared == TensorElementType::Other(FLOAT16) => write_halves(shape, &values),
        TensorValues::Float32(values) => value!(values),
        TensorValues::Float64(values) => value!(values),
        TensorValues::Int32(values) => value!(values),
        TensorValues::Int64(values) => value!(values),
        TensorValues::Boolean(values) => value!(values),
        TensorValues::Text(values) => OrtTensor::from_string_array((shape, &values[..])).map(OrtTensor::into_dyn),
    };
    value.map_err(|error| error.to_string())
}

fn from_ort(value: &DynValue) -> Result<Tensor, String> {
    let shaped = |shape: &[i64], values| Tensor::new(shape.iter().map(|length| *length as usize).collect(), values);
    macro_rules! tensor {
        ($element:ty, $variant:ident) => {
            value.try_extract_tensor::<$element>().map(|(shape, values)| {
                shaped(shape, TensorValues::$variant(values.iter().copied().map(Into::into).collect()))
            })
        };
    }

    let tensor = match value.dtype().tensor_type().filter(|_| value.dtype().is_tensor()) {
        Some(OrtType::Float32) => tensor!(f32, Float32),
        Some(OrtType::Float16) => read_halves(value).map(|values| shaped(value.shape(), TensorValues::Float32(values))),
        Some(OrtType::Float64) => tensor!(f64, Float64),
        Some(OrtType::Uint8) => tensor!(u8, Int64),
        Some(OrtType::Int8) => tensor!(i8, Int64),
        Some(OrtType::Int32) => tensor!(i32, Int32),
        Some(OrtType::Int64) => tensor!(i64, Int64),
        Some(OrtType::Bool) => tensor!(bool, Boolean),
        Some(OrtType::String) => {
            value.try_extract_strings().map(|(shape, values)| shaped(shape, TensorValues::Text(values)))
        }
        Some(other) => return Err(format!("has the type {other}; export it as 32-bit floats")),
        None => return Err("is not a tensor; export the model without ZipMap".into()),
    };
    tensor.map_err(|error| format!("cannot be read: {error}"))
}

fn write_halves(shape: Vec<usize>, values: &[f32]) -> ort::Result<DynValue> {
    let mut tensor = DynTensor::new(&Allocator::default(), OrtType::Float16, shape)?;
    let count = tensor.shape().num_elements();
    if count > 0 {
        // SAFETY: the new tensor owns `count` zeroed 16-bit floats in main memory.
        let halves: &mut [f16] = unsafe { std::slice::from_raw_parts_mut(tensor.data_ptr_mut().cast(), count) };
        halves.convert_from_f32_slice(values);
    }
    Ok(tensor.into_dyn())
}

fn read_halves(value: &DynValue) -> ort::Result<Vec<f32>> {
    let tensor = value.view().downcast::<DynTensorValueType>()?;
    assert_eq!(*tensor.data_type(), OrtType::Float16, "the caller has checked the type");

    let mut values = vec![0.0; tensor.shape().num_elements()];
    if !values.is_empty() {
        // SAFETY: the tensor has this many 16-bit floats, and a run without bindings returns its outputs in main memory.
        let halves: &[f16] = unsafe { std::slice::from_raw_parts(tensor.data_ptr().cast(), values.len()) };
        halves.convert_to_f32_slice(&mut values);
    }
    Ok(values)
}
