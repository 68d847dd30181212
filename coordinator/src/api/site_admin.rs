//! The gRPC service behind `efctl release`, `efctl upgrade`, `efctl label`, `efctl set` and `efctl logs --site`.

use super::guard;
use crate::fleet::FleetHub;
use crate::leader::{LeaderHandle, limits};
use crate::meta::fleet::{FleetChange, upgrade_state};
use crate::meta::hex;
use crate::system_clock::read_system_ms;
use crate::upgrade_waves::{stage, wave_sizes};
use ef_proto::connector::HeldRowsChoice;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{SiteSelector, Tier};
use ef_proto::wire::generated::control::*;
use ef_tls::MemberRole;
use std::sync::Arc;
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

/// Maximum number of labels that a parent sets or removes at one site.
const LABELS_MAX: usize = 64;

/// Maximum number of choices about held rows in one request.
const CHOICES_MAX: usize = 64;

pub struct SiteAdminService {
    pub handle: LeaderHandle,
    pub hub: Arc<FleetHub>,
    /// Serializes the changes that read the state first.
    pub changing: tokio::sync::Mutex<()>,
}

/// The log lines of sites. They may mention any job, so the caller needs access to all.
pub async fn site_logs(
    hub: &FleetHub,
    handle: &LeaderHandle,
    request: &SiteLogsRequest,
) -> Result<SiteLogLines, Error> {
    limits::check_name("site", &request.site)?;
    if !handle.caller().jobs.is_empty() {
        return Err(Error::new(ErrorCode::Denied, "the logs of sites need a token for all jobs"));
    }

    let mut logs = hub.site_logs(request);
    if !logs.lines.is_empty() {
        let hidden = handle.list_hidden_values().await?;
        logs.lines.iter_mut().for_each(|line| hidden.hide_in_place(&mut line.message));
    }
    Ok(logs)
}

async fn list_sites(handle: &LeaderHandle) -> Result<Vec<Site>, Error> {
    Ok(handle.list_sites(ListSitesRequest {}).await?.sites)
}

fn is_device(site: &Site) -> bool {
    site.tier == Tier::Device.name()
}

/// Applies a request to a site's settings.
fn apply_site_settings(mut settings: SiteSettings, request: ConfigureSiteRequest) -> Result<SiteSettings, Error> {
    for text in request.set_labels.iter().flat_map(|(key, value)| [key, value]).chain(&request.remove_labels) {
        limits::check_name("label", text)?;
        if text.is_empty() || text.contains(char::is_control) {
            return Err(Error::invalid(format!("{text:?} is not accepted in a label, which is KEY=VALUE")));
        }
    }

    settings.removed_labels.retain(|key| !request.set_labels.contains_key(key) && !request.remove_labels.contains(key));
    settings.labels.extend(request.set_labels);
    settings.labels.retain(|key, _| !request.remove_labels.contains(key));
    settings.removed_labels.extend(request.remove_labels);
    if settings.labels.len() + settings.removed_labels.len() > LABELS_MAX {
        return Err(Error::invalid(format!(
            "at most {LABELS_MAX} labels of a site can be set or removed from its parent"
        )));
    }

    settings.log_level = request.log_level.unwrap_or(settings.log_level);
    settings.disk = request.disk.unwrap_or(settings.disk);
    limits::check_name("disk budget", &settings.disk)?;
    match settings.log_level.as_str() {
        "" | "error" | "warn" | "info" | "debug" => Ok(settings),
        _ => Err(Error::invalid("the log level must be error, warn, info or debug")),
    }
}

