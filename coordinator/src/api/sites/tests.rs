//! Tests of the site service against a scripted leader, over real connections.

use super::super::tests::{RecordedRequests, leader};
use super::*;
use crate::leader::{LeaderRequest as Ask, LeaderResponse as Answer, SqlForSite};
use ef_proto::wire::generated::control::sites_client::SitesClient;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

/// A test fixture: the site service on a free port, and the leader's channel to the connected site.
struct Rig {
    asked: RecordedRequests,
    link: Arc<Mutex<Option<SiteChannel>>>,
    close: watch::Sender<bool>,
    address: String,
}

impl Rig {
    async fn new() -> Rig {
        let link = Arc::new(Mutex::new(None));
        let kept = link.clone();
        let (handle, asked) = leader(move |request| match request {
            Ask::SiteHello { hello, .. } if hello.site == "stranger" => Err(Error::invalid("no such tier")),
            Ask::SiteHello { link, .. } => {
                link.send_job_list(wanted(&[("a", 1), ("b", 2)]));
                *kept.lock().expect("no panics") = Some(link);
                Ok(Answer::Done)
            }
            Ask::SiteText { wanted, .. } if wanted.job == "gone" => {
                Err(Error::new(ErrorCode::NotFound, "it has ended"))
            }
            Ask::SiteText { wanted: SiteRevision { job, revision, .. }, .. } => {
                let text = SiteText { job, revision, request: None };
                Ok(Answer::SiteText(Box::new(SqlForSite { text, site: None, locations: vec![Default::default()] })))
            }
            _ => Ok(Answer::Done),
        });
        let (close, closing) = watch::channel(false);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = format!("http://{}", listener.local_addr().expect("bound"));
        let service = SitesService { handle, closing, signs: watch::channel(None).1 }.service();
        tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpIncoming::from(listener)));
        Rig { asked, link, close, address }
    }

    fn tell(&self, wanted_updates: SiteJobListUpdate) {
        self.link.lock().expect("no panics").as_ref().expect("a site has dialled").send_job_list(wanted_updates);
    }

    async fn dial(&self, site: &str) -> Dialled {
        let mut client = SitesClient::connect(self.address.clone()).await.expect("connects");
        let (reports, stream) = mpsc::channel(4);
        let orders = client.link(ReceiverStream::new(stream)).await.expect("the stream opens at once").into_inner();
        let dialled = Dialled { reports, orders };
        dialled.say(Report::Hello(SiteHello { site: site.into(), ..SiteHello::default() })).await;
        dialled
    }
}

struct Dialled {
    reports: mpsc::Sender<SiteReport>,
    orders: Streaming<SiteOrder>,
}

impl Dialled {
    async fn say(&self, report: Report) {
        self.reports.send(SiteReport { body: Some(report) }).await.expect("the stream is open");
    }

    async fn has(&self, jobs: &[(&str, u32)]) {
        let job =
            |(job, revision): &(&str, u32)| SiteJob { job: job.to_string(), revision: *revision, ..Default::default() };
        self.say(Report::State(SiteState { jobs: jobs.iter().map(job).collect(), ..SiteState::default() })).await;
    }

    /// Returns the next command from the coordinator, as a short description.
    async fn hears(&mut self) -> Result<String, Error> {
        let order = self.orders.message().await.map_err(|status| Error::from_status(&status))?;
        let Some(SiteOrder { body: Some(order) }) = order else { return Ok("the end".into()) };
        Ok(match order {
            Order::Welcome(_) => "welcome".into(),
            Order::Text(text) => format!("text {}#{}", text.job, text.revision),
            Order::Wanted(wanted) => {
                let jobs = wanted.jobs.iter().map(|wanted| format!(" {}#{}", wanted.job, wanted.revision));
                format!("run{}", jobs.collect::<String>())
            }
        })
    }

    async fn hears_all(&mut self, expected: &[&str]) {
        for expected in expected {
            assert_eq!(self.hears().await.as_deref(), Ok(*expected));
        }
    }
}

fn wanted(jobs: &[(&str, u32)]) -> SiteJobListUpdate {
    let revision = |(job, revision): &(&str, u32)| SiteRevision {
        job: job.to_string(),
        revision: *revision,
        ..SiteRevision::default()
    };
    Ok(SiteWanted { jobs: jobs.iter().map(revision).collect(), ended: Vec::new() })
}

#[tokio::test]
async fn site_gets_missing_revisions_before_the_job_list() {
    let rig = Rig::new().await;
    let mut site = rig.dial("plant-a").await;
    site.hears_all(&["welcome"]).await;
    site.has(&[("a", 1), ("b", 1)]).await;
    site.hears_all(&["text b#2", "run a#1 b#2"]).await;
    rig.tell(wanted(&[("a", 1)]));
    site.hears_all(&["run a#1"]).await;
    // Send the site a job list that names a job (`gone`) that the leader has already removed.
    rig.tell(wanted(&[("a", 2), ("gone", 1)]));
    site.hears_all(&["text a#2"]).await;
    rig.tell(wanted(&[("a", 2), ("b", 2)]));
    site.hears_all(&["text b#2", "run a#2 b#2"]).await;
    rig.tell(Err(Error::new(ErrorCode::Conflict, "two machines")));
    let end = site.hears().await.expect_err("the stream ends");
    assert!(end.code == ErrorCode::Conflict && end.message.contains("two machines"), "{end}");
    let is_lost = |request: &Ask| matches!(request, Ask::SiteLost { site, .. } if site == "plant-a");
    assert!(rig.asked.lock().expect("no panics").iter().any(is_lost), "the leader knows");
}

#[tokio::test]
async fn site_may_report_thousands_of_child_sites() {
    let rig = Rig::new().await;
    let mut region = rig.dial("north").await;
    region.hears_all(&["welcome"]).await;
    let labels: BTreeMap<String, String> =
        ["town", "street", "line", "broker"].map(|label| (label.into(), format!("{label} of a shop"))).into();
    let shop =
        |number| SiteBelow { name: format!("north/shop-{number}"), tier: "gateway".into(), labels: labels.clone() };
    let below = Some(SitesBelow { sites: (0..10_000).map(shop).collect() });
    region.say(Report::State(SiteState { below, ..SiteState::default() })).await;
    region.hears_all(&["text a#1", "text b#2", "run a#1 b#2"]).await;
}

#[tokio::test]
async fn refused_or_misbehaving_site_gets_the_reason() {
    let rig = Rig::new().await;
    let mut stranger = rig.dial("stranger").await;
    assert!(
        stranger.hears().await.is_err_and(|end| end.code == ErrorCode::Invalid && end.message.contains("no such tier"))
    );
    let mut twice = rig.dial("plant-a").await;
    twice.say(Report::Hello(SiteHello::default())).await;
    twice.hears_all(&["welcome"]).await;
    assert!(twice.hears().await.is_err_and(|end| end.message.contains("report of its state")));
}

#[tokio::test]
async fn site_is_notified_of_coordinator_shutdown() {
    let rig = Rig::new().await;
    let mut site = rig.dial("plant-a").await;
    site.hears_all(&["welcome"]).await;
    rig.close.send_replace(true);
    assert!(site.hears().await.is_err_and(|end| end.message.contains("shutting down")));
}
