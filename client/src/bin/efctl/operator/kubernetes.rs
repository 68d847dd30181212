//! The two calls of the Kubernetes API that the operator needs, with the service account of its pod.

use ef_proto::error::{Error, ErrorCode, causes};
use reqwest::{Certificate, Method, RequestBuilder};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Resource {
    pub metadata: ResourceMetadata,
    pub spec: Value,
    pub status: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceMetadata {
    pub name: String,
    pub uid: String,
    pub generation: u64,
    pub annotations: BTreeMap<String, String>,
    pub deletion_timestamp: Option<String>,
}

#[derive(Deserialize)]
struct ResourceList {
    items: Vec<Resource>,
}

pub struct KubernetesApi {
    pub namespace: String,
    server: String,
    http: reqwest::Client,
}

fn account_file(name: &str) -> Result<String, Error> {
    let failed = |error| {
        Error::invalid(format!(
            "the operator runs in a pod with a service account; cannot read {ACCOUNT}/{name}: {error}"
        ))
    };
    std::fs::read_to_string(format!("{ACCOUNT}/{name}")).map(|text| text.trim().into()).map_err(failed)
}

fn unavailable(what: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Unavailable, format!("Kubernetes: {what}"))
}

impl KubernetesApi {
    pub fn of_pod() -> Result<KubernetesApi, Error> {
        let variable = |name: &str| {
            std::env::var(name).map_err(|_| Error::invalid(format!("the operator runs in a pod; {name} is not set")))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let server =
            if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") };
        let roots = Certificate::from_pem_bundle(account_file("ca.crt")?.as_bytes())
            .map_err(|error| unavailable(causes(&error)))?;

        ef_store::tls::install_crypto_provider();
        let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).tls_certs_only(roots).build();
        Ok(KubernetesApi {
            namespace: account_file("namespace")?,
            server,
            http: http.map_err(|error| unavailable(causes(&error)))?,
        })
    }

    fn request(&self, method: Method, api_version: &str, path: &str) -> Result<RequestBuilder, Error> {
        let url = format!("{}/apis/{api_version}/namespaces/{}/{path}", self.server, self.namespace);
        // The kubelet replaces the token before it expires.
        Ok(self.http.request(method, url).bearer_auth(account_file("token")?))
    }

    async fn send(request: RequestBuilder) -> Result<Vec<u8>, Error> {
        let response = request.send().await.map_err(|error| unavailable(causes(&error)))?;
        let status = response.status();
        let path = response.url().path().to_string();
        let body = response.bytes().await.map_err(|error| unavailable(causes(&error)))?;
        if status.is_success() {
            return Ok(body.into());
        }
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        Err(unavailable(format_args!("{path}: {status} {}", answer["message"].as_str().unwrap_or_default())))
    }

    /// Lists the current resources of a kind. A kind that is not installed is an error, never an empty list.
    pub async fn list(&self, api_version: &str, kind: &str, selector: &str) -> Result<Vec<Resource>, Error> {
        let mut request = self.request(Method::GET, api_version, kind)?.build().map_err(unavailable)?;
        request.url_mut().query_pairs_mut().append_pair("labelSelector", selector);

        let body = Self::send(RequestBuilder::from_parts(self.http.clone(), request)).await?;
        serde_json::from_slice(&body).map(|list: ResourceList| list.items).map_err(unavailable)
    }

    pub async fn patch(&self, api_version: &str, path: &str, patch: &Value) -> Result<(), Error> {
        let request =
            self.request(Method::PATCH, api_version, path)?.header("content-type", "application/merge-patch+json");
        Self::send(request.body(patch.to_string())).await.map(drop)
    }
}
