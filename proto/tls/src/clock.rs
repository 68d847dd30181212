//! Turns certificate validity errors into messages that point to a wrong clock.

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use std::io;
use time::OffsetDateTime;

/// If the handshake failed because a certificate is expired or not yet valid, adds the local time and the certificate's
/// validity limit to the error. `host` is the server whose certificate was checked.
pub fn explain(error: io::Error, host: &str) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(fault)) = cause else { return error };
    let (shown, limit) = match fault {
        CertificateError::ExpiredContext { time, not_after } => (time, format!("ended {}", minute(not_after))),
        CertificateError::NotValidYetContext { time, not_before } => (time, format!("begins {}", minute(not_before))),
        _ => return error,
    };
    let shown = minute(shown);
    let certificate = format!("the certificate of `{host}` {limit}");
    let text = format!("the clock of this machine shows {shown}, and {certificate}: set the clock if it is wrong");
    io::Error::new(error.kind(), text)
}

fn minute(at: &UnixTime) -> String {
    let at = i64::try_from(at.as_secs()).ok().and_then(|at| OffsetDateTime::from_unix_timestamp(at).ok());
    let at = at.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let month = at.month() as u8;
    let day = at.day();
    let hour = at.hour();
    let minute = at.minute();
    format!("{}-{month:02}-{day:02} {hour:02}:{minute:02} UTC", at.year())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn clock_that_is_ahead_or_behind_is_named_with_both_times() {
        let at = |secs| UnixTime::since_unix_epoch(Duration::from_secs(secs));
        let (ahead, behind) = (at(1_829_434_148), at(60));
        let (begins, ends) = (at(1_797_898_140), at(1_800_490_140));
        for (fault, expected) in [
            (
                CertificateError::ExpiredContext { time: ahead, not_after: ends },
                "the clock of this machine shows 2027-12-22 00:09 UTC, and the certificate of `cloud` ended 2027-01-21 00:09 UTC",
            ),
            (
                CertificateError::NotValidYetContext { time: behind, not_before: begins },
                "the clock of this machine shows 1970-01-01 00:01 UTC, and the certificate of `cloud` begins 2026-12-22 00:09 UTC",
            ),
            (CertificateError::BadSignature, "BadSignature"),
        ] {
            let error = io::Error::new(io::ErrorKind::InvalidData, rustls::Error::InvalidCertificate(fault));
            let text = explain(error, "cloud").to_string();
            assert!(text.contains(expected), "{text}");
        }
    }
}
