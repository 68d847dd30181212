//! Aggregates over the items of each row's array: `(SELECT MAX(i.v) FROM UNNEST(t.items) AS i)`.

use super::*;

/// Emits one row for each input row: the first `passed` columns, the aggregates, and the row kind `_op` if `changelog`. The
/// other input columns are the values that the subquery reads from its row, and then the array or map.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArrayAggregate {
    pub passed: usize,
    /// WITH ORDINALITY.
    pub numbered: bool,
    /// Selects items, and computes the aggregates' arguments. It reads [`ArrayAggregate::item_schema`].
    pub items: Calc,
    pub aggregates: Vec<AggregateCall>,
    pub changelog: bool,
}

impl ArrayAggregate {
    /// The index of the array among this many input columns.
    pub fn array_column(&self, columns: usize) -> usize {
        columns.saturating_sub(1 + usize::from(self.changelog))
    }

    /// The values from the row, the columns of [`Unnest::items`], and the item's number if `numbered`.
    pub fn item_schema(&self, input: &Schema) -> Result<Schema, String> {
        let consumed = input.fields.get(self.passed..=self.array_column(input.len()));
        let (array, outer) = consumed.and_then(<[Field]>::split_last).ok_or("the input lacks the array")?;
        let items = Unnest::items(&array.ty).filter(|items| !items.is_empty()).ok_or("the last column is no array")?;

        let mut fields = [outer, &items].concat();
        fields.extend(self.numbered.then(|| Field::new("ORDINALITY", DataType::Int32, false)));
        Ok(Schema::new(fields))
    }

    /// The columns that the aggregates read.
    pub fn argument_schema(&self) -> Schema {
        Schema::new(self.items.project.iter().map(|argument| Field::new("item", argument.ty.clone(), true)).collect())
    }
}

impl DescribeOperator for ArrayAggregate {
    fn facts(&self) -> OperatorProperties {
        let changes = if self.changelog { OutputChangelogMode::AsInputs } else { OutputChangelogMode::None };
        OperatorProperties { changes, ..OperatorProperties::new(vec![InputRequirement::any(self.changelog)]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        self.items.output(&[self.item_schema(input)?])?;

        let mut columns: Vec<OutputColumn> = OutputColumn::passed(0, input, self.passed).collect();
        for call in &self.aggregates {
            call.check(&self.argument_schema())?;
            let consumed = (self.passed..self.array_column(input.len()) + 1).collect();
            columns.push(OutputColumn::made(call.ty.clone(), consumed, "an aggregate of {}"));
        }
        columns.extend(self.changelog.then(|| OutputColumn::new(DataType::Int8)));
        Ok(columns)
    }

    fn identity(&self) -> String {
        format!("array aggregate {} of {}", identity::calls(&self.aggregates), self.items.identity())
    }

    fn label(&self, _: &Schema) -> String {
        "ArrayAggregate".into()
    }

    fn text(&self, inputs: &[Schema], output: &Schema, _: Option<String>) -> String {
        let calls = explain::calls(&self.aggregates, &self.argument_schema(), output, self.passed);
        format!("ArrayAggregate({}, select=[{calls}])", explain::name(&inputs[0], self.array_column(inputs[0].len())))
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.items.expressions()
    }
}
