//! Creates clients for S3, Google Cloud Storage, Azure and HDFS. They read each store's standard environment variables,
//! overridden by the job's options, and have bounded timeouts and retries.

#[cfg(feature = "hdfs")]
mod hdfs;
mod http_client;
mod settings;
mod single_delete;
mod timeouts;

use crate::last_error::LastStoreError;
use crate::location::{CloudProvider, RemoteLocation};
use crate::options::{self, StoreOptions};
use crate::{BRIEF, RetryBudget, describe};
use ef_proto::error::Error;
use object_store::aws::AmazonS3Builder;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::HttpConnector;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use single_delete::SingleDeleteS3;
use std::sync::Arc;
use std::time::Duration;
use timeouts::IdleTimeoutConnector;
use url::{Host, Url};

/// Timeout of one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the client. It records the store's transient errors in `last_error`.
pub fn client(
    remote: &RemoteLocation,
    options: &StoreOptions,
    patience: RetryBudget,
    last_error: &LastStoreError,
) -> Result<Arc<dyn ObjectStore>, Error> {
    let failed = |e: object_store::Error| {
        let bucket = &remote.bucket;
        let store = if options.belongs_to_table { "object store" } else { "state store" };
        Error::invalid(format!("cannot set up the {store} `{bucket}`: {}", describe(&e)))
    };
    let patient = IdleTimeoutConnector { silence: request_timeout(options, patience), last_error: last_error.clone() };

    match remote.cloud {
        CloudProvider::S3 => {
            let builder = settings::configure_s3(AmazonS3Builder::from_env(), options)?;
            let builder = builder.with_url(&remote.bucket).with_retry(retry(options, patience));
            let client = client_options(settings::find_s3_endpoint(&builder).as_deref(), options)?;
            let http = patient.connect(&client).map_err(failed)?;
            let builder = builder.with_client_options(client).with_http_connector(patient);
            Ok(Arc::new(SingleDeleteS3::new(builder.build().map_err(failed)?, http)))
        }
        CloudProvider::Google => {
            let builder = settings::configure_google(GoogleCloudStorageBuilder::from_env(), options)?;
            let builder = builder.with_url(&remote.bucket).with_retry(retry(options, patience));
            let endpoint = builder.get_config_value(&GoogleConfigKey::BaseUrl);
            let client = client_options(endpoint.as_deref(), options)?;
            Ok(Arc::new(builder.with_client_options(client).with_http_connector(patient).build().map_err(failed)?))
        }
        CloudProvider::Azure => {
            let builder = settings::configure_azure(MicrosoftAzureBuilder::from_env(), options)?;
            let builder = builder.with_url(&remote.bucket).with_retry(retry(options, patience));
            let endpoint = builder.get_config_value(&AzureConfigKey::Endpoint);
            let client = client_options(endpoint.as_deref(), options)?;
            Ok(Arc::new(builder.with_client_options(client).with_http_connector(patient).build().map_err(failed)?))
        }
        #[cfg(feature = "hdfs")]
        CloudProvider::Hdfs => {
            let builder = hdfs_native_object_store::HdfsObjectStoreBuilder::new().with_url(&remote.bucket);
            let limits = (request_timeout(options, patience), patience.retry_timeout(options));
            Ok(Arc::new(hdfs::PatientHdfs::new(builder.build().map_err(failed)?, limits, last_error.clone())))
        }
        #[cfg(not(feature = "hdfs"))]
        CloudProvider::Hdfs => Err(Error::not_built("the HDFS client")),
    }
}

fn retry(options: &StoreOptions, patience: RetryBudget) -> RetryConfig {
    let retry_timeout = patience.retry_timeout(options);
    // Each retry waits at least 100 ms, so the time is up before the count is.
    RetryConfig { max_retries: (retry_timeout.as_millis() / 100) as usize + 1, retry_timeout, ..RetryConfig::default() }
}

fn request_timeout(options: &StoreOptions, patience: RetryBudget) -> Duration {
    match patience {
        RetryBudget::Brief => options.request_timeout.min(BRIEF),
        RetryBudget::Full => options.request_timeout,
    }
}

