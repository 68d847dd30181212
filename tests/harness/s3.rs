//! A local S3 server: `s3s-fs` over a directory, with additions that the tests need. Puts are serialized, because
//! `s3s-fs` checks a condition and writes in two steps; the server can stop and restart on the same port; and it can
//! ignore `If-None-Match`, as some stores do.

use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::dto::*;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{S3, S3Request, S3Response, S3Result};
use s3s_fs::FileSystem;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::Mutex;

pub const BUCKET: &str = "states";
pub const ACCESS_KEY: &str = "ef-test-access";
pub const SECRET_KEY: &str = "ef-test-secret-6f1d0c";

/// A local S3 server for tests that stores its objects in a temporary directory.
pub struct TestS3Server {
    directory: tempfile::TempDir,
    service: S3Service,
    address: SocketAddr,
    put_lock: Arc<Mutex<()>>,
    /// The Tokio runtime that serves requests; None while the server is down.
    runtime: Option<Runtime>,
}

impl TestS3Server {
    pub fn start() -> TestS3Server {
        TestS3Server::with(false)
    }

    /// Starts a server that ignores the conditions of requests and always overwrites objects.
    pub fn start_ignoring_conditions() -> TestS3Server {
        TestS3Server::with(true)
    }

    fn with(ignores_conditions: bool) -> TestS3Server {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir(directory.path().join(BUCKET)).expect("it is ours");
        let files = FileSystem::new(directory.path()).expect("a directory");
        let root = directory.path().to_path_buf();
        let put_lock = Arc::new(Mutex::new(()));
        let store = Store { root, files, put_lock: put_lock.clone(), ignores_conditions };
        let mut builder = S3ServiceBuilder::new(store);
        builder.set_auth(SimpleAuth::from_single(ACCESS_KEY, SECRET_KEY));
        let [port] = crate::servers::ports::free(1)[..] else { unreachable!("one was asked for") };
        let mut server = TestS3Server {
            directory,
            service: builder.build(),
            address: SocketAddr::from(([127, 0, 0, 1], port)),
            put_lock,
            runtime: None,
        };
        server.up();
        server
    }

    /// Stops the server: open connections break, and new ones are refused.
    pub fn down(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Wait until the listener is closed, so that the port is free for the next start.
            runtime.shutdown_timeout(Duration::from_secs(10));
        }
    }

    /// Starts or restarts the server on the same port.
    pub fn up(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime starts");
        // Retry binding the port: a process that another test is forking holds a copy of the closed listener until it
        // calls `exec`.
        let bind = || runtime.block_on(TcpListener::bind(self.address)).ok();
        let listener = crate::wait::found(Duration::from_secs(10), bind).expect("the port is free");
        self.address = listener.local_addr().expect("it is bound");
        let service = self.service.clone();
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let http = hyper::server::conn::http1::Builder::new();
                tokio::spawn(http.serve_connection(TokioIo::new(socket), service.clone()));
            }
        });
        self.runtime = Some(runtime);
    }

    /// Renames a bucket between two puts. A put that is in progress would create the old bucket again.
    pub fn rename_bucket(&self, from: &str, to: &str) {
        let _no_puts = self.put_lock.blocking_lock();
        let root = self.directory.path();
        std::fs::rename(root.join(from), root.join(to)).expect("only the old bucket exists");
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// SET statements that point a job to this server. The credentials are in the variables of [`TestS3Server::environment`].
    pub fn options(&self) -> String {
        self.options_by(self.address)
    }

    /// SET statements that point a job to this S3 server through the proxy at `proxy`.
    pub fn options_by(&self, proxy: SocketAddr) -> String {
        format!(
            "SET 'state.store.endpoint' = 'http://{}';
             SET 'state.store.access-key' = 'env:EF_TEST_ACCESS';
             SET 'state.store.secret-key' = 'env:EF_TEST_SECRET';
             ",
            proxy
        )
    }

    pub fn environment(&self) -> [(&'static str, &'static str); 2] {
        [("EF_TEST_ACCESS", ACCESS_KEY), ("EF_TEST_SECRET", SECRET_KEY)]
    }

    /// The path of the file that backs an object.
    pub fn file(&self, object: &str) -> PathBuf {
        self.directory.path().join(BUCKET).join(object)
    }

    /// Keys of all objects in the bucket, sorted.
    pub fn objects(&self) -> Vec<String> {
        let bucket = self.directory.path().join(BUCKET);
        let mut found = Vec::new();
        files(&bucket, &mut found);
        let key = |file: &PathBuf| file.strip_prefix(&bucket).expect("below").to_string_lossy().into_owned();
        let mut keys: Vec<String> = found.iter().map(key).collect();
        keys.sort();
        keys
    }
}

