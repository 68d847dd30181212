//! Turns `proto/*.proto` into Rust types and gRPC services. The compiler is protox, so that no protoc has to be
//! installed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    // Compile the messages that are stored or shared before the gRPC services, which refer to those messages by their
    // module path in this crate.
    let messages = protox::compile(["proto/checkpoint.proto", "proto/plan.proto"], ["proto"])?;

    // Use sorted maps, so that a message has a deterministic encoding.
    tonic_prost_build::configure().btree_map(".").compile_fds(messages)?;
    let files = [
        "proto/access.proto",
        "proto/agent.proto",
        "proto/apply.proto",
        "proto/bridge.proto",
        "proto/control.proto",
        "proto/coordinators.proto",
        "proto/exchange.proto",
        "proto/fleet.proto",
        "proto/insight.proto",
        "proto/models.proto",
        "proto/peers.proto",
        "proto/results.proto",
        "proto/site.proto",
    ];

    let services = protox::compile(files, ["proto"])?;
    std::fs::write(std::path::Path::new(&std::env::var("OUT_DIR")?).join("methods.rs"), methods(&services))?;
    tonic_prost_build::configure()
        .btree_map(".")
        .extern_path(".edgeflow.checkpoint.v1", "crate::wire::generated::checkpoint")
        .extern_path(".edgeflow.plan.v1", "crate::wire::generated::plan")
        // Generate `Bytes` fields for the messages that carry rows between workers, so that a batch's buffers are not copied.
        .bytes(".edgeflow.exchange.v1")
        .bytes(".edgeflow.bridge.v1")
        // Derive serde for the control API's messages, because the command-line tool `efctl` shows them as JSON and YAML.
        .type_attribute(".edgeflow.control.v1", "#[derive(serde::Serialize, serde::Deserialize)]")
        // Users who write the control API's messages as JSON or YAML may omit fields.
        .message_attribute(".edgeflow.control.v1", "#[serde(default)]")
        // The coordinator's replicated log needs `Eq` on the job reports of sites, and prost does not derive it for messages with
        // repeated message fields.
        .message_attribute(".edgeflow.control.v1.SiteJob", "#[derive(Eq)]")
        .message_attribute(".edgeflow.control.v1.Holdings", "#[derive(Eq)]")
        .message_attribute(".edgeflow.control.v1.Losses", "#[derive(Eq)]")
        // An edge site and its parent both store the message `Start`, which records a start of the site's job, so it needs serde.
        .type_attribute(".edgeflow.bridge.v1.Start", "#[derive(serde::Serialize, serde::Deserialize)]")
        .type_attribute(".edgeflow.access.v1", "#[derive(serde::Serialize, serde::Deserialize)]")
        .type_attribute(".edgeflow.results.v1", "#[derive(serde::Serialize)]")
        .compile_fds(services)?;
    Ok(())
}

/// Lists the paths of all gRPC methods, for the test that checks that each has a row in the coordinator's permission table.
fn methods(files: &tonic_prost_build::FileDescriptorSet) -> String {
    let mut paths = Vec::new();
    for file in &files.file {
        for service in &file.service {
            let name = format!("/{}.{}/", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| format!("{name}{}", method.name())));
        }
    }
    format!("&{paths:?}")
}
