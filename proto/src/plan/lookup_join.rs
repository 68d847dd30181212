//! Lookup joins, which query an external table for each row.

use super::explain::{duration, field_names, filtered, lasting, name};
use super::join::{both, filter_identity};
use super::validate::{column, condition, expression, nesting};
use super::*;
use crate::connector::TableFormat;
use crate::connector::lookup::{LookupConnector, LookupOptions};
use crate::expr::LiteralValue;
use std::collections::BTreeSet;
use std::fmt::Write;

/// The operator for a lookup join, which joins each row with the rows that an external table currently has for its key.
/// It emits the input's columns, then the lookup table's. It has a cache, and state only if its input is a changelog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LookupJoin {
    pub table: String,
    pub connector: LookupConnector,
    /// The format of lookup responses. `None`: the values are plain text.
    pub format: Option<TableFormat>,
    pub options: LookupOptions,
    /// Inner or Left. With Left, a row without a match is emitted once, with NULLs.
    pub kind: JoinKind,
    /// The lookup key, in the connector's order. A row with a NULL key matches nothing.
    pub keys: Vec<LookupKey>,
    /// The lookup table's columns that are used, including key columns.
    pub right: Schema,
    /// An additional join condition over the input's columns, followed by the lookup table's.
    pub filter: Option<Expr>,
    /// For a changelog, the columns that identify an input row. The join stores what it has found for each row, and retracts
    /// exactly that. Empty for insert-only input.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub row_key: Vec<usize>,
    /// How long those results are stored. `None`: until their row is retracted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// One key column of a lookup table, and the value that it is looked up with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LookupKey {
    /// The key column of the lookup table. It has the same type as the value that is looked up.
    pub field: Field,
    pub value: LookupKeyValue,
}

/// The value for one key column of a lookup: an input column or a constant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LookupKeyValue {
    /// A column of the input.
    Column(usize),
    Constant(LiteralValue),
}

impl LookupJoin {
    pub fn takes_changelog(&self) -> bool {
        !self.row_key.is_empty()
    }

    /// The input's columns without the row kind.
    pub fn left_schema(&self, input: &Schema) -> Schema {
        Schema::new(input.fields[..input.len().saturating_sub(self.takes_changelog().into())].to_vec())
    }

    /// The columns that a response must contain: those that are not part of the key.
    pub fn values(&self) -> Schema {
        let given = |name: &str| self.keys.iter().any(|key| key.field.name == name);
        Schema::new(self.right.fields.iter().filter(|field| !given(&field.name)).cloned().collect())
    }
}

impl LookupKey {
    /// Formats the key as `device_id = id` or `region = 'eu'`.
    fn text(&self, input: &Schema) -> String {
        let LookupKey { field, value } = self;
        match value {
            LookupKeyValue::Column(index) => format!("{} = {}", name(input, *index), field.name),
            LookupKeyValue::Constant(value) => {
                format!("{} = {}", field.name, Expr::literal(value.clone(), field.ty.clone()))
            }
        }
    }
}

