//! Tests the commands `login`, `context`, `token`, `get members`, `revoke`, `ca` and `audit`, and which saved login a
//! command uses.

use super::fake::access::{coordinator, now_ms};
use super::*;
use crate::connection::{CliEnvironment, options};
use crate::{context, login};
use ef_client::contexts::{Context, Store};
use ef_proto::wire::generated::access::{Authority, Caller, Member};
use ef_tls::{AccessToken, TokenSecret};

fn cli(args: &[&str]) -> Cli {
    Cli::try_parse_from([&["efctl"], args].concat()).unwrap_or_else(|e| panic!("{args:?}: {e}"))
}

/// Runs `efctl context` with these arguments and returns its output.
fn context(store: &Store, args: &[&str]) -> Result<String, ef_proto::error::Error> {
    let cli = cli(&[&["context"], args].concat());
    let Command::Context(args) = cli.command else { panic!("{args:?}") };
    context::run(args, &cli.connection, store)
}

fn members(world: &mut World) {
    small(world);
    for (role, name) in [("worker", "w1"), ("worker", "w2"), ("site", "hall-1")] {
        let (state, root) = ("VALID".into(), "root-1".into());
        let member = Member { role: role.into(), name: name.into(), state, root, ..Member::default() };
        world.access.members.push(Member { expires_at_ms: 70_000, issued_at_ms: 5_000, ..member });
    }
    world.access.authority = Authority {
        cluster: "c1".into(),
        root: "root-1".into(),
        roots: "-----BEGIN CERTIFICATE-----\n".into(),
        ..Authority::default()
    };
}

#[tokio::test]
async fn login_keeps_a_context_that_later_commands_use_and_follows_the_root() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let store = Store(home.path().join("edgeflow/contexts.json"));
    let mut authority = ef_tls::CertificateAuthority::new("c1".into(), now_ms()).expect("made");
    let token =
        AccessToken { root: authority.root().ok(), id: "t1".into(), secret: TokenSecret::new().expect("random") };
    let caller = Caller {
        name: "ada".into(),
        role: "operator".into(),
        jobs: vec!["line-1/*".into()],
        cluster: "c1".into(),
        single_job: false,
    };
    authority.begin_replacement(now_ms()).expect("the first");
    let fake = Fake::start_with(Some(coordinator(&authority)), None, |world| world.access.caller = caller);
    let mut kept = Context { name: "hall".into(), coordinator: fake.url.clone(), ..Context::default() };
    kept.token = Some(token.reveal());
    let client = Client::open(&fake.url, options(&kept).expect("usable")).expect("a URL");
    let out = CapturedOutput::default();
    let mut session =
        CliSession::with(client, Box::new(out.clone()), Box::new(CapturedOutput::default()), Arc::default());
    login::keep(kept, &store, &mut session).await.expect("known");
    let expected = format!(
        "logged in to {}: ada (operator) may look at, run and change jobs named line-1/*\ncontext hall is in use\n",
        fake.url
    );
    assert_eq!(out.text(), expected);

    // After the login, commands need no connection flags, and the saved token pins the newest root certificate.
    let around = || CliEnvironment { store: Some(store.clone()), ..CliEnvironment::default() };
    let target = cli(&["get", "jobs"]).connection.target(around()).expect("one is in use");
    assert_eq!((&target.urls, target.context.as_deref()), (&fake.url, Some("hall")));
    assert_eq!(target.options.token.expect("kept").root, authority.root().ok());
    // With `--coordinator` set to the URL of a saved login, that login's token is used; with another URL, no token is.
    let target = cli(&["get", "jobs", "--coordinator", &fake.url]).connection.target(around()).expect("the same");
    assert!(target.context.is_none() && target.options.token.is_some());
    let target = cli(&["get", "jobs", "--coordinator", "https://other"]).connection.target(around()).expect("another");
    assert!(target.options.token.is_none());
    // Command-line flags override environment variables, which override the saved login.
    let around =
        || CliEnvironment { coordinator: Some("https://other".into()), token: Some(token.reveal()), ..around() };
    let target = cli(&["get", "jobs"]).connection.target(around()).expect("another");
    assert!(target.urls == "https://other" && target.options.token.expect("given") == token && target.login.is_none());
    let target = cli(&["get", "jobs", "--context", "hall"]).connection.target(around()).expect("there");
    assert!(target.urls == fake.url && target.options.token.expect("kept") != token);

    // `login` takes its URL as a positional argument, not as --coordinator.
    assert_eq!(cli(&["login", &fake.url]).connection.coordinator, None);

    let table = format!("CURRENT   NAME   COORDINATOR\n*         hall   {}\n", fake.url);
    assert_eq!(context(&store, &["show"]).as_ref(), Ok(&table));
    let all = [context(&store, &["show", "-o", "json"]), context(&store, &["show", "-o", "wide"])].concat_ok();
    assert!(all.contains("t1") && !all.contains(&token.secret.reveal()), "{all}");
    assert_eq!(
        context(&store, &["use", "other"]).expect_err("there is none").code,
        ef_proto::error::ErrorCode::NotFound
    );
    store.change(|contexts| contexts.delete("hall")).expect("it is saved");
    assert!(context(&store, &["show"]).expect_err("none is left").message.contains("efctl context use"));
    let target = cli(&["get", "jobs"]).connection.target(CliEnvironment::default()).expect("as ever");
    assert_eq!(target.urls, "http://127.0.0.1:7070");
}

