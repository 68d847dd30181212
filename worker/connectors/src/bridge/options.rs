//! Parses the options of a `bridge` table, which forwards rows from a job at a site (the sink) to one in the cloud (the
//! source).

use ef_proto::connector::{
    BridgeGapPolicy, BridgeReaders, BridgeSinkOptions, BridgeSourceOptions, LOG_SIZE_ACCEPTED, OptionError, OptionSpec,
    TableOptions, UplinkOptions, parse_log_bytes,
};

/// The keys of the METADATA columns that a table of this connector may declare.
pub const METADATA: &[&str] = &[ef_proto::connector::SITE];
const NAME_ACCEPTED: &str = "a name of at most 200 characters like 'readings' or 'plant-a/line-3'";
const ADDRESS_ACCEPTED: &str =
    "an address of this machine like '127.0.0.1:7080', because the connection is not encrypted";
const STREAM: OptionSpec = OptionSpec::new(
    "stream",
    NAME_ACCEPTED,
    "Name of the bridge's stream; the sending and the receiving table must use the same name.",
)
.required();
const SITE: OptionSpec = OptionSpec::new(
    "site",
    NAME_ACCEPTED,
    "Required at the site: the sender's name, which must be unique among the senders of the stream.",
);
const SITE_ADDRESS: OptionSpec = OptionSpec::new(
    "address",
    ADDRESS_ACCEPTED,
    "Required at the site: the address on which the bridge table in the cloud listens.",
);
const LOG_SIZE: OptionSpec =
    OptionSpec::new("log.max-size", LOG_SIZE_ACCEPTED, "At the site: disk space for buffered rows.").or("1 gb");
const ALLOW_REWIND: OptionSpec = OptionSpec::new(
    "sink.allow-output-rewind",
    OptionSpec::FLAG,
    "At the site: whether a job restored from an old checkpoint or disk may send rows that the cloud already has.",
)
.or("false");
const LISTEN: OptionSpec = OptionSpec::new(
    "listen",
    ADDRESS_ACCEPTED,
    "Required in the cloud: address and port on which the table accepts connections from sites.",
);
const TOKEN: OptionSpec = OptionSpec::new(
    "token",
    OptionSpec::SECRET,
    "Token that both tables must share; without it, the cloud's table accepts only its job's own account and root.",
);
const ON_GAP: OptionSpec = OptionSpec::new(
    "on-gap",
    "'fail' or 'continue'",
    "In the cloud: whether the job fails or counts the loss when a site has dropped or lost rows of its log.",
)
.or("fail");

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] =
    &[&STREAM, &SITE, &SITE_ADDRESS, &LOG_SIZE, &ALLOW_REWIND, &LISTEN, &TOKEN, &ON_GAP];

pub(super) fn parse_sink_options(options: &mut TableOptions) -> Result<BridgeSinkOptions, OptionError> {
    let log_bytes = LOG_SIZE.given(options, parse_log_bytes)?;
    let uplink = UplinkOptions::parse(options)?;
    Ok(BridgeSinkOptions {
        stream: STREAM.get(options, parse_name)?,
        token: TOKEN.secret(options)?,
        site: SITE.get(options, parse_name)?,
        address: SITE_ADDRESS.get(options, parse_loopback_address)?,
        log_bytes: log_bytes.or(uplink.log_bytes).unwrap_or(BridgeSinkOptions::LOG_BYTES),
        drops_oldest: uplink.drops_oldest,
        rate_limit: uplink.rate_limit,
        urgent: uplink.urgent,
        allows_rewind: ALLOW_REWIND.flag(options)?,
        readers: BridgeReaders::default(),
    })
}

pub(super) fn parse_source_options(options: &mut TableOptions) -> Result<BridgeSourceOptions, OptionError> {
    let on_gap = ON_GAP.choice(options, [("fail", BridgeGapPolicy::Fail), ("continue", BridgeGapPolicy::Continue)])?;
    Ok(BridgeSourceOptions {
        stream: STREAM.get(options, parse_name)?,
        token: TOKEN.secret(options)?,
        listen: LISTEN.get(options, parse_loopback_address)?,
        on_gap,
        // The planner sets the remaining fields when it splits a job across sites.
        max_hold_ms: None,
        max_behind_ms: None,
        follows_clock: false,
        time_sources: Vec::new(),
        row_time: None,
        sites: Vec::new(),
        excluded: Vec::new(),
    })
}

