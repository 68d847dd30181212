//! An item-to-item recommender: how often each item was clicked, and how often two items were clicked by the same customer.
//!
//! A click adds 1 to n(item), and to c(item, j) and c(j, item) for each j of the customer's latest items. The score of an
//! item k is the sum of c(j, k) / √(n(j) n(k)) over these j, where each n counts as at least `CLICKS_FLOOR`. Items are
//! numbered, and a number is reused after its item has been dropped.

use ef_proto::plan::RecommenderSettings;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// A count is dropped when halving takes it below this.
const COUNT_MIN: f32 = 1.0 / 16.0;

/// An item with fewer clicks is scored as if it had this many. Otherwise two items that only one customer has clicked would be a
/// perfect match, and such pairs would fill the proposals of a large catalogue. `benches/recommendations.py` measures the effect.
const CLICKS_FLOOR: f32 = 20.0;

/// The memory of an item besides its key and its neighbours.
const ITEM_BYTES: usize = 200;

/// The scores of all items are scanned if there are at most this many for each neighbour, in blocks of this many.
const DENSE_FACTOR: usize = 8;
const BLOCK: usize = 32;

/// An item in a customer's history: its number, and above it the generation of that number.
pub type ItemHandle = u64;

/// The counts of one item.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct ItemCounts {
    /// The item's value, in an encoding that sorts like it. Empty if the number is free.
    pub key: Arc<[u8]>,
    /// How many items have had this number before.
    pub generation: u32,
    pub clicks: f32,
    /// The number of each neighbour, ascending, and its count with this item.
    pub neighbours: Vec<(u32, f32)>,
    /// Whether the item has changed since it was last stored.
    pub is_dirty: bool,
}

/// All items of a recommender.
pub struct ItemGraph {
    settings: RecommenderSettings,
    pub items: Vec<ItemCounts>,
    /// The clicks that were counted since the last halving.
    pub clicks: u32,
    numbers: HashMap<Arc<[u8]>, u32>,
    free: BTreeSet<u32>,
    /// The items by their clicks, most first, and then by key. The bits of a positive float sort like it.
    popular: BTreeSet<(Reverse<u32>, Arc<[u8]>, u32)>,
    /// The norm of each item. Like `scores`, it is one block longer, so that each item is in a whole block.
    norms: Vec<f32>,
    /// The generation of each number. A copy, so that checking a long history stays in the cache.
    generations: Vec<u32>,
    /// The score of each item during [`ItemGraph::propose_items`], and otherwise 0.
    scores: Vec<f32>,
    bytes: usize,
}