fn client_options(endpoint: Option<&str>, options: &StoreOptions) -> Result<ClientOptions, Error> {
    Ok(ClientOptions::new()
        // Disable the client's fixed timeout: `IdleTimeoutConnector` sets each request's timeout by its size instead.
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_TIMEOUT.min(options.request_timeout))
        .with_allow_http(plain_http(endpoint, options)?))
}

/// Whether the endpoint uses plain HTTP. State is user data, so this is allowed only on loopback or if the options permit it.
fn plain_http(endpoint: Option<&str>, options: &StoreOptions) -> Result<bool, Error> {
    let Some(endpoint) = endpoint else { return Ok(false) };
    let is_option = options.endpoint.is_some();
    let key =
        if is_option { options.describe_key(options::ENDPOINT) } else { "the endpoint in the environment".into() };
    let expected = "`https://host:port` is expected";
    let url = Url::parse(endpoint).map_err(|e| Error::invalid(format!("{key} is not a URL: {e}; {expected}")))?;
    if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
        return Err(Error::invalid(format!("{key} contains a user name or a query string; {expected}")));
    }

    let loopback = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };

    match url.scheme() {
        "https" => Ok(false),
        "http" if loopback || options.allow_http => Ok(true),
        "http" => {
            let allow = options.describe_key(options::ALLOW_HTTP);
            Err(Error::invalid(format!(
                "{key} `{endpoint}` does not use TLS and is not on this machine; use https, or {allow} = 'true'"
            )))
        }
        scheme => Err(Error::invalid(format!("{key} has the scheme `{scheme}`; {expected}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{StoreLocation, StoreRoot};

    #[test]
    fn http_is_for_this_machine_unless_it_is_allowed() {
        let strict = StoreOptions::default();
        let allowed = StoreOptions { allow_http: true, ..StoreOptions::default() };
        for local in ["http://127.0.0.1:9000", "http://localhost", "http://[::1]:80"] {
            assert_eq!(plain_http(Some(local), &strict), Ok(true), "{local}");
        }
        for elsewhere in ["http://10.0.0.1:9000", "http://minio:9000", "http://127.0.0.1.example.com"] {
            let error = plain_http(Some(elsewhere), &strict).expect_err(elsewhere);
            assert!(error.message.contains("state.store.allow-http"), "{error}");
            assert_eq!(plain_http(Some(elsewhere), &allowed), Ok(true));
        }
        assert_eq!(plain_http(Some("https://minio:9000"), &strict), Ok(false));

        let table = StoreOptions { belongs_to_table: true, ..StoreOptions::default() };
        let error = plain_http(Some("http://minio:9000"), &table).expect_err("no TLS");
        assert!(error.message.contains("option 'store.allow-http'") && !error.message.contains("state."), "{error}");

        let error = plain_http(Some("http://me:hidden@127.0.0.1"), &allowed).expect_err("a password");
        assert!(!error.message.contains("hidden"), "{error}");
    }

    #[test]
    fn every_cloud_has_a_client_and_none_shows_its_secret() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), "aGlkZGVuLXNlY3JldA==").expect("writable");
        let key = options::CredentialSource::File(file.path().into());
        let options = StoreOptions {
            access_key: Some(key.clone()),
            secret_key: Some(key),
            account: Some("account".into()),
            ..StoreOptions::default()
        };
        for place in ["s3://bucket/a", "az://container/a", "abfs://container@account.dfs.core.windows.net/a"] {
            let location = StoreLocation::parse(place).expect(place);
            let root = StoreRoot::open(&location, &options, RetryBudget::Full).expect(place);
            assert_eq!(root.object("b/c").as_ref(), "a/b/c");
            assert!(!format!("{root:?}").contains("aGlkZGVu"), "{root:?}");
        }
        let google = StoreLocation::parse("gs://bucket/a").expect("a bucket");
        StoreRoot::open(&google, &StoreOptions::default(), RetryBudget::Full).expect("the machine's own account");
        let error = StoreRoot::open(&google, &options, RetryBudget::Full).expect_err("no service account");
        assert!(error.message.contains("gs://bucket") && !error.message.contains("aGlkZGVu"), "{error}");
        let one = StoreOptions { access_key: None, ..options };
        let location = StoreLocation::parse("s3://bucket").expect("a bucket");
        let error = StoreRoot::open(&location, &one, RetryBudget::Full).expect_err("half a pair");
        assert!(error.message.contains("state.store.access-key"), "{error}");
    }
}
