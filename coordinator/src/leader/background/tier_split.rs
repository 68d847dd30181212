//! Splits a job between this coordinator and its edge sites: builds the stored description of the split, and each
//! location's plan for EXPLAIN.

use super::{PlanInput, Result};
use crate::leader::planning::PlannerBackend;
use crate::meta::{JobRecord, SiteRecord, TierSplit, everywhere};
use crate::planner::bridges::{self, PlannedBridge, PlannedBridges};
use crate::planner::{self, JobPartSpec, PlanOptions, PlannedJob, VERSION};
use ef_proto::checkpoint::StateSummary;
use ef_proto::connector::{SITE, SinkConnector, crossing, sent_as};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::ids::{JobId, OperatorId};
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::{self, OperatorKind, Plan, PlanOperator, StateInheritance};
use ef_proto::schema::{Field, Schema};
use ef_proto::wire::generated::control::{self, SiteJob, StateMapping};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of edge sites named in a heading of EXPLAIN output; the rest are only counted.
const NAMED_MAX: usize = 3;

/// The inputs that the planner needs to split a job between this coordinator and its sites.
#[derive(Clone, Debug)]
pub struct TierSplitContext {
    pub cut: JobPartSpec,
    pub sites: BTreeMap<String, SiteRecord>,
    /// The earlier job, if any, from which the new job takes over the operators and state at edge sites.
    pub before: Option<JobRecord>,
    pub planner: PlannerBackend,
}

/// Describes how a job is split between this cluster and edge sites. None if all of it runs here. If this coordinator
/// is itself a site, `given` is the split that its parent sent.
pub async fn part(
    text: &PlanInput,
    division: Option<&TierSplitContext>,
    given: Option<&control::Part>,
    planned: &mut PlannedJob,
) -> Result<Option<TierSplit>> {
    let Some(TierSplitContext { cut, sites, .. }) = division else { return Ok(None) };
    let from_above = !cut.is_top();
    let mut tiers = if from_above { cut.tiers.clone() } else { std::mem::take(&mut planned.tiers) };
    if !from_above {
        tiers.retain(|tier| *tier < cut.here);
        if tiers.is_empty() {
            return Ok(None);
        }
        tiers.push(cut.here);
    }

    let mut guarantees = Vec::new();
    let (places, wants) = if tiers.first().is_some_and(|lowest| *lowest < cut.here) {
        // Plan the whole job without splitting it, to find all locations. Some of them may run nothing once the job is split.
        let whole = text.plan(PlanOptions::default()).await?;
        guarantees = whole.guarantees;
        places(text, whole.plan, cut, &tiers, &planned.bridges).await?
    } else {
        Default::default()
    };

    let fingerprint = bridges::fingerprint(&planned.bridges);
    let (bridges, version) = match given {
        Some(given) => (given.bridges, given.version.clone()),
        None => (fingerprint, VERSION.into()),
    };
    if ![0, fingerprint].contains(&bridges) {
        return Err(Error::invalid(format!(
            "this site has EdgeFlow {VERSION} and would send streams that differ from those its parent \
             coordinator expects; the parent planned this SQL with EdgeFlow {version}; update the older \
             installation, then submit the SQL to the parent again"
        )));
    }
    let continued = cut.continued.clone();
    let columns = cut.columns.clone();
    let origins = planned.bridges.iter().map(|(id, bridge)| (*id, bridge.place.clone())).collect();
    let job = JobId(cut.job.clone());
    let slices = cut.slices;
    let mut labels: BTreeMap<String, BTreeSet<PlacementConstraint>> = BTreeMap::new();
    for RequiredLabel { place, label, .. } in &wants {
        labels.entry(label.clone()).or_default().insert(place.clone());
    }
    let targets = planned.bridges.iter().filter_map(|(id, bridge)| Some((*id, bridge.ends_at?))).collect();
    let part = TierSplit {
        job,
        tiers,
        places,
        slices,
        bridges,
        version,
        continued,
        columns,
        origins,
        targets,
        labels,
        guarantees,
    };
    let stranded = sites.iter().find_map(|(name, site)| Some((name, part.stranded(name, site, cut.here)?)));
    planned.notices.extend(stranded.map(|(name, why)| format!("site `{name}`: {why}")));
    for place in &part.places {
        let alone = TierSplit { places: vec![place.clone()], ..part.clone() };
        if !sites.iter().any(|(name, site)| alone.concerns(name, site)) {
            planned.notices.push(format!(
                "no site is in {place} yet; the job's part for that location waits until such a site connects"
            ));
        }
    }
    planned.notices.extend(wants.iter().filter_map(|want| want.lacking(sites)));
    Ok(Some(part))
}

