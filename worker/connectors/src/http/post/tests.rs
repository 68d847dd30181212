//! Tests of how responses are classified.

use super::super::body::HttpBodyBuilder;
use super::super::testing::*;
use super::*;
use crate::delivery::{DeliveryClient, DeliveryOutcome};
use crate::stdout::tests::place;
use crate::testing::ReservedPort;
use ef_proto::secret::SecretTemplate;
use std::collections::BTreeSet;

const OPEN: AddressGuard = AddressGuard { denies_private: false };

fn request(body: &str) -> HttpPayload {
    let mut batch = HttpBodyBuilder::new(HttpBody::Row, 1, 1 << 20, &place(), None);
    batch.push(body.as_bytes()).into_iter().flatten().next().expect("a row is a request")
}

fn open(options: &HttpSinkOptions, place: &SubtaskContext, guard: AddressGuard) -> Result<WebClient<WebhookService>> {
    poster(options, RejectedRows::new(options.on_client_error, place), place, guard)
}

fn outcome(options: &HttpSinkOptions) -> DeliveryOutcome {
    open(options, &place(), OPEN).expect("it opens").carry(&mut request("{}"))
}

#[test]
fn statuses_decide() {
    for (status, expected) in [
        (200, StatusClass::Delivered),
        (204, StatusClass::Delivered),
        (301, StatusClass::Elsewhere),
        (307, StatusClass::Elsewhere),
        (400, StatusClass::Refused),
        (401, StatusClass::Misconfigured),
        (403, StatusClass::Misconfigured),
        (404, StatusClass::Misconfigured),
        (415, StatusClass::Misconfigured),
        (422, StatusClass::Refused),
        (408, StatusClass::Again),
        (413, StatusClass::Refused),
        (425, StatusClass::Again),
        (429, StatusClass::Again),
        (500, StatusClass::Again),
        (503, StatusClass::Again),
        (599, StatusClass::Again),
    ] {
        assert_eq!(StatusClass::of(StatusCode::from_u16(status).expect("a status")), expected, "{status}");
    }
}

#[test]
fn request_has_the_rows_the_headers_and_a_key() {
    let (url, said) = service(|_, _| ok());
    let (place, _directory) = place_with("hunter2");
    let header = |name: &str, value: &str| (name.to_owned(), SecretTemplate::parse(value).expect("well-formed"));
    let headers = vec![header("Authorization", "Bearer ${secret:token}"), header("X-Plant", "a")];
    let options = HttpSinkOptions { headers, ..options(&format!("{url}?x=1")) };
    let mut request = request("{\"a\":1}");
    let mut hook = open(&options, &place, OPEN).expect("it opens");
    assert!(matches!(hook.carry(&mut request), DeliveryOutcome::Delivered));
    let got = said.recv().expect("one came");
    assert_eq!((got.line.as_str(), got.body.as_str()), ("POST /in?x=1 HTTP/1.1", "{\"a\":1}"));
    for (name, value) in [
        ("authorization", "Bearer hunter2"),
        ("x-plant", "a"),
        ("content-type", "application/json"),
        ("idempotency-key", &request.key),
    ] {
        assert_eq!(got.headers.get(name).map(String::as_str), Some(value), "{got:?}");
    }
}

