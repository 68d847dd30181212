//! References in option values: to a worker's secrets, `'${secret:mqtt-password}'`, and to its site's labels, `'${site:broker}'`.
//!
//! Plans, logs, `explain` and the API contain only the reference. Only the worker that opens a connection resolves a
//! secret, and the result ([`SecretString`]) is displayed as `***`.

use serde::{Deserialize, Serialize};
use std::fmt;

const SECRET: &str = "${secret:";
const SITE: &str = "${site:";

/// A reference to a secret or a site label in an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TemplateReference<'a> {
    /// `${secret:NAME}`: a secret that is stored on the worker.
    Secret(&'a str),
    /// `${site:NAME}`: the value of a label of the site that the worker belongs to.
    Site(&'a str),
}

/// A part of an option value: literal text, or a reference to a secret or site label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TemplatePiece<'a> {
    Plain(&'a str),
    Reference(TemplateReference<'a>),
}

/// Splits a string into literal text and references.
pub fn pieces(text: &str) -> Result<Vec<TemplatePiece<'_>>, TemplateError> {
    let mut pieces = Vec::new();
    let mut rest = text;
    loop {
        let opened = [SECRET, SITE].into_iter().filter_map(|open| Some((rest.find(open)?, open)));
        let Some((at, open)) = opened.min() else { break };
        let inside = &rest[at + open.len()..];
        let (name, after) = inside.split_once('}').ok_or_else(|| TemplateError::Open(text.to_owned(), open))?;
        let reference = if open == SITE { TemplateReference::Site(name) } else { TemplateReference::Secret(name) };
        match reference {
            TemplateReference::Site(_) if check_name(name).is_err() => {
                return Err(TemplateError::Label(name.to_owned()));
            }
            _ => check_name(name)?,
        }

        pieces.extend((at > 0).then(|| TemplatePiece::Plain(&rest[..at])));
        pieces.push(TemplatePiece::Reference(reference));
        rest = after;
    }

    pieces.extend((!rest.is_empty()).then_some(TemplatePiece::Plain(rest)));
    Ok(pieces)
}

/// Whether a string references a site label, even if the reference is malformed.
pub fn names_site(text: &str) -> bool {
    text.contains(SITE)
}

/// An option value that may reference secrets. It is displayed as written, with their names but not their values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretTemplate(String);

/// The error for a malformed `${secret:…}` or `${site:…}` reference in an option's value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    #[error("the option value '{0}' does not close its '{1}' placeholder")]
    Open(String, &'static str),
    #[error(
        "'{0}' cannot be named here as a site label; letters, digits, '.', '-' and '_' are accepted in the \
         name of a label, at most 128 characters"
    )]
    Label(String),
    #[error(
        "'{0}' is not the name of a secret; letters, digits, '.', '-' and '_' are accepted, at most 128 characters"
    )]
    Name(String),
}

