//! The flags for the parent coordinator, and the connection settings derived from them. They are stored in the data
//! directory, so later starts need no flags.

use super::driver::{change_wanted, has_jobs};
use super::embedded_job::DeviceEmbeddedJob;
use super::settings;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::placement::{Tier, check_site};
use ef_tls::member::{
    self, CertificateRenewer, CoordinatorFlags, Enrolment, MemberHandle, RenewalClocks, StoredIdentity, passes,
};
use ef_tls::{AccessToken, MemberRole, ReloadableCredentials, TlsFiles, write_private};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// The command-line flags that configure a site's connection to its parent coordinator.
#[derive(Clone, Debug, Default)]
pub struct ParentFlags {
    /// The parent's URLs. If empty, the parent of the last start is used, if any.
    pub parent: Vec<String>,
    /// A token, or the path of a file that holds it.
    pub join: Option<String>,
    pub site: Option<String>,
    pub tier: Option<Tier>,
    pub labels: BTreeMap<String, String>,
    /// The coordinator's externally issued certificate, which may also authenticate it to the parent.
    pub files: Option<TlsFiles>,
    pub insecure: bool,
}

/// A site's settings and credentials for connecting to its parent coordinator.
pub struct UplinkConfig {
    pub site: String,
    pub tier: Tier,
    pub labels: BTreeMap<String, String>,
    pub(super) urls: Vec<String>,
    /// The subdirectory `parent` of the data directory, which stores the site's data about its parent coordinator.
    pub(super) directory: PathBuf,
    /// An id for this start of the site's process. The next field, `before`, is the id of the previous start.
    pub(super) boot: u64,
    pub(super) before: u64,
    /// The job embedded in a device's standalone binary. None if the site is not a device.
    pub(super) program: Option<DeviceEmbeddedJob>,
    /// Set if the site has several coordinators.
    pub replicate: Option<ReplicationRequests>,
    access: SiteCredentials,
}

/// Asks that the files in the subdirectory `parent` be copied to the other coordinators. Each request carries the channel
/// for its outcome.
pub type ReplicationRequests = mpsc::Sender<oneshot::Sender<Result<(), Error>>>;

/// How a site authenticates to its parent coordinator.
enum SiteCredentials {
    /// No TLS: the parent trusts the name that the site reports.
    Plain,
    /// A certificate from the parent's authority, which is renewed automatically.
    Kept(Box<StoredIdentity>),
    /// An externally issued certificate.
    Files(TlsFiles, ReloadableCredentials),
    /// The site has a join token, and the parent has not answered yet.
    Joining(Box<StoredIdentity>, AccessToken),
}

/// The contents of `site.json`: the site's identity at its last start.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredSiteIdentity {
    site: String,
    tier: Option<Tier>,
    labels: BTreeMap<String, String>,
    boot: u64,
}

impl ParentFlags {
    /// Resolves the flags into connection settings, or None if there is no parent. Invalid flags or an invalid token
    /// fail immediately; an unreachable parent is not waited for.
    pub async fn settle(self, data_dir: &Path, boot: u64) -> Result<Option<UplinkConfig>, Error> {
        let directory = data_dir.join("parent");
        let mut kept = StoredIdentity::load(&directory)?;
        if self.parent.is_empty() && kept.coordinator.is_empty() {
            return match self.join {
                Some(_) => Err(Error::invalid(
                    "--join is for a site that has a parent coordinator: specify the parent with --parent URL",
                )),
                None => Ok(None),
            };
        }

        let known = StoredSiteIdentity::load(&directory)?;
        let Some(site) = self.site.clone().or(Some(known.site.clone()).filter(|site| !site.is_empty())) else {
            return Err(Error::invalid(
                "--parent needs --site NAME, which is unique among the parent's sites, like plant-a/line-3",
            ));
        };

        check_site(&site).map_err(|error| Error::invalid(format!("--site: {error}")))?;
        if !known.site.is_empty() && known.site != site && has_jobs(&directory) {
            return Err(Error::invalid(format!(
                "--site {site}: this data directory belongs to site `{}`, and holds that site's jobs and \
                 rows; use that site name, or start the new site with another --data-dir. To rename the site, first \
                 let it send its rows and leave its jobs, as the manual describes under \"Moving a site\"",
                known.site
            )));
        }

        let urls = if self.parent.is_empty() { &kept.coordinator } else { &self.parent };
        let plain = urls.iter().any(|url| url.starts_with("http:"));
        let files = self.files.clone().filter(|_| !plain && self.join.is_none() && !kept.is_member());
        let reach = CoordinatorFlags {
            role: MemberRole::Site,
            flag: "--parent",
            coordinators: &self.parent,
            join: self.join.as_deref(),
            files: files.is_some(),
            // Skip the TLS requirement if the parent's URL comes from the data directory, because an earlier start
            // already accepted it.
            insecure: self.insecure || self.parent.is_empty(),
        };

        let (urls, token) = reach.check(&kept)?;
        ef_store::create_directory(&directory)
            .map_err(|e| Error::new(ErrorCode::Unavailable, format!("cannot create {}: {e}", directory.display())))?;
        let access = match files {
            _ if urls[0].starts_with("http:") => SiteCredentials::Plain,
            Some(files) => {
                let current = ReloadableCredentials::new(files.read()?)?;
                current.get().credentials.check_client_usage()?;
                check_name(&member::identity(&current, MemberRole::Site)?.name, &site)?;
                SiteCredentials::Files(files, current)
            }
            None => join(&directory, &mut kept, &urls, &site, token).await?,
        };

        let tier = kept.tier(MemberRole::Site, self.tier)?.or(known.tier).unwrap_or(Tier::Gateway);
        let labels = if self.labels.is_empty() { known.labels } else { self.labels };
        StoredSiteIdentity { site: site.clone(), tier: Some(tier), labels: labels.clone(), boot }.save(&directory)?;
        let mut labels = if CLUSTER { settings::labels(labels, &settings::load(data_dir)) } else { labels };
        kept.apply_fixed_labels(&mut labels);
        if kept.coordinator != urls {
            kept.coordinator.clone_from(&urls);
            kept.save(&directory)?;
        }

        Ok(Some(UplinkConfig {
            site,
            tier,
            labels,
            urls,
            directory,
            boot,
            before: known.boot,
            program: None,
            replicate: None,
            access,
        }))
    }
}

