//! A site's side of its management: follows the parent's directives, applies settings, and reports statuses and log lines.
//! Its calls use the connection of the site's control stream, and cost no traffic while nothing changes.

use super::cache::blocking;
use super::hub::{FleetHub, SITE_LOG_TARGET};
use super::installer::{self, LaunchedProcess};
use super::lock;
use super::site_log::printable;
use super::spool::LogSpool;
use crate::leader::LeaderClock;
use crate::meta::fleet::FleetChange;
use crate::uplink::{ParentConnection, settings};
use ef_proto::error::Error;
use ef_proto::wire::generated::control::site_management_client::SiteManagementClient;
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::Code;
use tracing::Level;

const SPOOL: &str = "parent/unsent-logs.json";
const TICK: Duration = Duration::from_secs(1);
/// The unsent lines are written to disk every this many ticks, if they have changed.
const SAVE_TICKS: u32 = 5;
const RETRY: Duration = Duration::from_secs(10);
/// Timeout of a call, which may be queued behind a megabyte of rows.
pub(super) const CALL: Duration = Duration::from_secs(120);
/// Maximum number of statuses in one report.
const STATUSES_MAX: usize = 1000;

/// What the process of a site lets its parent change.
#[derive(Clone)]
pub struct SiteProcess {
    /// Notified when the process should take a last checkpoint and start again.
    pub restart: Arc<Notify>,
    /// Checks a value for `--disk`.
    pub check_disk: Arc<dyn Fn(&str) -> Result<(), Error> + Send + Sync>,
    /// Set if a launcher runs the process.
    pub launched: Option<LaunchedProcess>,
}

pub(super) type Uplink = watch::Receiver<Option<ParentConnection>>;

struct Agent {
    hub: Arc<FleetHub>,
    site: String,
    up: Uplink,
    wall: LeaderClock,
}

/// Runs the agent for as long as the coordinator runs.
pub async fn run(hub: Arc<FleetHub>, site: String, up: Uplink, process: Option<SiteProcess>, wall: LeaderClock) {
    let stored = std::fs::read(hub.data_dir.join(SPOOL)).ok().and_then(|text| serde_json::from_slice(&text).ok());
    *lock(&hub.spool) = Some(stored.unwrap_or_default());
    let agent = Agent { hub, site, up, wall };
    tokio::join!(
        agent.apply_settings(process.as_ref()),
        installer::run(&agent.hub, &agent.site, agent.up.clone(), process.as_ref()),
        agent.adopt_choices(),
        agent.collect_logs(),
        agent.fetch_for_children(),
        agent.talk()
    );
}

fn set_log_level(settings: &SiteSettings) {
    let level = settings.log_level.parse::<Level>().ok();
    ef_logs::set_level(level);
    ef_logs::tap(level.unwrap_or(Level::WARN));
}

impl Agent {
    async fn talk(&self) {
        let mut up = self.up.clone();
        loop {
            let channel = up.borrow_and_update().as_ref().map(|parent| parent.channel.clone());
            let session = async {
                while let Some(parent) = channel.clone().map(SiteManagementClient::new) {
                    let ended = tokio::select! {
                        ended = self.follow(parent.clone()) => ended,
                        ended = self.report(parent) => ended,
                    };
                    // The parent runs without the management of sites.
                    if ended.is_err_and(|status| status.code() == Code::Unimplemented) {
                        break;
                    }
                    self.set_directives(SiteDirectives::default());
                    sleep(RETRY).await;
                }
                std::future::pending().await
            };

            tokio::select! {
                () = session => {}
                changed = up.changed() => if changed.is_err() { return },
            }
            self.set_directives(SiteDirectives::default());
        }
    }

    fn set_directives(&self, directives: SiteDirectives) {
        self.hub
            .sources
            .send_if_modified(|sources| std::mem::replace(&mut sources.from_parent, directives) != sources.from_parent);
    }

    async fn follow(&self, mut parent: SiteManagementClient<tonic::transport::Channel>) -> Result<(), tonic::Status> {
        let mut stream = parent.follow(FollowDirectivesRequest { site: self.site.clone() }).await?.into_inner();
        while let Some(directives) = stream.message().await? {
            self.set_directives(directives);
        }
        Ok(())
    }

    async fn report(&self, mut parent: SiteManagementClient<tonic::transport::Channel>) -> Result<(), tonic::Status> {
        let mut sent: BTreeMap<String, SiteRelease> = BTreeMap::new();
        loop {
            let statuses: BTreeMap<String, SiteRelease> = {
                let all = lock(&self.hub.statuses);
                let changed = all.iter().filter(|(name, status)| sent.get(*name) != Some(status));
                changed.take(STATUSES_MAX).map(|(name, status)| (name.clone(), status.clone())).collect()
            };
            let lines = lock(&self.hub.spool).as_ref().map(LogSpool::batch).unwrap_or_default();

            if !statuses.is_empty() || !lines.is_empty() {
                let report =
                    ManagementReport { site: self.site.clone(), statuses: statuses.clone(), lines: lines.clone() };
                let answer =
                    timeout(CALL, parent.report(report)).await.map_err(|_| tonic::Status::unavailable("no answer"))?;
                // The parent would refuse these lines again, as after the site was renamed.
                if !answer.as_ref().is_err_and(|status| status.code() == Code::InvalidArgument) {
                    answer?;
                }
                lock(&self.hub.spool).iter_mut().for_each(|spool| spool.acknowledge(&lines));
                sent.extend(statuses);
            }
            sleep(TICK).await;
        }
    }

