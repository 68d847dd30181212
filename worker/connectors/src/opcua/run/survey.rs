//! Lists a server's certificate and variables for `efctl sample`, in a short session without a subscription.

use super::binary::{BinaryReader, encode_status, name_status};
use super::browse::select_nodes;
use super::channel::OpcUaChannel;
use super::identity::{SessionCredentials, encode_pem};
use super::services::{format_value, read_server_facts, read_values};
use super::session::{SessionRequest, close_session, discover_endpoint, open_session, read_server_certificate};
use super::stored::MonitoredNode;
use crate::error::{Error, Result};
use crate::opcua::options::{OpcUaOptions, SubscriptionOptions};
use crate::opcua::selection::parse_patterns;
use crate::secrets::SecretResolver;
use ef_proto::connector::TableOptions;
use opcua_crypto::X509;

const SESSION_TIMEOUT_MS: u64 = 15_000;

/// What a server offers. All strings come from the server, and may have control characters.
pub struct ServerSurvey {
    /// Set if the options lack the certificate that a table needs.
    pub certificate: Option<ServerCertificate>,
    /// The first of the selected nodes, and the number of all.
    pub nodes: Result<(Vec<SurveyedNode>, usize)>,
}

/// A certificate that the user has yet to verify.
pub struct ServerCertificate {
    pub subject: String,
    /// The SHA-1 hash, by which OPC UA tools identify certificates.
    pub thumbprint: String,
    pub pem: String,
}

/// A node with its current value.
pub struct SurveyedNode {
    pub node_id: String,
    pub path: String,
    /// The built-in type of the value or its elements. None: there is no value.
    pub datatype: Option<&'static str>,
    pub is_array: bool,
    pub status: String,
    pub value: String,
}

/// Reads up to `nodes_max` of the nodes that a table's options select, or of all. The options exclude `'connector'`.
pub async fn survey_server(
    mut table: TableOptions,
    secrets: &SecretResolver,
    nodes_max: usize,
) -> Result<ServerSurvey> {
    let mut options = OpcUaOptions::parse(&mut table)?;
    table.finish()?;
    if options.subscription.is_empty() {
        options.subscription.patterns = parse_patterns("**").unwrap_or_default();
    }

    let mut unverified = None;
    if options.server.lacks_certificate() {
        unverified = Some(read_server_certificate(&discover_endpoint(&options.server).await?)?);
    }

    let certificate = unverified.as_ref().map(|certificate| ServerCertificate {
        subject: certificate.subject_name(),
        thumbprint: certificate.thumbprint().as_hex_string(),
        pem: encode_pem("CERTIFICATE", certificate.as_byte_string().as_ref()),
    });
    Ok(ServerSurvey { certificate, nodes: survey_nodes(&options, secrets, unverified, nodes_max).await })
}

async fn survey_nodes(
    options: &OpcUaOptions,
    secrets: &SecretResolver,
    unverified: Option<X509>,
    nodes_max: usize,
) -> Result<(Vec<SurveyedNode>, usize)> {
    if unverified.is_some() && options.server.login.is_some() {
        return Err(Error::invalid("a password is only sent to a verified server; set 'server.cert.pem'"));
    }
    let mut credentials = SessionCredentials::load(&options.server, secrets, None)?;
    credentials.pinned.extend(unverified);

    let request = SessionRequest {
        options: &options.server,
        credentials: &credentials,
        name: "efctl sample",
        timeout_ms: SESSION_TIMEOUT_MS,
        previous: None,
    };
    let mut channel = open_session(request).await?.channel;
    let nodes = read_nodes(&mut channel, &options.subscription, nodes_max).await;
    close_session(channel, true).await;
    nodes
}

async fn read_nodes(
    channel: &mut OpcUaChannel,
    options: &SubscriptionOptions,
    nodes_max: usize,
) -> Result<(Vec<SurveyedNode>, usize)> {
    let facts = read_server_facts(channel).await?;
    let selected = select_nodes(channel, &facts, options).await?;
    if selected.count_found() == 0 {
        return Err(Error::invalid("no variable was found; without 'nodes' and 'browse', all are listed"));
    }

    let positions: Vec<usize> = (0..selected.nodes.len().min(nodes_max)).collect();
    let values = read_values(channel, &facts, &selected.nodes, &positions).await?.values;
    let nodes = values.iter().filter_map(|(position, value)| describe_node(&selected.nodes[*position], value));
    Ok((nodes.collect(), selected.nodes.len()))
}

fn describe_node(node: &MonitoredNode, encoded: &[u8]) -> Option<SurveyedNode> {
    let refusal = node.refusal.map(|status| encode_status(status.into()));
    let value = BinaryReader::new(refusal.as_deref().unwrap_or(encoded)).read_data_value()?;
    Some(SurveyedNode {
        node_id: node.name.clone(),
        path: node.path.clone(),
        datatype: value.type_name(),
        is_array: value.is_array(),
        status: name_status(value.derive_status()).into(),
        value: format_value(value.bytes),
    })
}