/// A label that a site must have because a table option refers to it.
struct RequiredLabel {
    place: PlacementConstraint,
    table: String,
    option: String,
    label: String,
}

impl RequiredLabel {
    /// Returns a warning that lists the edge sites that run the table but lack this required label. None if all have it.
    fn lacking(&self, sites: &BTreeMap<String, SiteRecord>) -> Option<String> {
        let RequiredLabel { place, table, option, label } = self;
        let lacks = |(name, tier, labels): &(&String, Tier, &BTreeMap<String, String>)| {
            place.matches(*tier, name, labels) && !labels.contains_key(label)
        };
        let names: Vec<&str> = everywhere(sites).filter(lacks).map(|(name, ..)| name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "{}: no label `{label}`, which option '{option}' of table `{table}` requires; the job's part \
                 at such a site waits until the site has the label",
                few(&names)
            )
        })
    }
}

/// Lists the first few names and counts the rest.
fn few(names: &[&str]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names[..names.len() - more].join(", ");
    if more > 0 { format!("{named} and {more} more") } else { named }
}

/// Returns the edge locations (in tiers below this coordinator's) where parts of the job run, and the site labels that
/// their tables' options refer to.
async fn places(
    text: &PlanInput,
    whole: Plan,
    cut: &JobPartSpec,
    tiers: &[Tier],
    bridges: &PlannedBridges,
) -> Result<(Vec<PlacementConstraint>, Vec<RequiredLabel>)> {
    let mut places = Vec::new();
    let mut wants = Vec::new();
    for (op, given) in whole.given.iter().filter_map(|given| Some((whole.operator(given.operator)?, given))) {
        if op.constraint.tier.is_none_or(|tier| tier >= cut.here) {
            continue;
        }
        // Collect the site labels that the table's options require, except the site name, which every site has.
        let labels = given.labels().into_iter().filter(|(label, _)| *label != SITE);
        wants.extend(labels.map(|(label, option)| RequiredLabel {
            place: op.constraint.clone(),
            table: given.table.clone(),
            option: option.to_owned(),
            label: label.to_owned(),
        }));
    }

    // A tier that only merges partial results has no table.
    let senders = bridges.values().map(|bridge| bridge.place.clone());
    for place in whole.operators.into_iter().map(|op| op.constraint).chain(senders).collect::<BTreeSet<_>>() {
        let is_below = place.tier.is_some_and(|tier| tier < cut.here && tiers.contains(&tier));
        if is_below && !plan_at(text, &place, cut).await?.operators.is_empty() {
            places.push(place);
        }
    }
    Ok((places, wants))
}

/// Plans the part of the job that runs at the edge sites matching `place`.
async fn plan_at(text: &PlanInput, place: &PlacementConstraint, cut: &JobPartSpec) -> Result<Plan> {
    Ok(planned_at(text, place, cut).await?.plan)
}

async fn planned_at(text: &PlanInput, place: &PlacementConstraint, cut: &JobPartSpec) -> Result<PlannedJob> {
    let labels = place.selector.0.iter().map(|(label, pattern)| (label.clone(), pattern.replace('*', ""))).collect();
    let here = place.tier.unwrap_or(cut.here);
    let cut = Some(JobPartSpec { here, site: "any".into(), labels, ..cut.clone() });
    text.plan(PlanOptions { cut, ..PlanOptions::default() }).await
}

/// The operators at sites that a new revision of a job's SQL changes, grouped by placement constraint. Each is paired
/// with the operator that takes over its state, if any.
pub type ChangedSiteOperators = Vec<(PlacementConstraint, Vec<(PlanOperator, Option<StateInheritance>)>)>;

