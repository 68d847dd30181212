//! Opens a session of ONNX Runtime with the execution provider of a device, and checks that the provider runs the graph: one
//! whose backend is missing, or that supports no operator, leaves all nodes to the CPU without an error.

use super::engine_cache;
use super::onnxruntime::load_environment;
use ef_proto::model_steps::DeviceSettings;
use ort::AsPointer;
use ort::ep::{self, ExecutionProviderDispatch};
use ort::logging::LogLevel;
use ort::session::Session;
use ort::session::builder::AutoDevicePolicy;
use std::collections::BTreeMap;
use std::ffi::{CStr, c_char};

/// The start of the names of the nodes that EdgeFlow adds to a graph. They do not show that a provider runs the model.
pub const ADDED_NODES: &str = "edgeflow/";

/// A session, and what runs where in it, for users.
pub struct ProviderSession {
    pub session: Session,
    pub description: String,
}

/// The error continues "the file …".
pub fn open_session(file: &[u8], device: DeviceSettings) -> Result<ProviderSession, String> {
    let open = |providers| open_with_providers(file, device.name, providers);
    match device.name {
        "cpu" => open(Vec::new()),
        "cuda" => open(vec![configure_cuda().build()]),
        "tensorrt" => open_with_tensorrt(file, device),
        // With the type AUTO, this provider takes no nodes.
        "openvino" => {
            let open_on = |hardware: &str| {
                let opened =
                    open(vec![ep::OpenVINO::default().with_device_type(hardware).with_precision("ACCURACY").build()])?;
                let description = opened.description.replacen("openvino", &format!("openvino's {hardware}"), 1);
                Ok(ProviderSession { description, ..opened })
            };
            open_on("GPU").or_else(|_: String| open_on("NPU")).or_else(|_| open_on("CPU"))
        }
        "qnn" => open(vec![ep::QNN::default().with_backend_path("libQnnHtp.so").build()]),
        name => Err(format!(
            "is an ONNX model, but 'device' = '{name}' is for LiteRT; accepted: cuda, tensorrt, openvino or qnn"
        )),
    }
}

/// By default, this provider would multiply 32-bit floats with only 10 bits of their mantissa.
fn configure_cuda() -> ep::CUDA {
    ep::CUDA::default().with_tf32(false).with_conv_algorithm_search(ep::cuda::ConvAlgorithmSearch::Heuristic)
}

fn open_with_tensorrt(file: &[u8], device: DeviceSettings) -> Result<ProviderSession, String> {
    let open = || {
        let engines = engine_cache::prepare_directory(file, device.computes_in_fp16);
        let engines = engines.map_err(|cause| explain_unusable(device.name, cause))?;
        let tensorrt = ep::TensorRT::default().with_fp16(device.computes_in_fp16);
        let tensorrt = tensorrt.with_engine_cache(true).with_engine_cache_path(engines.display());
        open_with_providers(file, device.name, vec![tensorrt.build(), configure_cuda().build()])
            .inspect_err(|_| drop(std::fs::remove_dir_all(&engines)))
    };

    // The second attempt replaces an engine of another version of TensorRT, or one that a kill has cut short.
    open().or_else(|_| open())
}

/// The `providers` are offered the graph's nodes in their order. The CPU takes the rest.
fn open_with_providers(
    file: &[u8],
    device: &str,
    providers: Vec<ExecutionProviderDispatch>,
) -> Result<ProviderSession, String> {
    let is_cpu = providers.is_empty();
    let environment = load_environment()?;
    let options = || -> ort::Result<_> {
        let options = Session::builder(environment)?.with_intra_threads(1)?.with_log_level(LogLevel::Error)?;
        let options = options.with_auto_device(AutoDevicePolicy::PreferCPU)?;
        Ok(options.with_config_entry("session.record_ep_graph_assignment_info", if is_cpu { "0" } else { "1" })?)
    };
    let mut options = options().map_err(|error| format!("cannot be loaded, because ONNX Runtime fails: {error}"))?;

    if is_cpu {
        let session = options.commit_from_memory(file);
        let session = session.map_err(|cause| format!("is refused by ONNX Runtime: {}", cause.to_string().trim()))?;
        return Ok(ProviderSession { session, description: "onnxruntime on cpu".into() });
    }

    let open = || -> ort::Result<_> {
        let providers = Vec::from_iter(providers.into_iter().map(ExecutionProviderDispatch::error_on_failure));
        let session = options.with_execution_providers(providers)?.commit_from_memory(file)?;
        Ok((count_nodes(&session)?, session))
    };
    let (nodes, session) = open().map_err(|cause| explain_unusable(device, cause))?;
    Ok(ProviderSession { session, description: describe_placement(device, nodes)? })
}

