//! The worker's memory pool: divides `worker.memory` among the state of all jobs, RocksDB's cache and the channels.
//!
//! Each user has an account with a guaranteed share, and may borrow whatever the others do not use. When the pool is
//! overdrawn, the largest borrowers must give memory back: first those that can spill to disk, then the others, which
//! can only fail. An account within its share is never asked, so a job cannot fail because of another.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What the user of an account does when it must give memory back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaim {
    Spill,
    Fail,
    /// It is never asked: a cache or a buffer that limits itself.
    Never,
}

/// The pool's answer to a report of used memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryGrant {
    /// The size that the user can expect to reach.
    pub limit_bytes: usize,
    /// Whether the user must spill or fail now.
    pub is_exceeded: bool,
}

/// A handle to a worker's memory pool.
#[derive(Clone)]
pub struct MemoryPool {
    ledger: Arc<Mutex<Ledger>>,
}

impl MemoryPool {
    pub fn new(capacity_bytes: usize) -> MemoryPool {
        MemoryPool { ledger: Arc::new(Mutex::new(Ledger { capacity_bytes, ..Ledger::default() })) }
    }

    pub fn open_account(&self, share_bytes: usize, reclaim: Reclaim) -> MemoryAccount {
        let is_asked = Arc::new(AtomicBool::new(false));
        let index = self.lock().open(Balance { share_bytes, used_bytes: 0, reclaim, is_asked: is_asked.clone() });
        MemoryAccount { pool: self.clone(), index, share_bytes, is_asked }
    }

    pub fn capacity_bytes(&self) -> usize {
        self.lock().capacity_bytes
    }

