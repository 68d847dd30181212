//! Limits the number of concurrent clusters: each has several processes, and all tests of a binary share the machine's cores.

use std::sync::{Condvar, Mutex, PoisonError};

const CLUSTERS_MAX: usize = 2;

static TAKEN: Mutex<usize> = Mutex::new(0);
static FREED: Condvar = Condvar::new();

/// A permit to run one test cluster, which limits how many run concurrently. It is released on drop.
pub struct ClusterPermit(());

impl ClusterPermit {
    /// Blocks until a permit is free.
    pub fn take() -> ClusterPermit {
        // Ignore poisoning: the count stays valid when another test panics.
        let taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        let mut taken = FREED.wait_while(taken, |taken| *taken >= CLUSTERS_MAX).unwrap_or_else(PoisonError::into_inner);
        *taken += 1;
        ClusterPermit(())
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        FREED.notify_one();
    }
}
