//! Tests of failing puts, unreliable stores, large objects, and listings in every kind of store.

use super::*;
use async_trait::async_trait;
use futures::StreamExt;
use futures::future::ready;
use futures::stream::BoxStream;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, PutMultipartOptions, PutResult,
};
use std::collections::BTreeSet;
use std::sync::Mutex;

/// A fault that the test store injects into its next write.
#[derive(Clone, Copy, Debug)]
enum Fault {
    LoseRequest,
    LoseAnswer,
    /// Another put of the object is in progress: S3 answers 409, which the client reports as an existing object.
    Conflict,
}

/// An in-memory store with injected put failures.
#[derive(Debug, Default)]
struct Faulty {
    inner: InMemory,
    faults: Mutex<Vec<Fault>>,
    /// The number of reads whose response is still to be cut off.
    cut_reads: Mutex<usize>,
    /// Ignores conditional puts, like some S3-compatible stores.
    ignores_conditions: bool,
    /// Answers 403 for missing objects, as for an access key without list permission.
    missing_is_forbidden: bool,
    /// Has directories, like Azure with a hierarchical namespace: empty objects that listings do not show as objects.
    keeps_directories: bool,
}

impl fmt::Display for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Faulty")
    }
}

fn lost() -> object_store::Error {
    object_store::Error::Generic { store: "Faulty", source: "no answer".into() }
}

#[async_trait]
impl ObjectStore for Faulty {
    async fn put_opts(
        &self,
        location: &ObjectPath,
        payload: PutPayload,
        mut options: PutOptions,
    ) -> object_store::Result<PutResult> {
        let fault = self.faults.lock().expect("no panics").pop();
        if let Some(Fault::LoseRequest) = fault {
            return Err(lost());
        }
        if let Some(Fault::Conflict) = fault {
            let source = "409 Conflict: ConditionalRequestConflict".into();
            return Err(object_store::Error::AlreadyExists { path: location.to_string(), source });
        }
        if self.ignores_conditions {
            options.mode = PutMode::Overwrite;
        }
        let mut above: Vec<_> = if self.keeps_directories { location.parts().collect() } else { Vec::new() };
        while above.pop().is_some() && !above.is_empty() {
            self.inner.put(&above.iter().cloned().collect(), PutPayload::new()).await?;
        }
        let result = self.inner.put_opts(location, payload, options).await;
        if fault.is_some() { Err(lost()) } else { result }
    }

    async fn put_multipart_opts(
        &self,
        location: &ObjectPath,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        let upload = self.inner.put_multipart_opts(location, options).await?;
        let fault = self.faults.lock().expect("no panics").pop();
        Ok(if fault.is_some() { Box::new(Forgotten(upload, fault)) } else { upload })
    }

    async fn get_opts(&self, location: &ObjectPath, options: GetOptions) -> object_store::Result<GetResult> {
        if let cuts @ 1.. = &mut *self.cut_reads.lock().expect("no panics") {
            *cuts -= 1;
            return Err(lost());
        }
        match self.inner.get_opts(location, options).await {
            Err(object_store::Error::NotFound { path, source }) if self.missing_is_forbidden => {
                Err(object_store::Error::PermissionDenied { path, source })
            }
            result => result,
        }
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, object_store::Result<ObjectPath>>,
    ) -> BoxStream<'static, object_store::Result<ObjectPath>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&ObjectPath>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        let keeps_directories = self.keeps_directories;
        self.inner.list(prefix).try_filter(move |found| ready(found.size > 0 || !keeps_directories)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&ObjectPath>) -> object_store::Result<ListResult> {
        let mut listed = self.inner.list_with_delimiter(prefix).await?;
        if self.keeps_directories {
            let directories = listed.objects.extract_if(.., |found| found.size == 0).map(|found| found.location);
            let directories: BTreeSet<ObjectPath> = directories.chain(listed.common_prefixes).collect();
            listed.common_prefixes = directories.into_iter().collect();
        }
        Ok(listed)
    }