    /// The capacity without the state that cannot spill.
    pub fn spillable_capacity_bytes(&self) -> usize {
        let ledger = self.lock();
        let unspillable = ledger.balances.iter().flatten().filter(|balance| balance.reclaim == Reclaim::Fail);
        ledger.capacity_bytes.saturating_sub(unspillable.map(|balance| balance.used_bytes).sum())
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One user's part of the pool. Dropping it returns the memory.
pub struct MemoryAccount {
    pool: MemoryPool,
    index: usize,
    share_bytes: usize,
    is_asked: Arc<AtomicBool>,
}

impl MemoryAccount {
    pub fn share_bytes(&self) -> usize {
        self.share_bytes
    }

    pub fn report_usage(&self, used_bytes: usize) -> MemoryGrant {
        self.pool.lock().record_usage(self.index, used_bytes)
    }

    /// Whether another user needs memory that this one has borrowed. It should then report its usage, even without
    /// input.
    pub fn is_asked_to_release(&self) -> bool {
        self.is_asked.load(Ordering::Relaxed)
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.pool.lock().close(self.index);
    }
}

struct Balance {
    share_bytes: usize,
    used_bytes: usize,
    reclaim: Reclaim,
    is_asked: Arc<AtomicBool>,
}

impl Balance {
    fn borrowed_bytes(&self) -> usize {
        self.used_bytes.saturating_sub(self.share_bytes)
    }
}

/// The balances of all accounts. No clock and no I/O.
#[derive(Default)]
struct Ledger {
    capacity_bytes: usize,
    /// None where an account was closed.
    balances: Vec<Option<Balance>>,
    /// The sums over all accounts.
    used_bytes: usize,
    share_bytes: u64,
}

impl Ledger {
    fn open(&mut self, balance: Balance) -> usize {
        let index = self.balances.iter().position(Option::is_none).unwrap_or(self.balances.len());
        if index == self.balances.len() {
            self.balances.push(None);
        }

        self.share_bytes += balance.share_bytes as u64;
        self.balances[index] = Some(balance);
        index
    }

    fn close(&mut self, index: usize) {
        if let Some(balance) = self.balances[index].take() {
            self.used_bytes -= balance.used_bytes;
            self.share_bytes -= balance.share_bytes as u64;
        }
    }

    fn record_usage(&mut self, index: usize, used_bytes: usize) -> MemoryGrant {
        let balance = self.balances[index].as_mut().expect("an open account");
        let others_bytes = self.used_bytes - balance.used_bytes;
        self.used_bytes = others_bytes + used_bytes;
        balance.used_bytes = used_bytes;
        balance.is_asked.store(false, Ordering::Relaxed);

        // An operator that keeps to its limit would never get memory back from a borrower. So the limit includes a
        // part of the shares of empty slots, without the memory that caches and buffers may take.
        let weight = balance.share_bytes as f64 / self.share_bytes.max(1) as f64;
        let fair_bytes = (weight * (self.capacity_bytes / 3) as f64) as usize;
        let limit_bytes = self.capacity_bytes.saturating_sub(others_bytes).max(fair_bytes).max(balance.share_bytes);

        // A borrower that was asked may be blocked, for example by its sink. The others cannot wait for it forever.

        let tolerated_bytes = self.capacity_bytes / if balance.reclaim == Reclaim::Spill { 4 } else { 2 };
        let is_far_overdrawn = self.used_bytes.saturating_sub(self.capacity_bytes) > tolerated_bytes;
        let cannot_wait = is_far_overdrawn && used_bytes > limit_bytes;

        let is_chosen = self.used_bytes > self.capacity_bytes && self.ask_borrowers(index);
        MemoryGrant { limit_bytes, is_exceeded: is_chosen || cannot_wait }
    }

    /// Asks as many borrowers as cover the overdraft. Returns whether the account `reporter` is among them.
    fn ask_borrowers(&self, reporter: usize) -> bool {
        let mut overdraft_bytes = self.used_bytes - self.capacity_bytes;
        let mut chosen = vec![false; self.balances.len()];
        for reclaim in [Reclaim::Spill, Reclaim::Fail] {
            while overdraft_bytes > 0
                && let Some((index, balance)) = self.find_largest_borrower(reclaim, &chosen)
            {
                chosen[index] = true;
                balance.is_asked.store(index != reporter, Ordering::Relaxed);
                overdraft_bytes = overdraft_bytes.saturating_sub(balance.borrowed_bytes());
            }
        }
        chosen[reporter]
    }

    fn find_largest_borrower(&self, reclaim: Reclaim, chosen: &[bool]) -> Option<(usize, &Balance)> {
        self.balances
            .iter()
            .enumerate()
            .filter_map(|(index, balance)| Some((index, balance.as_ref()?)))
            .filter(|(index, balance)| !chosen[*index] && balance.reclaim == reclaim && balance.borrowed_bytes() > 0)
            .max_by_key(|(_, balance)| balance.borrowed_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn lone_account_borrows_the_whole_pool_and_returns_it() {
        let pool = MemoryPool::new(1_000);
        for _ in 0..2 {
            let account = pool.open_account(2, Reclaim::Fail);
            assert_eq!(account.report_usage(1_000), MemoryGrant { limit_bytes: 1_000, is_exceeded: false });
            assert!(account.report_usage(1_001).is_exceeded);
        }
    }

    #[test]
    fn idle_borrower_spills_before_a_larger_one_fails() {
        let pool = MemoryPool::new(1_000);
        let on_disk = pool.open_account(100, Reclaim::Spill);
        let in_memory = pool.open_account(100, Reclaim::Fail);
        on_disk.report_usage(400);

        assert!(!in_memory.report_usage(900).is_exceeded);
        assert!(on_disk.is_asked_to_release() && on_disk.report_usage(400).is_exceeded);
        assert!(!on_disk.report_usage(100).is_exceeded && !on_disk.is_asked_to_release());
        assert!(in_memory.report_usage(901).is_exceeded);
    }

    #[test]
    fn blocked_borrower_does_not_let_others_grow_without_bound() {
        for (reclaim, most_bytes) in [(Reclaim::Spill, 250), (Reclaim::Fail, 500)] {
            let pool = MemoryPool::new(1_000);
            let blocked = pool.open_account(10, Reclaim::Spill);
            let growing = pool.open_account(10, reclaim);
            blocked.report_usage(1_000);

            assert!(!growing.report_usage(most_bytes).is_exceeded);
            assert!(growing.report_usage(most_bytes + 1).is_exceeded);
        }
    }

    #[test]
    fn shares_are_guaranteed_and_the_capacity_holds() {
        let mut random = SmallRng::seed_from_u64(1);
        let pool = MemoryPool::new(1_000);
        let accounts = [(50, Reclaim::Spill), (300, Reclaim::Spill), (150, Reclaim::Fail), (500, Reclaim::Fail)]
            .map(|(share, reclaim)| pool.open_account(share, reclaim));
        let mut used = [0; 4];
        for _ in 0..5_000 {
            let growing = random.random_range(0..4);
            used[growing] += random.random_range(0..200);

            let mut reporter = Some(growing);
            while let Some(index) = reporter {
                if accounts[index].report_usage(used[index]).is_exceeded {
                    assert!(used[index] > accounts[index].share_bytes() && used.iter().sum::<usize>() > 1_000);
                    used[index] = 0;
                    accounts[index].report_usage(0);
                }
                reporter = accounts.iter().position(MemoryAccount::is_asked_to_release);
            }
            assert!(used.iter().sum::<usize>() <= 1_000, "{used:?}");
        }
    }
}