impl ItemGraph {
    pub fn new(settings: RecommenderSettings, items: Vec<ItemCounts>, clicks: u32) -> ItemGraph {
        let live = || (0..).zip(&items).filter(|(_, item)| !item.key.is_empty());
        ItemGraph {
            settings,
            clicks,
            numbers: live().map(|(number, item)| (item.key.clone(), number)).collect(),
            free: (0..).zip(&items).filter(|(_, item)| item.key.is_empty()).map(|(number, _)| number).collect(),
            popular: live().map(|(number, item)| item.rank(number)).collect(),
            norms: items.iter().map(ItemCounts::compute_norm).chain([0.0; BLOCK]).collect(),
            generations: items.iter().map(|item| item.generation).collect(),
            scores: vec![0.0; items.len() + BLOCK],
            bytes: items.iter().map(|item| ITEM_BYTES + item.key.len() + 8 * item.neighbours.capacity()).sum(),
            items,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub fn item_count(&self) -> usize {
        self.numbers.len()
    }

    fn number_of(&self, handle: ItemHandle) -> Option<usize> {
        let number = handle as u32 as usize;
        (self.generations.get(number) == Some(&((handle >> 32) as u32))).then_some(number)
    }

    /// The numbers of a customer's latest items that still exist.
    fn latest(&self, history: &[ItemHandle]) -> Vec<usize> {
        history.iter().rev().take(self.settings.history as usize).filter_map(|handle| self.number_of(*handle)).collect()
    }

    /// The number of the item with this key, which is added if it is new.
    fn find(&mut self, key: &[u8]) -> u32 {
        if let Some(number) = self.numbers.get(key) {
            return *number;
        }

        let most = self.settings.max_items as usize;
        if self.item_count() >= most {
            let rarest: Vec<u32> =
                self.popular.iter().skip(most - most.div_ceil(10)).map(|(.., number)| *number).collect();
            rarest.into_iter().for_each(|number| self.items[number as usize].clicks = 0.0);
            self.fade(1.0);
        }

        let number = self.free.pop_first().unwrap_or_else(|| {
            self.items.push(ItemCounts::default());
            self.norms.push(0.0);
            self.generations.push(0);
            self.scores.push(0.0);
            self.bytes += ITEM_BYTES;
            self.items.len() as u32 - 1
        });

        self.items[number as usize].key = key.into();
        self.numbers.insert(self.items[number as usize].key.clone(), number);
        self.bytes += key.len();
        number
    }

    /// Multiplies all counts by `factor`, and drops those that are then too small.
    fn fade(&mut self, factor: f32) {
        let mut items = std::mem::take(&mut self.items);
        let stays: Vec<bool> = items.iter().map(|item| item.clicks * factor >= COUNT_MIN).collect();
        for (item, is_kept) in items.iter_mut().zip(&stays).filter(|(item, _)| !item.key.is_empty()) {
            if !is_kept {
                *item = ItemCounts { generation: item.generation.wrapping_add(1), ..ItemCounts::default() };
            }
            item.neighbours.iter_mut().for_each(|(_, count)| *count *= factor);
            item.neighbours.retain(|(other, count)| stays[*other as usize] && *count >= COUNT_MIN);
            (item.clicks, item.is_dirty) = (item.clicks * factor, true);
        }
        *self = ItemGraph::new(self.settings, items, self.clicks);
    }

    /// Adds 1 to the count of `other` among the neighbours of `number`. A full list first loses a quarter.
    fn pair(&mut self, number: usize, other: u32) {
        let item = &mut self.items[number];
        let most = self.settings.max_neighbours as usize;
        let neighbours = &mut item.neighbours;
        let find = |all: &[(u32, f32)]| all.binary_search_by_key(&other, |(other, _)| *other);
        item.is_dirty = true;

        let mut at = match find(neighbours) {
            Ok(at) => return neighbours[at].1 += 1.0,
            Err(at) => at,
        };

        if neighbours.len() >= most {
            // The counts with popular items are the most likely to grow again.
            let rank = |(other, count): &(u32, f32)| {
                u64::from((count / self.norms[*other as usize]).to_bits()) << 32 | u64::from(*other)
            };
            let mut ranks: Vec<_> = neighbours.iter().map(rank).collect();
            let (_, last_dropped, _) = ranks.select_nth_unstable(neighbours.len() - most + most.div_ceil(4) - 1);
            neighbours.retain(|neighbour| rank(neighbour) > *last_dropped);
            at = find(neighbours).unwrap_or_else(|at| at);
        }

        if neighbours.len() == neighbours.capacity() {
            let more = neighbours.len().max(4).min(most - neighbours.len());
            neighbours.reserve_exact(more);
            self.bytes += 8 * more;
        }
        neighbours.insert(at, (other, 1.0));
    }

    /// Counts a click of a customer with this history, oldest item first, and adds it there. A repeated click changes nothing.
    pub fn record_click(&mut self, history: &mut Vec<ItemHandle>, key: &[u8]) {
        let number = self.find(key);
        let handle = u64::from(self.generations[number as usize]) << 32 | u64::from(number);
        if history.contains(&handle) {
            return;
        }

        let item = &mut self.items[number as usize];
        self.popular.remove(&item.rank(number));
        (item.clicks, item.is_dirty) = (item.clicks + 1.0, true);
        self.popular.insert(item.rank(number));
        self.norms[number as usize] = item.compute_norm();

        let latest = self.latest(history);
        // Reading the lists in order loads them much faster than the searches in them would.
        let cache_lines = latest.iter().flat_map(|other| self.items[*other].neighbours.iter().step_by(8));
        std::hint::black_box(cache_lines.fold(0, |any, (other, _)| any ^ other));
        for other in latest {
            self.pair(other, number);
            self.pair(number as usize, other as u32);
        }

        history.push(handle);
        history.drain(..history.len().saturating_sub(self.settings.remember as usize));
        self.clicks += 1;
        if self.clicks >= self.settings.half_life {
            self.clicks = 0;
            self.fade(0.5);
        }
    }

    /// Calls `proposed` with the key of each of the best items that are not in the history, the best first. Popular items fill
    /// the list.
    pub fn propose_items(&mut self, history: &[ItemHandle], mut proposed: impl FnMut(&[u8])) {
        self.set_scores(history, f32::NEG_INFINITY);
        let latest = self.latest(history);
        let items = &self.items;
        let scores = &mut self.scores[..];
        let norms = &self.norms[..];
        latest.iter().for_each(|number| add_scores(scores, &items[*number].neighbours, norms[*number]));
        let count = self.settings.count as usize;
        let key = |number: usize| &*items[number].key;
        let mut best = Vec::<(u64, usize)>::with_capacity(count + 1);
        let mut least = f32::MIN_POSITIVE;
        let mut offer = |score: f32, number: usize| {
            // Rare items often have equal scores. Their clicks then decide, and last their keys.
            let rank = u64::from(score.to_bits()) << 32 | u64::from(items[number].clicks.to_bits());
            let is_ahead = |(other, by): &&(u64, usize)| *other < rank || *other == rank && key(*by) > key(number);
            let position = best.len() - best.iter().rev().take_while(is_ahead).count();
            if position < count {
                best.insert(position, (rank, number));
                best.truncate(count);
            }
            best.get(count - 1).map_or(f32::MIN_POSITIVE, |(rank, _)| f32::from_bits((rank >> 32) as u32))
        };

        // The scores are read and cleared in one pass: over all items if they are few, which vectorizes, or else over the
        // neighbours.
        if scores.len() < DENSE_FACTOR * latest.iter().map(|number| items[*number].neighbours.len()).sum::<usize>() {
            for (block, (scores, norms)) in
                scores.as_chunks::<BLOCK>().0.iter().zip(norms.as_chunks::<BLOCK>().0).enumerate()
            {
                let block_scores = || scores.iter().zip(norms).map(|(score, norm)| score * norm);
                if block_scores().fold(false, |is_any, score| is_any | (score >= least)) {
                    for (at, score) in block_scores().enumerate() {
                        least = if score >= least { offer(score, block * BLOCK + at) } else { least };
                    }
                }
            }
            scores.fill(0.0);
        } else {
            for number in &latest {
                for other in items[*number].neighbours.iter().map(|(other, _)| *other as usize) {
                    let score = std::mem::take(&mut scores[other]) * norms[other];
                    least = if score >= least { offer(score, other) } else { least };
                }
            }
        }
        best.iter().for_each(|(_, number)| proposed(key(*number)));
        if best.len() < count {
            self.set_scores(history, 1.0);
            let is_new =
                |number: u32| self.scores[number as usize] == 0.0 && best.iter().all(|(_, it)| *it != number as usize);
            let popular = self.popular.iter().filter(|(.., number)| is_new(*number));
            popular.take(count - best.len()).for_each(|(_, key, _)| proposed(key));
        }
        self.set_scores(history, 0.0);
    }

    fn set_scores(&mut self, history: &[ItemHandle], score: f32) {
        for handle in history {
            if let Some(number) = self.number_of(*handle) {
                self.scores[number] = score;
            }
        }
    }
}

/// Adds the counts of an item's neighbours to their scores. They are distinct, so eight scores can be read before any is written,
/// which is faster.
#[inline(never)]
fn add_scores(scores: &mut [f32], neighbours: &[(u32, f32)], norm: f32) {
    let (groups, rest) = neighbours.as_chunks::<8>();
    for group in groups {
        let mut sums = [0.0; 8];
        sums.iter_mut().zip(group).for_each(|(sum, (other, count))| *sum = scores[*other as usize] + count * norm);
        group.iter().zip(sums).for_each(|((other, _), sum)| scores[*other as usize] = sum);
    }
    rest.iter().for_each(|(other, count)| scores[*other as usize] += count * norm);
}

impl ItemCounts {
    /// The item's factor `1 / √n` in a score.
    fn compute_norm(&self) -> f32 {
        self.clicks.max(CLICKS_FLOOR).sqrt().recip()
    }

    fn rank(&self, number: u32) -> (Reverse<u32>, Arc<[u8]>, u32) {
        (Reverse(self.clicks.to_bits()), self.key.clone(), number)
    }
}
