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
    /// Lowers a processing-time temporal join. `key` is the primary key of the right table; if `key` is empty, all of
    /// the table's rows are joined.
    pub fn shared_join(&mut self, node: &TemporalNode, key: &[Column]) -> Result<PendingRelation, PlannerError> {
        let mut left = self.rows(&node.left)?;
        self.assign_windows(&mut left)?;
        let right = self.plan(&node.right)?;
        if left.changelog {
            return Err(takes_no_changelog("a join with FOR SYSTEM_TIME AS OF", node.span));
        }

        let windowing = left.windowing.clone();
        let changelog = right.changelog;
        let is_single_row = changelog && key.is_empty() && subquery::has_one_row(&node.right);
        if changelog && key.is_empty() && !is_single_row {
            let message = "FOR SYSTEM_TIME AS OF a table whose rows are updated needs its key: declare a primary key on \
             that table";
            return Err(PlannerError::new(message, node.span).hint("accepted: PRIMARY KEY (id) NOT ENFORCED"));
        }

        let pairs = keys(node, &left, &right)?;
        let right_columns = right.columns.clone();
        let mut sides = [JoinInputColumns::of(left), JoinInputColumns::of(right)];
        let pairs: Vec<(usize, usize)> = pairs.into_iter().map(|pair| push_keys(&mut sides, pair)).collect();
        let mut own = Vec::with_capacity(key.len());
        for column in key {
            let at = node.right.schema().index_of_column(column).map_err(datafusion)?;
            own.push(sides[1].push(right_columns[at].clone()));
        }

        if is_single_row {
            own.push(sides[1].push(Expr::literal(LiteralValue::Int(1), DataType::Int32)));
        }

        let both = MaterializedJoinInputs::make(sides, self)?;
        let join = TemporalJoin {
            outer: node.outer,
            keys: pairs.into_iter().map(|pair| both.pair(pair)).collect(),
            left_time: 0,
            right_time: 0,
            filter: condition(node, &both)?,
            ttl_ms: None,
            shared: Some(own.into_iter().map(|at| both.right.at[at]).collect()),
            copied: false,
        };
        Ok(self.versioned(node, both, changelog, windowing, join))
    }
}