    async fn copy_opts(&self, from: &ObjectPath, to: &ObjectPath, options: CopyOptions) -> object_store::Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

/// A mock multipart upload whose completion fails as a retried one does: S3 returns `NoSuchUpload` for an upload that
/// it has already completed.
#[derive(Debug)]
struct Forgotten(Box<dyn MultipartUpload>, Option<Fault>);

#[async_trait]
impl MultipartUpload for Forgotten {
    fn put_part(&mut self, data: PutPayload) -> object_store::UploadPart {
        self.0.put_part(data)
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        if let Some(Fault::LoseAnswer) = self.1 {
            self.0.complete().await?;
        }
        Err(object_store::Error::NotFound { path: "upload".into(), source: "NoSuchUpload".into() })
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        Err(object_store::Error::NotFound { path: "upload".into(), source: "NoSuchUpload".into() })
    }
}

fn faulty(faults: &[Fault], ignores_conditions: bool) -> StoreRoot {
    let faults = Mutex::new(faults.iter().rev().copied().collect());
    let store = Arc::new(Faulty { faults, ignores_conditions, ..Faulty::default() });
    StoreRoot { retry_timeout: RETRY_TIMEOUT, ..StoreRoot::new(store, "prefix".into()) }
}

const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// A store whose fault lasts longer than its retries.
fn broken(fault: Fault) -> StoreRoot {
    StoreRoot { retry_timeout: Duration::from_millis(100), ..faulty(&[fault; 100], false) }
}

#[tokio::test]
async fn passing_faults_are_retried_however_many_they_are() {
    for content in [Bytes::from("small"), Bytes::from(vec![7; 2 * PART_BYTES + 1])] {
        for (fault, writes, reads) in
            [(Fault::LoseRequest, 4, 0), (Fault::LoseAnswer, 1, 3), (Fault::LoseRequest, 2, 2)]
        {
            let store =
                Arc::new(Faulty { faults: vec![fault; writes].into(), cut_reads: reads.into(), ..Faulty::default() });
            let root = StoreRoot { retry_timeout: RETRY_TIMEOUT, ..StoreRoot::new(store.clone(), "prefix".into()) };
            assert_eq!(root.create("a", content.clone()).await, Ok(CreateOutcome::Ours), "{fault:?} {writes} {reads}");

            *store.cut_reads.lock().expect("no panics") = 2;
            assert!(root.read("a").await.expect("the third response is whole") == content);
        }
    }
}

#[tokio::test]
async fn put_whose_answer_or_request_was_lost_is_settled_by_what_is_there() {
    for faults in [&[Fault::LoseAnswer][..], &[Fault::LoseRequest], &[Fault::LoseRequest, Fault::LoseAnswer]] {
        let root = faulty(faults, false);
        assert_eq!(root.create("a", "mine".into()).await, Ok(CreateOutcome::Ours), "{faults:?}");
        assert_eq!(root.read("a").await, Ok("mine".into()));
        assert_eq!(root.create("a", "yours".into()).await, Ok(CreateOutcome::Theirs));
        assert_eq!(root.read("a").await, Ok("mine".into()));
    }
    let root = broken(Fault::LoseRequest);
    let error = root.create("a", "mine".into()).await.expect_err("never arrives");
    assert!(error.code == ErrorCode::Unavailable && error.message.contains("no answer"), "{error}");
}

#[tokio::test]
async fn put_waits_for_another_one_of_the_same_object() {
    let root = faulty(&[Fault::Conflict; 3], false);
    assert_eq!(root.create("a", "mine".into()).await, Ok(CreateOutcome::Ours));
    let root = broken(Fault::Conflict);
    let error = root.create("a", "mine".into()).await.expect_err("its time is up");
    assert!(error.code == ErrorCode::Unavailable && error.message.contains("409"), "{error}");
}

#[tokio::test]
async fn store_that_ignores_the_condition_is_refused() {
    let error = faulty(&[], true).probe(7).await.expect_err("the store overwrites");
    assert!(error.code == ErrorCode::Invalid && error.message.contains("If-None-Match"), "{error}");
    let good = faulty(&[Fault::LoseAnswer], false);
    assert_eq!(good.probe(7).await, Ok(()));
    assert_eq!(good.names("").await, Ok(vec![]), "the probe leaves nothing");
}

#[tokio::test]
async fn large_object_goes_up_in_parts_and_is_not_overwritten() {
    let root = faulty(&[], false);
    let large = |byte: u8| Bytes::from(vec![byte; 2 * PART_BYTES + 1]);
    assert_eq!(root.create("a", large(1)).await, Ok(CreateOutcome::Ours));
    assert_eq!(root.create("a", large(1)).await, Ok(CreateOutcome::Ours), "the same again");
    assert_eq!(root.create("a", large(2)).await, Ok(CreateOutcome::Theirs));
    assert!(root.read("a").await.expect("it is there") == large(1));
}

#[tokio::test]
async fn upload_that_was_completed_counts_though_its_answer_was_lost() {
    let large = Bytes::from(vec![7; 2 * PART_BYTES + 1]);
    for faults in [&[Fault::LoseAnswer][..], &[Fault::LoseRequest, Fault::LoseRequest]] {
        let root = faulty(faults, false);
        assert_eq!(root.create("a", large.clone()).await, Ok(CreateOutcome::Ours), "{faults:?}");
        assert!(root.read("a").await.expect("it is there") == large);
    }
    let root = broken(Fault::LoseRequest);
    let error = root.create("a", large).await.expect_err("never completed");
    assert!(error.code == ErrorCode::Unavailable && error.message.contains("NoSuchUpload"), "{error}");
}

#[tokio::test]
async fn directories_that_stay_behind_are_found_where_there_are_any() {
    let store = Arc::new(Faulty { keeps_directories: true, ..Faulty::default() });
    let root = StoreRoot { keeps_directories: true, ..StoreRoot::new(store, "prefix".into()) };
    for epoch in ["1", "2", "3"] {
        root.create(&format!("chk/{epoch}/manifest"), "x".into()).await.expect("creates");
    }
    assert_eq!(root.empty_directories("chk").await, Ok(vec![]));
    for epoch in ["1", "3"] {
        root.delete(&format!("chk/{epoch}/manifest")).await.expect("deletes");
    }
    assert_eq!(root.empty_directories("chk").await, Ok(vec!["1".into(), "3".into()]));
    root.delete("chk/1").await.expect("deletes");
    assert_eq!(root.empty_directories("chk").await, Ok(vec!["3".into()]));
    assert_eq!(root.names("").await, Ok(vec!["chk/2/manifest".into()]));
}

#[tokio::test]
async fn key_that_may_not_list_is_refused_at_the_start() {
    let store = Arc::new(Faulty { missing_is_forbidden: true, ..Faulty::default() });
    let error = StoreRoot::new(store, "prefix".into()).probe(7).await.expect_err("forbidden");
    assert!(error.code == ErrorCode::Invalid && error.message.contains("s3:ListBucket"), "{error}");
}

#[tokio::test]
async fn partial_files_of_killed_puts_can_be_listed_and_deleted() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let root =
        StoreRoot::open(&StoreLocation::Directory(scratch.path().into()), &StoreOptions::default(), RetryBudget::Full);
    let root = root.expect("usable").below("jobs/a");
    root.create("x/y", "1".into()).await.expect("creates");
    for name in ["x/y#1", "x/z#27", "x/no#", "x/none#1a"] {
        std::fs::write(root.local.as_ref().expect("a directory").join(name), "hal").expect("writable");
    }
    let mut found = root.half_written("x").await.expect("lists");
    found.sort();
    assert_eq!(found, ["x/y#1", "x/z#27"]);
    for path in &found {
        root.delete(path).await.expect("deletes");
        root.delete(path).await.expect("gone already");
    }
    assert_eq!(root.half_written("").await, Ok(vec![]));
    assert_eq!(root.read("x/y").await, Ok("1".into()));
    assert_eq!(root.half_written("nowhere").await, Ok(vec![]));
}

#[tokio::test]
async fn names_are_relative_to_the_root_in_every_store() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let local = StoreLocation::parse(scratch.path().to_str().expect("utf-8")).expect("a directory");
    for location in [StoreLocation::Memory, local] {
        let root = StoreRoot::open_checked(&location, &StoreOptions::default(), 7).await.expect("usable");
        root.create("jobs/b/x", "1".into()).await.expect("creates");
        root.create("jobs/a/x/y", "2".into()).await.expect("creates");
        assert_eq!(root.directories("jobs").await, Ok(vec!["a".into(), "b".into()]), "{location}");
        assert_eq!(root.below("jobs/b").names("").await, Ok(vec!["x".into()]));
        assert_eq!(root.names("jobs/a").await, Ok(vec!["jobs/a/x/y".into()]));
        assert_eq!(root.below("jobs/b").exists("x").await, Ok(true));
        root.delete("jobs/b/x").await.expect("deletes");
        root.delete("jobs/b/x").await.expect("gone already");
        assert_eq!(root.below("jobs/b").exists("x").await, Ok(false));
        assert_eq!(root.read("jobs/b/x").await.expect_err("gone").code, ErrorCode::NotFound);
    }
}
