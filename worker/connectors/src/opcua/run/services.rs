//! The requests that read values and manage a subscription. No request of this connector changes a variable.

use super::binary::{BinaryReader, encode_status, is_bad};
use super::channel::OpcUaChannel;
use super::identity::generate_random_number;
use super::response::{ChangeMessage, ServiceResponse, connection_error, report_refusal};
use super::stored::{MonitoredNode, StoredSubscription};
use super::subscription::RereadValues;
use crate::error::Result;
use crate::opcua::options::SubscriptionOptions;
use bytes::Bytes;
use opcua_types::{
    AttributeId, CreateMonitoredItemsRequest, CreateMonitoredItemsResponse, CreateSubscriptionRequest,
    CreateSubscriptionResponse, DataChangeFilter, DataChangeTrigger, DeadbandType, DeleteSubscriptionsRequest,
    ExtensionObject, MonitoredItemCreateRequest, MonitoringMode, MonitoringParameters, NodeId, PublishRequest,
    ReadRequest, ReadValueId, RepublishRequest, StatusCode, SubscriptionAcknowledgement, TimestampsToReturn,
    TransferSubscriptionsRequest, TransferSubscriptionsResponse, VariableId,
};

/// Larger requests delay the control cycle of small PLCs.
const NODES_PER_REQUEST: usize = 100;
const CHANGES_PER_MESSAGE: u32 = 2_000;
const KEEP_ALIVE_MS: u64 = 2_000;
/// Each message costs one sync of the log, and the interval adds to the delay of an alarm.
const PUBLISHING_MS_MIN: u64 = 100;
const PUBLISHING_MS_MAX: u64 = 1_000;
/// Longer intervals in a response are not believed.
const INTERVAL_MS_MAX: f64 = 3_600_000.0;
/// A reread ends after this many bytes, and the next one continues.
const REREAD_BYTES: usize = 4 << 20;

/// What a session needs to know about its server.
pub struct ServerFacts {
    /// A hash of the server's namespaces, which include its own URI, and its start time.
    pub run: u64,
    /// The URIs by index, with semicolons escaped as in a node id.
    pub namespaces: Vec<String>,
    pub nodes_per_request: usize,
}