#[test]
fn temporary_errors_are_retried_and_permanent_ones_reported() {
    for (does, again, expected) in [
        (
            MockResponse::Responds(503, "retry-after: 7\r\n", "busy".into()),
            Some(Some(7_000)),
            "503 Service Unavailable: busy",
        ),
        (MockResponse::Responds(429, "", String::new()), Some(None), "429 Too Many Requests"),
        (MockResponse::HangsUp, Some(None), "POST 'http://127.0.0.1:"),
        (MockResponse::BreaksOff, Some(None), "POST 'http://127.0.0.1:"),
        (MockResponse::Waits, Some(None), "timed out"),
        (MockResponse::Responds(400, "", "no such column".into()), None, "400 Bad Request: no such column"),
        (
            MockResponse::Responds(302, "location: http://127.0.0.1/\r\n", String::new()),
            None,
            "redirects are not followed",
        ),
    ] {
        let waits = matches!(does, MockResponse::Waits);
        let (url, said) = service(move |_, _| does.clone());
        let defaults = options(&url);
        let request_timeout_ms = if waits { 1_000 } else { defaults.request_timeout_ms };
        let options = HttpSinkOptions { request_timeout_ms, ..defaults };
        match (outcome(&options), again) {
            (DeliveryOutcome::Retry { why, after_ms }, Some(expected_ms)) => {
                assert!(why.contains(expected) && after_ms == expected_ms, "{expected}: {why} {after_ms:?}");
            }
            (DeliveryOutcome::Failed(error), None) => assert!(error.message.contains(expected), "{error}"),
            (other, _) => panic!("{expected}: {other:?}"),
        }
        assert_eq!(said.try_iter().count(), 1, "{expected}: one attempt is one request");
    }
}

#[test]
fn conflict_after_an_unanswered_attempt_is_retried() {
    let (url, _said) = service(|count, _| match count {
        0 => MockResponse::HangsUp,
        1 | 2 => MockResponse::Responds(409, "retry-after: 3\r\n", "still at it".into()),
        3 => ok(),
        _ => MockResponse::Responds(409, "", "there is one".into()),
    });
    let mut hook = open(&options(&url), &place(), OPEN).expect("it opens");
    let mut first = request("{}");
    assert!(matches!(hook.carry(&mut first), DeliveryOutcome::Retry { after_ms: None, .. }));
    for _ in 0..2 {
        let outcome = hook.carry(&mut first);
        let DeliveryOutcome::Retry { why, after_ms: Some(3_000) } = outcome else { panic!("{outcome:?}") };
        assert!(why.contains("409 Conflict: still at it"), "{why}");
    }
    assert!(matches!(hook.carry(&mut first), DeliveryOutcome::Delivered));
    // Status 409 on a first attempt is a rejection. After a restore it is retried, because the rows may have been sent
    // before.
    assert!(matches!(hook.carry(&mut first), DeliveryOutcome::Failed(_)));
    let mut restored = request("{1}");
    restored.repeated = true;
    for _ in 0..CONFLICTS_MAX {
        assert!(matches!(hook.carry(&mut restored), DeliveryOutcome::Retry { .. }));
    }
    assert!(matches!(hook.carry(&mut restored), DeliveryOutcome::Failed(_)), "some mean it for ever");
}

#[test]
fn lasting_conflict_is_halved_only_if_the_service_cannot_have_the_rows() {
    for (repeated, keys, rows_rejected) in [(true, 1, 2), (false, 3, 0)] {
        let (url, said) = service(|_, got| match got.body.contains(',') {
            true => MockResponse::Responds(409, "", "already done".into()),
            false => ok(),
        });
        let mut batch = HttpBodyBuilder::new(HttpBody::Array, 2, 1 << 20, &place(), None);
        let mut request = [b"{1}", b"{2}"].iter().flat_map(|row| batch.push(*row)).flatten().next().expect("two rows");
        request.repeated = repeated;
        let rejected = RejectedRows::new(ef_proto::connector::OnClientError::Drop, &place());
        let mut hook = poster(&options(&url), rejected.clone(), &place(), OPEN).expect("it opens");
        assert!((0..=CONFLICTS_MAX + 2).any(|_| matches!(hook.carry(&mut request), DeliveryOutcome::Delivered)));
        let sent: BTreeSet<String> = said.try_iter().map(|got| got.headers["idempotency-key"].clone()).collect();
        assert_eq!((sent.len(), rejected.count()), (keys, rows_rejected), "repeated: {repeated}");
    }
}