impl DescribeOperator for LookupJoin {
    fn facts(&self) -> OperatorProperties {
        if !self.takes_changelog() {
            return OperatorProperties::new(vec![InputRequirement::any(false)]);
        }

        let inputs = vec![InputRequirement::by_key(self.row_key.clone(), true)];
        OperatorProperties {
            changes: OutputChangelogMode::AsInputs,
            sql: "a lookup join over updated rows",
            ..OperatorProperties::new(inputs)
        }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let left = &self.left_schema(&inputs[0]);
        OutputColumn::picked(left, &self.row_key, "key")?;
        nesting(&self.right)?;
        if !matches!(self.kind, JoinKind::Inner | JoinKind::Left) {
            return Err(format!("a lookup cannot be a {:?} join", self.kind));
        }
        if self.keys.is_empty() {
            return Err("the lookup join has no key".into());
        }

        let mut from = Vec::new();
        for (i, LookupKey { field, value }) in self.keys.iter().enumerate() {
            if self.keys[..i].iter().any(|other| other.field.name == field.name) {
                return Err(format!("key `{}` twice", field.name));
            }
            if !field.ty.has_text() {
                return Err(format!("the lookup key `{}` is {}, which has no text form", field.name, field.ty));
            }

            match value {
                LookupKeyValue::Column(index) => {
                    let ty = column(left, *index, "key")?;
                    if *ty != field.ty {
                        return Err(format!(
                            "the lookup key `{}` is {}, but column {index} is {ty}",
                            field.name, field.ty
                        ));
                    }
                    from.push(*index);
                }
                LookupKeyValue::Constant(scalar) => {
                    let literal = Expr::literal(scalar.clone(), field.ty.clone());
                    expression(&literal, left, "key")?;
                    if *scalar == LiteralValue::Null {
                        return Err(format!("the lookup key `{}` is NULL, which never matches a row", field.name));
                    }
                }
            }

            let used = self.right.fields.iter().find(|right| right.name == field.name);
            if let Some(used) = used.filter(|used| used.ty != field.ty) {
                return Err(format!(
                    "the lookup key `{}` is {}, but the column of that name is {}",
                    field.name, field.ty, used.ty
                ));
            }
        }

        self.connector.fits(self.format.as_ref(), &self.values())?;
        if let Some(filter) = &self.filter {
            condition(filter, &both(left, &self.right), "filter")?;
        }

        let found = |field: &Field| {
            OutputColumn::made(field.ty.clone(), from.clone(), format!("{}.{} of {{}}", self.table, field.name))
        };
        let row_kind = self.takes_changelog().then(|| OutputColumn::new(DataType::Int8));
        Ok(OutputColumn::passed(0, left, left.len())
            .chain(self.right.fields.iter().map(found))
            .chain(row_kind)
            .collect())
    }

    fn identity(&self) -> String {
        let key = |key: &LookupKey| format!("{} {}", key.field.name, identity::lookup(&key.value));
        let keys: Vec<String> = self.keys.iter().map(key).collect();
        let columns: Vec<&str> = self.right.fields.iter().map(|field| field.name.as_str()).collect();
        let kind = self.kind;
        let table = &self.table;
        let filter = filter_identity(&self.filter);
        let stored_types: String =
            self.right.fields.iter().filter(|_| self.takes_changelog()).map(|field| format!(" {}", field.ty)).collect();
        format!("lookup join {kind:?} {table} on {keys:?} select {columns:?}{stored_types} where {filter}")
    }

    fn label(&self, output: &Schema) -> String {
        // The join's output begins with its input's columns, so the key columns' names can be taken from the output schema.
        let on: Vec<String> = self.keys.iter().map(|key| key.text(output)).collect();
        format!("LookupJoin({} on {})", self.table, on.join(", "))
    }

    fn text(&self, inputs: &[Schema], _: &Schema, given: Option<String>) -> String {
        let on: Vec<String> = self.keys.iter().map(|key| key.text(&inputs[0])).collect();
        let connector = given.unwrap_or_else(|| self.connector.describe());
        let mut text = format!("LookupJoin({:?}, {}, {connector}", self.kind, self.table);
        if let Some(format) = &self.format {
            let _ = write!(text, ", {}", format.name());
        }

        let _ = write!(text, ", on=[{}], select=[{}]", on.join(", "), field_names(&self.right));
        text.push_str(&filtered(&self.filter, &both(&self.left_schema(&inputs[0]), &self.right)));
        text.push_str(&lasting(self.ttl_ms));
        if let Some(cache) = &self.options.cache {
            let _ = write!(text, ", cache=[{} KiB", cache.bytes_max >> 10);
            if let Some(rows) = cache.rows_max {
                let _ = write!(text, ", {rows} rows");
            }
            for (ms, what) in [(cache.expire_after_write_ms, "write"), (cache.expire_after_access_ms, "access")] {
                if let Some(ms) = ms {
                    let _ = write!(text, ", {} after {what}", duration(ms as i64));
                }
            }
            text.push(']');
        }
        text + ")"
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.filter.iter_mut().collect()
    }

    fn added(&self, input: &Schema) -> String {
        let keys = self.keys.iter().map(|key| match &key.value {
            LookupKeyValue::Column(column) => format!("{} = {:?}", key.field.name, name(input, *column)),
            LookupKeyValue::Constant(value) => format!("{} = {value}", key.field.name),
        });
        format!("{} where {:?}", self.table, keys.collect::<BTreeSet<_>>())
    }
}
