//! Reads one stream of all child sites that send it, each as a partition.

use super::links::{LinkElement, Links, find_offline_ms, is_below, wrap_batch};
use ef_proto::connector::BridgeSourceOptions;
use ef_proto::schema::Schema;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{PartitionTimes, PollResult, Source};
use ef_worker::error::{ErrorContext, Result};
use ef_worker::frame::END_OF_TIME;
use std::collections::{BTreeMap, VecDeque};

pub struct LinkSource {
    links: Links,
    site: String,
    options: BridgeSourceOptions,
    schema: Schema,
    senders: Vec<SendingSite>,
    openings: VecDeque<PollResult>,
}

#[derive(Default)]
struct SendingSite {
    name: String,
    offset: usize,
    is_idle: bool,
    /// Whether the site has been offline for `'offline.max-hold'`.
    has_timed_out: bool,
    has_ended: bool,
}

impl LinkSource {
    pub fn open(
        links: &Links,
        site: &str,
        options: &BridgeSourceOptions,
        schema: &Schema,
        positions: &[Vec<u8>],
    ) -> Result<LinkSource> {
        let offsets: BTreeMap<String, usize> = match positions.first() {
            Some(position) => serde_json::from_slice(position).corrupt(|| "the position of a link".into())?,
            None => BTreeMap::new(),
        };

        // As in a bridge, the position includes each sender's event time.
        let mut senders = Vec::new();
        let mut watermarks = Vec::new();
        for (name, link) in lock(links).iter().filter(|(name, _)| is_below(name, site)) {
            let Some(stream) = link.streams.get(&options.stream) else { continue };
            let offset = offsets.get(name).copied().unwrap_or(0);
            let mut read = stream.list_committed().iter().take(offset).rev().peekable();

            let is_idle = matches!(read.peek(), Some(LinkElement::Idle));
            watermarks.extend(read.find_map(|element| match element {
                LinkElement::Watermark(watermark) => Some(PollResult::Watermark(senders.len(), *watermark)),
                _ => None,
            }));
            senders.push(SendingSite { name: name.clone(), offset, is_idle, ..SendingSite::default() });
        }

        let idle = (0..senders.len()).filter(|partition| senders[*partition].is_idle).map(PollResult::Quiet);
        Ok(LinkSource {
            links: links.clone(),
            site: site.into(),
            options: options.clone(),
            schema: schema.clone(),
            openings: (0..senders.len()).map(PollResult::Opened).chain(watermarks).chain(idle).collect(),
            senders,
        })
    }

    fn poll_sender(&mut self, partition: usize) -> Result<Option<PollResult>> {
        let links = lock(&self.links);
        let sender = &mut self.senders[partition];
        if let Some(offline_ms) = find_offline_ms(&links, &sender.name, &self.site) {
            let times_out = !sender.has_timed_out && self.options.max_hold_ms.is_some_and(|ms| offline_ms >= ms);
            sender.has_timed_out |= times_out;
            return Ok(times_out.then_some(PollResult::Quiet(partition)));
        }

        sender.has_timed_out = false;
        let result = match links[&sender.name].streams[&self.options.stream].list_committed().get(sender.offset) {
            None => return Ok(None),
            Some(LinkElement::Watermark(END_OF_TIME)) => {
                sender.has_ended = true;
                return Ok(Some(PollResult::Closed(partition)));
            }
            Some(LinkElement::Watermark(watermark)) => PollResult::Watermark(partition, *watermark),
            Some(LinkElement::Idle) => PollResult::Quiet(partition),
            Some(LinkElement::Rows(rows, _)) => {
                PollResult::Batch(wrap_batch(partition, &self.schema, rows.columns().to_vec(), rows.num_rows())?)
            }
        };

        sender.offset += 1;
        sender.is_idle = matches!(result, PollResult::Quiet(_));
        Ok(Some(result))
    }
}

impl PartitionTimes for LinkSource {
    fn are_senders_idle(&self) -> bool {
        self.senders.iter().all(|sender| sender.is_idle)
    }

    fn save_watermarks(&mut self, _watermarks: &[i64]) {}

    fn restored_watermark(&self, _partition: usize) -> Option<i64> {
        None
    }
}

impl Source for LinkSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }

    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        true
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        if let Some(opening) = self.openings.pop_front() {
            return Ok(opening);
        }

        for partition in 0..self.senders.len() {
            if !self.senders[partition].has_ended
                && let Some(result) = self.poll_sender(partition)?
            {
                return Ok(result);
            }
        }
        Ok(if self.senders.iter().all(|sender| sender.has_ended) { PollResult::End } else { PollResult::Wait(10) })
    }

    fn position(&self) -> Result<Vec<u8>> {
        let offsets: BTreeMap<_, _> = self.senders.iter().map(|sender| (&sender.name, sender.offset)).collect();
        Ok(serde_json::to_vec(&offsets).expect("plain data"))
    }

    fn is_bounded(&self) -> bool {
        false
    }
}
