//! Creates the monitored items of a table within the limits of its server.
//!
//! Few servers publish their limits, so these are found by their refusals. A request that is too large is halved. When
//! a part of the subscription is full, another is created. When that takes no item either, the whole server is full.

use super::binary::is_bad;
use super::channel::OpcUaChannel;
use super::identity::generate_random_number;
use super::response::{is_too_large, report_refusal};
use super::services::{ServerFacts, delete_subscription, expect_results, parse_address};
use super::stored::StoredSubscription;
use crate::error::Result;
use crate::opcua::options::SubscriptionOptions;
use opcua_types::{
    AttributeId, CreateMonitoredItemsRequest, CreateMonitoredItemsResponse, CreateSubscriptionRequest,
    CreateSubscriptionResponse, DataChangeFilter, DataChangeTrigger, DeadbandType, ExtensionObject,
    MonitoredItemCreateRequest, MonitoringMode, MonitoringParameters, ReadValueId, StatusCode, TimestampsToReturn,
};
use std::collections::VecDeque;

const CHANGES_PER_MESSAGE: u32 = 2_000;
const KEEP_ALIVE_MS: u64 = 2_000;
/// Each message costs one sync of the log, and the interval adds to the delay of an alarm.
const PUBLISHING_MS_MIN: u64 = 100;
const PUBLISHING_MS_MAX: u64 = 1_000;
/// Longer intervals in a response are not believed.
const INTERVAL_MS_MAX: f64 = 3_600_000.0;
/// Every record of the log has a sequence number for each part.
const PARTS_MAX: usize = 256;

/// Whether a node was refused for lack of capacity, and not because of what it is.
pub fn is_lack_of_capacity(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BadTooManyMonitoredItems
            | StatusCode::BadTooManySubscriptions
            | StatusCode::BadOutOfMemory
            | StatusCode::BadResourceUnavailable
    )
}

/// Adds parts and items to a subscription, and fills in what the server has granted.
pub struct ItemCreator<'a> {
    channel: &'a mut OpcUaChannel,
    options: &'a SubscriptionOptions,
    subscription: &'a mut StoredSubscription,
    batch_size: usize,
    /// The publishing interval that the server has granted.
    publishing_ms: u64,
}

impl<'a> ItemCreator<'a> {
    pub fn new(
        channel: &'a mut OpcUaChannel,
        facts: &ServerFacts,
        options: &'a SubscriptionOptions,
        subscription: &'a mut StoredSubscription,
    ) -> Self {
        let publishing_ms = options.sampling_ms.clamp(PUBLISHING_MS_MIN, PUBLISHING_MS_MAX);
        ItemCreator { channel, options, subscription, batch_size: facts.nodes_per_request, publishing_ms }
    }

    /// Subscribes to all nodes that are not marked as refused. Returns the server's time.
    pub async fn create_subscription(mut self) -> Result<i64> {
        self.subscription.key = generate_random_number() / 4 + 1;
        self.subscription.queue_size = self.options.queue_size;
        let (id, server_ms) =
            self.create_part().await?.map_err(|status| report_refusal("CreateSubscription", status))?;
        self.subscription.id = id;

        let nodes = &self.subscription.nodes;
        let positions = (0..nodes.len()).filter(|position| nodes[*position].refusal.is_none()).collect();
        self.add_nodes(positions).await?;
        Ok(server_ms)
    }

    /// Monitors the nodes at `positions`, and notes for each whether the server has refused it.
    pub async fn add_nodes(mut self, positions: Vec<usize>) -> Result<()> {
        let mut waiting = VecDeque::from(positions);
        let last_id = self.subscription.other_ids.last().copied().unwrap_or(self.subscription.id);
        self.fill_part(last_id, &mut waiting).await?;

        while !waiting.is_empty() && self.subscription.count_parts() < PARTS_MAX {
            let id = match self.create_part().await? {
                Ok((id, _)) => id,
                Err(status) if is_lack_of_capacity(status) => break,
                Err(status) => return Err(report_refusal("CreateSubscription", status)),
            };
            if self.fill_part(id, &mut waiting).await? == 0 {
                return delete_subscription(self.channel, id).await;
            }
            self.subscription.other_ids.push(id);
        }
        Ok(())
    }

    /// Returns the new part's id and the server's time, or the refusal.
    async fn create_part(&mut self) -> Result<std::result::Result<(u32, i64), StatusCode>> {
        let publishing_ms = self.options.sampling_ms.clamp(PUBLISHING_MS_MIN, PUBLISHING_MS_MAX);
        let request = CreateSubscriptionRequest {
            request_header: self.channel.create_header(),
            requested_publishing_interval: publishing_ms as f64,
            requested_lifetime_count: (self.options.lifetime_ms / publishing_ms) as u32,
            requested_max_keep_alive_count: (KEEP_ALIVE_MS / publishing_ms) as u32,
            max_notifications_per_publish: CHANGES_PER_MESSAGE,
            publishing_enabled: true,
            priority: 0,
        };
        let response = self.channel.exchange(request.into()).await?;
        if is_bad(response.status) {
            return Ok(Err(response.status));
        }
        let granted: CreateSubscriptionResponse = response.decode("CreateSubscription")?;

        let interval_ms = granted.revised_publishing_interval;
        let keep_alive_ms = limit_interval(interval_ms * f64::from(granted.revised_max_keep_alive_count));
        let lifetime_ms = (interval_ms * f64::from(granted.revised_lifetime_count)) as u64;
        let subscription = &mut *self.subscription;
        subscription.keep_alive_ms = subscription.keep_alive_ms.max(keep_alive_ms).max(KEEP_ALIVE_MS);
        subscription.lifetime_ms = Some(subscription.lifetime_ms.map_or(lifetime_ms, |known| known.min(lifetime_ms)));
        self.publishing_ms = limit_interval(interval_ms);
        Ok(Ok((granted.subscription_id, response.server_ms)))
    }

