//! A client of a Confluent schema registry over HTTP. Requests are rare, so it blocks. Failed requests are retried a
//! few times, and unknown ids are cached for a while.
//!
//! The instances of a registry learn of a new schema one after the other, and its first messages may arrive sooner. So
//! an unknown id is retried for a few seconds before the message counts as bad. Retrying every id would block the task
//! forever on corrupt messages, so after an unsuccessful wait there is no other for a minute.

use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, Result};
use crate::format::{RegistryError, SchemaRegistry};
use crate::net::guard::AddressGuard;
use crate::net::http;
use crate::net::retry::{RetryAttempts, RetryPolicy, jitter};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ef_proto::connector::{AvroConfluentOptions, SchemaRegistryAuth};
use ef_proto::secret::SecretString;
use rand::RngExt;
use rand::rngs::SmallRng;
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// Timeout of one request to the schema registry. With retries, a lookup blocks the task, including its control
/// messages, for at most 10.7 s.
const TIMEOUT: Duration = Duration::from_millis(2_500);
const TRIES: u32 = 4;

/// Number of retries for an unknown schema id. Their pauses double, and take three to six seconds in all.
const MISSING_TRIES: u32 = 6;
const NO_WAIT_FOR: Duration = Duration::from_secs(60);

/// How long an unknown schema id is not requested again. A message may be read shortly before its schema is registered.
const REFUSED_FOR: Duration = Duration::from_secs(10);
/// Largest number of remembered unknown schema ids: corrupt messages have random ones.
const REFUSED_MAX: usize = 1024;

const ANSWER_BYTES_MAX: usize = 4 << 20;

/// A blocking HTTP client of a Confluent schema registry.
pub struct HttpSchemaRegistry {
    client: Client,
    runtime: Runtime,
    jitter: SmallRng,
    url: String,
    auth: Option<(SecretString, bool)>,
    refused: HashMap<u32, (Instant, String)>,
    /// When the client last retried an unknown schema id without success.
    waited: Option<Instant>,
    pause: fn(Duration),
}

/// The status and body of a schema registry's HTTP response, or why there was none.
type RegistryHttpResult = Result<(StatusCode, Vec<u8>)>;

impl HttpSchemaRegistry {
    /// Connects to the schema registry. Fails if it does not respond, or refuses the credentials.
    pub fn open(
        options: &AvroConfluentOptions,
        place: &SubtaskContext,
        guard: AddressGuard,
    ) -> Result<HttpSchemaRegistry> {
        let SubtaskContext { table, secrets, .. } = place;
        let in_table =
            |code, what: String| Error::new(code, format!("table `{table}`: schema registry {}: {what}", options.url));
        http::address(&options.url, guard).map_err(|what| in_table(ErrorCode::Invalid, what))?;

        let auth = match &options.auth {
            SchemaRegistryAuth::None => None,
            SchemaRegistryAuth::Basic(user) => Some((secrets.reveal(user)?, false)),
            SchemaRegistryAuth::Bearer(token) => Some((secrets.reveal(token)?, true)),
        };
        if let Some((login, false)) = &auth {
            let what = "the schema registry's 'basic-auth.user-info' is not of the form user:password";
            let (_, password) =
                login.expose().split_once(':').ok_or_else(|| in_table(ErrorCode::Invalid, what.into()))?;
            secrets.add_hidden_value(password);
            secrets.add_hidden_value(&BASE64_STANDARD.encode(login.expose()));
        }

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| in_table(ErrorCode::Internal, e.to_string()))?;
        let mut http = HttpSchemaRegistry {
            // The Tokio runtime only runs during a request, so idle connections cannot be kept.
            client: http::client(guard, 0, TIMEOUT, TIMEOUT, None, table)?,
            runtime,
            jitter: jitter(place),
            url: options.url.clone(),
            auth,
            refused: HashMap::new(),
            waited: None,
            pause: std::thread::sleep,
        };

