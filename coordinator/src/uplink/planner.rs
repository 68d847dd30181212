//! Planning for a device, which delegates it to its parent.

use super::relay::ParentConnection;
use crate::leader::PlannerBackend;
use crate::planner::{PlanOptions, PlannedJob, PlannerEdition};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::PlanRequest;
use ef_proto::wire::generated::control::sites_client::SitesClient;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Delay before retrying a call that the parent has not answered.
const AGAIN: Duration = Duration::from_secs(1);
/// Maximum size of a response: a plan with the WebAssembly modules of its functions.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// A planner that calls the parent. `up` holds the connection to the parent while that is reachable.
pub fn planner(up: watch::Receiver<Option<ParentConnection>>) -> PlannerBackend {
    PlannerBackend::Above(Arc::new(move |request| {
        let up = up.clone();
        Box::pin(in_known_edition(request, move |request| ask(up.clone(), request)))
    }))
}

/// Plans with the requested edition of the planner's rules or, if the parent runs an older version, with the newest
/// edition that it knows. The parent has planned its own part of the job with that edition.
async fn in_known_edition<F: Future<Output = Result<PlannedJob, Error>>>(
    mut request: PlanRequest,
    ask: impl Fn(PlanRequest) -> F,
) -> Result<PlannedJob, Error> {
    loop {
        let error = match ask(request.clone()).await {
            Ok(planned) => return Ok(planned),
            Err(error) => error,
        };

        // Untyped JSON keeps the code that parses all options out of the small runtimes.
        let mut options: Value = serde_json::from_str(&request.options).expect("the leader has serialized them");
        let edition: PlannerEdition = serde_json::from_value(options["edition"].take()).expect("they have an edition");
        let Some(earlier) = PlannerEdition::EARLIER.into_iter().find(|earlier| *earlier < edition) else {
            return Err(error);
        };

        // A parent rejects an unknown edition with the same code as invalid SQL. Only the former affects valid SQL too.
        let probe = serde_json::to_string(&PlanOptions { edition, ..PlanOptions::default() }).expect("plain data");
        if ask(PlanRequest { sql: "SELECT 1".into(), options: probe, ..PlanRequest::default() }).await.is_ok() {
            return Err(error);
        }

        options["edition"] = json!(earlier);
        request.options = options.to_string();
    }
}

async fn ask(mut up: watch::Receiver<Option<ParentConnection>>, request: PlanRequest) -> Result<PlannedJob, Error> {
    loop {
        let channel = up.borrow_and_update().as_ref().map(|above| above.channel.clone());
        let call = async {
            let Some(channel) = channel else { return std::future::pending().await };
            SitesClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX).plan(request.clone()).await
        };

        let status = tokio::select! {
            answer = call => match answer {
                Ok(planned) => return PlannedJob::from_wire(planned.into_inner()),
                Err(status) => status,
            },
            changed = up.changed() => match changed {
                Ok(()) => continue,
                // The process is exiting. Do not return an error, which would count as a rejection of the SQL.
                Err(_) => std::future::pending().await,
            },
        };

        let error = Error::from_status(&status);
        match error.code {
            // These status codes mean that the parent runs an older version that cannot plan SQL for devices.
            _ if matches!(status.code(), tonic::Code::Unimplemented | tonic::Code::PermissionDenied) => {
                return Err(Error::invalid(format!(
                    "the parent does not plan SQL for this device ({error}); the parent needs a version of \
                     EdgeFlow that has `efctl build`"
                )));
            }
            ErrorCode::Invalid => return Err(error),
            _ => tracing::debug!(%error, "the parent has not planned the SQL yet"),
        }
        tokio::time::sleep(AGAIN).await;
    }
}

#[cfg(all(test, feature = "sql"))]
mod tests {
    use super::*;
    use crate::leader::plan_in_process;

    /// SQL that each edition plans differently.
    const SQL: &str = "CREATE TABLE t (k STRING, v BIGINT) WITH ('connector' = 'datagen');
        SELECT COUNT(NULLIF(v, 1.5)) FROM t GROUP BY REPLACE(k, k, 'x');";

    fn request(sql: &str, edition: PlannerEdition) -> PlanRequest {
        let options = PlanOptions { name: "pumps".into(), edition, ..PlanOptions::default() };
        let options = serde_json::to_string(&options).expect("plain data");
        PlanRequest { sql: sql.into(), options, ..PlanRequest::default() }
    }

    /// A parent that cannot parse editions after `newest`.
    async fn parent(newest: PlannerEdition, request: PlanRequest) -> Result<PlannedJob, Error> {
        let options: PlanOptions = serde_json::from_str(&request.options).expect("options");
        if options.edition > newest { Err(Error::invalid("unknown variant")) } else { plan_in_process(request).await }
    }

    #[tokio::test]
    async fn older_parent_plans_with_its_newest_edition() {
        use PlannerEdition::{First, Second, Third};
        for (newest, asked) in [(Third, Third), (Second, Third), (First, Third), (Second, First)] {
            let planned = in_known_edition(request(SQL, asked), |request| parent(newest, request)).await;
            let expected = plan_in_process(request(SQL, newest.min(asked))).await.expect("it plans");
            assert_eq!(planned.expect("it plans"), expected, "{newest:?}, {asked:?}");
        }
        let wrong = request("SELECT 1 FROM missing", Third);
        let error = in_known_edition(wrong, |request| parent(Second, request)).await.expect_err("no such table");
        assert!(error.message.contains("missing"), "{error}");
    }

    #[tokio::test]
    async fn rejected_sql_is_not_planned_with_an_earlier_edition() {
        let rejected = request(SQL, PlannerEdition::default());
        let parent = |request: PlanRequest| {
            let is_rejected = request == rejected;
            async move { if is_rejected { Err(Error::invalid("rejected")) } else { plan_in_process(request).await } }
        };
        assert!(in_known_edition(rejected.clone(), parent).await.is_err());
    }
}