pub fn explain_unusable(device: &str, cause: impl ToString) -> String {
    format!("needs 'device' = '{device}', which this worker's ONNX Runtime cannot use: {}", cause.to_string().trim())
}

/// `nodes` has the number of nodes of each provider, by the name of its device.
fn describe_placement(device: &str, mut nodes: BTreeMap<String, usize>) -> Result<String, String> {
    let Some(own) = nodes.remove(device).filter(|count| *count > 0) else {
        return Err(explain_unusable(device, "its provider has taken no part of the graph"));
    };

    let others = nodes.iter().filter(|(_, count)| **count > 0).map(|(name, count)| format!(", {count} on {name}"));
    Ok(format!("onnxruntime on {device} ({own} nodes{})", others.collect::<String>()))
}

fn count_nodes(session: &Session) -> ort::Result<BTreeMap<String, usize>> {
    let api = ort::api();
    let mut counts = BTreeMap::new();

    // SAFETY: the session owns the subgraphs, their nodes and all names, and outlives this function.
    unsafe {
        for subgraph in read_list(|list, count| (api.Session_GetEpGraphAssignmentInfo)(session.ptr(), list, count))? {
            let provider = read_text(|name| (api.EpAssignedSubgraph_GetEpName)(subgraph, name))?;
            let count = counts.entry(provider.trim_end_matches("ExecutionProvider").to_lowercase()).or_default();
            for node in read_list(|list, count| (api.EpAssignedSubgraph_GetNodes)(subgraph, list, count))? {
                let name = read_text(|name| (api.EpAssignedNode_GetName)(node, name))?;
                *count += usize::from(!name.starts_with(ADDED_NODES));
            }
        }
    }
    Ok(counts)
}

/// # Safety
///
/// If `call` succeeds, it must have written the address and the length of a list.
unsafe fn read_list<T>(
    call: impl FnOnce(*mut *const *const T, *mut usize) -> ort::sys::OrtStatusPtr,
) -> ort::Result<Vec<*const T>> {
    let mut list = std::ptr::null();
    let mut count = 0;
    // SAFETY: the caller guarantees it.
    unsafe {
        ort::Error::result_from_status(call(&raw mut list, &raw mut count))?;
        Ok((0..count).map(|at| *list.add(at)).collect())
    }
}

/// # Safety
///
/// If `call` succeeds, it must have written the address of a C string.
unsafe fn read_text(call: impl FnOnce(*mut *const c_char) -> ort::sys::OrtStatusPtr) -> ort::Result<String> {
    let mut text = std::ptr::null();
    // SAFETY: the caller guarantees it.
    unsafe {
        ort::Error::result_from_status(call(&raw mut text))?;
        Ok(CStr::from_ptr(text).to_string_lossy().into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provider_without_nodes_is_an_error_and_a_split_graph_is_described() {
        let describe = |device, nodes: &[(&str, usize)]| {
            describe_placement(device, nodes.iter().map(|(name, count)| (name.to_string(), *count)).collect())
        };
        assert_eq!(describe("cuda", &[("cuda", 120), ("cpu", 0)]).as_deref(), Ok("onnxruntime on cuda (120 nodes)"));
        assert_eq!(
            describe("tensorrt", &[("tensorrt", 110), ("cuda", 7), ("cpu", 3)]).as_deref(),
            Ok("onnxruntime on tensorrt (110 nodes, 3 on cpu, 7 on cuda)")
        );
        for nodes in [&[("cpu", 120)][..], &[("qnn", 0), ("cpu", 120)]] {
            assert!(describe("qnn", nodes).is_err_and(|error| error.ends_with("has taken no part of the graph")));
        }
    }
}
