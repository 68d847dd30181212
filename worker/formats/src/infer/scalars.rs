//! Summarizes the scalar values of a column, and chooses its type and the notation that all columns of a table share.

use super::inferred::{InferredColumn, InferredFormat};
use super::numbers::NumberSummary;
use super::times::TimeSummary;
use crate::csv::cell::is_null_word;
use crate::literal;
use ef_proto::connector::{DateOrder, DecimalMark};
use ef_proto::schema::DataType;
use std::collections::BTreeSet;

const SHOWN_CHARS_MAX: usize = 30;

/// What a CSV field looks like by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldKind {
    Missing,
    Boolean,
    Number,
    Time,
    Word,
}

impl FieldKind {
    pub fn from_text(text: &str) -> FieldKind {
        ScalarSummary::default().observe_field(text)
    }

    pub fn is_typed(self) -> bool {
        !matches!(self, FieldKind::Missing | FieldKind::Word)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ScalarSummary {
    numbers: NumberSummary,
    times: TimeSummary,
    has_booleans: bool,
    has_quoted_numbers: bool,
    /// The first value that only a STRING can hold.
    first_word: Option<String>,
    /// The fields such as `n/a`, of which only a few exist.
    null_words: BTreeSet<String>,
}

impl ScalarSummary {
    pub fn has_values(&self) -> bool {
        self.count_types() > 0 || self.first_word.is_some()
    }

    /// Observes a CSV field.
    pub fn observe_field(&mut self, text: &str) -> FieldKind {
        let text = text.trim_ascii();

        if text.is_empty() {
            FieldKind::Missing
        } else if self.numbers.observe_number(text.as_bytes()) {
            FieldKind::Number
        } else if self.times.observe_time(text.as_bytes()) {
            FieldKind::Time
        } else if literal::boolean(text.as_bytes()).is_some() {
            self.has_booleans = true;
            FieldKind::Boolean
        } else if is_null_word(text) {
            self.null_words.insert(text.into());
            FieldKind::Missing
        } else {
            self.observe_word(text.as_bytes());
            FieldKind::Word
        }
    }

    /// Observes a number or boolean in standard notation.
    pub fn observe_literal(&mut self, text: &[u8]) {
        if literal::boolean(text).is_some() {
            self.has_booleans = true;
        } else if !self.numbers.observe_plain_number(text) {
            self.observe_word(text);
        }
    }

    /// Observes the content of a JSON string.
    pub fn observe_string(&mut self, text: &[u8]) {
        if self.first_word.is_some() {
            return;
        }

        if literal::float::<f64>(text).is_some() {
            self.has_quoted_numbers = true;
        } else if !self.times.observe_time(text) {
            self.observe_word(text);
        }
    }

    pub fn infer_column(&self, name: &str, notation: &TableNotation) -> InferredColumn {
        let (ty, comment) = match self.choose_type(name).and_then(|ty| self.check_notation(ty, notation)) {
            Ok(ty) if ty.is_timestamp() && self.numbers.range.is_some() => (ty, Some("from epoch numbers".into())),
            Ok(ty) if self.numbers.may_be_serial_dates(name) => {
                let option = format!("'{}.epoch-unit' = 'spreadsheet'", notation.format);
                (ty, Some(format!("if these are a spreadsheet's dates, declare TIMESTAMP(3) and set {option}")))
            }
            Ok(ty) => (ty, None),
            Err(reason) => (DataType::String, Some(reason)),
        };
        InferredColumn { name: name.into(), ty, comment }
    }

    fn observe_word(&mut self, text: &[u8]) {
        self.first_word.get_or_insert_with(|| String::from_utf8_lossy(text).chars().take(SHOWN_CHARS_MAX).collect());
    }

    fn count_types(&self) -> usize {
        let types = [self.numbers.range.is_some(), self.times.has_values(), self.has_booleans, self.has_quoted_numbers];
        types.into_iter().map(usize::from).sum()
    }

    /// Returns the type, or why the column stays STRING.
    fn choose_type(&self, name: &str) -> Result<DataType, String> {
        match (self.count_types(), &self.first_word) {
            (0, None) => Err("the sample has no value".into()),
            (0, Some(_)) => Ok(DataType::String),
            (_, Some(word)) => Err(format!("mixed types, because of values such as {word:?}")),
            (1, None) if self.has_quoted_numbers => Err("numbers in quotes, which a DOUBLE column reads too".into()),
            (1, None) if self.has_booleans => Ok(DataType::Boolean),
            (1, None) if self.times.has_values() => self.times.choose_type(name).map_err(String::from),
            (1, None) => self.numbers.choose_type(name).map_err(String::from),
            (_, None) => Err("mixed types".into()),
        }
    }

    fn check_notation(&self, ty: DataType, notation: &TableNotation) -> Result<DataType, String> {
        if ty == DataType::String {
            return Ok(ty);
        }

        if let Some(word) = self.null_words.iter().find(|word| notation.null_literal.as_ref() != Some(*word)) {
            return Err(format!("has {word:?}; if that means NULL, set 'csv.null-literal' = '{word}'"));
        }
        if !self.times.is_readable_in(notation.date_order) {
            return Err(format!(
                "the order of day and month is ambiguous; for {ty}, set '{}.date-order' = 'day-first' or 'month-first'",
                notation.format
            ));
        }
        self.numbers.check_separator(notation.decimal_separator, notation.is_separator_given)?;
        Ok(ty)
    }
}

/// How a table writes dates, numbers and NULL.
#[derive(Default)]
pub(super) struct TableNotation {
    /// The prefix of the options.
    pub format: &'static str,
    pub date_order: Option<DateOrder>,
    pub decimal_separator: Option<DecimalMark>,
    pub is_separator_given: bool,
    pub null_literal: Option<String>,
}

impl TableNotation {
    /// Completes the given notation by what the columns prove. That is written into the options, because the next file or
    /// message may lack the proof.
    pub fn complete(&mut self, columns: &[(&str, &ScalarSummary)], inferred: &mut InferredFormat) {
        let mut typed = Vec::new();
        let mut strings = Vec::new();
        for (name, column) in columns {
            if column.choose_type(name).is_ok_and(|ty| ty != DataType::String) {
                typed.push(*column);
            } else {
                strings.push(*column);
            }
        }

        self.infer_date_order(&typed, inferred);
        self.infer_decimal_separator(&typed, inferred);
        self.infer_null_literal(&typed, &strings, inferred);
    }

    fn infer_date_order(&mut self, typed: &[&ScalarSummary], inferred: &mut InferredFormat) {
        let is_day_first = typed.iter().any(|column| column.times.proves_day_first);
        let is_month_first = typed.iter().any(|column| column.times.proves_month_first);
        if is_day_first == is_month_first {
            return;
        }

        self.date_order.get_or_insert(if is_day_first { DateOrder::DayFirst } else { DateOrder::MonthFirst });
        let key = format!("{}.date-order", self.format);
        inferred.suggest_option(&key, if is_day_first { "day-first" } else { "month-first" });
    }

    fn infer_decimal_separator(&mut self, typed: &[&ScalarSummary], inferred: &mut InferredFormat) {
        let is_comma = typed.iter().any(|column| column.numbers.proves_decimal_comma);
        let is_point = typed.iter().any(|column| column.numbers.proves_decimal_point);
        let has_commas = typed.iter().any(|column| column.numbers.has_commas);

        if is_comma && !is_point {
            self.decimal_separator.get_or_insert(DecimalMark::Comma);
            inferred.suggest_option("csv.decimal-separator", ",");
        } else if is_point && !is_comma && has_commas {
            self.decimal_separator.get_or_insert(DecimalMark::Point);
            inferred.suggest_option("csv.decimal-separator", ".");
        }
    }

    /// The literal applies to all columns, so it must not be a value of a STRING column, like the country `NA`.
    fn infer_null_literal(
        &mut self,
        typed: &[&ScalarSummary],
        strings: &[&ScalarSummary],
        inferred: &mut InferredFormat,
    ) {
        let Some(word) = typed.iter().find_map(|column| column.null_words.first()) else { return };
        let is_only_word = typed.iter().flat_map(|column| &column.null_words).all(|other| other == word);

        if self.null_literal.is_none() && is_only_word && !strings.iter().any(|column| column.null_words.contains(word))
        {
            self.null_literal = Some(word.clone());
            inferred.notes.push(format!("{word:?} is read as NULL"));
            inferred.suggest_option("csv.null-literal", word);
        }
    }
}
