//! Invariants checked after each simulated day (scene): nothing waits for a site that is gone, and a stalled job names
//! the site that it waits for.

use super::world::{SimFleet, SimSite, YearCheckResult};
use ef_coordinator::leader::{LeaderRequest, LeaderResponse};
use ef_coordinator::meta::JobState;
use std::collections::BTreeMap;

/// Maximum number of simulated days that a stalled site may take to resume once it has a link and free disk space.
const RECOVERS: u64 = 20;

impl SimFleet {
    pub fn judge(&mut self) -> YearCheckResult {
        let excuses = self.excuses();
        self.check_sites()?;
        if self.scene < self.calm_from {
            return Ok(());
        }
        if let Some((at_ms, rows)) = self.unreported_loss.take()
            && !self.is_loss_reported(at_ms)
        {
            self.wrong(None, format!("another text costs {rows} rows of open windows, and nobody is told"))?;
        }
        if !self.is_running() {
            let job = self.cloud.job().map(|job| format!("{} ({})", job.state.name(), job.reason));
            return self.wrong(None, format!("the job does not run: {}", job.unwrap_or_default()));
        }
        let Some(above) = &self.above else { return Ok(()) };
        // When no site has more to send, the watermark must advance to that of the furthest site.
        let furthest = above.sources.iter().map(|source| source.furthest()).max().unwrap_or(i64::MIN);
        let reached = self.totals.reached().unwrap_or(i64::MIN);
        let waits = self.totals.oldest().is_some_and(|end| end - 1 <= furthest);
        if !waits {
            return Ok(());
        }
        self.stats.stands += 1;
        let (windows, rows) = self.totals.held();
        let behind = (furthest - reached) as f64 / 3_600_000.0;
        let what = format!("{windows} windows with {rows} rows wait, event time is {behind:.1} hours behind");
        if excuses.is_empty() {
            return self.wrong(None, format!("{what}, and nobody is away"));
        }
        let reason = self.reason()?;
        match excuses.keys().any(|name| reason.contains(&format!("`{name}`"))) {
            true => Ok(()),
            false => {
                let excuses: Vec<String> = excuses.iter().take(5).map(|(name, why)| format!("{name} {why}")).collect();
                self.wrong(None, format!("{what}: {}; the reason says {reason:?}", excuses.join(", ")))
            }
        }
    }

    /// Whether the job has reported a loss to users since `since_ms`.
    fn is_loss_reported(&self, since_ms: u64) -> bool {
        let mut events = self.cloud.job().into_iter().flat_map(|job| &job.events);
        events.any(|event| event.kind == "LOSS" && event.at_ms >= since_ms)
    }

    /// The sites that may legitimately hold back the watermark, each with the reason.
    fn excuses(&self) -> BTreeMap<String, &'static str> {
        let why = |place: &SimSite| {
            if place.is_deleted || !self.streams.contains_key(&place.region) {
                return None;
            }
            match place.is_connected() {
                true => place.stall.as_ref().map(|_| "has no room"),
                // An offline site may hold back the watermark only if the job is configured to wait for all sites.
                false => self.holds.then_some("is away"),
            }
        };
        self.places.iter().filter_map(|place| Some((place.name.clone(), why(place)?))).collect()
    }

    /// The stall reason that users see for the job in the job list.
    fn reason(&mut self) -> Result<String, String> {
        match self.cloud.ask(LeaderRequest::ListJobs, self.now) {
            Ok(LeaderResponse::Jobs(jobs)) => {
                Ok(jobs.jobs.into_iter().next().map(|job| job.reason).unwrap_or_default())
            }
            other => Err(format!("no list of jobs: {other:?}")),
        }
    }

    /// Checks that a site stalls only for lack of disk space, and never forever.
    fn check_sites(&mut self) -> YearCheckResult {
        for site in 0..self.places.len() {
            let place = &mut self.places[site];
            let (machine, is_connected) = (&place.machines[place.at], place.is_connected());
            let Some((_, why)) = place.stall.as_ref().filter(|_| !place.is_gone && machine.is_its_own()) else {
                place.recovers = 0;
                continue;
            };
            place.recovers = if is_connected { place.recovers + 1 } else { 0 };
            let what = match machine.drops() {
                true => "alarms stand still, though its table gives up rows",
                false if place.recovers > RECOVERS => "it has its link and its disk, and stands still",
                false => continue,
            };
            let what = format!("{}: {what}: {why}", place.name);
            self.wrong(Some(site), what)?;
        }
        Ok(())
    }

    /// Checks that every row that a site still has, and has had time to send, is in a window total or was reported as
    /// late or lost.
    pub fn check_all(&mut self) -> YearCheckResult {
        for site in 0..self.places.len() {
            let place = &self.places[site];
            if !self.is_asked(place) {
                continue;
            }
            let machine = &place.machines[place.at];
            let rows = machine.log[..machine.committed as usize].iter().filter(|record| self.records[**record].is_row);
            let missing = rows.filter(|record| self.totals.fates.get(**record).copied().flatten().is_none()).count();
            let waiting = machine.inbox().count() + place.broker.len();
            if missing + waiting > 0 {
                let what = format!("{}: {missing} rows have not come, and {waiting} wait at the site", place.name);
                self.wrong(Some(site), what)?;
            }
        }
        Ok(())
    }

    /// Whether this edge site's rows are expected to arrive in the cloud.
    fn is_asked(&self, place: &SimSite) -> bool {
        !place.is_gone && place.revision > 0 && self.streams.contains_key(&place.region)
    }

    fn is_running(&self) -> bool {
        self.cloud.job().is_some_and(|job| job.state == JobState::Running) && self.above.is_some()
    }
}
