//! The requests that read values and receive a subscription's messages. No request of this connector changes a variable.

use super::binary::{BinaryReader, encode_status, is_bad};
use super::channel::OpcUaChannel;
use super::response::{ChangeMessage, ServiceResponse, connection_error, is_too_large, report_refusal};
use super::stored::MonitoredNode;
use super::subscription::{MessageId, RereadValues};
use crate::error::Result;
use bytes::Bytes;
use opcua_types::{
    AttributeId, DeleteSubscriptionsRequest, NodeId, PublishRequest, ReadRequest, ReadValueId, RepublishRequest,
    StatusCode, SubscriptionAcknowledgement, TimestampsToReturn, TransferSubscriptionsRequest,
    TransferSubscriptionsResponse, VariableId,
};

/// Larger requests delay the control cycle of small PLCs.
const NODES_PER_REQUEST: usize = 100;
const REFERENCES_PER_NODE: usize = 500;
/// A reread ends after this many bytes, and the next one continues.
const REREAD_BYTES: usize = 4 << 20;

/// What a session needs to know about its server.
pub struct ServerFacts {
    /// A hash of the server's namespaces, which include its own URI, and its start time.
    pub run: u64,
    /// The URIs by index, with semicolons escaped as in a node id.
    pub namespaces: Vec<String>,
    /// The sizes with which requests begin. One that the server refuses is halved.
    pub nodes_per_request: usize,
    pub references_per_node: usize,
}

/// `halvings`: how often the server has closed the connection because a request was too large.
pub async fn read_server_facts(channel: &mut OpcUaChannel, halvings: u32) -> Result<ServerFacts> {
    let halve = |size: usize| size.checked_shr(halvings).unwrap_or(0).max(1);
    let variables = [
        VariableId::Server_NamespaceArray,
        VariableId::Server_ServerStatus_StartTime,
        VariableId::Server_ServerCapabilities_OperationLimits_MaxNodesPerRead,
        VariableId::Server_ServerCapabilities_OperationLimits_MaxNodesPerBrowse,
        VariableId::Server_ServerCapabilities_OperationLimits_MaxMonitoredItemsPerCall,
    ];
    let ids = variables.map(NodeId::from);
    let (values, _) = read_nodes(channel, &ids, AttributeId::Value, halve(NODES_PER_REQUEST), usize::MAX).await?;
    let values: Vec<String> = values.iter().map(|value| format_value(value)).collect();

    let namespaces: Vec<Option<String>> =
        serde_json::from_str(&values[0]).map_err(|_| connection_error("the server does not list its namespaces"))?;
    let limits = values[2..].iter().filter_map(|limit| limit.parse().ok()).filter(|limit| *limit > 0);
    Ok(ServerFacts {
        run: ef_proto::keys::hash_bytes(values[..2].concat().as_bytes()),
        namespaces: namespaces.into_iter().map(|uri| uri.unwrap_or_default().replace(';', "%3B")).collect(),
        nodes_per_request: halve(limits.fold(NODES_PER_REQUEST, usize::min)),
        references_per_node: halve(REFERENCES_PER_NODE),
    })
}

/// An encoded DataValue as a STRING column shows it.
pub fn format_value(value: &[u8]) -> String {
    let mut text = Vec::new();
    if let Some(value) = BinaryReader::new(value).read_data_value() {
        value.to_cell(&mut Vec::new()).write(&mut text);
    }
    String::from_utf8_lossy(&text).into()
}

pub fn parse_address(node: &MonitoredNode) -> NodeId {
    parse_node_id(&node.address).unwrap_or_default()
}

/// Parses what [`NodeId`] prints. Its own parser rejects a string identifier that contains a line break.
fn parse_node_id(text: &str) -> Option<NodeId> {
    let (namespace, identifier) = match text.strip_prefix("ns=") {
        Some(rest) => rest.split_once(';')?,
        None => ("0", text),
    };
    Some(NodeId { namespace: namespace.parse().ok()?, identifier: identifier.parse().ok()? })
}

async fn read_attributes(
    channel: &mut OpcUaChannel,
    nodes: impl IntoIterator<Item = NodeId>,
    attribute: AttributeId,
) -> Result<ServiceResponse> {
    let request = ReadRequest {
        request_header: channel.create_header(),
        max_age: 0.0,
        timestamps_to_return: TimestampsToReturn::Both,
        nodes_to_read: Some(nodes.into_iter().map(|node| ReadValueId::new(node, attribute)).collect()),
    };
    channel.exchange(request.into()).await
}

/// Returns the server's time.
pub async fn probe_server(channel: &mut OpcUaChannel) -> Result<i64> {
    let response = read_attributes(channel, [VariableId::Server_ServerStatus_State.into()], AttributeId::Value).await?;
    response.decode_values(1).map(|_| response.server_ms).map_err(|status| report_refusal("Read", status))
}