    async fn collect_logs(&self) {
        let mut saved = lock(&self.hub.spool).as_ref().map(serde_json::to_string).and_then(Result::ok);
        loop {
            for _ in 0..SAVE_TICKS {
                sleep(TICK).await;
                self.take_tapped_lines().await;
            }
            let text = lock(&self.hub.spool).as_ref().map(serde_json::to_string).and_then(Result::ok);
            if let Some(text) = text.filter(|text| saved.as_ref() != Some(text)) {
                let path = self.hub.data_dir.join(SPOOL);
                let written = text.clone();
                // On a full disk the lines stay in memory. A warning would only add to them.
                saved = blocking(move || ef_tls::write_private(&path, &written)).await.ok().map(|()| text);
            }
        }
    }

    async fn take_tapped_lines(&self) {
        let (mut tapped, dropped) = ef_logs::take_tapped_lines();
        tapped.retain(|line| line.target != SITE_LOG_TARGET);
        let may_quote_rows = tapped.is_empty() || self.may_quote_rows().await;
        let (mut spool, now) = (lock(&self.hub.spool), (self.wall)());
        let Some(spool) = spool.as_mut() else { return };

        for line in tapped {
            let is_harmless = ["ef_coordinator::fleet", "ef_coordinator::uplink::link", "ef_tls"]
                .iter()
                .any(|it| line.target.starts_with(it));
            let message = if may_quote_rows || is_harmless {
                printable(&line.message)
            } else {
                format!("a message of `{}` is withheld, because a job has images or 'residency.columns'", line.target)
            };
            spool.add(SiteLogLine { site: self.site.clone(), at_ms: now, level: line.level.to_string(), message });
        }

        spool.omit(dropped);
        spool.tick(&self.site, now);
    }

    /// Whether no job restricts where its values may go. False if the leader cannot be asked.
    async fn may_quote_rows(&self) -> bool {
        let answer = timeout(TICK, self.hub.leader.has_residency_rules()).await;
        matches!(answer, Ok(Ok(false)))
    }

    async fn apply_settings(&self, process: Option<&SiteProcess>) {
        let mut current = settings::load(&self.hub.data_dir);
        let mut sources = self.hub.sources.subscribe();
        set_log_level(&current);
        while sources.changed().await.is_ok() {
            let wanted = sources.borrow_and_update().from_parent.settings.get(&self.site).cloned();
            let Some(mut wanted) = wanted.filter(|wanted| *wanted != current) else { continue };
            let is_new_disk = !wanted.disk.is_empty() && wanted.disk != current.disk;
            if let Some(Err(error)) = process.filter(|_| is_new_disk).map(|process| (process.check_disk)(&wanted.disk))
            {
                tracing::error!("the disk budget from the parent is not used: {error}");
                wanted.disk.clone_from(&current.disk);
            }

            if let Err(error) = settings::save(&self.hub.data_dir, &wanted) {
                tracing::error!(%error, "cannot store the settings from the parent yet");
                sleep(RETRY).await;
                sources.mark_changed();
                continue;
            }

            if wanted.log_level != current.log_level {
                set_log_level(&wanted);
                lock(&self.hub.spool).iter_mut().for_each(LogSpool::renew_budget);
            }

            current.log_level.clone_from(&wanted.log_level);
            match process {
                _ if current == wanted => {}
                Some(process) => {
                    tracing::info!("restarting with the labels and the disk budget from the parent");
                    process.restart.notify_one();
                }
                None => tracing::warn!("the labels from the parent take effect when this coordinator is restarted"),
            }
            current = wanted;
        }
    }

    /// Stores the parent's choices about held rows, because the jobs of this site may be the ones that hold them.
    async fn adopt_choices(&self) {
        let mut sources = self.hub.sources.subscribe();
        let mut adopted: Vec<SiteChoice> = Vec::new();
        while sources.changed().await.is_ok() {
            let (offered, choices) = {
                let sources = sources.borrow_and_update();
                let is_new =
                    |choice: &&SiteChoice| !sources.own.choices.contains(*choice) && !adopted.contains(*choice);
                let offered = &sources.from_parent.choices;
                (offered.clone(), offered.iter().filter(is_new).cloned().collect::<Vec<_>>())
            };
            if choices.is_empty() {
                continue;
            }

            match self.hub.leader.change_fleet(FleetChange::ChooseHeldRows { choices }).await {
                Ok(()) => adopted = offered,
                Err(error) => {
                    tracing::error!(%error, "cannot store the parent's choice about held rows yet");
                    sleep(RETRY).await;
                    sources.mark_changed();
                }
            }
        }
    }

    async fn fetch_for_children(&self) {
        let mut missing = self.hub.missing.subscribe();
        while let Ok(Some(release)) = missing.wait_for(Option::is_some).await.map(|release| release.clone()) {
            if let Err(error) = installer::download(&self.hub, &self.up, &release).await {
                tracing::warn!(%error, "cannot fetch release `{}` for its child sites", release.version);
                sleep(RETRY).await;
            }
            self.hub.missing.send_replace(None);
        }
    }
}
