//! Several active jobs can have one name. The coordinator then chooses the newest, which the user may not expect.

use super::session::CliSession;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::ListJobsRequest;

/// The ids of the other active jobs with the `name` by which the job `chosen` was found.
pub async fn list_namesakes(name: &str, chosen: &str, session: &CliSession) -> Result<Vec<String>, Error> {
    if name == chosen {
        return Ok(Vec::new());
    }

    let jobs = session.client.list_jobs(ListJobsRequest {}).await?.jobs;
    let namesakes = jobs.into_iter().filter(|job| job.name == name && job.id != chosen && !job.status().has_ended());
    Ok(namesakes.map(|job| job.id).collect())
}

pub async fn warn_of_namesakes(name: &str, chosen: &str, session: &mut CliSession) {
    for id in list_namesakes(name, chosen, session).await.unwrap_or_default() {
        session.tell(format_args!(
            "warning: the older job {id} has the same name, and is not affected; to choose it, give its id"
        ));
    }
}
