//! Validates a worker's Hello. Its values end up in metric names, tables and placements, and are trusted from then on. No I/O.

use ef_proto::error::Error;
use ef_proto::rpc::WorkerHello;

/// Maximum length of a name, the same as for a host name.
const NAME_CHARS_MAX: usize = 253;
/// Maximum number of slots: far more than any machine has, but low enough to catch a unit mistake.
const SLOTS_MAX: u32 = 65_536;
const LABELS_MAX: usize = 256;
/// The highest leader term that a worker may report. A higher one can only come from a damaged file on the worker.
const TERM_MAX: u64 = 1 << 48;

/// Validates a worker's name, as used in its Hello and in its certificate.
pub fn check_name(id: &str) -> Result<(), Error> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if id.is_empty() || id.len() > NAME_CHARS_MAX || !id.chars().all(plain) {
        let shown: String = id.chars().take(NAME_CHARS_MAX).collect();
        return Err(Error::invalid(format!(
            "worker id {shown:?} is not usable; 1 to {NAME_CHARS_MAX} of the characters A-Z, a-z, 0-9, `.`, `_` and `-` \
             are accepted"
        )));
    }
    Ok(())
}

pub fn check(hello: &WorkerHello) -> Result<(), Error> {
    let id = &hello.worker.0;
    check_name(id)?;
    let refused = |what: String| Err(Error::invalid(format!("worker `{id}`: {what}")));
    if hello.slots == 0 || hello.slots > SLOTS_MAX {
        return refused(format!("the worker offers {} slots; 1 to {SLOTS_MAX} are accepted", hello.slots));
    }
    if hello.term > TERM_MAX {
        return refused(format!("the worker reports the leader term {}; at most {TERM_MAX} is accepted", hello.term));
    }

    let address = hello.data_address.rsplit_once(':');
    if !address.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)) {
        return refused(format!("data address {:?} is not `host:port`", hello.data_address));
    }
    if hello.labels.len() > LABELS_MAX {
        return refused(format!("the worker has {} labels; at most {LABELS_MAX} are accepted", hello.labels.len()));
    }

    let labels = hello.labels.iter().flat_map(|(key, value)| [key, value]);
    if let Some(long) = labels.chain([&hello.site, &hello.version]).find(|text| text.chars().count() > NAME_CHARS_MAX) {
        let shown: String = long.chars().take(NAME_CHARS_MAX).collect();
        return refused(format!(
            "the worker's site, version or a label is longer than {NAME_CHARS_MAX} characters: {shown:?}…"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workers::tests::hello;
    use ef_proto::ids::WorkerId;

    #[test]
    fn invalid_hello_is_refused_with_the_accepted_values() {
        assert_eq!(check(&hello("edge-7.site_1")), Ok(()));
        assert_eq!(check(&hello(&"x".repeat(253))), Ok(()));
        let with = |change: fn(&mut WorkerHello)| {
            let mut hello = hello("w");
            change(&mut hello);
            hello
        };
        let cases: [(WorkerHello, &str); 12] = [
            (with(|h| h.worker = WorkerId(String::new())), "A-Z"),
            (with(|h| h.worker = WorkerId("x".repeat(254))), "253"),
            (with(|h| h.worker = WorkerId("a b".into())), "\"a b\""),
            (with(|h| h.worker = WorkerId("é".into())), "a-z"),
            (with(|h| h.slots = 0), "0 slots"),
            (with(|h| h.term = u64::MAX), "term 18446744073709551615"),
            (with(|h| h.slots = 1 << 30), "1073741824 slots"),
            (with(|h| h.data_address = String::new()), "host:port"),
            (with(|h| h.data_address = "host:0".into()), "host:0"),
            (with(|h| h.data_address = ":7000".into()), ":7000"),
            (with(|h| h.site = "s".repeat(254)), "site"),
            (with(|h| h.labels = (0..257).map(|i| (i.to_string(), String::new())).collect()), "257 labels"),
        ];
        for (hello, named) in cases {
            let error = check(&hello).expect_err(named);
            assert!(
                error.code == ef_proto::error::ErrorCode::Invalid && error.message.contains(named),
                "{named}: {error}"
            );
        }
    }
}
