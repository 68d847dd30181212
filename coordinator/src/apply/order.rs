//! Orders overlapping calls of `efctl apply`, each of which repeats its request until it is done: the later one wins.
//!
//! The order is not replicated. A new leader learns it from the repeated requests, whose sequence numbers are times.

use super::hash;
use ef_proto::wire::generated::control::{ApplyRequest, JobSpec};
use std::collections::BTreeMap;

/// How long a declaration is remembered after its last repetition. An earlier call repeats its request far sooner.
const REMEMBERED_MS: u64 = 10 * 60_000;

/// The latest declarations of each owner.
#[derive(Default)]
pub struct ApplyOrder {
    last_sequence: u64,
    /// By owner and job name. The empty name stands for all jobs that a call with `prune` has not named.
    declarations: BTreeMap<(String, String), Declaration>,
}

struct Declaration {
    sequence: u64,
    target: JobTarget,
    repeated_ms: u64,
}

#[derive(PartialEq)]
enum JobTarget {
    Absent,
    /// The call has named the job in `keep`.
    Present,
    Specified {
        hash: String,
        parallelism: Option<u32>,
        is_suspended: bool,
        from_savepoint: String,
    },
}

fn describe_target(spec: &JobSpec) -> JobTarget {
    JobTarget::Specified {
        hash: hash(spec),
        parallelism: spec.parallelism,
        is_suspended: spec.suspended,
        from_savepoint: spec.from_savepoint.clone(),
    }
}

impl ApplyOrder {
    /// Gives a first request its sequence number, and records what the request declares.
    pub fn record_request(&mut self, request: &mut ApplyRequest, now: u64) {
        if request.sequence == 0 {
            request.sequence = now.max(self.last_sequence.saturating_add(1));
        }
        self.last_sequence = self.last_sequence.max(request.sequence);
        self.declarations.retain(|_, declaration| now < declaration.repeated_ms + REMEMBERED_MS);
        if request.dry_run {
            return;
        }

        let mut targets: Vec<(&str, JobTarget)> =
            request.jobs.iter().map(|spec| (spec.name.as_str(), describe_target(spec))).collect();
        if request.prune {
            targets.extend(request.keep.iter().map(|name| (name.as_str(), JobTarget::Present)));
            targets.push(("", JobTarget::Absent));
        }
        for (name, target) in targets {
            let key = (request.owner.clone(), name.to_string());
            if self.declarations.get(&key).is_none_or(|known| known.sequence <= request.sequence) {
                self.declarations.insert(key, Declaration { sequence: request.sequence, target, repeated_ms: now });
            }
        }
    }

    /// Whether a later call wants something else for this job than `request` does. Without `spec`, the request prunes it.
    pub fn is_superseded(&self, request: &ApplyRequest, name: &str, spec: Option<&JobSpec>) -> bool {
        // Within one call, the declaration of a job overrides the prune, which is stored under the empty name.
        let declarations = ["", name].map(|name| self.declarations.get(&(request.owner.clone(), name.to_string())));
        let latest = declarations.into_iter().flatten().max_by_key(|declaration| declaration.sequence);
        let target = spec.map_or(JobTarget::Absent, describe_target);
        latest.is_some_and(|latest| latest.sequence > request.sequence && latest.target != target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(order: &mut ApplyOrder, jobs: &[(&str, &str)], prune: bool) -> ApplyRequest {
        let jobs =
            jobs.iter().map(|(name, sql)| JobSpec { name: (*name).into(), sql: (*sql).into(), ..Default::default() });
        let mut request = ApplyRequest { jobs: jobs.collect(), prune, ..Default::default() };
        order.record_request(&mut request, 1);
        request
    }

    fn list_superseded(order: &ApplyOrder, request: &ApplyRequest) -> String {
        let superseded = request.jobs.iter().filter(|spec| order.is_superseded(request, &spec.name, Some(spec)));
        superseded.map(|spec| spec.name.as_str()).collect()
    }

    #[test]
    fn later_call_wins_only_where_it_differs() {
        for (prune, expected) in [(false, "b"), (true, "bc")] {
            let mut order = ApplyOrder::default();
            let mut earlier = record(&mut order, &[("a", "1"), ("b", "1"), ("c", "1")], true);
            let later = record(&mut order, &[("a", "1"), ("b", "2"), ("d", "1")], prune);
            order.record_request(&mut earlier, 2);

            assert_eq!(list_superseded(&order, &earlier), expected);
            assert_eq!(list_superseded(&order, &later), "");
            assert!(order.is_superseded(&earlier, "d", None), "the earlier call would prune the new job");
            assert!(!order.is_superseded(&earlier, "e", None));
        }
    }
}
