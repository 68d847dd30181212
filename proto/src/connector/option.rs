//! The declaration of a table option. The connector parses by it, and `efctl connectors` and the manual show it.

use super::options::{OptionError, Options};
use super::units;
use crate::secret::Template;
use std::str::FromStr;

/// Declares a table option. `N` is `String` if the name depends on the table: see [`Opt::of_format`] and [`Opt::of_column`].
#[derive(Clone, Copy, Debug)]
pub struct Opt<N = &'static str> {
    pub name: N,
    /// Describes the accepted values, for error messages and the manual.
    pub accepts: &'static str,
    /// The default as a user would write it. `None`: the option is unset by default, or required.
    pub default: Option<&'static str>,
    /// Marks the option as required in listings. It is enforced by the parser: [`Opt::get`] rejects a table without it.
    pub required: bool,
    /// A one-sentence description.
    pub help: &'static str,
}

impl Opt {
    /// Descriptions of accepted values, shared by options of the same type.
    pub const FLAG: &'static str = "'true' or 'false'";
    pub const NUMBER: &'static str = "an integer";
    pub const COUNT: &'static str = "an integer greater than 0";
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

    /// Returns the same option with other accepted values, for a different use of the table.
    pub const fn accepting(self, accepts: &'static str) -> Opt {
        Opt { accepts, ..self }
    }

    /// Prefixes the name with a format's name: `charset` becomes `json.charset` or `csv.charset`.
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

    /// Parses the option with `parse`. Returns `None` if the table does not set it, ignoring the default.
    pub fn given<T>(
        &self,
        options: &mut Options,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, OptionError> {
        options.parsed(self.key(), self.accepts, parse)
    }

    /// Parses the option, or else its default, with `parse`.
    pub fn read<T>(&self, options: &mut Options, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, OptionError> {
        let found = self.given(options, &parse)?;
        Ok(found.or_else(|| self.default.and_then(parse)))
    }

    /// Like [`Opt::read`], for an option that has a default or is required.
    pub fn get<T>(&self, options: &mut Options, parse: impl Fn(&str) -> Option<T>) -> Result<T, OptionError> {
        self.read(options, parse)?.ok_or_else(|| self.missing(options))
    }

    /// Parses the option, or else its default, as one of `words`.
    pub fn one_of<T: Clone, const W: usize>(
        &self,
        options: &mut Options,
        words: [(&str, T); W],
    ) -> Result<Option<T>, OptionError> {
        self.read(options, word(words))
    }

    /// Like [`Opt::one_of`], for an option that has a default or is required.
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

    /// Parses a time or size limit. A limit of 0 would allow nothing, so it means the default.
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

    /// Consumes the option's raw value. Returns `None` if it is not set.
    pub fn take(&self, options: &mut Options) -> Option<String> {
        options.take(self.key())
    }

    /// Returns the option's raw value without consuming it.
    pub fn peek<'a>(&self, options: &'a Options) -> Option<&'a str> {
        options.peek(self.key())
    }

    /// Parses a template, which may reference secrets. Returns `None` if the option is not set.
    pub fn template(&self, options: &mut Options) -> Result<Option<Template>, OptionError> {
        options.template(self.key())
    }

    /// Parses a password or similar, which must be given as `${secret:name}`.
    pub fn secret(&self, options: &mut Options) -> Result<Option<Template>, OptionError> {
        options.secret(self.key())
    }

    pub fn missing(&self, options: &Options) -> OptionError {
        self.error(options, format!("option '{}' is missing, expected {}", self.key(), self.accepts))
    }

    /// Builds the error for the unaccepted value `found`.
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

/// Like [`word`], but case-insensitive.
pub(super) fn word_in_any_case<T: Clone, const W: usize>(words: [(&str, T); W]) -> impl Fn(&str) -> Option<T> {
    move |text| words.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)).map(|(_, value)| value.clone())
}
