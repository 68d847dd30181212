//! The routes under `/api/v1`. `ui/tools/routes.ts` describes them for the OpenAPI file, and a test compares the two.

use super::{OPERATOR, Route, VIEWER, control, looks, page, stream};
use crate::access::Needs;
use axum::routing::{get, post};

/// Routes whose response is the same for all callers with the same permissions. Each can be a topic of the event stream.
pub fn shared() -> Vec<Route> {
    vec![
        ("/overview", VIEWER, get(looks::overview)),
        ("/charts", VIEWER, get(looks::cluster_charts)),
        ("/jobs", VIEWER, get(control::jobs)),
        ("/jobs/{job}", VIEWER, get(control::job)),
        ("/jobs/{job}/graph", VIEWER, get(looks::graph)),
        ("/jobs/{job}/charts", VIEWER, get(looks::job_charts)),
        ("/jobs/{job}/checkpoints", VIEWER, get(control::checkpoints)),
        ("/jobs/{job}/traces", VIEWER, get(looks::traces)),
        ("/jobs/{job}/failures", VIEWER, get(looks::failures)),
        ("/jobs/{job}/events", VIEWER, get(control::events)),
        ("/jobs/{job}/logs", VIEWER, get(looks::logs)),
        ("/jobs/{job}/operators/{operator}/subtasks", VIEWER, get(looks::subtasks)),
        // Viewers may see metrics but not rows. Operators can read any table with SQL anyway.
        ("/jobs/{job}/operators/{operator}/rows", OPERATOR, get(looks::rows)),
        ("/savepoints", VIEWER, get(control::savepoints)),
        ("/workers", VIEWER, get(control::workers)),
        ("/workers/{worker}", VIEWER, get(control::worker)),
        ("/fleet", VIEWER, get(looks::fleet)),
        ("/sites", VIEWER, get(control::sites)),
        ("/sites/{site}", VIEWER, get(control::site)),
        ("/sites/{site}/charts", VIEWER, get(looks::site_charts)),
        ("/models", VIEWER, get(control::models)),
        ("/models/{model}", VIEWER, get(control::model)),
        ("/models/{model}/history", VIEWER, get(control::model_history)),
    ]
}

pub fn all() -> Vec<Route> {
    let mut routes = shared();
    routes.extend([
        ("/openapi.json", Needs::Nothing, get(page::openapi)),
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
        ("/workers/{worker}/cordon", Needs::EveryJob, post(control::cordon)),
        ("/workers/{worker}/drain", Needs::EveryJob, post(control::drain)),
        ("/models/{model}/changes", Needs::EveryJob, post(control::change_model)),
    ]);
    routes
}
