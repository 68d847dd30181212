//! Checks that the rows buffered at sites still reach their tables after a job's SQL is replaced. A bridge is one
//! stream of rows from sites to their parent.

use super::Result;
use super::plan_input::PlanInput;
use crate::meta::TierSplit;
use crate::planner::bridges::{self, PlannedBridge, PlannedBridges};
use crate::planner::{self, JobPartSpec, PlanOptions};
use ef_proto::connector::{crossing, sent_as};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::schema::{Field, Schema};
use ef_proto::wire::generated::control::{self};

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
