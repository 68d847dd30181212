//! Which files a worker keeps, and that a restore needs the store only for the others.

use super::*;
use crate::state::{StoreRoot, download, prefetch_missing_files};
use ef_proto::checkpoint::{KeyedStateLayout, SubtaskState};
use object_store::memory::InMemory;

struct Worker {
    disk: tempfile::TempDir,
    copies: JobStateCopies,
    store: StoreRoot,
}

fn file(name: &str) -> StateFile {
    let path = format!("shared/1/0/i1/1-1-{name}");
    StateFile { path, name: name.into(), bytes: name.len() as u64, crc32: crc32fast::hash(name.as_bytes()) }
}

impl Worker {
    fn new() -> Worker {
        let disk = tempfile::tempdir().expect("a directory");
        let copies = LocalStateCopies::open(disk.path().join("copies"), 0).get_or_create_job_copies("j", 0);
        Worker { disk, copies, store: StoreRoot::new(Arc::new(InMemory::new()), Default::default()) }
    }

    fn checkpoint(&self, epoch: u64, names: &[&str]) {
        for name in names {
            let live = self.disk.path().join(name);
            std::fs::write(&live, name).expect("writable");
            self.copies.keep_copy(&live, &file(name), Epoch(epoch));
            std::fs::remove_file(live).expect("a compaction deletes it");
        }
    }

    fn kept(&self) -> Vec<&'static str> {
        ["a.sst", "b.sst", "c.sst", "d.sst"]
            .into_iter()
            .filter(|name| self.copies.path_of_copy(&file(name)).exists())
            .collect()
    }

    async fn restore(&self, names: &[&str]) -> crate::error::Result<Vec<String>> {
        let keyed = names.iter().map(|name| file(name)).collect();
        let state = SubtaskState { keyed, layout: KeyedStateLayout::RocksDb, ..SubtaskState::default() };
        let copies = Some((self.copies.clone(), Epoch(1)));
        let restored = download(&self.store, state, self.disk.path().join("restore"), copies).await?;
        Ok(names
            .iter()
            .map(|name| std::fs::read_to_string(restored.directory.path().join(name)).expect("there"))
            .collect())
    }

    async fn store(&self, name: &'static str) {
        self.store.create(&file(name).path, name.into()).await.expect("created");
    }
}

#[test]
fn files_of_the_last_completed_checkpoint_and_of_the_next_are_kept() {
    let worker = Worker::new();
    worker.checkpoint(1, &["a.sst", "b.sst"]);
    worker.copies.delete_copies_older_than(Epoch(1));
    worker.checkpoint(2, &["a.sst", "c.sst"]);
    assert_eq!(worker.kept(), ["a.sst", "b.sst", "c.sst"]);
    worker.copies.delete_copies_of_aborted_checkpoint(Epoch(2));
    assert_eq!(worker.kept(), ["a.sst", "b.sst"]);
    worker.checkpoint(3, &["a.sst", "d.sst"]);
    worker.copies.delete_copies_older_than(Epoch(3));
    assert_eq!(worker.kept(), ["a.sst", "d.sst"]);
}

#[tokio::test]
async fn restore_downloads_only_what_is_missing_or_damaged() {
    let worker = Worker::new();
    worker.checkpoint(1, &["a.sst", "b.sst"]);
    std::fs::write(worker.copies.path_of_copy(&file("b.sst")), "b.ss?").expect("writable");
    assert_eq!(worker.restore(&["a.sst"]).await.expect("the store is not needed"), ["a.sst"]);
    assert!(worker.restore(&["b.sst"]).await.is_err(), "the copy is damaged, and the store is empty");
    worker.store("b.sst").await;
    worker.store("c.sst").await;
    let all = ["a.sst", "b.sst", "c.sst"];
    assert_eq!(worker.restore(&all).await.expect("restored"), all);
    for name in all {
        worker.store.delete(&file(name).path).await.expect("deleted");
    }
    assert_eq!(worker.restore(&all).await.expect("a second restart downloads nothing"), all);
}

#[tokio::test]
async fn prefetched_files_outlast_checkpoints_and_a_deleted_one_is_skipped() {
    let worker = Worker::new();
    worker.store("a.sst").await;
    worker.store("c.sst").await;
    let files = ["a.sst", "b.sst", "c.sst"].map(file).to_vec();
    prefetch_missing_files(&worker.store, files, worker.disk.path().join("prefetch"), &worker.copies, Epoch(1))
        .await
        .expect("done");
    worker.copies.delete_copies_older_than(Epoch(5));
    assert_eq!(worker.kept(), ["a.sst", "c.sst"]);
    worker.copies.protect_from_deletion(&[]);
    worker.copies.delete_copies_older_than(Epoch(6));
    assert_eq!(worker.kept(), [""; 0]);
}

#[test]
fn copies_survive_a_restart_and_expire_when_unused() {
    let worker = Worker::new();
    worker.checkpoint(1, &["a.sst"]);
    let mut restarted = LocalStateCopies::open(worker.disk.path().join("copies"), 0);
    let deployed = restarted.get_or_create_job_copies("j", 0);
    assert!(restarted.expire_unused_jobs(UNUSED_MS).is_empty(), "the job has tasks here");
    assert_eq!(worker.kept(), ["a.sst"]);
    deployed.delete_copies_older_than(Epoch(2));
    assert_eq!(worker.kept(), [""; 0], "the new process has adopted the file");
    drop(deployed);
    assert!(restarted.expire_unused_jobs(2 * UNUSED_MS - 1).is_empty());
    assert_eq!(restarted.expire_unused_jobs(2 * UNUSED_MS), [worker.disk.path().join("copies/j")]);
}