#[test]
fn conflict_is_a_refusal_where_no_key_is_sent() {
    let (url, _said) =
        service(
            |count, _| if count == 0 { MockResponse::HangsUp } else { MockResponse::Responds(409, "", String::new()) },
        );
    let options = HttpSinkOptions { idempotency_header: None, ..options(&url) };
    let mut hook = open(&options, &place(), OPEN).expect("it opens");
    assert!(matches!(hook.carry(&mut request("{}")), DeliveryOutcome::Retry { .. }));
    assert!(matches!(hook.carry(&mut request("{}")), DeliveryOutcome::Failed(_)));
}

#[test]
fn refused_rows_are_dropped_only_if_configured() {
    let (url, _said) = service(|_, _| MockResponse::Responds(422, "", "bad".into()));
    let DeliveryOutcome::Failed(error) = outcome(&options(&url)) else { panic!("it fails the job") };
    assert!(error.message.contains("422 Unprocessable Entity: bad; the row is {}"), "{error}");
    let rejected = RejectedRows::new(ef_proto::connector::OnClientError::Drop, &place());
    let outcome = poster(&options(&url), rejected.clone(), &place(), OPEN).expect("it opens").carry(&mut request("{}"));
    assert!(matches!(outcome, DeliveryOutcome::Delivered) && rejected.count() == 1, "{outcome:?}");
}

#[test]
fn unreachable_service_is_retried() {
    let nobody = ReservedPort::here();
    assert!(matches!(outcome(&options(&format!("http://{}/", nobody.address))), DeliveryOutcome::Retry { .. }));
}

#[test]
fn secrets_are_masked_even_if_the_service_echoes_them() {
    let (url, _said) = service(|_, got| MockResponse::Responds(403, "", format!("{} {:?}", got.line, got.headers)));
    let (place, _directory) = place_with("hunter2");
    let header = ("Authorization".to_owned(), SecretTemplate::parse("Bearer ${secret:token}").expect("well-formed"));
    let options = HttpSinkOptions { headers: vec![header], ..options(&format!("{url}/${{secret:token}}")) };
    let mut hook = open(&options, &place, OPEN).expect("it opens");
    let DeliveryOutcome::Failed(error) = hook.carry(&mut request("{}")) else { panic!("403 is final") };
    assert!(error.message.contains("403") && error.message.contains("${secret:token}"), "{error}");
    assert!(!error.message.contains("hunter2"), "{error}");
}

#[test]
fn forbidden_addresses_are_refused_by_ip_and_by_name() {
    for url in ["http://169.254.169.254/latest", "http://[fe80::1]/", "http://[::ffff:169.254.169.254]/"] {
        let error = open(&options(url), &place(), OPEN).err().expect("refused");
        assert!(error.message.contains("which this worker is not allowed to connect to"), "{error}");
    }
    let (url, said) = service(|_, _| ok());
    let by_name = url.replace("127.0.0.1", "localhost");
    let closed = AddressGuard { denies_private: true };
    let error = open(&options(&url), &place(), closed).err().expect("this machine is denied");
    assert!(error.message.contains("this machine or a private network"), "{error}");
    let outcome = open(&options(&by_name), &place(), closed).expect("not resolved yet").carry(&mut request("{}"));
    let DeliveryOutcome::Failed(error) = outcome else { panic!("{outcome:?}") };
    assert!(error.message.contains("'localhost' has the address"), "{error}");
    assert_eq!(said.try_iter().count(), 0);
}

#[test]
fn addresses_are_checked_at_the_start() {
    let (place, _directory) = place_with("ftp://host");
    for (url, expected) in [
        ("${secret:token}", "expected http or https"),
        ("${secret:none}", "secret 'none'"),
        ("http://u:p@host/", "found a user before the host"),
        ("http://", "POST 'http://'"),
    ] {
        let error = open(&options(url), &place, OPEN).err().expect(url);
        assert!(error.message.contains(expected) && !error.message.contains("ftp://"), "{error}");
    }
}
