//! An S3 store that deletes each object with its own request. The client always uses bulk deletes, even for one object,
//! and several S3-compatible stores do not support them.

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How long a signed delete URL is valid, which is also the tolerated clock skew.
const VALID: Duration = Duration::from_secs(600);

/// Maximum concurrent delete requests.
const AT_ONCE: usize = 10;

/// An S3 store that deletes each object with its own request, because some S3-compatible stores lack bulk deletes.
#[derive(Clone, Debug)]
pub struct SingleDeleteS3 {
    store: Arc<AmazonS3>,
    http: HttpClient,
}

impl SingleDeleteS3 {
    /// Wraps the S3 client `store`, which signs the URLs of delete requests. `http` sends those requests.
    pub fn new(store: AmazonS3, http: HttpClient) -> SingleDeleteS3 {
        SingleDeleteS3 { store: Arc::new(store), http }
    }

    async fn delete_one(&self, location: &Path) -> Result<()> {
        match self.ask(location).await {
            Ok(()) => Ok(()),
            // If the single DELETE request fails, fall back to S3's bulk delete, which retries if the store is
            // unreachable and needs no signed URL.
            Err(refused) => self.store.delete(location).await.map_err(|_| refused),
        }
    }

    async fn ask(&self, location: &Path) -> Result<()> {
        let failed = |source: Box<dyn std::error::Error + Send + Sync>| Error::Generic { store: "S3", source };
        let url = self.store.signed_url("DELETE".parse().expect("a method"), location, VALID).await?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = "DELETE".parse().expect("a method");
        *request.uri_mut() =
            url.as_str().parse().map_err(|_| failed("the signed URL is not a valid request URI".into()))?;

        let answer = self.http.execute(request).await.map_err(|error| failed(Box::new(error)))?;
        let status = answer.status();
        if status.is_success() || status.as_u16() == 404 {
            return Ok(());
        }

        let why = answer.into_body().bytes().await.map_err(|error| failed(Box::new(error)))?;
        Err(failed(format!("{status}: {}", String::from_utf8_lossy(&why)).into()))
    }
}

impl fmt::Display for SingleDeleteS3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

#[async_trait]
impl ObjectStore for SingleDeleteS3 {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.store.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.store.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let single = self.clone();
        let delete = move |location: Result<Path>| {
            let single = single.clone();
            async move {
                let location = location?;
                single.delete_one(&location).await.map(|()| location)
            }
        };
        locations.map(delete).buffered(AT_ONCE).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::aws::AmazonS3Builder;
    use object_store::client::{HttpConnector, HttpError, HttpResponse, HttpResponseBody, HttpService};
    use object_store::{ClientOptions, RetryConfig};
    use std::sync::Mutex;

    /// A mock store that rejects some methods and records its requests.
    #[derive(Clone, Debug)]
    struct Refuses(&'static str, Arc<Mutex<Vec<String>>>);

    impl HttpConnector for Refuses {
        fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
            Ok(HttpClient::new(self.clone()))
        }
    }

    #[async_trait]
    impl HttpService for Refuses {
        async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
            let (method, path) = (request.method().as_str(), request.uri().path());
            self.1.lock().expect("no panics").push(format!("{method} {path}"));
            let refused = self.0.contains(method);
            let body =
                if refused { "<Error/>" } else { "<DeleteResult><Deleted><Key>a/b</Key></Deleted></DeleteResult>" };
            let mut answer = HttpResponse::new(HttpResponseBody::from(body.to_string()));
            if refused {
                *answer.status_mut() = 405_u16.try_into().expect("a status");
            }
            Ok(answer)
        }
    }

    #[tokio::test]
    async fn object_is_deleted_where_lists_are_not_known_and_where_signed_urls_are_not() {
        for (refused, deletes, expected) in [
            ("POST", true, &["DELETE /bucket/a/b"][..]),
            ("DELETE", true, &["DELETE /bucket/a/b", "POST /bucket"]),
            ("POST, DELETE", false, &["DELETE /bucket/a/b", "POST /bucket"]),
        ] {
            let refuses = Refuses(refused, Arc::default());
            let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
            let builder = AmazonS3Builder::new().with_bucket_name("bucket").with_region("r").with_allow_http(true);
            let builder = builder.with_access_key_id("key").with_secret_access_key("secret").with_retry(retry);
            let builder = builder.with_endpoint("http://127.0.0.1:9").with_http_connector(refuses.clone());
            let single = SingleDeleteS3::new(builder.build().expect("a client"), HttpClient::new(refuses.clone()));
            assert_eq!(single.delete(&"a/b".into()).await.is_ok(), deletes, "{refused}");
            assert_eq!(*refuses.1.lock().expect("no panics"), expected, "{refused}");
        }
    }
}
