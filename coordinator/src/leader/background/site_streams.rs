//! Checks that the rows buffered at sites still reach their tables after a job's SQL is replaced. A bridge is one
//! stream of rows from edge sites to their parent coordinator.
//!
//! A site buffers rows under the bridge's id and column names, for example while it is offline. New SQL may change
//! both. So the old ids and names are recorded in the [`JobPartSpec`], which selects the part of the job to plan, and
//! the planner then reuses them.

use super::Result;
use super::plan_input::{PlanInput, UNKNOWN_FINGERPRINT, matches_stream_fingerprint};
use crate::consent::{ExpectedLoss, LossKind};
use crate::meta::TierSplit;
use crate::planner::bridges::{self, PlannedBridges};
use crate::planner::{self, JobPartSpec, PlanOptions};
use ef_proto::connector::{crossing, sent_as};
use ef_proto::error::Error;
use ef_proto::schema::{Field, Schema};
use ef_proto::wire::generated::control;

/// When a job's SQL is replaced, maps the new row streams from edge sites to the old ones, so that rows still buffered
/// at the sites arrive. Stores that mapping in `part_spec`, and returns the old streams.
pub async fn continue_old_streams(
    old: &PlanInput,
    new: &PlanInput,
    part_spec: &mut JobPartSpec,
) -> Result<PlannedBridges> {
    // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
    let Ok(old_planned) = old.plan(plan_options_for(part_spec)).await else { return Ok(PlannedBridges::new()) };
    let new_planned = new.plan(plan_options_for(part_spec)).await?;

    // Operators are matched by their meanings: descriptions of what their state holds.
    let (successors, column_names) =
        planner::inherit_state(&old_planned.meanings, &new_planned.meanings, &part_spec.columns);
    let old_bridges = planner::translate_bridge_origins(
        old_planned.bridges,
        &new_planned.bridges,
        &successors,
        &new_planned.meanings,
    );
    let old_ids_by_new_id = bridges::map_new_bridge_ids_to_old(&old_bridges, &new_planned.bridges);
    part_spec.continued.extend(old_ids_by_new_id);
    part_spec.columns = column_names;
    Ok(old_bridges)
}

fn plan_options_for(part_spec: &JobPartSpec) -> PlanOptions {
    PlanOptions { cut: Some(part_spec.clone()), ..PlanOptions::default() }
}

/// Checks SQL that is built into an edge device's binary but unknown to its parent coordinators. They still read the
/// device's rows with the older SQL, so the new SQL must send the same streams, with a value for each column.
///
/// Returns the old streams if the new ones had to be mapped to them, and otherwise none.
pub async fn keep_streams_expected_by_parent(
    old: &PlanInput,
    new: &PlanInput,
    running_split: Option<&TierSplit>,
    parent_split: Option<&mut control::Part>,
    part_spec: &mut JobPartSpec,
) -> Result<PlannedBridges> {
    let (Some(running_split), Some(parent_split)) = (running_split, parent_split) else {
        return Ok(PlannedBridges::new());
    };
    // If the hash (fingerprint) of the new streams is the one that the parent expects, nothing needs mapping.
    let expected_fingerprint = parent_split.bridges;
    if matches_stream_fingerprint(&new.plan(plan_options_for(part_spec)).await?, expected_fingerprint) {
        return Ok(PlannedBridges::new());
    }

    // Start from the bridge ids and column names that the running SQL has itself taken over from earlier SQL.
    part_spec.continued = running_split.continued.clone();
    part_spec.columns = running_split.columns.clone();
    let old_bridges = continue_old_streams(old, new, part_spec).await?;
    let new_bridges = new.plan(plan_options_for(part_spec)).await?.bridges;
    if !have_same_streams_and_columns(&old_bridges, &new_bridges, part_spec) {
        return Err(Error::invalid(
            "the new SQL would send other columns or streams than the parent's job expects; change the job \
             at the parent coordinator, with `efctl submit --replace`",
        ));
    }

    // The streams are compatible, so disable the later comparison of their hash with the parent's.
    parent_split.bridges = UNKNOWN_FINGERPRINT;
    Ok(old_bridges)
}

/// Compares the streams that the device sends. The SQL from its parent lacks those of other sites.
fn have_same_streams_and_columns(old: &PlannedBridges, new: &PlannedBridges, device: &JobPartSpec) -> bool {
    let is_provided_by = |bridges: &PlannedBridges, others: &PlannedBridges| {
        let mut sent =
            bridges.iter().filter(|(_, bridge)| bridge.place.matches(device.here, &device.site, &device.labels));
        sent.all(|(id, bridge)| {
            others.get(id).is_some_and(|other| provides_all_columns(&other.columns, &bridge.columns))
        })
    };
    is_provided_by(old, new) && is_provided_by(new, old)
}

fn provides_all_columns(sent: &Schema, expected: &Schema) -> bool {
    expected.fields.iter().all(|column| provides_column(sent, column))
}

fn provides_column(sent: &Schema, column: &Field) -> bool {
    sent_as(column, sent).is_some()
}

/// Lists the streams whose buffered rows would not reach all of their tables with a job's new SQL.
pub fn list_stream_losses(old: &PlannedBridges, new: &PlannedBridges) -> Vec<ExpectedLoss> {
    let removed = old.iter().filter(|(id, _)| !new.contains_key(id)).map(|(_, bridge)| (bridge, "are deleted"));
    let split = bridges::list_split_bridges(old, new).into_iter().map(|it| (it, "would not reach all of those tables"));

    let mut losses = Vec::new();
    for (bridge, fate) in removed.chain(split) {
        let tables = bridge.tables.iter().map(|table| format!("`{table}`")).collect::<Vec<_>>().join(", ");
        let text = format!("the rows that wait in {} for {tables} {fate}", bridge.place);
        losses.push(ExpectedLoss::new(LossKind::UnsentRows, text));
    }
    losses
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
            .find(|column| !column.nullable && !provides_column(&old_bridge.columns, column));

        if let Some(column) = missing_column {
            // The name of a bridge's column encodes its expression and the sink columns that it is written to.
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
