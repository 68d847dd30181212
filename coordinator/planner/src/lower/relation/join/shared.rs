//! Lowers `FOR SYSTEM_TIME AS OF o.proc_time` on a source table, whose newest rows are broadcast to all subtasks.

use super::side::{JoinInputColumns, MaterializedJoinInputs, push_keys};
use super::temporal::{condition, keys};
use crate::logical::subquery;
use crate::logical::temporal::TemporalNode;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::{RelationLowering, takes_no_changelog};
use crate::text::diagnose::datafusion;
use crate::text::error::PlannerError;
use datafusion_common::Column;
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::plan::TemporalJoin;
use ef_proto::schema::DataType;

impl RelationLowering<'_> {
    /// Lowers a processing-time temporal join. If the right table has no `primary_key`, all of its rows are joined.
    #[deprecated(note = "RENAME shared_join lower_broadcast_join")]
    pub fn shared_join(
        &mut self,
        node: &TemporalNode,
        primary_key: &[Column],
    ) -> Result<PendingRelation, PlannerError> {
        let mut left = self.rows(&node.left)?;
        self.assign_windows(&mut left)?;
        let right = self.plan(&node.right)?;
        if left.changelog {
            return Err(takes_no_changelog("a join with FOR SYSTEM_TIME AS OF", node.span));
        }

        let windowing = left.windowing.clone();
        let is_right_changelog = right.changelog;
        let is_single_row = is_right_changelog && primary_key.is_empty() && subquery::has_one_row(&node.right);
        if is_right_changelog && primary_key.is_empty() && !is_single_row {
            let message = "FOR SYSTEM_TIME AS OF a table whose rows are updated needs its key: declare a primary key \
                           on that table";
            return Err(PlannerError::new(message, node.span).hint("accepted: PRIMARY KEY (id) NOT ENFORCED"));
        }

        let key_exprs = keys(node, &left, &right)?;
        let right_columns = right.columns.clone();
        let mut sides = [JoinInputColumns::of(left), JoinInputColumns::of(right)];
        let key_positions: Vec<(usize, usize)> =
            key_exprs.into_iter().map(|pair| push_keys(&mut sides, pair)).collect();
        let mut primary_key_positions = Vec::with_capacity(primary_key.len());
        for column in primary_key {
            let index = node.right.schema().index_of_column(column).map_err(datafusion)?;
            primary_key_positions.push(sides[1].push(right_columns[index].clone()));
        }

        if is_single_row {
            primary_key_positions.push(sides[1].push(Expr::literal(LiteralValue::Int(1), DataType::Int32)));
        }

        let materialized = MaterializedJoinInputs::make(sides, self)?;
        let join = TemporalJoin {
            outer: node.outer,
            keys: key_positions.into_iter().map(|pair| materialized.pair(pair)).collect(),
            left_time: 0,
            right_time: 0,
            filter: condition(node, &materialized)?,
            ttl_ms: None,
            shared: Some(primary_key_positions.into_iter().map(|index| materialized.right.at[index]).collect()),
            copied: false,
        };
        Ok(self.versioned(node, materialized, is_right_changelog, windowing, join))
    }
}