impl SecretTemplate {
    /// Accepts any string in which each `${secret:…}` holds a valid name.
    pub fn parse(text: &str) -> Result<SecretTemplate, TemplateError> {
        pieces(text).map(|_| SecretTemplate(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the template references a secret.
    pub fn is_reference(&self) -> bool {
        self.0.contains(SECRET)
    }

    /// Whether the template consists of exactly one reference to a secret.
    pub fn is_only_reference(&self) -> bool {
        self.0.strip_prefix(SECRET).and_then(|rest| rest.strip_suffix('}')).is_some_and(|name| check_name(name).is_ok())
    }

    /// Substitutes the secrets' values. Errors of `look_up` are shown to users, so they must not contain a value.
    pub fn reveal<E>(&self, mut look_up: impl FnMut(&str) -> Result<String, E>) -> Result<SecretString, E>
    where
        E: From<TemplateError>,
    {
        let mut text = String::with_capacity(self.0.len());
        for piece in pieces(&self.0)? {
            match piece {
                TemplatePiece::Plain(plain) => text.push_str(plain),
                TemplatePiece::Reference(TemplateReference::Secret(name)) => text.push_str(&look_up(name)?),
                // Site labels were substituted earlier, so keep any remaining `${site:…}` as literal text.
                TemplatePiece::Reference(TemplateReference::Site(name)) => text.extend([SITE, name, "}"]),
            }
        }
        Ok(SecretString(text))
    }
}

impl fmt::Display for SecretTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Checks a secret's name, which is used as a file name or as part of an environment variable's name.
pub fn check_name(name: &str) -> Result<(), TemplateError> {
    let accepted = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if !name.is_empty() && name.len() <= 128 && !name.starts_with('.') && name.chars().all(accepted) {
        return Ok(());
    }
    Err(TemplateError::Name(name.to_owned()))
}

/// A string that contains secret values. Debug and Display both redact it.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretString(String);

impl SecretString {
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl fmt::Display for SecretString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Whether a variable may hold a credential, judging by its name and value: a URL with a login or a query counts as one.
pub fn looks_like_credential(name: &str, value: &str) -> bool {
    let text = format!("{name}={value}").to_lowercase();
    let words = ["pass", "pw", "secret", "token", "key", "auth", "credential", "bearer", "salt", "@", "?"];
    words.iter().any(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test's error for a secret that cannot be resolved.
    #[derive(Debug, PartialEq)]
    struct Failed(String);

    impl From<TemplateError> for Failed {
        fn from(error: TemplateError) -> Failed {
            Failed(error.to_string())
        }
    }

    fn reveal(text: &str) -> Result<SecretString, Failed> {
        SecretTemplate::parse(text)?.reveal(|name| match name {
            "a" => Ok("A}".into()),
            "b.c" => Ok(String::new()),
            other => Err(Failed(format!("no secret '{other}'"))),
        })
    }

    #[test]
    fn values_are_substituted_only_once() {
        for (text, expected) in [
            ("", ""),
            ("plain $ { } text", "plain $ { } text"),
            ("${secret:a}", "A}"),
            ("x${secret:a}y${secret:b.c}z${secret:a}", "xA}yzA}"),
        ] {
            assert_eq!(reveal(text).expect(text).expose(), expected);
        }
        assert_eq!(reveal("${secret:z}"), Err(Failed("no secret 'z'".into())));
    }

    #[test]
    fn names_that_could_escape_the_directory_are_refused() {
        for name in ["", "../x", "a/b", ".hidden", "a b", "a$", &"x".repeat(129)] {
            assert_eq!(SecretTemplate::parse(&format!("${{secret:{name}}}")), Err(TemplateError::Name(name.into())));
        }
        assert_eq!(SecretTemplate::parse("x${secret:a"), Err(TemplateError::Open("x${secret:a".into(), SECRET)));
    }

    #[test]
    fn text_is_taken_apart_at_secrets_and_labels() {
        let (secret, site) = (
            |name| TemplatePiece::Reference(TemplateReference::Secret(name)),
            |name| TemplatePiece::Reference(TemplateReference::Site(name)),
        );
        for (text, expected) in [
            ("", vec![]),
            ("${a} {b}", vec![TemplatePiece::Plain("${a} {b}")]),
            ("${site:a}", vec![site("a")]),
            (
                "x${site:a}${secret:a}/${site:b.c}y",
                vec![
                    TemplatePiece::Plain("x"),
                    site("a"),
                    secret("a"),
                    TemplatePiece::Plain("/"),
                    site("b.c"),
                    TemplatePiece::Plain("y"),
                ],
            ),
        ] {
            assert_eq!(pieces(text), Ok(expected), "{text}");
        }
        assert_eq!(pieces("${secret:a}${site:b"), Err(TemplateError::Open("${secret:a}${site:b".into(), SITE)));
        assert_eq!(pieces("${site:a b}"), Err(TemplateError::Label("a b".into())));
    }

    #[test]
    fn values_are_never_shown() {
        let revealed = reveal("user:${secret:a}").expect("known");
        assert_eq!((format!("{revealed}"), format!("{revealed:?}")), ("***".to_string(), "***".to_string()));
        let template = SecretTemplate::parse("user:${secret:a}").expect("well-formed");
        assert_eq!(template.to_string(), "user:${secret:a}");
        assert!(template.is_reference() && !template.is_only_reference());
        assert!(SecretTemplate::parse("${secret:a}").expect("well-formed").is_only_reference());
        assert!(!SecretTemplate::parse("${secret:a}${secret:a}").expect("well-formed").is_only_reference());
    }
}
