//! Which values of a job are hidden from whom.
//!
//! A viewer sees no variable's value, and no role sees a credential: a variable that looks like one, or the value of an
//! option or URL parameter that is named like one. Text shows `${name}` for a variable, and `***` for a literal.
//!
//! Views hide these values whenever they return text. Workers also hide the credentials, so that these are not stored in
//! events, which outlive a revision's variables.

use crate::access::{ApiCaller, CallerRole, UserRole};
use ef_proto::redaction::{HiddenSecrets, MASK};
use ef_proto::secret::looks_like_credential;
use std::collections::BTreeMap;
use std::fmt::Write;

type Variables = BTreeMap<String, String>;

/// A shorter number is hidden only if it is a credential, because its digits also occur in ids, times and counts.
const HIDDEN_DIGITS_MIN: usize = 8;

/// Who reads a text about a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Viewer,
    /// May change the job, and needs its variables for that.
    Operator,
}

impl Audience {
    pub fn of(caller: &ApiCaller) -> Audience {
        match caller.right {
            CallerRole::Local | CallerRole::Person(UserRole::Operator | UserRole::Admin) => Audience::Operator,
            CallerRole::Person(UserRole::Viewer) | CallerRole::Member(_) | CallerRole::Nobody => Audience::Viewer,
        }
    }

    /// Adds the values that this audience must not see.
    pub fn add_hidden_values(self, sql: &str, vars: &Variables, hidden: &mut HiddenSecrets) {
        let credentials = list_credentials(sql, vars);
        for (name, value) in vars {
            let is_short_number = value.len() < HIDDEN_DIGITS_MIN && value.parse::<f64>().is_ok();
            if is_credential(name, value, &credentials) || (self == Audience::Viewer && !is_short_number) {
                add_spellings(value, &format!("${{{name}}}"), hidden);
            }
        }

        for credential in &credentials {
            add_spellings(credential, MASK, hidden);
            // A server may repeat a token without its scheme, such as `Bearer`.
            add_spellings(credential.rsplit(' ').next().unwrap_or_default(), MASK, hidden);
        }
    }

    pub fn list_hidden_values(self, sql: &str, vars: &Variables) -> HiddenSecrets {
        let mut hidden = HiddenSecrets::default();
        self.add_hidden_values(sql, vars, &mut hidden);
        hidden
    }

    pub fn list_visible_variables(self, sql: &str, vars: &Variables) -> Variables {
        if self == Audience::Viewer {
            return Variables::new();
        }

        let credentials = list_credentials(sql, vars);
        let mut visible = vars.clone();
        visible.retain(|name, value| !is_credential(name, value, &credentials));
        visible
    }

    /// An operator gets the SQL as it was written, to edit and submit it.
    pub fn show_sql(self, sql: &str) -> String {
        #[cfg(feature = "sql")]
        if self == Audience::Viewer {
            return crate::planner::mask_credentials(sql);
        }
        sql.to_owned()
    }
}

fn is_credential(name: &str, value: &str, credentials: &[String]) -> bool {
    let is_part_of =
        |credential: &String| credential.split(' ').any(|word| word == value) || value.contains(credential);
    looks_like_credential(name, value) || credentials.iter().any(is_part_of)
}

#[cfg(feature = "sql")]
fn list_credentials(sql: &str, vars: &Variables) -> Vec<String> {
    let substituted = crate::planner::substitute_variables(sql, vars);
    crate::planner::list_credentials(substituted.as_ref().map_or(sql, |substituted| &substituted.text))
}

#[cfg(not(feature = "sql"))]
fn list_credentials(_sql: &str, _vars: &Variables) -> Vec<String> {
    Vec::new()
}

/// Hides a value as it is written in SQL, as the job uses it, and as quoted strings and URLs escape it.
fn add_spellings(written: &str, replacement: &str, hidden: &mut HiddenSecrets) {
    let value = written.replace("''", "'");
    let quoted = format!("{value:?}");

    for spelling in [written, &value, &quoted[1..quoted.len() - 1], &escape_for_url(&value)] {
        hidden.add(spelling, replacement);
    }
}

fn escape_for_url(value: &str) -> String {
    let mut escaped = String::new();
    for byte in value.bytes() {
        if byte.is_ascii_graphic() && !b"\"'<>".contains(&byte) {
            escaped.push(byte.into());
        } else {
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

#[cfg(all(test, feature = "sql"))]
mod tests {
    use super::*;

    const SQL: &str = "CREATE TABLE t (a INT) WITH ('url' = 'http://${host}/${n}?key=${k}&token=literal', \
                       'headers.Authorization' = 'Bearer ${b}')";

    fn variables() -> Variables {
        let pairs = [("host", "plant.example"), ("n", "1000"), ("k", "é''first"), ("b", "second")];
        pairs.map(|(name, value)| (name.to_string(), value.to_string())).into()
    }

    #[test]
    fn viewer_sees_no_variable_and_no_role_sees_a_credential() {
        let text = "plant.example/1000: é'first, %C3%A9%27first, literal, second";
        let shown = |audience: Audience| audience.list_hidden_values(SQL, &variables()).hide(text);

        assert_eq!(shown(Audience::Viewer), "${host}/1000: ${k}, ${k}, ***, ${b}");
        assert_eq!(shown(Audience::Operator), "plant.example/1000: ${k}, ${k}, ***, ${b}");
    }

    #[test]
    fn variable_in_a_credential_option_is_not_listed() {
        let visible = Audience::Operator.list_visible_variables(SQL, &variables());

        assert_eq!(visible.keys().collect::<Vec<_>>(), ["host", "n"]);
        assert_eq!(Audience::Viewer.list_visible_variables(SQL, &variables()), Variables::new());
    }
}