        match http.ask(Method::GET, "schemas/types", None) {
            Err(error) => Err(in_table(error.code, error.message)),
            Ok((status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _)) => {
                Err(in_table(ErrorCode::Invalid, format!("the registry refuses the credentials: {status}")))
            }
            // Any status other than an authentication failure shows that the registry is reachable; an older one may
            // not know the probed path.
            Ok(_) => Ok(http),
        }
    }

    /// Sends a request, and repeats it if there is no response or a server error.
    fn ask(&mut self, method: Method, path: &str, body: Option<&Value>) -> RegistryHttpResult {
        let jitter: f64 = self.jitter.random();
        let registry = &*self;
        let work = async {
            let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: Some(TRIES - 1) });
            loop {
                let last_error = match registry.request(method.clone(), path, body).await {
                    Ok((status, body)) if http::passes(status) => Error::new(
                        ErrorCode::Unavailable,
                        format!("the registry responds with {status}: {}", message(&body)),
                    ),
                    Err(error) if error.code == ErrorCode::Unavailable => error,
                    answer => return answer,
                };
                // Ignore the server's `Retry-After`, because the task would be blocked for that long.
                let Some(wait_ms) = attempts.failed(None, jitter) else { return Err(last_error) };
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            }
        };

        // Run the request on a new thread: the caller's thread may belong to a Tokio runtime, and cannot block on a
        // second runtime.
        let answer = std::thread::scope(|scope| scope.spawn(|| registry.runtime.block_on(work)).join());
        answer.unwrap_or_else(|_| Err(Error::new(ErrorCode::Internal, "the request panicked")))
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> RegistryHttpResult {
        let mut request = self.client.request(method, format!("{}/{path}", self.url));
        request = request.header("accept", "application/vnd.schemaregistry.v1+json");
        match &self.auth {
            None => {}
            Some((token, true)) => request = request.bearer_auth(token.expose()),
            Some((user, false)) => {
                let (user, password) = user.expose().split_once(':').unwrap_or((user.expose(), ""));
                request = request.basic_auth(user, Some(password));
            }
        }

        if let Some(body) = body {
            let content = "application/vnd.schemaregistry.v1+json";
            request = request.header("content-type", content).body(body.to_string());
        }

        let response = request.send().await.map_err(http::failed)?;
        let status = response.status();
        let too_long = || Error::invalid(format!("the registry's response has more than {ANSWER_BYTES_MAX} bytes"));
        Ok((status, http::body(response, ANSWER_BYTES_MAX).await?.ok_or_else(too_long)?))
    }

    fn ask_for(&mut self, id: u32, now: Instant) -> RegistryHttpResult {
        let waits = !self.refused.contains_key(&id)
            && self.waited.is_none_or(|waited| now.duration_since(waited) >= NO_WAIT_FOR);
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: Some(if waits { MISSING_TRIES } else { 0 }) });
        loop {
            let answer = self.ask(Method::GET, &format!("schemas/ids/{id}"), None)?;
            if answer.0 != StatusCode::NOT_FOUND {
                return Ok(answer);
            }
            let Some(wait_ms) = attempts.failed(None, self.jitter.random()) else {
                if waits {
                    self.waited = Some(now);
                }
                return Ok(answer);
            };
            (self.pause)(Duration::from_millis(wait_ms));
        }
    }

    fn refuse(&mut self, id: u32, now: Instant, what: String) -> RegistryError {
        if self.refused.len() >= REFUSED_MAX {
            self.refused.retain(|_, (since, _)| now.duration_since(*since) < REFUSED_FOR);
            if self.refused.len() >= REFUSED_MAX {
                self.refused.clear();
            }
        }
        self.refused.insert(id, (now, what.clone()));
        RegistryError::Refused(what)
    }
}

impl SchemaRegistry for HttpSchemaRegistry {
    #[expect(
        clippy::disallowed_methods,
        reason = "only times how long a registry response is cached; no value of a row depends on it"
    )]
    fn schema(&mut self, id: u32) -> std::result::Result<String, RegistryError> {
        let now = Instant::now();
        if let Some((since, what)) = self.refused.get(&id)
            && now.duration_since(*since) < REFUSED_FOR
        {
            return Err(RegistryError::Refused(what.clone()));
        }

        let (status, body) = self.ask_for(id, now).map_err(|e| RegistryError::Unavailable(e.message))?;
        match status {
            status if http::body_of(status) == http::ResponseBodyKind::Whole => {}
            StatusCode::NOT_FOUND => return Err(self.refuse(id, now, "there is none".into())),
            // Some registries return these statuses for an unknown id.
            StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => {
                let what = format!("the registry responds with {status}: {}", message(&body));
                return Err(self.refuse(id, now, what));
            }
            other => {
                return Err(RegistryError::Unavailable(format!(
                    "the registry responds with {other}: {}",
                    message(&body)
                )));
            }
        }

        let answer: Value = serde_json::from_slice(&body)
            .map_err(|e| RegistryError::Unavailable(format!("the registry's response is not JSON: {e}")))?;
        let kind = answer.get("schemaType").and_then(Value::as_str).unwrap_or("AVRO");
        if kind != "AVRO" {
            return Err(self.refuse(id, now, format!("the schema has type {kind}, expected AVRO")));
        }
        if answer.get("references").and_then(Value::as_array).is_some_and(|references| !references.is_empty()) {
            return Err(self.refuse(id, now, "the schema refers to other schemas, which is not supported".into()));
        }

        match answer.get("schema").and_then(Value::as_str) {
            Some(schema) => Ok(schema.to_owned()),
            None => Err(RegistryError::Unavailable("the registry's response has no `schema`".into())),
        }
    }

    fn register(&mut self, subject: &str, schema: &str) -> std::result::Result<u32, RegistryError> {
        let mut path = "subjects/".to_owned();
        http::escape(subject, &mut path);
        path += "/versions";
        let answer = self.ask(Method::POST, &path, Some(&json!({ "schema": schema })));
        let (status, body) = answer.map_err(|e| RegistryError::Unavailable(e.message))?;
        if !status.is_success() {
            return Err(RegistryError::Refused(format!("the registry responds with {status}: {}", message(&body))));
        }
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let id = answer.get("id").and_then(Value::as_u64).and_then(|id| u32::try_from(id).ok());
        id.ok_or_else(|| RegistryError::Unavailable("the registry's response has no `id`".into()))
    }
}

/// The registry's error message, shortened.
fn message(body: &[u8]) -> String {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = match answer.get("message").and_then(Value::as_str) {
        Some(message) => message.to_owned(),
        None => String::from_utf8_lossy(&body[..body.len().min(400)]).into_owned(),
    };
    text.chars().filter(|c| !c.is_control()).take(200).collect()
}

#[cfg(test)]
mod tests;