trait Concat {
    fn concat_ok(self) -> String;
}

impl<const N: usize> Concat for [Result<String, ef_proto::error::Error>; N] {
    fn concat_ok(self) -> String {
        self.into_iter().map(|text| text.expect("no error")).collect()
    }
}

#[tokio::test]
async fn mutating_commands_print_their_context() {
    let fake = Fake::start(members);
    for (args, tells) in [
        (&["cancel", "pumps"][..], true),
        (&["delete", "token", "t", "--dry-run"], true),
        (&["ca", "replace"], true),
        (&["ca", "status"], false),
        (&["get", "tokens"], false),
        (&["get", "jobs"], false),
    ] {
        let err = CapturedOutput::default();
        let client = Client::connect(&fake.url, false).expect("a URL");
        let mut session =
            CliSession::with(client, Box::new(CapturedOutput::default()), Box::new(err.clone()), Arc::default());
        session.context = Some("hall".into());
        let Command::Remote(command) = cli(args).command else { panic!("{args:?}") };
        let _ = command.run(&mut session).await;
        assert_eq!(err.text().starts_with(&format!("context hall: {}\n", fake.url)), tells, "{args:?}: {}", err.text());
    }
}

#[tokio::test]
async fn tokens_are_created_listed_and_revoked() {
    let fake = Fake::start(small);
    let ran = efctl(&fake, &["token", "create", "--role", "worker", "--tier", "Gateway", "--site", "hall-*"]).await;
    assert_has(&ran.err, &["once within 24h", "ef-worker --join TOKEN HOST:PORT\n"]);
    assert_eq!(ran.done(), "ef1.-.t1.SECRET\n");
    let person = ["token", "create", "--role", "operator", "--name", "ada", "--jobs", "a/*", "--jobs", "b"];
    let ran = efctl(&fake, &person).await;
    assert_has(&ran.err, &["any number of times;", "efctl login http://127.0.0.1:"]);
    ran.done();
    efctl(&fake, &["token", "create", "--role", "viewer", "--expires", "30d", "--uses", "2"]).await.done();
    efctl(&fake, &["token", "create", "--role", "admin", "--dry-run"]).await.done();
    let asked = fake.world().asked("create_token").join("\n");
    let expected = [
        "role: \"worker\", tier: \"gateway\", site: \"hall-*\", uses: 1, lifetime_ms: 86400000",
        "role: \"operator\", tier: \"\", site: \"\", uses: 0, lifetime_ms: 0, name: \"ada\", jobs: [\"a/*\", \"b\"]",
        "uses: 2, lifetime_ms: 2592000000",
    ];
    assert_has(&asked, &expected);
    assert_eq!(asked.lines().count(), 3);
    assert_eq!(efctl(&fake, &["delete", "token", "t2", "--dry-run"]).await.done(), "token t2 revoked (dry run)\n");
    assert_eq!(efctl(&fake, &["delete", "token", "t1"]).await.done(), "token t1 revoked\n");
    let expected = "\
ID   ROLE       NAME   STATE     USED    EXPIRES-IN   AGE
t1   worker     -      REVOKED   0/1     23h          1s
t2   operator   ada    VALID     0/any   -            1s
t3   viewer     -      VALID     0/2     29d          1s
";
    assert_eq!(efctl(&fake, &["get", "tokens"]).await.done(), expected);
    assert_eq!(efctl(&fake, &["delete", "token", "t9", "--dry-run"]).await.failed(3), "there is no token `t9`");
    for wrong in [&["--role", "worker", "--name", "ada"], &["--role", "admin", "--site", "x"]] {
        efctl(&fake, &[&["token", "create"], &wrong[..]].concat()).await.failed(2);
    }
    for wrong in [["--expires", "5"], ["--expires", "0s"], ["--tier", "orbit"], ["--role", "king"]] {
        assert!(Cli::try_parse_from([&["efctl", "token", "create", "--role", "site"], &wrong[..]].concat()).is_err());
    }
}

