//! Runs a site's uplink on whichever of its coordinators is the leader.
//!
//! The uplink keeps the site's identity, its certificate and the parent's job list in the subdirectory `parent`. With
//! several coordinators those files are copied into the replicated state, and a new leader starts from that copy. To the
//! parent, a change of leader then looks like a restart of the site.

use super::GroupMember;
use super::identity::MemberStage;
use crate::insight::cluster::ParentOutage;
use crate::meta::group::GroupChange;
use crate::security::{seal, unseal};
use crate::uplink::{self, ParentConnection, ParentFlags, UplinkConfig};
use ef_proto::error::{Error, ErrorCode};
use ef_tls::{ClusterKey, write_private};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

const DIRECTORY: &str = "parent";
const FILES: [&str; 5] = ["identity.json", "site.json", "wanted.json", "coordinators.json", "settings.json"];
const PURPOSE: &str = "identity of the site";

/// How often the leader checks the files for a renewed certificate. The parent accepts the previous one meanwhile.
const LOOK: Duration = Duration::from_millis(500);

/// The contents of the files, by name.
pub type ParentFiles = BTreeMap<String, String>;

/// A site's link to its parent, before it is started.
pub struct SiteUplink {
    /// The flags, and their result at the start of this process.
    pub flags: ParentFlags,
    pub config: UplinkConfig,
    pub up: watch::Sender<Option<ParentConnection>>,
    pub outage: watch::Sender<Option<ParentOutage>>,
}

/// Reads the files. Empty if the coordinator has no parent.
pub fn read_files(data_dir: &Path) -> ParentFiles {
    let read =
        |name: &str| Some((name.to_string(), std::fs::read_to_string(data_dir.join(DIRECTORY).join(name)).ok()?));
    FILES.into_iter().filter_map(read).collect()
}

pub fn write_files(data_dir: &Path, files: &ParentFiles) -> Result<(), Error> {
    let directory = data_dir.join(DIRECTORY);
    for (name, text) in FILES.iter().filter_map(|name| files.get_key_value(*name)) {
        let failed = |e| Error::new(ErrorCode::Unavailable, format!("cannot create {}: {e}", directory.display()));
        ef_store::create_directory(&directory).map_err(failed)?;
        write_private(&directory.join(name), text)?;
    }
    Ok(())
}

pub fn unseal_files(key: &ClusterKey, sealed: &str) -> Result<ParentFiles, Error> {
    if sealed.is_empty() { Ok(ParentFiles::new()) } else { unseal(key, PURPOSE, sealed) }
}

pub async fn run(member: Arc<GroupMember>, SiteUplink { flags, config, up, outage }: SiteUplink) {
    let mut replica = member.parts.replica.clone();
    // A single coordinator connects at once, even if a full disk keeps it from becoming the leader.
    let mut first = (member.parts.identity.file.stage == MemberStage::Alone).then_some(config);
    loop {
        let mut led = None;
        let mut config = match first.take() {
            Some(config) => config,
            None => {
                let Ok(term) = replica.wait_for(|replica| replica.leading.is_some()).await.map(|it| it.leading) else {
                    return;
                };
                led = term;
                match member.take_over_uplink(&flags).await {
                    Ok(config) => config,
                    Err(error) => {
                        tracing::warn!(%error, "cannot take over the link to the parent yet");
                        sleep(4 * LOOK).await;
                        continue;
                    }
                }
            }
        };

        let (replicate, mut requests) = mpsc::channel(1);
        config.replicate = Some(replicate);
        let mut tasks =
            uplink::start(config, &member.parts.leader, member.parts.clocks.clone(), up.clone(), outage.clone());

        loop {
            let now = member.replica();
            led = led.or(now.leading);
            if led != now.leading {
                break;
            }

            tokio::select! {
                changed = replica.changed() => if changed.is_err() { return },
                // The uplink may have stopped waiting.
                Some(done) = requests.recv() => drop(done.send(member.replicate_parent_files().await)),
                () = sleep(LOOK), if !now.group.members.is_empty() => {}
            }

            // A failure is retried in the next round.
            let _ = member.replicate_parent_files().await;
        }

        tasks.shutdown().await;
        up.send_replace(None);
        outage.send_replace(None);
    }
}

impl GroupMember {
    pub(super) fn is_site(&self) -> bool {
        self.parts.data_dir.join(DIRECTORY).join("site.json").exists()
    }

    /// Empty if the coordinator has no parent.
    pub(super) fn sealed_parent_files(&self) -> Result<String, Error> {
        let files = read_files(&self.parts.data_dir);
        if files.is_empty() { Ok(String::new()) } else { seal(&self.parts.identity.key, PURPOSE, &files) }
    }

    /// Continues from the previous leader's files, as a new start of the site.
    async fn take_over_uplink(&self, flags: &ParentFlags) -> Result<UplinkConfig, Error> {
        let data_dir = &self.parts.data_dir;
        write_files(data_dir, &unseal_files(&self.parts.identity.key, &self.replica().group.parent)?)?;
        let boot = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), self.node());
        let config =
            flags.clone().settle(data_dir, boot).await?.ok_or_else(|| Error::invalid("the parent is not known"))?;
        self.replicate_parent_files().await.map(|()| config)
    }

    async fn replicate_parent_files(&self) -> Result<(), Error> {
        let group = self.replica().group;
        let key = &self.parts.identity.key;
        if group.members.is_empty() || unseal_files(key, &group.parent) == Ok(read_files(&self.parts.data_dir)) {
            return Ok(());
        }
        self.change(GroupChange::Parent { sealed: self.sealed_parent_files()? }).await
    }
}
