//! Encodes and decodes the responses that the cluster's metadata retains ([`StoredAnswer`]).
//!
//! A client that gets no response, for example during a failover, repeats its request with the same idempotency key.
//! It then gets the stored response, so that the job is not submitted or rescaled twice.

use crate::leader::mailbox::LeaderResponse;
use crate::meta::StoredAnswer;
use ef_proto::wire::generated::control::SubmitResponse;
use prost::Message;

/// A submission's plan is retained only up to this size.
const PLAN_BYTES_MAX: usize = 4 << 10;

/// Returns None if repeating the request is harmless, or if its response holds a secret that is not stored.
pub fn encode_stored_answer(idempotency_key: &str, response: &LeaderResponse) -> Option<StoredAnswer> {
    let (kind, body) = match response {
        LeaderResponse::Submit(message) if message.plan.len() > PLAN_BYTES_MAX => {
            ("submit", SubmitResponse { plan: String::new(), ..message.clone() }.encode_to_vec())
        }
        LeaderResponse::Submit(message) => ("submit", message.encode_to_vec()),
        LeaderResponse::StopJob(message) => ("stop", message.encode_to_vec()),
        LeaderResponse::CancelJob(message) => ("cancel", message.encode_to_vec()),
        LeaderResponse::RescaleJob(message) => ("rescale", message.encode_to_vec()),
        LeaderResponse::Savepoint(message) => ("savepoint", message.encode_to_vec()),
        LeaderResponse::Worker(message) => ("worker", message.encode_to_vec()),
        LeaderResponse::DrainWorker(message) => ("drain", message.encode_to_vec()),
        LeaderResponse::Site(message) => ("site", message.encode_to_vec()),
        _ => return None,
    };
    Some(StoredAnswer { key: idempotency_key.into(), kind: kind.into(), body })
}

pub fn decode_stored_answer(answer: &StoredAnswer) -> Option<LeaderResponse> {
    fn decode_body<M: Message + Default>(answer: &StoredAnswer) -> Option<M> {
        M::decode(&answer.body[..]).ok()
    }

    Some(match answer.kind.as_str() {
        "submit" => LeaderResponse::Submit(decode_body(answer)?),
        "stop" => LeaderResponse::StopJob(decode_body(answer)?),
        "cancel" => LeaderResponse::CancelJob(decode_body(answer)?),
        "rescale" => LeaderResponse::RescaleJob(decode_body(answer)?),
        "savepoint" => LeaderResponse::Savepoint(decode_body(answer)?),
        "worker" => LeaderResponse::Worker(decode_body(answer)?),
        "drain" => LeaderResponse::DrainWorker(decode_body(answer)?),
        "site" => LeaderResponse::Site(decode_body(answer)?),
        _ => return None,
    })
}