/// Finds the operators at edge sites that a job's new SQL changes. Compares plans instead of asking the sites, which
/// may be offline.
pub async fn left(
    old: &PlanInput,
    new: &PlanInput,
    part: &TierSplit,
    cut: &JobPartSpec,
) -> Result<ChangedSiteOperators> {
    let mut left = ChangedSiteOperators::new();
    for place in &part.places {
        // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
        let Ok(before) = planned_at(old, place, cut).await else { return Ok(ChangedSiteOperators::new()) };
        let after = planned_at(new, place, cut).await?;
        let mut heirs = planner::predict_heirs(&before, &after);
        let reassigned: BTreeSet<OperatorId> = heirs.iter().map(|heir| heir.new).collect();
        heirs.retain(|heir| !heir.is_reset());

        let ids = before.plan.operators.iter().map(|op| op.id).filter(|id| !reassigned.contains(id));
        let severed = after.plan.severed(&ids.chain(heirs.iter().map(|heir| heir.new)).collect());
        let heir =
            |op: &PlanOperator| heirs.iter().find(|heir| heir.old == op.id && !severed.contains(&heir.new)).cloned();
        let stays =
            |id: OperatorId| after.plan.operator(id).is_some() && !severed.contains(&id) && !reassigned.contains(&id);

        // A site fetches its copy of a broadcast table again, so neither the copy nor its join has state to lose.
        let holds = |op: &PlanOperator| match op.kind {
            OperatorKind::Source(_) => op.kind.copied_table().is_none(),
            _ => op.kind.has_state() && !op.kind.joins_copy() && !op.kind.is_materializer() || sends_up(op),
        };
        let changed = before.plan.operators.into_iter().filter(|op| holds(op) && !stays(op.id));
        left.push((place.clone(), changed.map(|op| (op.clone(), heir(&op))).collect()));
    }
    Ok(left)
}

/// Whether the operator is a sink that sends rows to the parent. Its rows may be buffered at the site.
fn sends_up(op: &PlanOperator) -> bool {
    matches!(&op.kind, OperatorKind::Sink(sink) if matches!(sink.connector, SinkConnector::Bridge(_)))
}

/// Rejects new SQL for a job if it would drop operator state at edge sites.
pub fn check_state(left: &ChangedSiteOperators) -> Result<()> {
    // Skip the sinks that send rows to the parent: `check_tables` checks their buffered rows.
    let loses_state =
        |heir: &Option<StateInheritance>| heir.as_ref().is_none_or(|heir| heir.list_redefined().next().is_some());
    let lost = left.iter().flat_map(|(_, left)| left).filter(|(op, heir)| loses_state(heir) && !sends_up(op));
    let lost: BTreeSet<String> = lost.map(|(op, _)| format!("`{}` ({})", op.name, op.id)).collect();
    if lost.is_empty() {
        return Ok(());
    }

    let lost: Vec<String> = lost.into_iter().collect();
    Err(Error::invalid(format!(
        "sites hold state of operators that the new revision does not have there: {}; keep that part of the \
         SQL as it was, or leave that state behind with --allow-non-restored-state",
        lost.join(", ")
    ))
    .or_kind(ErrorKind::StateLoss))
}

/// Lists the state that each edge site would lose, or pass to another operator, if the job's SQL were replaced. Based
/// on each site's last report.
pub fn at_sites(left: &ChangedSiteOperators, division: &TierSplitContext) -> Vec<StateMapping> {
    let TierSplitContext { cut, sites, .. } = division;
    let mut lost: BTreeMap<(&str, OperatorId), StateMapping> = BTreeMap::new();
    for (name, site) in sites {
        let Some(site_report) = site.jobs.iter().find(|site_report| site_report.job == cut.job) else { continue };
        let here = left.iter().filter(|(place, _)| place.matches(site.tier, name, &site.labels));
        for (op, heir) in here.flat_map(|(_, left)| left) {
            let Some(holds) = held(site_report, op) else { continue };
            let heir = heir.clone().unwrap_or_default();
            let one = StateMapping {
                operator: op.id.to_string(),
                name: op.name.clone(),
                old_parallelism: op.parallelism,
                new_parallelism: if heir == StateInheritance::default() { 0 } else { op.parallelism },
                holds: Some((&holds).into()),
                gone: heir.gone,
                fresh: heir.fresh,
                refiltered: heir.refiltered,
                site: name.clone(),
                ..StateMapping::default()
            };
            lost.insert((name.as_str(), op.id), one);
        }
    }
    lost.into_values().collect()
}

