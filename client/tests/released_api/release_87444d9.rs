//! An application written against 87444d9.

use ef_client::contexts::{Context as _, Contexts as _, Store as _};
use ef_client::embedded::{Listen as _, here as _, native as _, run_served as _};
use ef_client::output::tell_meanwhile as _;
use ef_client::remote::{Options as _, SOCKET as _, urls as _};
use ef_client::show::access::{audit as _, authority as _, members as _, rights as _, tokens as _};
use ef_client::show::human::line as _;
use ef_client::show::sites::{lost as _, site as _, sites as _};
use ef_client::show::table::{Cell as _, fixed as _, moving as _};
use ef_client::show::views::sites_running as _;
use ef_client::terminal::Hidden as _;

#[test]
fn logins_and_labels_have_their_types() {
    use ef_client::remote::Options;
    use ef_proto::error::Error;
    use ef_proto::place::{Constraint, Selector, Tier};
    use ef_tls::{Secret, Token};

    let _: fn(&ef_client::contexts::Context) -> Result<Option<Token>, Error> = ef_client::contexts::Context::token;
    let _: fn(ef_coordinator::leader::Handle) -> ef_worker::agent::Coordinator = ef_client::embedded::here;
    let token: Option<Token> = Options::default().token;
    assert!(token.is_none());

    let labels = std::collections::BTreeMap::from([("hall".to_string(), "2".to_string())]);
    assert_eq!(ef_client::show::views::labels(&labels), "hall=2");
}
