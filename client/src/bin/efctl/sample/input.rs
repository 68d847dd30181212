//! Turns the path or URL and the `--with` options of `efctl sample` into the options and the name of a table.

use std::collections::BTreeMap;

type Options = BTreeMap<String, String>;

const KAFKA_SERVERS: &str = "properties.bootstrap.servers";
const PASSWORD_REMEDY: &str =
    "so that it is not printed, put it into the environment variable EDGEFLOW_SECRET_PASSWORD";

pub fn build_options(input: Option<&str>, given: &[(String, String)]) -> Result<Options, String> {
    let mut options = Options::new();
    for (key, value) in given {
        add_option(&mut options, key.trim().trim_start_matches("value."), value)?;
    }

    let url = options.get("url").cloned().filter(|_| !options.contains_key("connector"));
    if let Some(input) = input {
        check_no_login(input)?;
        check_address_has_scheme(input)?;
        parse_input(input)?.into_iter().try_for_each(|(key, value)| add_option(&mut options, key, value))?;
    } else if let Some(url) = url {
        add_option(&mut options, "connector", parse_input(&url)?[0].1)?;
    }

    add_defaults(&mut options)?;
    Ok(options)
}

/// Derives a name that needs no quotes from the last literal part of the path or topic.
pub fn derive_table_name(options: &Options) -> String {
    let path = options.get("path");
    let parts = path.or(options.get("topic")).into_iter().flat_map(|input| input.rsplit('/'));
    let mut stems = parts.map(|part| if path.is_some() { part.split('.').next().unwrap_or(part) } else { part });

    let stem = stems.find(|stem| stem.starts_with(|first: char| first.is_ascii_alphabetic())).unwrap_or("readings");
    stem.replace(|character: char| !character.is_ascii_alphanumeric(), "_").trim_end_matches('_').into()
}

/// Returns the options that a path or URL stands for, with the connector first.
fn parse_input(input: &str) -> Result<Vec<(&'static str, &str)>, String> {
    let (scheme, rest) = input.split_once("://").unwrap_or(("file", input));
    let (servers, topic) = rest.split_once('/').unwrap_or((rest, ""));

    let mut options = match scheme {
        "file" | "s3" | "s3a" | "gs" | "az" | "abfs" | "abfss" | "hdfs" => {
            return Ok(vec![("connector", "filesystem"), ("path", input)]);
        }
        "opc.tcp" => return Ok(vec![("connector", "opcua"), ("url", input)]),
        "mqtt" | "mqtts" => vec![("connector", "mqtt"), ("url", &input[..input.len() - rest.len() + servers.len()])],
        "kafka" => vec![("connector", "kafka"), (KAFKA_SERVERS, servers)],
        _ => {
            return Err(format!(
                "cannot sample {scheme}://; expected a path, mqtt://HOST/TOPIC, kafka://HOST:PORT/TOPIC or opc.tcp://HOST:PORT"
            ));
        }
    };
    options.extend((!topic.is_empty()).then_some(("topic", topic)));
    Ok(options)
}

fn add_option(options: &mut Options, key: &str, value: &str) -> Result<(), String> {
    check_no_login(value)?;
    if key.ends_with("password") && !value.contains("${secret:") {
        return Err(format!(
            "option '{key}' has a password in plain text; {PASSWORD_REMEDY}, and pass --with '{key}=${{secret:password}}'"
        ));
    }

    match options.insert(key.into(), value.into()) {
        Some(earlier) if earlier != value => Err(format!("option '{key}' is given twice, with different values")),
        _ => Ok(()),
    }
}

/// Rejects `HOST:PORT/TOPIC`, which would otherwise be reported as a missing file.
fn check_address_has_scheme(input: &str) -> Result<(), String> {
    let first_part = input.split('/').next().unwrap_or(input);
    let has_port = first_part.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let is_glob = first_part.contains(['*', '?']);

    if has_port && !is_glob && !std::path::Path::new(first_part).exists() {
        return Err("there is no such file; a server's address begins with mqtt://, kafka:// or opc.tcp://".into());
    }
    Ok(())
}

/// A password may contain a slash, so an `@` counts unless a valid host and port precede the first slash.
fn check_no_login(url: &str) -> Result<(), String> {
    let Some((scheme, rest)) = url.split_once("://") else { return Ok(()) };
    let authority = rest.split('/').next().unwrap_or(rest);
    let has_bad_port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err());
    // Azure writes `container@account`.
    let has_user = authority.contains('@') && !scheme.starts_with("abfs");

    if has_user || has_bad_port && rest.contains('@') {
        return Err(format!(
            "the URL has a user or password; {PASSWORD_REMEDY}, and pass it as an option: for MQTT, --with \
             username=NAME --with 'password=${{secret:password}}'"
        ));
    }
    Ok(())
}

fn add_defaults(options: &mut Options) -> Result<(), String> {
    let implied =
        [("path", "filesystem"), (KAFKA_SERVERS, "kafka")].into_iter().find(|(key, _)| options.contains_key(*key));
    let connector = options.get("connector").cloned().or(implied.map(|(_, connector)| connector.into()));
    let connector = connector.ok_or("there is nothing to sample; give a path or a URL, or --with connector=NAME")?;

    let default = match connector.as_str() {
        "mqtt" => Some(("topic", "#")),
        "kafka" => Some(("scan.startup.mode", "earliest-offset")),
        _ => None,
    };
    for (key, value) in default.into_iter().chain([("connector", connector.as_str())]) {
        options.entry(key.into()).or_insert_with(|| value.into());
    }
    Ok(())
}