/// Checks the request's choices about held rows. They are no settings, so a request has either.
fn parse_choices(request: &ConfigureSiteRequest) -> Result<Vec<SiteChoice>, Error> {
    let ConfigureSiteRequest { site, set_labels, remove_labels, log_level, disk, held_rows_choices, .. } = request;
    if !set_labels.is_empty() || !remove_labels.is_empty() || log_level.is_some() || disk.is_some() {
        return Err(Error::invalid("a choice about held rows cannot be combined with settings"));
    }
    if held_rows_choices.len() > CHOICES_MAX {
        return Err(Error::invalid(format!("at most {CHOICES_MAX} choices about held rows can be made at once")));
    }

    let mut choices = Vec::new();
    for text in held_rows_choices {
        choices.push(SiteChoice { site: site.clone(), choice: text.parse::<HeldRowsChoice>()?.to_string() });
    }
    Ok(choices)
}

impl SiteAdminService {
    pub fn service(self) -> site_admin_server::SiteAdminServer<SiteAdminService> {
        site_admin_server::SiteAdminServer::new(self)
    }

    async fn apply_or_check_change(
        &self,
        handle: &LeaderHandle,
        change: FleetChange,
        dry_run: bool,
    ) -> Result<(), Error> {
        if dry_run { self.hub.state().await?.check(&change) } else { handle.change_fleet(change).await }
    }

    async fn read_upgrade_progress(&self, handle: &LeaderHandle) -> Result<SiteUpgrade, Error> {
        let never = || Error::new(ErrorCode::NotFound, "no sites have been upgraded from this coordinator");
        let mut upgrade = self.hub.state().await?.upgrade.ok_or_else(never)?;
        for site in list_sites(handle).await? {
            let release = site.release.filter(|release| release.upgrade == upgrade.id);
            upgrade
                .sites
                .entry(site.name)
                .and_modify(|stage| *stage = release.map_or(stage.clone(), |release| release.stage));
        }
        Ok(upgrade)
    }
}

#[tonic::async_trait]
impl site_admin_server::SiteAdmin for SiteAdminService {
    async fn add_release(&self, request: Request<AddReleaseRequest>) -> Answer<AddReleaseResponse> {
        let (handle, AddReleaseRequest { release, offset, data }) = guard::split_request(&self.handle, request);
        let file = release.unwrap_or_default();
        let change = FleetChange::AddRelease { release: file.version.clone(), file: file.clone() };
        self.apply_or_check_change(&handle, change.clone(), true).await?;
        let received = self.hub.upload(&file, offset, data).await?;
        self.apply_or_check_change(&handle, change, received < file.bytes).await?;
        Ok(Response::new(AddReleaseResponse { received }))
    }

    async fn list_releases(&self, _: Request<ListReleasesRequest>) -> Answer<ListReleasesResponse> {
        Ok(Response::new(ListReleasesResponse { releases: self.hub.state().await?.releases }))
    }

    async fn delete_release(&self, request: Request<DeleteReleaseRequest>) -> Answer<ListReleasesResponse> {
        let (handle, DeleteReleaseRequest { version, dry_run }) = guard::split_request(&self.handle, request);
        limits::check_required_name("version", &version)?;
        let (releases, others): (Vec<Release>, Vec<Release>) =
            self.hub.state().await?.releases.into_iter().partition(|it| it.version == version);
        self.apply_or_check_change(&handle, FleetChange::DeleteRelease { release: version }, dry_run).await?;
        // The same binary may have been signed as another version too.
        for release in
            releases.iter().filter(|release| !dry_run && others.iter().all(|other| other.sha256 != release.sha256))
        {
            self.hub.delete(release).await?;
        }
        Ok(Response::new(ListReleasesResponse { releases }))
    }