/// Summarizes the state that an operator holds at an edge site. None if dropping it would lose nothing that matters to users.
fn held(site_report: &SiteJob, op: &PlanOperator) -> Option<StateSummary> {
    let Some(holdings) = &site_report.holdings else {
        // Fall back to the count of buffered rows, which is all that an edge site with an older EdgeFlow version reports.
        let rows = site_report.backlog.filter(|_| sends_up(op)).map_or(0, |backlog| backlog.rows);
        let contents = StateSummary { rows, at_least: op.kind.has_state(), ..StateSummary::default() };
        return Some(contents).filter(|contents| !contents.is_empty());
    };
    let holding = holdings.operators.iter().find(|holding| holding.operator == op.id.to_string())?;
    holding.holds.map(StateSummary::from)
}

/// When a job's SQL is replaced, maps the new row streams from edge sites to the old ones, so that rows still buffered
/// at the sites arrive. Returns the old streams.
pub async fn inherit_state(old: &PlanInput, new: &PlanInput, cut: &mut JobPartSpec) -> Result<PlannedBridges> {
    let options = PlanOptions { cut: Some(cut.clone()), ..PlanOptions::default() };
    // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
    let Ok(old) = old.plan(options.clone()).await else { return Ok(PlannedBridges::new()) };
    let new = new.plan(options).await?;
    let (heirs, columns) = planner::inherit_state(&old.meanings, &new.meanings, &cut.columns);
    let old = bridges::inherited(old.bridges, &heirs);
    cut.continued.extend(bridges::continued(&old, &new.bridges));
    cut.columns = columns;
    Ok(old)
}

/// Checks SQL that is built into an edge device's binary but unknown to its parent coordinators. They still read the
/// device's rows with the older SQL, so the new SQL must send the same streams, with a value for each column. `runs` is
/// the older SQL's split across tiers. `wanted` is the split that the parent requests; its stream fingerprint is
/// cleared here.
pub async fn keep_streams(
    old: &PlanInput,
    new: &PlanInput,
    (runs, wanted): (Option<&TierSplit>, Option<&mut control::Part>),
    cut: &mut JobPartSpec,
) -> Result<PlannedBridges> {
    let (Some(runs), Some(wanted)) = (runs, wanted) else { return Ok(PlannedBridges::new()) };
    let sent = async |cut: &JobPartSpec| {
        new.plan(PlanOptions { cut: Some(cut.clone()), ..PlanOptions::default() }).await.map(|planned| planned.bridges)
    };
    if [0, bridges::fingerprint(&sent(cut).await?)].contains(&wanted.bridges) {
        return Ok(PlannedBridges::new());
    }

    (cut.continued, cut.columns) = (runs.continued.clone(), runs.columns.clone());
    let before = inherit_state(old, new, cut).await?;
    let now = sent(cut).await?;
    let has_all = |of: &Schema, within: &Schema| of.fields.iter().all(|column| sent_as(column, within).is_some());
    let alike = |(was, is): (&PlannedBridge, &PlannedBridge)| {
        has_all(&was.columns, &is.columns) && has_all(&is.columns, &was.columns)
    };
    if !before.keys().eq(now.keys()) || !before.values().zip(now.values()).all(alike) {
        return Err(Error::invalid(
            "the new SQL would send other columns or streams than the parent's job expects; change the job \
             at the parent coordinator, with `efctl submit --replace`",
        ));
    }

    wanted.bridges = 0;
    Ok(before)
}

/// Rejects new SQL for a job if rows still buffered at edge sites would reach only some of their target tables.
pub fn check_tables(old: &PlannedBridges, new: &PlannedBridges) -> Result<()> {
    let Some(split) = bridges::find_split(old, new) else { return Ok(()) };
    let tables = split.tables.iter().map(|table| format!("`{table}`")).collect::<Vec<_>>().join(", ");
    Err(Error::invalid(format!(
        "rows that wait at sites are for {tables}, and would not reach all of those tables in the new \
         revision; submit the new statements as a separate job, or leave the rows behind with \
         --allow-non-restored-state"
    ))
    .or_kind(ErrorKind::StateLoss))
}

