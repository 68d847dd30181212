//! Sets the replicas of each autoscaled pool of workers to what the coordinator wants, and deletes the workers of pods that
//! were removed. A pod that is removed gets SIGTERM, and hands its tasks over first.

use super::kubernetes::{KubernetesApi, Resource};
use ef_client::remote::Client;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::status::WorkerStatus;
use ef_proto::wire::generated::control::{DeleteWorkerRequest, ListWorkersRequest, ListWorkersResponse, Worker};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct PoolScaler {
    /// For each StatefulSet that is too large: since when, and the most replicas that it has needed since.
    surplus: BTreeMap<String, (u64, u32)>,
}

fn replicas(set: &Resource) -> u32 {
    set.spec["replicas"].as_u64().unwrap_or(0) as u32
}

/// The ordinal of a worker's pod, if it belongs to this StatefulSet.
fn ordinal(set: &Resource, worker: &Worker) -> Option<u32> {
    worker.id.strip_prefix(&set.metadata.name)?.strip_prefix('-')?.parse().ok()
}

impl PoolScaler {
    pub async fn scale(
        &mut self,
        kubernetes: &KubernetesApi,
        client: &Client,
        release: &str,
        now: u64,
    ) -> Result<(), Error> {
        let selector = format!("app.kubernetes.io/instance={release},app.kubernetes.io/component=worker");
        let sets = kubernetes.list("apps/v1", "statefulsets", &selector).await?;
        let cluster = client.list_workers(ListWorkersRequest {}).await?;
        for set in &sets {
            let name = &set.metadata.name;
            if let Some(wanted) = self.decide(set, &cluster, now) {
                tracing::info!("scaling `{name}` from {} to {wanted} workers", replicas(set));
                let patch = serde_json::json!({ "spec": { "replicas": wanted } });
                kubernetes.patch("apps/v1", &format!("statefulsets/{name}/scale"), &patch).await?;
                continue;
            }

            let is_removed = |worker: &&Worker| {
                worker.status() == WorkerStatus::Lost && ordinal(set, worker).is_some_and(|it| it >= replicas(set))
            };
            for worker in cluster.workers.iter().filter(is_removed) {
                match client.delete_worker(DeleteWorkerRequest { worker: worker.id.clone(), dry_run: false }).await {
                    Ok(_) => tracing::info!("deleted worker `{}`, whose pod was removed", worker.id),
                    // Its heartbeat has not timed out yet.
                    Err(error) if error.code == ErrorCode::Conflict => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// The new number of replicas, if it should change now.
    fn decide(&mut self, set: &Resource, cluster: &ListWorkersResponse, now: u64) -> Option<u32> {
        let annotation = |name: &str| set.metadata.annotations.get(&format!("edgeflow.io/{name}"));
        let number = |name: &str| annotation(name)?.parse::<u32>().ok();
        let least = number("min-replicas")?;
        let most = number("max-replicas")?;
        let slots = number("slots")?.max(1);
        let pool = cluster.pools.iter().find(|pool| Some(&pool.name) == annotation("pool"));
        let needed = pool.map_or(replicas(set), |pool| pool.slots_wanted.div_ceil(slots)).min(most).max(least);
        let (since_ms, peak) = self.surplus.remove(&set.metadata.name).unwrap_or((now, needed));
        if needed >= replicas(set) {
            return (needed > replicas(set)).then_some(needed);
        }

        let (since_ms, peak) = if peak < replicas(set) { (since_ms, peak.max(needed)) } else { (now, needed) };
        self.surplus.insert(set.metadata.name.clone(), (since_ms, peak));
        let stays = |worker: &&Worker| {
            worker.status() == WorkerStatus::Ready
                && !worker.cordoned
                && ordinal(set, worker).is_some_and(|it| it < peak)
        };
        let has_space = cluster.workers.iter().filter(stays).count() as u32 == peak;
        (has_space && now >= since_ms + 1000 * u64::from(number("scale-down-delay-seconds")?)).then_some(peak)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::wire::generated::control::WorkerPool;

    #[test]
    fn pool_grows_at_once_and_shrinks_after_its_delay_onto_ready_workers() {
        let mut set = Resource { spec: serde_json::json!({ "replicas": 3 }), ..Resource::default() };
        set.metadata.name = "w".into();
        let annotations = [
            ("pool", "p"),
            ("slots", "2"),
            ("min-replicas", "1"),
            ("max-replicas", "5"),
            ("scale-down-delay-seconds", "60"),
        ];
        set.metadata.annotations =
            annotations.map(|(name, value)| (format!("edgeflow.io/{name}"), value.into())).into();
        let mut scaler = PoolScaler::default();
        let mut decide = |second: u64, slots_wanted, state: &str| {
            let workers =
                (0..3).map(|n| Worker { id: format!("w-{n}"), state: state.into(), ..Worker::default() }).collect();
            let pools = vec![WorkerPool { name: "p".into(), slots: 6, slots_wanted }];
            scaler.decide(&set, &ListWorkersResponse { workers, pools }, second * 1000)
        };
        assert_eq!([decide(0, 7, "READY"), decide(0, 99, "READY"), decide(0, 5, "READY")], [Some(4), Some(5), None]);
        assert_eq!([decide(10, 0, "READY"), decide(40, 3, "READY"), decide(69, 0, "READY")], [None; 3]);
        assert_eq!([decide(70, 0, "LOST"), decide(71, 0, "READY")], [None, Some(2)]);
    }
}
