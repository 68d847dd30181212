//! The routes under `/api/v1`. `ui/tools/routes.ts` describes them for the OpenAPI file, and a test compares the two.

use super::leader_routes::{
    get_all, get_by_path, post_by_path, post_json, post_json_by_path, post_optional_json_by_path,
};
use super::{control, insight_routes, stream, web_ui};
use crate::access::RequiredPermission;
use crate::api::http_route::{HttpRoute, OPERATOR, PLANNING_TIMEOUT, QUICK_TIMEOUT, VIEWER};
use crate::leader::LeaderHandle;
use axum::routing::{get, post};
use ef_proto::wire::generated::control::*;

/// Routes whose response is the same for all callers with the same permissions. The web UI can subscribe to each of
/// them through `/api/v1/stream`.
pub fn shared() -> Vec<HttpRoute> {
    vec![
        ("/overview", VIEWER, get(insight_routes::overview)),
        ("/charts", VIEWER, get(insight_routes::cluster_charts)),
        ("/jobs", VIEWER, get_all(|leader| leader.list_jobs(ListJobsRequest {}))),
        ("/jobs/{job}", VIEWER, get_by_path(|leader, job| leader.describe_job(JobRequest { job }))),
        ("/jobs/{job}/graph", VIEWER, get_by_path(LeaderHandle::get_job_graph)),
        ("/jobs/{job}/charts", VIEWER, get(insight_routes::job_charts)),
        ("/jobs/{job}/checkpoints", VIEWER, get_by_path(|leader, job| leader.list_checkpoints(JobRequest { job }))),
        ("/jobs/{job}/traces", VIEWER, get_by_path(LeaderHandle::list_traces)),
        ("/jobs/{job}/failures", VIEWER, get_by_path(LeaderHandle::list_failures)),
        ("/jobs/{job}/events", VIEWER, get(control::list_events)),
        ("/jobs/{job}/logs", VIEWER, get_by_path(LeaderHandle::list_recent_logs)),
        (
            "/jobs/{job}/operators/{operator}/subtasks",
            VIEWER,
            get_by_path(|leader, (job, operator)| leader.list_subtasks(job, operator)),
        ),
        // Sampled rows need the `operator` user role: a `viewer` may see metrics but not data, while an `operator` can
        // read any table with SQL anyway.
        (
            "/jobs/{job}/operators/{operator}/rows",
            OPERATOR,
            get_by_path(|leader, (job, operator)| leader.sample_rows(job, operator)),
        ),
        ("/jobs/{job}/results/{table}", OPERATOR, get_by_path(|leader, (job, table)| leader.get_results(job, table))),
        ("/savepoints", VIEWER, get(control::list_savepoints)),
        ("/workers", VIEWER, get_all(|leader| leader.list_workers(ListWorkersRequest {}))),
        ("/workers/{worker}", VIEWER, get_by_path(|leader, worker| leader.describe_worker(WorkerRequest { worker }))),
        ("/coordinators", VIEWER, get(super::coordinators)),
        ("/fleet", VIEWER, get_all(LeaderHandle::get_fleet_overview)),
        ("/sites", VIEWER, get_all(|leader| leader.list_sites(ListSitesRequest {}))),
        ("/sites/{site}", VIEWER, get(control::get_site)),
        ("/sites/{site}/charts", VIEWER, get(insight_routes::site_charts)),
        ("/sites/{site}/logs", VIEWER, get(insight_routes::site_logs)),
        ("/models", VIEWER, get(control::list_models)),
        ("/models/{model}", VIEWER, get(control::describe_model)),
        ("/models/{model}/history", VIEWER, get(control::list_model_changes)),
    ]
}

pub fn all() -> Vec<HttpRoute> {
    let mut routes = shared();
    routes.extend([
        ("/openapi.json", RequiredPermission::Nothing, get(web_ui::openapi)),
        ("/whoami", VIEWER, get(control::who_am_i)),
        ("/stream", VIEWER, get(stream::open)),
        ("/jobs", OPERATOR, post_json(PLANNING_TIMEOUT, LeaderHandle::submit)),
        ("/explain", OPERATOR, post_json(PLANNING_TIMEOUT, LeaderHandle::explain)),
        ("/previews", OPERATOR, post_json(PLANNING_TIMEOUT, LeaderHandle::preview_job)),
        (
            "/jobs/{job}/cancel",
            OPERATOR,
            post_optional_json_by_path(|leader, job, body| leader.cancel_job(CancelJobRequest { job, ..body })),
        ),
        (
            "/jobs/{job}/stop",
            OPERATOR,
            post_json_by_path(QUICK_TIMEOUT, |leader, job, body| leader.stop_job(StopJobRequest { job, ..body })),
        ),
        (
            "/jobs/{job}/rescale",
            OPERATOR,
            post_json_by_path(PLANNING_TIMEOUT, |leader, job, body| {
                leader.rescale_job(RescaleJobRequest { job, ..body })
            }),
        ),
        (
            "/jobs/{job}/checkpoints",
            OPERATOR,
            post_by_path(|leader, job| leader.trigger_checkpoint(TriggerCheckpointRequest { job, dry_run: false })),
        ),
        (
            "/jobs/{job}/savepoints",
            OPERATOR,
            post_json_by_path(QUICK_TIMEOUT, |leader, job, body| {
                leader.create_savepoint(CreateSavepointRequest { job, ..body })
            }),
        ),
        (
            "/workers/{worker}/cordon",
            RequiredPermission::EveryJob,
            post_json_by_path(QUICK_TIMEOUT, |leader, worker, body| {
                leader.cordon_worker(CordonWorkerRequest { worker, ..body })
            }),
        ),
        (
            "/workers/{worker}/drain",
            RequiredPermission::EveryJob,
            post_by_path(|leader, worker| leader.drain_worker(DrainWorkerRequest { worker, dry_run: false })),
        ),
        ("/models/{model}/changes", RequiredPermission::EveryJob, post(control::change_model)),
    ]);
    routes
}