#[tokio::test]
async fn members_are_listed_and_revoked() {
    let fake = Fake::start(members);
    assert_eq!(
        efctl(&fake, &["delete", "member", "w1", "--role", "worker", "--dry-run"]).await.done(),
        "worker w1 revoked (dry run)\n"
    );
    assert_eq!(efctl(&fake, &["delete", "member", "w2", "--role", "worker"]).await.done(), "worker w2 revoked\n");
    assert_eq!(efctl(&fake, &["delete", "member", "w1", "--role", "site"]).await.failed(3), "there is no site `w1`");
    let expected = "\
ROLE     NAME     STATE     TIER   SITE   EXPIRES-IN
worker   w1       VALID     -      -      60s
worker   w2       REVOKED   -      -      60s
site     hall-1   VALID     -      -      60s
";
    assert_eq!(efctl(&fake, &["get", "members"]).await.done(), expected);
}

#[tokio::test]
async fn root_is_replaced_in_two_steps_or_waited_for() {
    let fake = Fake::start(members);
    assert_eq!(efctl(&fake, &["ca", "export"]).await.done(), "-----BEGIN CERTIFICATE-----\n");
    assert_eq!(
        efctl(&fake, &["ca", "replace", "--dry-run"]).await.done(),
        "a new root would sign certificates in place of the current root CA (dry run)\n"
    );
    let out = efctl(&fake, &["ca", "replace"]).await.done();
    assert_has(&out, &["the new root root-2 signs certificates from now on\n", "stays until 3 members have renewed"]);
    assert_has(&efctl(&fake, &["ca", "status"]).await.done(), &["root-1", "Waiting for:\n  w1\n  w2\n  hall-1\n"]);
    assert_eq!(
        efctl(&fake, &["ca", "replace"]).await.failed(1),
        "some members have not yet renewed their certificates under the new root"
    );
    let message = efctl(&fake, &["ca", "replace", "--wait=10ms"]).await.failed(4);
    assert_eq!(message, "the old root cannot be dropped yet: it still waits for w1, w2, hall-1 to renew after 10ms");
    let out = efctl(&fake, &["ca", "replace", "--force", "--dry-run"]).await.done();
    assert_has(&out, &["would be dropped; these members would have to join again: w1, w2, hall-1 (dry run)"]);
    fake.change(|world| world.access.renewing = true);
    assert_eq!(
        efctl(&fake, &["ca", "replace", "--wait"]).await.done(),
        "the old root is dropped and no longer trusted\n"
    );
    assert_eq!(fake.world().access.authority.old_root, "");
    let out = efctl(&fake, &["ca", "replace", "--wait"]).await.done();
    assert_eq!(
        out,
        "the new root root-2 signs certificates from now on\nthe old root is dropped and no longer trusted\n"
    );
}

#[tokio::test]
async fn audit_log_is_shown_and_verified() {
    let fake = Fake::start(|world| {
        world.audit(1, "ada", "");
        world.audit(2, "eve\u{1b}[2J", "");
    });
    let expected = "\
LINE   AT                         WHO       WHAT   ON
1      1970-01-01T00:00:01.000Z   ada       stop   pumps
2      1970-01-01T00:00:02.000Z   eve [2J   stop   pumps
";
    assert_eq!(efctl(&fake, &["audit"]).await.done(), expected);
    assert_eq!(efctl(&fake, &["audit", "--since-line", "2"]).await.done().lines().count(), 2);
    let stored = fake.world().access.audit[0].text.clone();
    assert!(efctl(&fake, &["audit", "-o", "json"]).await.done().starts_with(&format!("{stored}\n")));
    let ran = efctl(&fake, &["audit", "--verify"]).await;
    assert_eq!(ran.err, "all audit log lines up to 2 are as they were written: none was altered\n");
    assert_eq!(ran.done(), expected);
    let partial = efctl(&fake, &["audit", "--verify", "--since-line", "2"]).await;
    assert_eq!(partial.err, "audit log lines 2 to 2 are as they were written; earlier lines were not checked\n");
    fake.change(|world| {
        world.audit(3, "ada", "its hash is another");
        world.audit(4, "ada", "the line before it is missing");
    });
    let message = efctl(&fake, &["audit", "--verify"]).await.failed(1);
    assert_eq!(message, "line 3: its hash is another");
    assert_has(&efctl(&fake, &["audit"]).await.err, &["line 3: its hash"]);
}
