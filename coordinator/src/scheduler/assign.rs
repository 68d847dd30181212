//! Assigns slots to workers as a bipartite matching: groups of slots, workers with a capacity, and which group fits
//! which worker. Works on indexes only.
//!
//! Slots that can stay are placed first; the rest go one by one to the worker with the largest free share. A slot that
//! finds no free capacity displaces another that can move elsewhere, along the shortest such chain: an augmenting path.
//! Only new slots are displaced at first; running ones move only if there is no other placement. The slots of a group
//! are interchangeable, so a chain visits each group once, and a failed search proves that no placement exists.

use ef_proto::compact::CompactSort;
use std::collections::{BTreeSet, VecDeque};

/// The bipartite matching that assigns a failover region's task slots to workers.
pub struct SlotMatching {
    groups: Vec<Group>,
    workers: Vec<Worker>,
}

struct Group {
    /// For each worker, whether it satisfies the placement constraint of this group of task slots.
    fits: Vec<bool>,
    /// For each slot, the worker that it is assigned to.
    at: Vec<Option<usize>>,
    kept: Vec<bool>,
}

struct Worker {
    slots: u32,
    /// The number of this worker's task slots that the failover region being placed may use.
    available: u32,
    used: u32,
}

impl Worker {
    fn free(&self) -> u32 {
        self.available - self.used
    }
}

/// Which task slots may be moved to another worker to free capacity for an unassigned one.
#[derive(Clone, Copy, PartialEq)]
enum Movable {
    New,
    All,
}

impl SlotMatching {
    /// Creates the matching. `groups` has, for each slot sharing group, its slot count and which workers may run it.
    /// `workers` has each worker's total and available slots.
    pub fn new(groups: Vec<(u32, Vec<bool>)>, workers: Vec<(u32, u32)>) -> SlotMatching {
        let group = |(slots, fits): (u32, Vec<bool>)| {
            let slots = slots as usize;
            Group { fits, at: vec![None; slots], kept: vec![false; slots] }
        };
        SlotMatching {
            groups: groups.into_iter().map(group).collect(),
            workers: workers.into_iter().map(|(slots, available)| Worker { slots, available, used: 0 }).collect(),
        }
    }

    /// Keeps a slot on its current worker, if that is possible.
    pub fn keep(&mut self, group: usize, slot: u32, worker: usize) {
        if self.groups[group].fits[worker] && self.workers[worker].free() > 0 {
            self.put(group, slot as usize, worker);
            self.groups[group].kept[slot as usize] = true;
        }
    }

    /// Assigns a worker to every task slot that has none. On failure, returns the slot sharing groups that together
    /// need more slots than all their matching workers have.
    pub fn complete(&mut self) -> Result<(), Vec<usize>> {
        let count = |group: &Group| {
            group.fits.iter().zip(&self.workers).filter(|(fits, worker)| **fits && worker.available > 0).count()
        };

        // Place the slot sharing groups with the fewest matching workers first.
        let mut order: Vec<(usize, usize)> = self.groups.iter().map(count).zip(0..).collect();
        order.compact_sort();
        let mut left = Vec::new();

        for (_, group) in order {
            for slot in 0..self.groups[group].at.len() {
                if self.groups[group].at[slot].is_some() {
                    continue;
                }
                match self.least_loaded(group) {
                    Some(worker) => self.put(group, slot, worker),
                    None => left.push((group, slot)),
                }
            }
        }

        for movable in [Movable::New, Movable::All] {
            let mut still = Vec::new();
            for (group, slot) in left {
                match self.free_a_slot(group, movable) {
                    Ok(worker) => self.put(group, slot, worker),
                    Err(short) if movable == Movable::All => return Err(short),
                    Err(_) => still.push((group, slot)),
                }
            }
            left = still;
        }
        Ok(())
    }

    /// Lists each assigned task slot as (slot sharing group, slot index, worker).
    pub fn placed(&self) -> impl Iterator<Item = (usize, u32, usize)> + '_ {
        let slots = |(g, group): (usize, &Group)| {
            let places = group.at.clone().into_iter().zip(0..);
            places.filter_map(move |(at, slot)| Some((g, slot, at?))).collect::<Vec<_>>()
        };
        self.groups.iter().enumerate().flat_map(slots)
    }

    fn put(&mut self, group: usize, slot: usize, worker: usize) {
        let from = self.groups[group].at[slot].replace(worker);
        if let Some(from) = from {
            self.workers[from].used -= 1;
        }
        self.workers[worker].used += 1;
        assert!(
            self.workers[worker].used <= self.workers[worker].available,
            "a slot is only assigned to a worker with free capacity"
        );
    }

    /// Returns the matching worker with the largest share of free task slots. Ties go to the one that runs the fewest
    /// slots of the failover region being placed.
    fn least_loaded(&self, group: usize) -> Option<usize> {
        let open = (0..self.workers.len()).filter(|w| self.groups[group].fits[*w] && self.workers[*w].free() > 0);
        open.reduce(|best, other| {
            let a = &self.workers[best];
            let b = &self.workers[other];
            let share = |worker: &Worker, of: &Worker| u64::from(worker.free()) * u64::from(of.slots);
            let better = (share(b, a), a.used) > (share(a, b), b.used);
            if better { other } else { best }
        })
    }

    /// Frees a task slot on a worker that matches `group`, by the shortest chain of moves of other slots (an augmenting
    /// path). On failure, returns the slot sharing groups that the search reached; they fill all their matching
    /// workers.
    fn free_a_slot(&mut self, group: usize, movable: Movable) -> Result<usize, Vec<usize>> {
        // The search's back pointers: for each slot sharing group reached, the previous group and the worker on which
        // that group needs a slot.
        let mut from: Vec<Option<(usize, usize)>> = vec![None; self.groups.len()];
        let mut seen = BTreeSet::from([group]);
        let mut queue = VecDeque::from([group]);

        while let Some(here) = queue.pop_front() {
            if let Some(free) = self.least_loaded(here) {
                return Ok(self.shift(here, free, &from, movable));
            }
            for worker in (0..self.workers.len()).filter(|w| self.groups[here].fits[*w]) {
                for (other, before) in from.iter_mut().enumerate() {
                    if !seen.contains(&other) && self.movable(other, worker, movable).is_some() {
                        seen.insert(other);
                        *before = Some((here, worker));
                        queue.push_back(other);
                    }
                }
            }
        }
        Err(seen.into_iter().collect())
    }

    /// Walks an augmenting path (a chain of slot moves) back to its start, moving one slot of each group to the worker
    /// that has just been freed. Returns
    /// the worker that is free at the start.
    fn shift(&mut self, end: usize, free: usize, from: &[Option<(usize, usize)>], movable: Movable) -> usize {
        let mut here = end;
        let mut free = free;
        while let Some((before, worker)) = from[here] {
            let slot =
                self.movable(here, worker, movable).expect("the search came by it, and a chain visits a group once");
            self.put(here, slot, free);
            self.groups[here].kept[slot] = false;
            (here, free) = (before, worker);
        }
        free
    }

    /// Picks which of a slot sharing group's slots to move off this worker: the last one, preferring slots that run no tasks yet.
    fn movable(&self, group: usize, worker: usize, movable: Movable) -> Option<usize> {
        let Group { at, kept, .. } = &self.groups[group];
        let mut there = (0..at.len()).rev().filter(|slot| at[*slot] == Some(worker));
        there.clone().find(|slot| !kept[*slot]).or_else(|| there.find(|_| movable == Movable::All))
    }
}