/// Reads the values of the first or all of the nodes at `positions`.
pub async fn read_values(
    channel: &mut OpcUaChannel,
    facts: &ServerFacts,
    nodes: &[MonitoredNode],
    positions: &[usize],
) -> Result<RereadValues> {
    let ids: Vec<NodeId> = positions.iter().map(|position| parse_address(&nodes[*position])).collect();
    let (values, server_ms) =
        read_nodes(channel, &ids, AttributeId::Value, facts.nodes_per_request, REREAD_BYTES).await?;
    Ok(RereadValues { values: positions.iter().copied().zip(values).collect(), server_ms })
}

/// Reads an attribute of each node, or of the first nodes that have `bytes_max`. Also returns the server's time.
pub async fn read_nodes(
    channel: &mut OpcUaChannel,
    mut ids: &[NodeId],
    attribute: AttributeId,
    mut batch_size: usize,
    bytes_max: usize,
) -> Result<(Vec<Bytes>, i64)> {
    let mut all_values = Vec::new();
    let mut server_ms = 0;
    let mut total_bytes = 0;

    while !ids.is_empty() && total_bytes < bytes_max {
        let (batch, rest) = ids.split_at(batch_size.min(ids.len()));
        let response = read_attributes(channel, batch.iter().cloned(), attribute).await?;
        let values = match response.decode_values(batch.len()) {
            Ok(values) => values,
            Err(status) if !is_caused_by_values(status) => return Err(report_refusal("Read", status)),
            Err(status) if batch.len() == 1 => vec![encode_status(status).into()],
            Err(_) => {
                batch_size = batch.len() / 2;
                continue;
            }
        };

        total_bytes += values.iter().map(Bytes::len).sum::<usize>();
        all_values.extend(values);
        server_ms = response.server_ms;
        ids = rest;
    }
    Ok((all_values, server_ms))
}

fn is_caused_by_values(status: StatusCode) -> bool {
    is_too_large(status) || matches!(status, StatusCode::BadEncodingError | StatusCode::BadDecodingError)
}

pub fn expect_results<T>(results: Option<Vec<T>>, count: usize) -> Result<Vec<T>> {
    let results = results.filter(|results| results.len() == count);
    results.ok_or_else(|| connection_error("a response does not have one result for each node"))
}

/// Returns the available messages of each subscription, or None if the server refuses one.
pub async fn transfer_subscriptions(channel: &mut OpcUaChannel, ids: Vec<u32>) -> Result<Option<Vec<Vec<u32>>>> {
    let mut available = Vec::new();
    for id in ids {
        let request = TransferSubscriptionsRequest {
            request_header: channel.create_header(),
            subscription_ids: Some(vec![id]),
            // They would repeat rows.
            send_initial_values: false,
        };
        let response = channel.exchange(request.into()).await?;
        let response = response.decode::<TransferSubscriptionsResponse>("TransferSubscriptions").ok();

        let result = response.and_then(|response| response.results?.pop());
        let Some(result) = result.filter(|result| !is_bad(result.status_code)) else { return Ok(None) };
        available.push(result.available_sequence_numbers.unwrap_or_default());
    }
    Ok(Some(available))
}

pub async fn request_message(channel: &mut OpcUaChannel, acknowledged: Vec<MessageId>) -> Result<()> {
    let acknowledgements = acknowledged.into_iter().map(|message| SubscriptionAcknowledgement {
        subscription_id: message.subscription,
        sequence_number: message.sequence,
    });
    let request = PublishRequest {
        request_header: channel.create_header(),
        subscription_acknowledgements: Some(acknowledgements.collect()),
    };
    channel.send(request.into()).await.map(drop)
}

pub async fn republish_message(
    channel: &mut OpcUaChannel,
    message: MessageId,
) -> Result<std::result::Result<ChangeMessage, StatusCode>> {
    let request = RepublishRequest {
        request_header: channel.create_header(),
        subscription_id: message.subscription,
        retransmit_sequence_number: message.sequence,
    };
    Ok(channel.exchange(request.into()).await?.decode_republish())
}

pub async fn delete_subscription(channel: &mut OpcUaChannel, id: u32) -> Result<()> {
    let request =
        DeleteSubscriptionsRequest { request_header: channel.create_header(), subscription_ids: Some(vec![id]) };
    channel.exchange(request.into()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_node_ids_are_parsed_back() {
        for namespace in [0, 7] {
            let names = ["Speed", "Line\n2", "ns=1;s=é"].map(|name| NodeId::new(namespace, name));
            for id in names.into_iter().chain([NodeId::new(namespace, 2258_u32)]) {
                assert_eq!(parse_node_id(&id.to_string()), Some(id));
            }
        }
    }
}
