//! The routes under `/api/v1`. `ui/tools/routes.ts` describes them for the OpenAPI file, and a test compares the two.

use super::{control, insight_routes, stream, web_ui};
use crate::access::RequiredPermission;
use crate::api::http_route::{HttpRoute, OPERATOR, VIEWER};
use axum::routing::{get, post};

/// Routes whose response is the same for all callers with the same permissions. The web UI can subscribe to each of
/// them through `/api/v1/stream`.
pub fn shared() -> Vec<HttpRoute> {
    vec![
        ("/overview", VIEWER, get(insight_routes::overview)),
        ("/charts", VIEWER, get(insight_routes::cluster_charts)),
        ("/jobs", VIEWER, get(control::jobs)),
        ("/jobs/{job}", VIEWER, get(control::job)),
        ("/jobs/{job}/graph", VIEWER, get(insight_routes::graph)),
        ("/jobs/{job}/charts", VIEWER, get(insight_routes::job_charts)),
        ("/jobs/{job}/checkpoints", VIEWER, get(control::checkpoints)),
        ("/jobs/{job}/traces", VIEWER, get(insight_routes::traces)),
        ("/jobs/{job}/failures", VIEWER, get(insight_routes::failures)),
        ("/jobs/{job}/events", VIEWER, get(control::events)),
        ("/jobs/{job}/logs", VIEWER, get(insight_routes::logs)),
        ("/jobs/{job}/operators/{operator}/subtasks", VIEWER, get(insight_routes::subtasks)),
        // Sampled rows need the `operator` user role: a `viewer` may see metrics but not data, while an `operator` can
        // read any table with SQL anyway.
        ("/jobs/{job}/operators/{operator}/rows", OPERATOR, get(insight_routes::rows)),
        ("/savepoints", VIEWER, get(control::savepoints)),
        ("/workers", VIEWER, get(control::workers)),
        ("/workers/{worker}", VIEWER, get(control::worker)),
        ("/coordinators", VIEWER, get(super::coordinators)),
        ("/fleet", VIEWER, get(insight_routes::fleet)),
        ("/sites", VIEWER, get(control::sites)),
        ("/sites/{site}", VIEWER, get(control::site)),
        ("/sites/{site}/charts", VIEWER, get(insight_routes::site_charts)),
        ("/sites/{site}/logs", VIEWER, get(insight_routes::site_logs)),
        ("/models", VIEWER, get(control::models)),
        ("/models/{model}", VIEWER, get(control::model)),
        ("/models/{model}/history", VIEWER, get(control::model_history)),
    ]
}

pub fn all() -> Vec<HttpRoute> {
    let mut routes = shared();
    routes.extend([
        ("/openapi.json", RequiredPermission::Nothing, get(web_ui::openapi)),
        ("/whoami", VIEWER, get(control::who_am_i)),
        ("/stream", VIEWER, get(stream::open)),
        ("/jobs", OPERATOR, post(control::submit)),
        ("/explain", OPERATOR, post(control::explain)),
        ("/previews", OPERATOR, post(control::preview)),
        ("/jobs/{job}/cancel", OPERATOR, post(control::cancel)),
        ("/jobs/{job}/stop", OPERATOR, post(control::stop)),
        ("/jobs/{job}/rescale", OPERATOR, post(control::rescale)),
        ("/jobs/{job}/checkpoints", OPERATOR, post(control::checkpoint)),
        ("/jobs/{job}/savepoints", OPERATOR, post(control::savepoint)),
        ("/workers/{worker}/cordon", RequiredPermission::EveryJob, post(control::cordon)),
        ("/workers/{worker}/drain", RequiredPermission::EveryJob, post(control::drain)),
        ("/models/{model}/changes", RequiredPermission::EveryJob, post(control::change_model)),
    ]);
    routes
}