/// Rejects new SQL for a job if it adds a NOT NULL column that rows from the old SQL lack, because the rows still
/// buffered at edge sites could never be delivered.
pub fn check_columns(old: &PlannedBridges, new: &PlannedBridges) -> Result<()> {
    for (new, old) in new.iter().filter_map(|(id, new)| Some((new, old.get(id)?))) {
        let lacks = |column: &&Field| !column.nullable && sent_as(column, &old.columns).is_none();
        let lacking = new.columns.fields.iter().find(lacks);
        if let Some(column) = lacking {
            let (made_of, becomes) = crossing(&column.name);
            let name = if becomes.is_empty() { made_of.to_owned() } else { becomes.join("`, `") };
            return Err(Error::invalid(format!(
                "`{name}` is NOT NULL, and rows that wait at sites have no value for it: the job's previous \
                 revision produced those rows. Leave out NOT NULL until they have arrived, or drop them with \
                 SET 'table.exec.sink.not-null-enforcer' = 'DROP'"
            )));
        }
    }
    Ok(())
}

/// Renders the EXPLAIN output of a job that is split across tiers: one plan per location, from the edge to the cloud.
/// Sites that run the same tables share one plan.
pub async fn show(
    text: &PlanInput,
    options: &PlanOptions,
    here: &Plan,
    part: Option<&TierSplit>,
    division: Option<&TierSplitContext>,
    format: &str,
) -> Result<String> {
    let (Some(part), Some(TierSplitContext { cut, sites, .. })) = (part, division) else { return write(here, format) };
    let mut groups: BTreeMap<(Tier, Vec<&PlacementConstraint>), Vec<(&String, &SiteRecord)>> = BTreeMap::new();
    for (name, site) in sites {
        let places =
            part.places.iter().filter(|place| place.matches(site.tier, name, &site.labels)).collect::<Vec<_>>();
        if !places.is_empty() {
            groups.entry((site.tier, places)).or_default().push((name, site));
        }
    }

    let mut plans = Vec::new();
    // Also show a plan for each table location that no directly connected site matches. It belongs to sites that
    // connect through another site, or have not connected yet.
    for place in part.places.iter().filter(|place| !groups.keys().any(|(_, known)| known.contains(place))) {
        plans.push((place.to_string(), plan_at(text, place, cut).await?));
    }

    for ((tier, _), group) in groups {
        let (name, site) = group[0];
        let cut = JobPartSpec {
            tiers: part.tiers.clone(),
            here: tier,
            site: name.clone(),
            labels: site.labels.clone(),
            ..cut.clone()
        };
        let options = PlanOptions { name: options.name.clone(), cut: Some(cut), ..PlanOptions::default() };
        let names: Vec<&str> = group.iter().map(|(name, _)| name.as_str()).collect();
        plans.push((format!("{tier}: {}", few(&names)), text.plan(options).await?.plan));
    }

    plans.push((format!("{}: here", cut.here), here.clone()));
    if format == "json" {
        let places = plans.iter().map(|(place, plan)| serde_json::json!({ "place": place, "plan": plan }));
        return json(&places.collect::<Vec<_>>());
    }

    let heading = if format == "dot" { "//" } else { "--" };
    let shown = plans.iter().map(|(place, plan)| Ok(format!("{heading} {place}\n{}", write(plan, format)?)));
    Ok(shown.collect::<Result<Vec<String>>>()?.join("\n"))
}

fn write(plan: &Plan, format: &str) -> Result<String> {
    match format {
        "" | "text" => Ok(plan::text(plan)),
        "json" => json(plan),
        "dot" => Ok(plan::dot(plan)),
        other => Err(Error::invalid(format!("unknown format `{other}`; text, json and dot are accepted"))),
    }
}

fn json(plans: &impl serde::Serialize) -> Result<String> {
    serde_json::to_string_pretty(plans)
        .map_err(|e| Error::new(ErrorCode::Internal, format!("cannot write the plan as JSON: {e}")))
}
