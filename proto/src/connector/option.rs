//! An option of a table, declared once: the connector parses it, `efctl connectors` and the manual show it.

use super::options::{OptionError, Options};
use super::units;
use crate::secret::Template;
use std::str::FromStr;

/// `N` is a `String` where the name depends on the table: see [`Opt::of_format`] and [`Opt::of_column`].
#[derive(Clone, Copy, Debug)]
pub struct Opt<N = &'static str> {
    pub name: N,
    /// What is accepted, for messages and the manual.
    pub accepts: &'static str,
    /// As a user would write it. None: the option is missing, or has to be there.
    pub default: Option<&'static str>,
    /// Every table needs it, for lists of options. The reader decides: [`Opt::get`] refuses a table without it.
    pub required: bool,
    /// One sentence.
    pub help: &'static str,
}

impl Opt {
    /// What options of the same kind accept.
    pub const FLAG: &'static str = "'true' or 'false'";
    pub const NUMBER: &'static str = "a whole number";
    pub const COUNT: &'static str = "a whole number greater than 0";
    pub const DURATION: &'static str = "a duration like '200 ms', '5 s', '10 min', '1 h'";
    pub const SIZE: &'static str = "a size like '64 kb', '128 mb', '1 gb'";
    pub const TEXT: &'static str = "text";
    pub const SECRET: &'static str = "'${secret:name}'";

    /// An option without a default.
    pub const fn new(name: &'static str, accepts: &'static str, help: &'static str) -> Opt {
        Opt { name, accepts, default: None, required: false, help }
    }

    pub const fn or(self, default: &'static str) -> Opt {
        Opt { default: Some(default), ..self }
    }

    pub const fn required(self) -> Opt {
        Opt { required: true, ..self }
    }

    /// The same option where a table is used in a way that accepts something else.
    pub const fn accepting(self, accepts: &'static str) -> Opt {
        Opt { accepts, ..self }
    }

    /// An option of a format is declared without the format's name: `charset` is `json.charset` and `csv.charset`.
    pub fn of_format(&self, format: &str) -> Opt<String> {
        self.named(format!("{format}.{}", self.name))
    }

    /// Replaces the placeholder `X` by the name of a column: `fields.X.min`.
    pub fn of_column(&self, column: &str) -> Opt<String> {
        self.named(self.name.replacen('X', column, 1))
    }

    fn named(&self, name: String) -> Opt<String> {
        let Opt { accepts, default, required, help, .. } = *self;
        Opt { name, accepts, default, required, help }
    }
}

impl<N: AsRef<str>> Opt<N> {
    pub fn key(&self) -> &str {
        self.name.as_ref()
    }

    /// What `parse` makes of the option. None: the table does not have it, whatever the default is.
    pub fn given<T>(
        &self,
        options: &mut Options,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, OptionError> {
        options.parsed(self.key(), self.accepts, parse)
    }

    /// What `parse` makes of the option, or of its default.
    pub fn read<T>(&self, options: &mut Options, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, OptionError> {
        let found = self.given(options, &parse)?;
        Ok(found.or_else(|| self.default.and_then(parse)))
    }

    /// As [`Opt::read`], of an option that has a default or must be there.
    pub fn get<T>(&self, options: &mut Options, parse: impl Fn(&str) -> Option<T>) -> Result<T, OptionError> {
        self.read(options, parse)?.ok_or_else(|| self.missing(options))
    }

    /// One of the words that the option accepts, or its default.
    pub fn one_of<T: Clone, const W: usize>(
        &self,
        options: &mut Options,
        words: [(&str, T); W],
    ) -> Result<Option<T>, OptionError> {
        self.read(options, word(words))
    }

    /// As [`Opt::one_of`], of an option that has a default or must be there.
    pub fn choice<T: Clone, const W: usize>(
        &self,
        options: &mut Options,
        words: [(&str, T); W],
    ) -> Result<T, OptionError> {
        self.one_of(options, words)?.ok_or_else(|| self.missing(options))
    }

    pub fn text(&self, options: &mut Options) -> Result<String, OptionError> {
        self.get(options, |text| Some(text.to_owned()))
    }

    pub fn number<T: FromStr>(&self, options: &mut Options) -> Result<T, OptionError> {
        self.get(options, units::parse_number)
    }

    pub fn flag(&self, options: &mut Options) -> Result<bool, OptionError> {
        self.get(options, units::parse_boolean)
    }

    pub fn duration_ms(&self, options: &mut Options) -> Result<u64, OptionError> {
        self.get(options, units::parse_duration_ms)
    }

    /// A limit. 0 leaves no time or room for anything, and means the default.
    pub fn limit(&self, options: &mut Options, parse: fn(&str) -> Option<u64>) -> Result<u64, OptionError> {
        let found = self.given(options, parse)?.filter(|limit| *limit > 0);
        found.or_else(|| self.default.and_then(parse)).ok_or_else(|| self.missing(options))
    }

    pub fn timeout_ms(&self, options: &mut Options) -> Result<u64, OptionError> {
        self.limit(options, units::parse_duration_ms)
    }

    pub fn memory_bytes(&self, options: &mut Options) -> Result<u64, OptionError> {
        self.get(options, units::parse_memory_bytes)
    }

    /// The text of the option as it is; None where it is missing.
    pub fn take(&self, options: &mut Options) -> Option<String> {
        options.take(self.key())
    }

    /// The text of an option that is parsed elsewhere.
    pub fn peek<'a>(&self, options: &'a Options) -> Option<&'a str> {
        options.peek(self.key())
    }

    /// Text that may name secrets; None where it is missing.
    pub fn template(&self, options: &mut Options) -> Result<Option<Template>, OptionError> {
        options.template(self.key())
    }

    /// A password or the like: `${secret:name}` only.
    pub fn secret(&self, options: &mut Options) -> Result<Option<Template>, OptionError> {
        options.secret(self.key())
    }

    pub fn missing(&self, options: &Options) -> OptionError {
        self.error(options, format!("option '{}' is missing, expected {}", self.key(), self.accepts))
    }

    /// `found` is not what the option accepts.
    pub fn unaccepted(&self, options: &Options, found: &str) -> OptionError {
        options.unaccepted(self.key(), found, self.accepts)
    }

    /// An error that points at this option in the SQL text. `what` is the whole message, without the table.
    pub fn error(&self, options: &Options, what: impl Into<String>) -> OptionError {
        options.error(self.key(), what.into())
    }
}

/// Parses one of these words.
pub(super) fn word<T: Clone, const W: usize>(words: [(&str, T); W]) -> impl Fn(&str) -> Option<T> {
    move |text| words.iter().find(|(word, _)| *word == text).map(|(_, value)| value.clone())
}

/// As [`word`], in capital or small letters.
pub(super) fn word_in_any_case<T: Clone, const W: usize>(words: [(&str, T); W]) -> impl Fn(&str) -> Option<T> {
    move |text| words.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)).map(|(_, value)| value.clone())
}