pub async fn read_server_facts(channel: &mut OpcUaChannel) -> Result<ServerFacts> {
    let variables = [
        VariableId::Server_NamespaceArray,
        VariableId::Server_ServerStatus_StartTime,
        VariableId::Server_ServerCapabilities_OperationLimits_MaxNodesPerRead,
        VariableId::Server_ServerCapabilities_OperationLimits_MaxNodesPerBrowse,
        VariableId::Server_ServerCapabilities_OperationLimits_MaxMonitoredItemsPerCall,
    ];
    let response = read_attributes(channel, variables.map(NodeId::from), AttributeId::Value).await?;
    let values = response.decode_values(variables.len()).map_err(|status| report_refusal("Read", status))?;
    let values: Vec<String> = values.iter().map(|value| format_value(value)).collect();

    let namespaces: Vec<Option<String>> =
        serde_json::from_str(&values[0]).map_err(|_| connection_error("the server does not list its namespaces"))?;
    let limits = values[2..].iter().filter_map(|limit| limit.parse().ok()).filter(|limit| *limit > 0);
    Ok(ServerFacts {
        run: ef_proto::keys::hash_bytes(values[..2].concat().as_bytes()),
        namespaces: namespaces.into_iter().map(|uri| uri.unwrap_or_default().replace(';', "%3B")).collect(),
        nodes_per_request: limits.fold(NODES_PER_REQUEST, usize::min),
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

pub async fn read_attributes(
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

pub async fn probe_server(channel: &mut OpcUaChannel) -> Result<()> {
    let response = read_attributes(channel, [VariableId::Server_ServerStatus_State.into()], AttributeId::Value).await?;
    response.decode_values(1).map(drop).map_err(|status| report_refusal("Read", status))
}

/// Reads the values of the first or all of the nodes at `positions`.
pub async fn read_values(
    channel: &mut OpcUaChannel,
    facts: &ServerFacts,
    nodes: &[MonitoredNode],
    mut positions: &[usize],
) -> Result<RereadValues> {
    let mut reread = RereadValues { values: Vec::new(), server_ms: 0 };
    let mut batch_size = facts.nodes_per_request;
    let mut total_bytes = 0;

    while !positions.is_empty() && total_bytes < REREAD_BYTES {
        let (batch, rest) = positions.split_at(batch_size.min(positions.len()));
        let addresses = batch.iter().map(|position| parse_address(&nodes[*position]));
        let response = read_attributes(channel, addresses, AttributeId::Value).await?;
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
        reread.values.extend(batch.iter().copied().zip(values));
        reread.server_ms = response.server_ms;
        positions = rest;
    }
    Ok(reread)
}

fn is_caused_by_values(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BadResponseTooLarge
            | StatusCode::BadTcpMessageTooLarge
            | StatusCode::BadEncodingLimitsExceeded
            | StatusCode::BadEncodingError
            | StatusCode::BadDecodingError
            | StatusCode::BadTooManyOperations
    )
}

/// Subscribes to the nodes of `subscription`, and fills in what the server has granted. Returns the server's time.
pub async fn create_subscription(
    channel: &mut OpcUaChannel,
    facts: &ServerFacts,
    options: &SubscriptionOptions,
    subscription: &mut StoredSubscription,
) -> Result<i64> {
    let publishing_ms = options.sampling_ms.clamp(PUBLISHING_MS_MIN, PUBLISHING_MS_MAX);
    let request = CreateSubscriptionRequest {
        request_header: channel.create_header(),
        requested_publishing_interval: publishing_ms as f64,
        requested_lifetime_count: (options.lifetime_ms / publishing_ms) as u32,
        requested_max_keep_alive_count: (KEEP_ALIVE_MS / publishing_ms) as u32,
        max_notifications_per_publish: CHANGES_PER_MESSAGE,
        publishing_enabled: true,
        priority: 0,
    };
    let response = channel.exchange(request.into()).await?;
    let granted: CreateSubscriptionResponse = response.decode("CreateSubscription")?;

    let keep_alive_ms = granted.revised_publishing_interval * f64::from(granted.revised_max_keep_alive_count);
    subscription.key = generate_random_number() / 4 + 1;
    subscription.id = granted.subscription_id;
    subscription.keep_alive_ms = limit_interval(keep_alive_ms).max(KEEP_ALIVE_MS);
    subscription.queue_size = options.queue_size;

    let mut positions: Vec<usize> = (0..subscription.nodes.len()).collect();
    positions.retain(|position| subscription.nodes[*position].refusal.is_none());
    for batch in positions.chunks(facts.nodes_per_request) {
        let refused = monitor_nodes(channel, options, options.deadband, subscription, batch).await?;
        // Only numbers can have a deadband.
        if options.deadband > 0.0 && !refused.is_empty() {
            monitor_nodes(channel, options, 0.0, subscription, &refused).await?;
        }
    }

    subscription.latency_ms += 2 * limit_interval(granted.revised_publishing_interval);
    Ok(response.server_ms)
}

/// Returns the positions of the refused nodes.
async fn monitor_nodes(
    channel: &mut OpcUaChannel,
    options: &SubscriptionOptions,
    deadband: f64,
    subscription: &mut StoredSubscription,
    positions: &[usize],
) -> Result<Vec<usize>> {
    let items = positions.iter().map(|position| MonitoredItemCreateRequest {
        item_to_monitor: ReadValueId::new(parse_address(&subscription.nodes[*position]), AttributeId::Value),
        monitoring_mode: MonitoringMode::Reporting,
        requested_parameters: MonitoringParameters {
            client_handle: subscription.key + *position as u32,
            sampling_interval: options.sampling_ms as f64,
            filter: create_filter(deadband),
            queue_size: options.queue_size,
            discard_oldest: true,
        },
    });
    let request = CreateMonitoredItemsRequest {
        request_header: channel.create_header(),
        subscription_id: subscription.id,
        timestamps_to_return: TimestampsToReturn::Both,
        items_to_create: Some(items.collect()),
    };
    let response: CreateMonitoredItemsResponse = channel.call(request.into()).await?;

    let mut refused = Vec::new();
    for (position, result) in positions.iter().zip(expect_results(response.results, positions.len())?) {
        subscription.nodes[*position].refusal = is_bad(result.status_code).then_some(result.status_code.bits());
        if is_bad(result.status_code) {
            refused.push(*position);
        } else {
            subscription.queue_size = subscription.queue_size.min(result.revised_queue_size);
            subscription.latency_ms = subscription.latency_ms.max(limit_interval(result.revised_sampling_interval));
        }
    }
    Ok(refused)
}

fn create_filter(deadband: f64) -> ExtensionObject {
    if deadband == 0.0 {
        return ExtensionObject::null();
    }
    ExtensionObject::new(DataChangeFilter {
        trigger: DataChangeTrigger::StatusValue,
        deadband_type: DeadbandType::Absolute as u32,
        deadband_value: deadband,
    })
}

fn limit_interval(interval_ms: f64) -> u64 {
    interval_ms.clamp(0.0, INTERVAL_MS_MAX) as u64
}

pub fn expect_results<T>(results: Option<Vec<T>>, count: usize) -> Result<Vec<T>> {
    let results = results.filter(|results| results.len() == count);
    results.ok_or_else(|| connection_error("a response does not have one result for each node"))
}

/// Returns the available messages, or None if the server refuses.
pub async fn transfer_subscription(channel: &mut OpcUaChannel, id: u32) -> Result<Option<Vec<u32>>> {
    let request = TransferSubscriptionsRequest {
        request_header: channel.create_header(),
        subscription_ids: Some(vec![id]),
        // They would repeat rows.
        send_initial_values: false,
    };
    let response = channel.exchange(request.into()).await?;
    let response = response.decode::<TransferSubscriptionsResponse>("TransferSubscriptions").ok();

    let result = response.and_then(|response| response.results?.pop()).filter(|result| !is_bad(result.status_code));
    Ok(result.map(|result| result.available_sequence_numbers.unwrap_or_default()))
}

pub async fn request_message(channel: &mut OpcUaChannel, subscription_id: u32, acknowledged: Vec<u32>) -> Result<()> {
    let acknowledgements = acknowledged
        .into_iter()
        .map(|sequence_number| SubscriptionAcknowledgement { subscription_id, sequence_number });
    let request = PublishRequest {
        request_header: channel.create_header(),
        subscription_acknowledgements: Some(acknowledgements.collect()),
    };
    channel.send(request.into()).await.map(drop)
}

pub async fn republish_message(
    channel: &mut OpcUaChannel,
    subscription_id: u32,
    sequence: u32,
) -> Result<std::result::Result<ChangeMessage, StatusCode>> {
    let request_header = channel.create_header();
    let request = RepublishRequest { request_header, subscription_id, retransmit_sequence_number: sequence };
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
