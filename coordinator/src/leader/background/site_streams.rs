//! Checks that the rows buffered at sites still reach their tables after a job's SQL is replaced. A bridge is one
//! stream of rows from sites to their parent.

use super::Result;
use super::plan_input::{PlanInput, matches_stream_fingerprint};
use crate::meta::TierSplit;
use crate::planner::bridges::{self, PlannedBridges};
use crate::planner::{self, JobPartSpec, PlanOptions};
use ef_proto::connector::{crossing, sent_as};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::schema::Schema;
use ef_proto::wire::generated::control;

/// When a job's SQL is replaced, maps the new row streams from edge sites to the old ones, so that rows still buffered
/// at the sites arrive. Returns the old streams.
pub async fn continue_old_streams(old: &PlanInput, new: &PlanInput, cut: &mut JobPartSpec) -> Result<PlannedBridges> {
    // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
    let Ok(old_planned) = old.plan(plan_options_for(cut)).await else { return Ok(PlannedBridges::new()) };
    let new_planned = new.plan(plan_options_for(cut)).await?;

    let (successors, columns) = planner::inherit_state(&old_planned.meanings, &new_planned.meanings, &cut.columns);
    let old_bridges = bridges::replace_inherited_operator_ids(old_planned.bridges, &successors);
    cut.continued.extend(bridges::map_new_bridge_ids_to_old(&old_bridges, &new_planned.bridges));
    cut.columns = columns;
    Ok(old_bridges)
}

fn plan_options_for(cut: &JobPartSpec) -> PlanOptions {
    PlanOptions { cut: Some(cut.clone()), ..PlanOptions::default() }
}

/// Checks SQL that is built into an edge device's binary but unknown to its parent coordinators. They still read the
/// device's rows with the older SQL, so the new SQL must send the same streams, with a value for each column. If it
/// does so under another fingerprint, the one in `parent_split` is cleared and the old streams are returned.
pub async fn keep_streams_expected_by_parent(
    old: &PlanInput,
    new: &PlanInput,
    running_split: Option<&TierSplit>,
    parent_split: Option<&mut control::Part>,
    cut: &mut JobPartSpec,
) -> Result<PlannedBridges> {
    let (Some(running_split), Some(parent_split)) = (running_split, parent_split) else {
        return Ok(PlannedBridges::new());
    };
    if matches_stream_fingerprint(&new.plan(plan_options_for(cut)).await?, parent_split.bridges) {
        return Ok(PlannedBridges::new());
    }

    cut.continued = running_split.continued.clone();
    cut.columns = running_split.columns.clone();
    let old_bridges = continue_old_streams(old, new, cut).await?;
    let new_bridges = new.plan(plan_options_for(cut)).await?.bridges;
    if !have_same_streams_and_columns(&old_bridges, &new_bridges) {
        return Err(Error::invalid(
            "the new SQL would send other columns or streams than the parent's job expects; change the job \
             at the parent coordinator, with `efctl submit --replace`",
        ));
    }

    parent_split.bridges = 0;
    Ok(old_bridges)
}

fn have_same_streams_and_columns(old: &PlannedBridges, new: &PlannedBridges) -> bool {
    old.keys().eq(new.keys())
        && old.values().zip(new.values()).all(|(old, new)| {
            provides_all_columns(&new.columns, &old.columns) && provides_all_columns(&old.columns, &new.columns)
        })
}

fn provides_all_columns(sent: &Schema, expected: &Schema) -> bool {
    expected.fields.iter().all(|column| sent_as(column, sent).is_some())
}

/// Rejects new SQL for a job if rows still buffered at edge sites would reach only some of their target tables.
pub fn check_buffered_rows_reach_tables(old: &PlannedBridges, new: &PlannedBridges) -> Result<()> {
    let Some(split) = bridges::find_split_bridge(old, new) else { return Ok(()) };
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
pub fn check_no_new_required_column(old: &PlannedBridges, new: &PlannedBridges) -> Result<()> {
    for (id, new_bridge) in new {
        let Some(old_bridge) = old.get(id) else { continue };
        let missing_column = new_bridge
            .columns
            .fields
            .iter()
            .find(|column| !column.nullable && sent_as(column, &old_bridge.columns).is_none());

        if let Some(column) = missing_column {
            let (expression, sink_columns) = crossing(&column.name);
            let name = if sink_columns.is_empty() { expression.to_owned() } else { sink_columns.join("`, `") };
            return Err(Error::invalid(format!(
                "`{name}` is NOT NULL, and rows that wait at sites have no value for it: the job's previous \
                 revision produced those rows. Leave out NOT NULL until they have arrived, or drop them with \
                 SET 'table.exec.sink.not-null-enforcer' = 'DROP'"
            )));
        }
    }
    Ok(())
}
