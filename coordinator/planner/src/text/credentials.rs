//! Finds the credentials in SQL by the keys of their options and URL parameters, and masks them. Errors, which quote a line
//! of SQL, end up in logs and tickets, and viewers can read a job's SQL.

/// The endings of the keys of options and URL parameters that hold a credential.
const CREDENTIAL_KEY_ENDINGS: [&str; 12] = [
    "password",
    "token",
    "secret",
    "api-key",
    "apikey",
    "secret-key",
    "authorization",
    "cookie",
    "user-info",
    "jaas.config",
    "key.pem",
    "keystore.key",
];

/// The names of URL parameters that hold a credential, although an option with such a name does not.
const CREDENTIAL_PARAMETERS: [&str; 7] = ["auth", "code", "key", "pass", "pwd", "sig", "signature"];

/// The credentials in SQL, as they are written there.
pub fn list_credentials(sql: &str) -> Vec<String> {
    let masked = mask_credentials(sql);
    let characters: Vec<(char, bool)> = sql.chars().zip(masked.chars().map(|shown| shown == '*')).collect();

    characters
        .split(|(_, is_masked)| !is_masked)
        .filter(|run| run.iter().any(|(character, _)| *character != '*'))
        .map(|run| run.iter().map(|(character, _)| character).collect())
        .collect()
}

/// Returns a line of `sql`, counted from 1, without its credentials. Their keys may be on earlier lines.
pub fn quote_masked_line(sql: &str, line_number: usize) -> String {
    let line_end = sql.split_inclusive('\n').take(line_number).map(str::len).sum();
    let masked = mask_credentials(&sql[..line_end]);

    masked.lines().nth(line_number - 1).unwrap_or_default().to_owned()
}

/// Replaces each character of a credential with `*`, so that columns keep their positions. The SQL may be invalid.
pub fn mask_credentials(sql: &str) -> String {
    mask_urls(&mask_option_values(sql))
}

fn mask_option_values(sql: &str) -> String {
    let parts: Vec<&str> = sql.split('\'').collect();
    let mut masked_parts = Vec::with_capacity(parts.len());
    let mut credential_index = None;

    for (index, part) in parts.iter().enumerate() {
        let is_credential = match parts[..index] {
            [.., key, separator] if separator.trim() == "=" => is_credential_key(key),
            // The value continues after a doubled quote.
            [.., _, ""] => credential_index == Some(index - 2),
            _ => false,
        };

        if is_credential {
            credential_index = Some(index);
            masked_parts.push(mask_value(part));
        } else {
            masked_parts.push((*part).to_owned());
        }
    }

    masked_parts.join("'")
}

/// A URL ends at the end of its line or string, but continues after a doubled quote.
fn mask_urls(sql: &str) -> String {
    let mut masked = String::with_capacity(sql.len());
    let mut start = 0;
    let mut quotes = sql.match_indices('\'').map(|(position, _)| position).peekable();

    while start <= sql.len() {
        let end = quotes.next().unwrap_or(sql.len());
        if quotes.next_if_eq(&(end + 1)).is_some() {
            continue;
        }

        masked.extend(sql[start..end].split_inclusive('\n').map(mask_url_credentials));
        masked.extend((end < sql.len()).then_some('\''));
        start = end + 1;
    }
    masked
}

fn is_credential_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    CREDENTIAL_KEY_ENDINGS.iter().any(|ending| key.ends_with(ending))
}

/// A reference to a secret or a site label stays readable, as the error may be about it.
fn mask_value(value: &str) -> String {
    if value.contains("${") {
        return value.to_owned();
    }

    value.chars().map(|character| if matches!(character, '\n' | '\r') { character } else { '*' }).collect()
}

fn mask_url_credentials(text: &str) -> String {
    // The parameters come first, because an `@` in one of them would look like the end of a password.
    mask_url_password(&mask_url_parameters(text))
}

/// Masks parameters such as `?password=`. Some JDBC URLs separate their parameters with semicolons.
fn mask_url_parameters(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let Some(start) = rest.find(['?', ';']) else { return text.to_owned() };
    let (location, parameters) = rest.split_at(start + 1);
    let separator = if location.ends_with('?') { "&" } else { ";" };

    let masked: Vec<String> = parameters.split(separator).map(mask_url_parameter).collect();
    format!("{scheme}://{location}{}", masked.join(separator))
}

fn mask_url_parameter(parameter: &str) -> String {
    match parameter.split_once('=') {
        Some((name, value)) if is_credential_parameter(name) => format!("{name}={}", mask_value(value)),
        _ => parameter.to_owned(),
    }
}