fn files(folder: &Path, found: &mut Vec<PathBuf>) {
    // A listed entry may be deleted concurrently.
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() { files(&path, found) } else { found.push(path) }
    }
}

impl Drop for TestS3Server {
    fn drop(&mut self) {
        self.down();
    }
}

#[derive(Debug)]
struct Store {
    root: PathBuf,
    files: FileSystem,
    put_lock: Arc<Mutex<()>>,
    ignores_conditions: bool,
}

#[async_trait::async_trait]
impl S3 for Store {
    async fn put_object(&self, mut request: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
        // Receive the body before taking the lock, so that a slow upload does not delay the other puts.
        if let Some(body) = request.input.body.take() {
            let received = s3s::Body::from(body).store_all_limited(usize::MAX).await;
            let bytes = received.map_err(|error| s3s::s3_error!(IncompleteBody, "{error}"))?;
            request.input.body = Some(s3s::Body::from(bytes).into());
        }

        let _one_at_a_time = self.put_lock.lock().await;
        // Reject requests for a missing bucket here, because `s3s-fs` would create it.
        if !self.root.join(&request.input.bucket).is_dir() {
            return Err(s3s::s3_error!(NoSuchBucket, "the bucket does not exist"));
        }
        if self.ignores_conditions {
            request.input.if_none_match = None;
        }
        self.files.put_object(request).await
    }

    async fn complete_multipart_upload(
        &self,
        request: S3Request<CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
        let _one_at_a_time = self.put_lock.lock().await;
        self.files.complete_multipart_upload(request).await
    }

    async fn create_multipart_upload(
        &self,
        request: S3Request<CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
        self.files.create_multipart_upload(request).await
    }

    async fn upload_part(&self, request: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
        self.files.upload_part(request).await
    }

    async fn list_parts(&self, request: S3Request<ListPartsInput>) -> S3Result<S3Response<ListPartsOutput>> {
        self.files.list_parts(request).await
    }

    async fn abort_multipart_upload(
        &self,
        request: S3Request<AbortMultipartUploadInput>,
    ) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
        self.files.abort_multipart_upload(request).await
    }

    async fn get_object(&self, request: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        self.files.get_object(request).await
    }

    async fn copy_object(&self, request: S3Request<CopyObjectInput>) -> S3Result<S3Response<CopyObjectOutput>> {
        self.files.copy_object(request).await
    }

    async fn head_object(&self, request: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
        // S3 has no directories. `s3s-fs` answers with an internal error, which Flink's client retries for minutes.
        if self.root.join(&request.input.bucket).join(&request.input.key).is_dir() {
            return Err(s3s::s3_error!(NoSuchKey));
        }
        self.files.head_object(request).await
    }

    async fn delete_object(&self, request: S3Request<DeleteObjectInput>) -> S3Result<S3Response<DeleteObjectOutput>> {
        self.files.delete_object(request).await
    }

    async fn delete_objects(
        &self,
        request: S3Request<DeleteObjectsInput>,
    ) -> S3Result<S3Response<DeleteObjectsOutput>> {
        self.files.delete_objects(request).await
    }

    /// Flink's S3 client uses the first version of this request.
    async fn list_objects(&self, request: S3Request<ListObjectsInput>) -> S3Result<S3Response<ListObjectsOutput>> {
        self.files.list_objects(request).await
    }

    async fn list_objects_v2(
        &self,
        request: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        self.files.list_objects_v2(request).await
    }
}