fn parse_name(text: &str) -> Option<String> {
    let is_valid = !text.trim().is_empty() && text.chars().count() <= 200 && !text.chars().any(char::is_control);
    is_valid.then(|| text.to_owned())
}

/// Accepts a loopback IP address with a port.
fn parse_loopback_address(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':')?;
    let octets: Option<Vec<u8>> = host.split('.').map(|octet| octet.parse().ok()).collect();
    let is_local = host == "[::1]" || octets.is_some_and(|octets| octets.len() == 4 && octets[0] == 127);
    (is_local && port.parse::<u16>().is_ok_and(|port| port > 0)).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pairs: &[(&str, &str)]) -> TableOptions {
        TableOptions::new("t", pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }

    #[test]
    fn both_ends_take_their_options() {
        let mut given = options(&[("stream", "readings"), ("site", "plant-a/line-3"), ("address", "127.0.0.1:7080")]);
        let sink = parse_sink_options(&mut given).expect("accepted");
        assert_eq!((sink.site.as_str(), sink.log_bytes), ("plant-a/line-3", BridgeSinkOptions::LOG_BYTES));
        given.finish().expect("nothing is left");
        for option in [LOG_SIZE, ef_proto::connector::OFFLINE_SIZE] {
            assert_eq!(option.default.and_then(parse_log_bytes), Some(BridgeSinkOptions::LOG_BYTES), "{}", option.name);
        }
        let mut given = options(&[("stream", "readings"), ("listen", "[::1]:7080"), ("on-gap", "continue")]);
        let source = parse_source_options(&mut given).expect("accepted");
        assert_eq!((source.listen.as_str(), source.on_gap), ("[::1]:7080", BridgeGapPolicy::Continue));
        given.finish().expect("nothing is left");
    }

    #[test]
    fn uplink_options_are_parsed_and_merged_for_a_shared_bridge() {
        let parse = |pairs: &[(&str, &str)]| UplinkOptions::parse(&mut options(pairs));
        let dropping = [("offline.max-size", "10 gb"), ("offline.on-full", "drop-oldest"), ("link.rate-limit", "1 mb")];
        let dropping = parse(&dropping).expect("accepted");
        let expected =
            UplinkOptions { log_bytes: Some(10 << 30), drops_oldest: true, rate_limit: Some(1 << 20), urgent: false };
        assert_eq!(dropping, expected);
        let alarms = parse(&[("link.priority", "high"), ("link.rate-limit", "64 kb")]).expect("accepted");
        let both = UplinkOptions { drops_oldest: false, rate_limit: Some(64 << 10), urgent: true, ..dropping };
        assert_eq!((dropping.with(alarms), alarms.with(dropping)), (both, both));
        for (key, value, accepted) in [
            ("offline.max-size", "1 mb", "at least 4 mb"),
            ("offline.on-full", "drop", "'wait' or 'drop-oldest'"),
            ("link.rate-limit", "0", "at least 1 kb"),
            ("link.priority", "urgent", "'normal' or 'high'"),
        ] {
            let error = parse(&[(key, value)]).expect_err("refused").message;
            assert!(error.contains(key) && error.contains(value) && error.contains(accepted), "{error}");
        }
    }

    #[test]
    fn only_addresses_of_this_machine_are_accepted() {
        for (address, accepted) in [
            ("127.0.0.1:7080", true),
            ("127.1.2.3:1", true),
            ("[::1]:7080", true),
            ("127.0.0.1:0", false),
            ("127.0.0.1", false),
            ("127.0.0:7080", false),
            ("10.0.0.1:7080", false),
            ("0.0.0.0:7080", false),
            ("cloud.example:7080", false),
        ] {
            let error = parse_source_options(&mut options(&[("stream", "s"), ("listen", address)])).err();
            assert_eq!(error.is_none(), accepted, "{address}: {error:?}");
            assert!(error.is_none_or(|error| error.message.contains("not encrypted")), "{address}");
        }
    }

    #[test]
    fn a_site_has_a_name() {
        for site in ["", " ", "a\nb"] {
            let given = [("stream", "s"), ("site", site), ("address", "127.0.0.1:1")];
            let error = parse_sink_options(&mut options(&given)).expect_err("refused");
            assert!(error.message.contains("plant-a/line-3"), "{error}");
        }
    }
}