fn is_credential_parameter(name: &str) -> bool {
    is_credential_key(&name.replace('_', "-"))
        || CREDENTIAL_PARAMETERS.iter().any(|known| name.eq_ignore_ascii_case(known))
}

fn mask_url_password(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let Some((user_info, location)) = rest.rsplit_once('@') else { return text.to_owned() };
    let Some((user, password)) = user_info.split_once(':') else { return text.to_owned() };

    // A password may contain a slash, but digits before one are a port, and then the `@` belongs to the path.
    let is_port = password.split_once('/').is_some_and(|(port, _)| port.parse::<u16>().is_ok());
    if is_port || user.contains(['/', '{']) {
        return text.to_owned();
    }

    format!("{scheme}://{user}:{}@{location}", mask_value(password))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::error::{PlannerError, SqlSpan};

    #[test]
    fn credentials_are_masked_and_keep_their_length() {
        for (line, masked) in [
            ("'url' = 'rtsp://admin:hunter2@cam/1',", "'url' = 'rtsp://admin:*******@cam/1',"),
            ("'url' = 'mqtt://me:a@b/ü@host'", "'url' = 'mqtt://me:*****@host'"),
            ("('properties.sasl.password'='ab', 'topic' = 't')", "('properties.sasl.password'='**', 'topic' = 't')"),
            ("'password' = 'it''s', 'username' = 'o''b'", "'password' = '**''*', 'username' = 'o''b'"),
            ("'password' = '', 'topic' = 't'", "'password' = '', 'topic' = 't'"),
            ("'password' = '''a'", "'password' = '''*'"),
            ("/* it's */ 'headers.Authorization' = 'Basic x", "/* it's */ 'headers.Authorization' = '*******"),
        ] {
            assert_eq!(mask_credentials(line), masked);
        }
    }

    #[test]
    fn credentials_in_url_parameters_are_masked() {
        for (url, masked) in [
            ("jdbc:postgresql://db:5432/plant?password=a-b", "jdbc:postgresql://db:5432/plant?password=***"),
            ("jdbc:postgresql://db/x?user=me&Password=a@;=?&b=1", "jdbc:postgresql://db/x?user=me&Password=*****&b=1"),
            ("jdbc:sqlserver://db:1433;password=a&@;user=me", "jdbc:sqlserver://db:1433;password=***;user=me"),
            ("https://me:ab@host/?api_key=ü&apiKey=cd", "https://me:**@host/?api_key=*&apiKey=**"),
            ("mqtt://me:a?b;c@host", "mqtt://me:*****@host"),
            ("https://me:a''b@host/it''s?key=c''d&token=e", "https://me:****@host/it''s?key=****&token=*"),
        ] {
            assert_eq!(mask_credentials(&format!("'url' = '{url}', 'a'")), format!("'url' = '{masked}', 'a'"));
        }
    }

    #[test]
    fn credential_is_masked_on_the_lines_after_its_key() {
        let sql = "-- it's a key\r\n'password' =\r\n  'ab', 'tls.key.pem' = 'BEGIN\r\ncd\r\nEND', wrong\r\n);";
        let lines: Vec<String> = (1..=7).map(|number| quote_masked_line(sql, number)).collect();

        assert_eq!(
            lines,
            ["-- it's a key", "'password' =", "  '**', 'tls.key.pem' = '*****", "**", "***', wrong", ");", ""]
        );
    }

    #[test]
    fn credentials_are_listed() {
        let sql = "SELECT * FROM t; WITH ('url' = 'http://me:a*b@h/?key=cd&n=1', 'headers.Authorization' = 'Bearer é')";

        assert_eq!(list_credentials(sql), ["a*b", "cd", "Bearer é"]);
    }

    #[test]
    fn references_and_other_text_are_unchanged() {
        for line in [
            "'password' = '${secret:pw}', 'url' = 'redis://me:${secret:pw}@host'",
            "'url' = 'http://host:8080/users/me@example.com'",
            "'url' = 'http://host/a:b@c', 'broker' = 'mqtt://${site:user}@host'",
            "'url' = 'https://host/?access_token=${secret:t}&tokens=5&password'",
            "SELECT 'password', 'a' FROM t WHERE token = 'x'",
        ] {
            assert_eq!(mask_credentials(line), line);
        }
    }

    #[test]
    fn error_quotes_its_line_without_the_password() {
        let error = PlannerError::new("wrong", SqlSpan::at(1, 20)).with_source_line("'password' = 'ab', wrong");

        assert_eq!(error.to_string(), "line 1, column 20: wrong\n  'password' = '**', wrong\n                     ^");
    }
}
