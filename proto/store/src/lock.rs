//! A directory is used by one process at a time.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

/// A starting process tries for its lock so many times, with this pause between.
const TRIES: u32 = 100;
const PAUSE: Duration = Duration::from_millis(20);

/// Held until it is dropped, or the process is gone.
#[derive(Debug)]
pub struct Lock(File);

impl Lock {
    /// By a file that is made if need be, and stays. None: somebody holds it.
    pub fn take(path: &Path) -> io::Result<Option<Lock>> {
        let file = File::options().create(true).truncate(false).write(true).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Lock(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(e)) => Err(e),
        }
    }

    /// As [`Lock::take`], for a process that starts, and waits up to two seconds. Its killed predecessor may have left a child
    /// between fork and exec, which holds the lock until then.
    pub fn take_at_start(path: &Path) -> io::Result<Option<Lock>> {
        for _ in 1..TRIES {
            if let Some(lock) = Lock::take(path)? {
                return Ok(Some(lock));
            }
            std::thread::sleep(PAUSE);
        }
        Lock::take(path)
    }
}

impl Drop for Lock {
    /// Closing the file is not enough: a process that is being started has a copy of it until its program begins.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_holds_it_and_a_copy_of_the_file_does_not_keep_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("lock");
        let first = Lock::take(&path).expect("it may be written").expect("nobody holds it");
        assert!(Lock::take(&path).expect("it may be written").is_none());
        let copy = first.0.try_clone().expect("a handle");
        drop(first);
        Lock::take(&path).expect("it may be written").expect("it was let go");
        drop(copy);
    }

    #[test]
    fn starting_process_gets_a_lock_that_is_let_go_meanwhile() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("lock");
        let first = Lock::take(&path).expect("it may be written").expect("nobody holds it");
        std::thread::scope(|scope| {
            let starting = scope.spawn(|| Lock::take_at_start(&path));
            std::thread::sleep(PAUSE);
            drop(first);
            assert!(starting.join().expect("it ends").expect("it may be written").is_some());
        });
    }
}
