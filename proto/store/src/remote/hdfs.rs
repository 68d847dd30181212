//! Adds timeouts and retries to the HDFS client, which has neither, so that jobs survive a restart of the name node.

use crate::describe;
use crate::last_error::LastStoreError;
use crate::retry::RetryDeadline;
use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use hdfs_native_object_store::HdfsObjectStore;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};
use std::fmt;
use std::time::Duration;
use tokio::time::timeout;

#[derive(Clone, Debug)]
pub struct PatientHdfs {
    store: HdfsObjectStore,
    request_timeout: Duration,
    retry_timeout: Duration,
    last_error: LastStoreError,
}

impl PatientHdfs {
    pub fn new(store: HdfsObjectStore, timeouts: (Duration, Duration), last_error: LastStoreError) -> PatientHdfs {
        PatientHdfs { store, request_timeout: timeouts.0, retry_timeout: timeouts.1, last_error }
    }

    async fn retry<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) -> Result<T> {
        let mut deadline = RetryDeadline::start(self.retry_timeout);
        loop {
            let silent = |_| {
                let source = format!("no answer within {} s", self.request_timeout.as_secs()).into();
                Error::Generic { store: "HDFS", source }
            };
            let answer = timeout(self.request_timeout, request()).await.map_err(silent).flatten();
            let Err(error @ Error::Generic { .. }) = &answer else {
                self.last_error.hear(None);
                return answer;
            };

            self.last_error.hear(Some(describe(error)));
            if !deadline.pause().await {
                return answer;
            }
        }
    }
}

impl fmt::Display for PatientHdfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HDFS")
    }
}

#[async_trait]
impl ObjectStore for PatientHdfs {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.retry(|| self.store.put_opts(location, payload.clone(), options.clone())).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.retry(|| self.store.put_multipart_opts(location, options.clone())).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.retry(|| self.store.get_opts(location, options.clone())).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let hdfs = self.clone();
        let delete = move |location: Path| {
            let hdfs = hdfs.clone();
            async move { hdfs.retry(|| hdfs.store.delete(&location)).await.map(|()| location.clone()) }
        };
        locations.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let hdfs = self.clone();
        let prefix = prefix.cloned();
        let listed = async move { hdfs.retry(|| hdfs.store.list(prefix.as_ref()).try_collect::<Vec<_>>()).await };
        stream::once(listed).map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.retry(|| self.store.list_with_delimiter(prefix)).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.retry(|| async {
            // HDFS reports a missing source of a rename as a general error.
            self.store.head(from).await?;
            self.store.rename_opts(from, to, options.clone()).await
        })
        .await
    }

    /// Refuses, because a copy would be visible before it is complete.
    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(Error::NotImplemented { operation: "an atomic copy".into(), implementer: self.to_string() })
    }
}