    /// Takes nodes from `waiting` until the part is full. Those that still wait get its refusal. Returns the number
    /// of new items.
    async fn fill_part(&mut self, id: u32, waiting: &mut VecDeque<usize>) -> Result<usize> {
        let mut created = 0;
        while !waiting.is_empty() {
            let batch: Vec<usize> = waiting.drain(..self.batch_size.min(waiting.len())).collect();
            self.create_items(id, &batch, self.options.deadband).await?;

            // Only numbers can have a deadband.
            if self.options.deadband > 0.0 {
                let refused = self.select_refused(&batch, |status| !is_lack_of_capacity(status));
                self.create_items(id, &refused, 0.0).await?;
            }

            created += batch.len() - self.select_refused(&batch, |_| true).len();
            let without_capacity = self.select_refused(&batch, is_lack_of_capacity);
            if let Some(first) = without_capacity.first() {
                let refusal = self.subscription.nodes[*first].refusal;
                without_capacity.into_iter().rev().for_each(|position| waiting.push_front(position));
                waiting.iter().for_each(|position| self.subscription.nodes[*position].refusal = refusal);
                break;
            }
        }
        Ok(created)
    }

    fn select_refused(&self, positions: &[usize], is_selected: fn(StatusCode) -> bool) -> Vec<usize> {
        let refusal = |position: &usize| self.subscription.nodes[*position].refusal.map(StatusCode::from);
        positions.iter().copied().filter(|position| refusal(position).is_some_and(is_selected)).collect()
    }

    async fn create_items(&mut self, id: u32, mut positions: &[usize], deadband: f64) -> Result<()> {
        let mut batch_size = self.batch_size;
        while !positions.is_empty() {
            let (batch, rest) = positions.split_at(batch_size.min(positions.len()));
            match self.request_items(id, batch, deadband).await? {
                None => positions = rest,
                Some(status) if batch.len() > 1 => {
                    batch_size = batch.len() / 2;
                    if !is_lack_of_capacity(status) {
                        self.batch_size = batch_size;
                    }
                }
                Some(status) => {
                    let refused = if is_lack_of_capacity(status) { positions } else { batch };
                    refused
                        .iter()
                        .for_each(|position| self.subscription.nodes[*position].refusal = Some(status.bits()));
                    positions = &positions[refused.len()..];
                }
            }
        }
        Ok(())
    }

    /// Returns the status if the server has refused the whole request for its size, and has created nothing.
    async fn request_items(&mut self, id: u32, positions: &[usize], deadband: f64) -> Result<Option<StatusCode>> {
        let subscription = &mut *self.subscription;
        let items = positions.iter().map(|position| MonitoredItemCreateRequest {
            item_to_monitor: ReadValueId::new(parse_address(&subscription.nodes[*position]), AttributeId::Value),
            monitoring_mode: MonitoringMode::Reporting,
            requested_parameters: MonitoringParameters {
                client_handle: subscription.key + *position as u32,
                sampling_interval: self.options.sampling_ms as f64,
                filter: create_filter(deadband),
                queue_size: self.options.queue_size,
                discard_oldest: true,
            },
        });
        let request = CreateMonitoredItemsRequest {
            request_header: self.channel.create_header(),
            subscription_id: id,
            timestamps_to_return: TimestampsToReturn::Both,
            items_to_create: Some(items.collect()),
        };

        let response = self.channel.exchange(request.into()).await?;
        let may_have_created_items = response.status == StatusCode::BadResponseTooLarge;
        if (is_too_large(response.status) || is_lack_of_capacity(response.status)) && !may_have_created_items {
            return Ok(Some(response.status));
        }
        // The next session begins with smaller requests.
        self.channel.has_exceeded_limit |= may_have_created_items;
        let response: CreateMonitoredItemsResponse = response.decode("CreateMonitoredItems")?;

        for (position, result) in positions.iter().zip(expect_results(response.results, positions.len())?) {
            subscription.nodes[*position].refusal = is_bad(result.status_code).then_some(result.status_code.bits());
            if !is_bad(result.status_code) {
                let latency_ms = limit_interval(result.revised_sampling_interval) + 2 * self.publishing_ms;
                subscription.queue_size = subscription.queue_size.min(result.revised_queue_size);
                subscription.latency_ms = subscription.latency_ms.max(latency_ms);
            }
        }
        Ok(None)
    }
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