async fn join(
    directory: &Path,
    kept: &mut StoredIdentity,
    urls: &[String],
    site: &str,
    token: Option<AccessToken>,
) -> Result<SiteCredentials, Error> {
    if let Some(token) = token.filter(|token| !kept.is_member() || token.id != kept.token) {
        let newcomer = Enrolment { directory, role: MemberRole::Site, name: site, urls, token: &token };
        match newcomer.join_now(kept).await {
            Ok(()) => {}
            // If joining with the new token fails, continue with the site's existing certificate, which may still be valid.
            Err(error) if kept.is_member() && error.code != ErrorCode::Invalid => {
                tracing::warn!(
                    "the new token is not used: {error}; the site continues with the certificate that it has"
                );
            }
            Err(error) if passes(&error) => return Ok(SiteCredentials::Joining(Box::new(kept.clone()), token)),
            Err(error) => return Err(error),
        }
    }

    check_name(&kept.identity(MemberRole::Site)?.name, site)?;
    Ok(SiteCredentials::Kept(Box::new(kept.clone())))
}

/// Checks that the name in the certificate matches the site's name.
fn check_name(name: &str, site: &str) -> Result<(), Error> {
    if name == site {
        Ok(())
    } else {
        Err(Error::invalid(format!(
            "--site {site}: the certificate of this site names it `{name}`; to change its name, the site \
             must join again with another token"
        )))
    }
}

impl UplinkConfig {
    /// Configures this site as an edge device that runs the job built into its binary. The job may differ from that of
    /// the last start.
    pub fn run_program(&mut self, program: DeviceEmbeddedJob) -> Result<(), Error> {
        let directory = &self.directory;
        program.settle(directory, |change| change_wanted(directory, change))?;
        self.program = Some(program);
        Ok(())
    }

    /// Returns the site's TLS credentials, or None without TLS. If the site has an unused join token, it joins the
    /// parent first, and fails if the parent rejects it. The task that renews the credentials is added to `tasks`.
    pub(super) async fn member(
        &mut self,
        clocks: &RenewalClocks,
        tasks: &mut JoinSet<()>,
    ) -> Result<Option<MemberHandle>, Error> {
        let directory = self.directory.clone();
        let name = self.site.clone();
        let kept = match std::mem::replace(&mut self.access, SiteCredentials::Plain) {
            SiteCredentials::Plain => return Ok(None),
            SiteCredentials::Files(files, current) => {
                tasks.spawn(files.follow(current.clone(), member::is_same, Arc::default()));
                return Ok(Some(MemberHandle::new(current)));
            }
            SiteCredentials::Joining(mut kept, token) => {
                let newcomer = Enrolment {
                    directory: &directory,
                    role: MemberRole::Site,
                    name: &name,
                    urls: &self.urls,
                    token: &token,
                };
                newcomer.join(&mut kept, clocks).await?;
                kept
            }
            SiteCredentials::Kept(kept) => kept,
        };

        let member = MemberHandle::new(ReloadableCredentials::new(kept.credentials.clone())?);
        let role = MemberRole::Site;
        let clocks = clocks.clone();
        tasks.spawn(CertificateRenewer { directory, kept: *kept, role, name, member: member.clone(), clocks }.run());
        Ok(Some(member))
    }
}

impl StoredSiteIdentity {
    fn load(directory: &Path) -> Result<StoredSiteIdentity, Error> {
        let path = directory.join("site.json");
        let damaged = |e: &dyn std::fmt::Display| {
            Error::corrupt(format!(
                "{} cannot be parsed: {e}; remove it and give --parent and --site again",
                path.display()
            ))
        };
        match std::fs::read_to_string(&path) {
            Ok(text) => serde_json::from_str(&text).map_err(|e| damaged(&e)),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(StoredSiteIdentity::default()),
            Err(e) => Err(damaged(&e)),
        }
    }

    fn save(&self, directory: &Path) -> Result<(), Error> {
        write_private(
            &directory.join("site.json"),
            &serde_json::to_string_pretty(self).expect("plain data always serializes"),
        )
    }
}