    async fn upgrade_sites(&self, request: Request<UpgradeSitesRequest>) -> Answer<SiteUpgrade> {
        let (handle, UpgradeSitesRequest { version, selector, waves, dry_run }) =
            guard::split_request(&self.handle, request);
        limits::check_required_name("version", &version).and_then(|()| limits::check_name("selector", &selector))?;
        let parsed = if selector.is_empty() { Ok(SiteSelector::default()) } else { SiteSelector::parse(&selector) };
        let parsed = parsed.map_err(|error| Error::invalid(format!("the selector is not valid: {error}")))?;
        let mut sites = list_sites(&handle).await?;
        sites.retain(|site| !is_device(site) && parsed.matches(&site.name, &site.labels));
        if sites.is_empty() {
            return Err(Error::new(
                ErrorCode::NotFound,
                "no gateway or region is selected; see `efctl get sites -o wide`",
            )
            .into());
        }

        let upgrade = SiteUpgrade {
            id: hex::encode(&ef_tls::TokenSecret::new()?.hash().0[..4]),
            version,
            selector,
            state: upgrade_state::RUNNING.into(),
            waves: wave_sizes(&waves, sites.len())?,
            started_at_ms: super::now_ms(),
            sites: sites.into_iter().map(|site| (site.name, stage::PENDING.into())).collect(),
            ..SiteUpgrade::default()
        };

        self.apply_or_check_change(&handle, FleetChange::UpgradeSites(upgrade.clone()), dry_run).await?;
        Ok(Response::new(upgrade))
    }

    async fn get_upgrade(&self, request: Request<GetUpgradeRequest>) -> Answer<SiteUpgrade> {
        Ok(Response::new(self.read_upgrade_progress(&guard::by(&self.handle, request.extensions())).await?))
    }

    async fn cancel_upgrade(&self, request: Request<CancelUpgradeRequest>) -> Answer<SiteUpgrade> {
        let (handle, _) = guard::split_request(&self.handle, request);
        self.apply_or_check_change(
            &handle,
            FleetChange::CancelUpgrade { id: self.read_upgrade_progress(&handle).await?.id },
            false,
        )
        .await?;
        Ok(Response::new(self.read_upgrade_progress(&handle).await?))
    }

    async fn configure_site(&self, request: Request<ConfigureSiteRequest>) -> Answer<SiteSettings> {
        let (handle, request) = guard::split_request(&self.handle, request);
        limits::check_required_name("site", &request.site)?;
        let name = request.site.clone();
        let dry_run = request.dry_run;

        let _changing = self.changing.lock().await;
        match list_sites(&handle).await?.iter().find(|site| site.name == name) {
            None => return Err(Error::new(ErrorCode::NotFound, format!("there is no site `{name}`")).into()),
            Some(_) if !request.held_rows_choices.is_empty() => {
                let change = FleetChange::ChooseHeldRows { choices: parse_choices(&request)? };
                self.apply_or_check_change(&handle, change, dry_run).await?;
                return Ok(Response::new(self.hub.state().await?.settings.remove(&name).unwrap_or_default()));
            }
            Some(site) if is_device(site) => {
                return Err(
                    Error::invalid(format!("`{name}` is a device, which takes no settings from its parent")).into()
                );
            }
            Some(_) => {}
        }

        let members = handle.list_members(read_system_ms()).await?;
        let member = members.iter().find(|member| member.role == MemberRole::Site.name() && member.name == name);
        let mut changed_labels = request.set_labels.keys().chain(&request.remove_labels);
        if let Some(key) = changed_labels.find(|key| member.is_some_and(|member| member.labels.contains_key(*key))) {
            let message = format!(
                "the join token of `{name}` fixes its label `{key}`; start it with another token to change that"
            );
            return Err(Error::new(ErrorCode::Conflict, message).into());
        }

        let settings =
            apply_site_settings(self.hub.state().await?.settings.remove(&name).unwrap_or_default(), request)?;
        self.apply_or_check_change(&handle, FleetChange::ConfigureSite { name, settings: settings.clone() }, dry_run)
            .await?;
        Ok(Response::new(settings))
    }

    async fn site_logs(&self, request: Request<SiteLogsRequest>) -> Answer<SiteLogLines> {
        let (handle, request) = guard::split_request(&self.handle, request);
        Ok(Response::new(site_logs(&self.hub, &handle, &request).await?))
    }
}
