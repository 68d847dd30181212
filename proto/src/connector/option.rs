//! The declaration of a table option. The connector parses by it, and `efctl describe connector` and the manual show it.

use super::options::{OptionError, TableOptions};
use super::units;
use crate::secret::SecretTemplate;
use std::str::FromStr;

/// The declaration of a table option: its name, accepted values, default and help text. `N` is `String` if the name
/// depends on the table: see [`OptionSpec::of_format`] and [`OptionSpec::of_column`].
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec<N = &'static str> {
    pub name: N,
    /// Describes the accepted values, for error messages and the manual.
    pub accepts: &'static str,
    /// The default as a user would write it. `None`: the option is unset by default, or required.
    pub default: Option<&'static str>,
    /// Marks the option as required in the documentation. The requirement itself is enforced by [`OptionSpec::get`].
    pub required: bool,
    /// A one-sentence description. Empty in a standalone binary, which never shows it.
    pub help: &'static str,
}

impl OptionSpec {
    /// Descriptions of accepted values, shared by options of the same type.
    pub const FLAG: &'static str = "'true' or 'false'";
    pub const NUMBER: &'static str = "an integer";
    pub const COUNT: &'static str = "an integer greater than 0";
    pub const DURATION: &'static str = "a duration like '200 ms', '5 s', '10 min', '1 h'";
    pub const SIZE: &'static str = "a size like '64 kb', '128 mb', '1 gb'";
    pub const TEXT: &'static str = "text";
    pub const SECRET: &'static str = "'${secret:name}'";

    /// An option without a default.
    pub const fn new(name: &'static str, accepts: &'static str, help: &'static str) -> OptionSpec {
        let help = if cfg!(feature = "lean") { "" } else { help };
        OptionSpec { name, accepts, default: None, required: false, help }
    }

    pub const fn or(self, default: &'static str) -> OptionSpec {
        OptionSpec { default: Some(default), ..self }
    }

    pub const fn required(self) -> OptionSpec {
        OptionSpec { required: true, ..self }
    }

    /// Returns the same option with another description of its accepted values, for example for a table that is written
    /// rather than read.
    pub const fn accepting(self, accepts: &'static str) -> OptionSpec {
        OptionSpec { accepts, ..self }
    }

    /// Prefixes the name with a format's name: `charset` becomes `json.charset` or `csv.charset`.
    pub fn of_format(&self, format: &str) -> OptionSpec<String> {
        self.named(format!("{format}.{}", self.name))
    }

    /// Replaces the placeholder `X` by the name of a column: `fields.X.min`.
    pub fn of_column(&self, column: &str) -> OptionSpec<String> {
        self.named(self.name.replacen('X', column, 1))
    }

    fn named(&self, name: String) -> OptionSpec<String> {
        let OptionSpec { accepts, default, required, help, .. } = *self;
        OptionSpec { name, accepts, default, required, help }
    }
}

impl<N: AsRef<str>> OptionSpec<N> {
    pub fn key(&self) -> &str {
        self.name.as_ref()
    }

    /// Parses the option with `parse`. Returns `None` if the table does not set it, even if the option has a default.
    pub fn given<T>(
        &self,
        options: &mut TableOptions,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, OptionError> {
        options.parsed(self.key(), self.accepts, parse)
    }

    /// Parses the option, or else its default, with `parse`.
    pub fn read<T>(
        &self,
        options: &mut TableOptions,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, OptionError> {
        let found = self.given(options, &parse)?;
        Ok(found.or_else(|| self.default.and_then(parse)))
    }

    /// Parses an option that always has a value, because it has a default or is required.
    pub fn get<T>(&self, options: &mut TableOptions, parse: impl Fn(&str) -> Option<T>) -> Result<T, OptionError> {
        self.read(options, parse)?.ok_or_else(|| self.missing(options))
    }

    /// Parses the option, or else its default, as one of `words`.
    pub fn one_of<T: Clone, const W: usize>(
        &self,
        options: &mut TableOptions,
        words: [(&str, T); W],
    ) -> Result<Option<T>, OptionError> {
        self.read(options, word(words))
    }

    /// Parses the option as one of `words`. The option must have a default or be required.
    pub fn choice<T: Clone, const W: usize>(
        &self,
        options: &mut TableOptions,
        words: [(&str, T); W],
    ) -> Result<T, OptionError> {
        self.one_of(options, words)?.ok_or_else(|| self.missing(options))
    }

    pub fn text(&self, options: &mut TableOptions) -> Result<String, OptionError> {
        self.get(options, |text| Some(text.to_owned()))
    }

    pub fn number<T: FromStr>(&self, options: &mut TableOptions) -> Result<T, OptionError> {
        self.get(options, units::parse_number)
    }

    pub fn flag(&self, options: &mut TableOptions) -> Result<bool, OptionError> {
        self.get(options, units::parse_boolean)
    }

    pub fn duration_ms(&self, options: &mut TableOptions) -> Result<u64, OptionError> {
        self.get(options, units::parse_duration_ms)
    }

    /// Parses a time or size limit. A limit of 0 would allow nothing, so it means the default.
    pub fn limit(&self, options: &mut TableOptions, parse: fn(&str) -> Option<u64>) -> Result<u64, OptionError> {
        let found = self.given(options, parse)?.filter(|limit| *limit > 0);
        found.or_else(|| self.default.and_then(parse)).ok_or_else(|| self.missing(options))
    }

    pub fn timeout_ms(&self, options: &mut TableOptions) -> Result<u64, OptionError> {
        self.limit(options, units::parse_duration_ms)
    }

    pub fn memory_bytes(&self, options: &mut TableOptions) -> Result<u64, OptionError> {
        self.get(options, units::parse_memory_bytes)
    }

    /// Consumes the option's raw value. Returns `None` if it is not set.
    pub fn take(&self, options: &mut TableOptions) -> Option<String> {
        options.take(self.key())
    }

    /// Returns the option's raw value without consuming it.
    pub fn peek<'a>(&self, options: &'a TableOptions) -> Option<&'a str> {
        options.peek(self.key())
    }

    /// Parses the option as a string that may contain `${secret:…}` references. Returns `None` if it is not set.
    pub fn template(&self, options: &mut TableOptions) -> Result<Option<SecretTemplate>, OptionError> {
        options.template(self.key())
    }

    /// Parses a password or similar, which must be given as `${secret:name}`.
    pub fn secret(&self, options: &mut TableOptions) -> Result<Option<SecretTemplate>, OptionError> {
        options.secret(self.key())
    }

    pub fn missing(&self, options: &TableOptions) -> OptionError {
        self.error(options, format!("option '{}' is missing, expected {}", self.key(), self.accepts))
    }

    /// Builds the error for the unaccepted value `found`.
    pub fn unaccepted(&self, options: &TableOptions, found: &str) -> OptionError {
        options.unaccepted(self.key(), found, self.accepts)
    }

    /// Builds an error that points at this option in the SQL text. `what` is the message; the table's name is added to it.
    pub fn error(&self, options: &TableOptions, what: impl Into<String>) -> OptionError {
        options.error(self.key(), what.into())
    }
}

/// Parses one of these words.
pub fn word<T: Clone, const W: usize>(words: [(&str, T); W]) -> impl Fn(&str) -> Option<T> {
    move |text| words.iter().find(|(word, _)| *word == text).map(|(_, value)| value.clone())
}

/// Returns a parser that accepts one of these words, ignoring case.
pub fn word_in_any_case<T: Clone, const W: usize>(words: [(&str, T); W]) -> impl Fn(&str) -> Option<T> {
    move |text| words.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)).map(|(_, value)| value.clone())
}
