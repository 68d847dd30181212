//! Converts the responses to changes to and from the form in which the replicated state retains them.

use crate::leader::mailbox::LeaderResponse;
use crate::meta::StoredAnswer;
use ef_proto::wire::generated::control::SubmitResponse;
use prost::Message;

/// A submission's plan is retained only up to this size.
const PLAN_BYTES_MAX: usize = 4 << 10;

/// None if repeating the request is harmless, or if its response holds a secret that is not stored.
pub fn store(key: &str, response: &LeaderResponse) -> Option<StoredAnswer> {
    let (kind, body) = match response {
        LeaderResponse::Submit(it) if it.plan.len() > PLAN_BYTES_MAX => {
            ("submit", SubmitResponse { plan: String::new(), ..it.clone() }.encode_to_vec())
        }
        LeaderResponse::Submit(it) => ("submit", it.encode_to_vec()),
        LeaderResponse::StopJob(it) => ("stop", it.encode_to_vec()),
        LeaderResponse::CancelJob(it) => ("cancel", it.encode_to_vec()),
        LeaderResponse::RescaleJob(it) => ("rescale", it.encode_to_vec()),
        LeaderResponse::Savepoint(it) => ("savepoint", it.encode_to_vec()),
        LeaderResponse::Worker(it) => ("worker", it.encode_to_vec()),
        LeaderResponse::DrainWorker(it) => ("drain", it.encode_to_vec()),
        LeaderResponse::Site(it) => ("site", it.encode_to_vec()),
        _ => return None,
    };
    Some(StoredAnswer { key: key.into(), kind: kind.into(), body })
}

pub fn load(answer: &StoredAnswer) -> Option<LeaderResponse> {
    fn decoded<M: Message + Default>(answer: &StoredAnswer) -> Option<M> {
        M::decode(&answer.body[..]).ok()
    }

    Some(match answer.kind.as_str() {
        "submit" => LeaderResponse::Submit(decoded(answer)?),
        "stop" => LeaderResponse::StopJob(decoded(answer)?),
        "cancel" => LeaderResponse::CancelJob(decoded(answer)?),
        "rescale" => LeaderResponse::RescaleJob(decoded(answer)?),
        "savepoint" => LeaderResponse::Savepoint(decoded(answer)?),
        "worker" => LeaderResponse::Worker(decoded(answer)?),
        "drain" => LeaderResponse::DrainWorker(decoded(answer)?),
        "site" => LeaderResponse::Site(decoded(answer)?),
        _ => return None,
    })
}
