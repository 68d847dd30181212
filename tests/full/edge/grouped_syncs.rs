//! Messages that share a write to the ingest log are read at once, and each counts once whatever is killed.

use ef_tests::fleet::station::{HISTORY, PumpStation};
use ef_tests::proxy::LinkProxy;
use std::net::{Ipv4Addr, SocketAddr};

#[test]
fn unwritten_messages_raise_alarms_and_survive_kills_and_reconnects() {
    let mut station = PumpStation::start();
    let port = station.readings_broker.port();
    let link = LinkProxy::start(SocketAddr::from((Ipv4Addr::LOCALHOST, port)), 0);
    let tables = station.declare_tables(", 'ingest.log.sync-interval' = '1 min'").replace("'300 ms'", "'1 h'");
    let echo = format!(
        "CREATE TABLE echo (seq BIGINT) WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{port}', 'topic' = 'echo',
           'format' = 'json', 'tier' = 'gateway');
         INSERT INTO echo SELECT seq FROM readings;"
    );
    let job =
        station.submit(&(tables.replace(&format!("127.0.0.1:{port}"), &link.address().to_string()) + &echo + HISTORY));
    let mut echoes = station.readings_broker.listen("echo").expect("it subscribes");
    let mut exchange = |station: &mut PumpStation| {
        let expected = format!(":{}}}", station.publish_reading(1));
        while !echoes.receive(1).expect("an echo")[0].payload.contains(&expected) {}
    };

    for round in 0..4 {
        (0..5).for_each(|_| exchange(&mut station));
        let mut search = std::process::Command::new("grep");
        search.args(["-rqa", &format!(r#""seq":{},"#, station.readings)]).arg(station.path("g/data/worker"));
        assert_eq!(search.status().expect("grep runs").code(), Some(1), "the last message is written already");

        match round {
            0 | 3 => station.gateway.restart(),
            1 => link.reset(),
            _ => drop(station.gateway.ctl.efctl(&["checkpoint", "pumps", "--wait"]).success()),
        }
    }
    exchange(&mut station);

    station.cloud.ctl.drain(&job);
    station.await_all_readings(&station.cloud, "history");
}
