//! `UNNEST`: expands an array or a map into rows.

use super::explain::name;
use super::validate::column;
use super::*;

/// The operator for `UNNEST`, which emits each row once per array item or map entry, or N times for a number N. It
/// emits the input's columns before `column`, then [`Unnest::items`], then the 1-based item number (Int32) if
/// `numbered`, and the row kind `_op` if `changelog`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Unnest {
    /// The column with the array, map or number to expand. It is the input's last column, apart from the row kind `_op`.
    pub column: usize,
    /// If set, a row whose array or map has no items is emitted once, with NULLs, as in an outer join.
    pub outer: bool,
    pub numbered: bool,
    /// The input is a changelog.
    pub changelog: bool,
}

impl Unnest {
    /// The columns that UNNEST produces per item of this type, such as a ROW's fields or a map's key and value. `None`:
    /// the type has no items.
    pub fn items(ty: &DataType) -> Option<Vec<Field>> {
        use DataType::{Array, Int64, Map, Row};
        Some(match ty {
            Array(item) => match item.as_ref() {
                Row(fields) => fields.iter().map(|field| Field { nullable: true, ..field.clone() }).collect(),
                item => vec![Field::new("EXPR$0", item.clone(), true)],
            },
            Map(key, value) => {
                vec![Field::new("KEY", (**key).clone(), true), Field::new("VALUE", (**value).clone(), true)]
            }
            Int64 => vec![],
            _ => return None,
        })
    }
}

impl DescribeOperator for Unnest {
    fn facts(&self) -> OperatorProperties {
        let changes = if self.changelog { OutputChangelogMode::AsInputs } else { OutputChangelogMode::None };
        OperatorProperties { changes, ..OperatorProperties::new(vec![InputRequirement::any(self.changelog)]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        let ty = column(input, self.column, "array")?;
        if self.column + 1 + usize::from(self.changelog) != input.len() {
            return Err(format!(
                "UNNEST must expand its input's last column, but the array is column {}, not the last one",
                self.column
            ));
        }

        let items = Unnest::items(ty).ok_or_else(|| format!("{ty} has no items for UNNEST to expand"))?;
        let added = items.into_iter().map(|field| field.ty).chain(self.numbered.then_some(DataType::Int32));
        let mut out: Vec<OutputColumn> = OutputColumn::passed(0, input, self.column).collect();
        out.extend(added.map(|ty| OutputColumn::made(ty, vec![self.column], "UNNEST({})")));
        out.extend(self.changelog.then(|| OutputColumn::new(DataType::Int8)));
        Ok(out)
    }

    fn identity(&self) -> String {
        format!("unnest {} outer {} numbered {}", self.column, self.outer, self.numbered)
    }

    fn label(&self, _: &Schema) -> String {
        "Unnest".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let outer = if self.outer { ", with rows that have none" } else { "" };
        format!("Unnest({}{outer})", name(&inputs[0], self.column))
    }
}
