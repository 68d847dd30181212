//! Totals of Modbus meters are exact across kills and outages, at gateways and in a standalone binary.

use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::await_sites;
use ef_tests::program;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::modbus::{MockModbusDevice, MockModbusReply, ModbusTransport};
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

const JOB: &str = "
SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE meter (request INT, wh INT, unit INT METADATA, ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp',
  WATERMARK FOR ts AS ts - INTERVAL '0.1' SECOND)
WITH ('connector' = 'modbus', 'url' = '${site:meter}', 'units' = '${site:unit}', 'scan.interval' = '50 ms',
  'request.timeout' = '1 min', 'address.base' = '0',
  'fields.request.register' = 'input:0:uint16', 'fields.wh.register' = 'input:1:uint16', 'tier' = 'gateway');
CREATE TABLE readings WITH ('connector' = 'filesystem', 'path' = 'readings', 'format' = 'json', 'tier' = 'gateway') AS
SELECT unit, request, wh FROM meter;
CREATE TABLE totals WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'json') AS
SELECT unit, COUNT(*) AS readings, SUM(request) AS request, COUNTER_INCREASE(wh, ts) AS wh
FROM TUMBLE(TABLE meter, DESCRIPTOR(ts), INTERVAL '1' SECOND) GROUP BY unit, window_start, window_end;";

/// A meter whose first register numbers its responses.
struct EnergyMeter {
    device: MockModbusDevice,
    consumed_wh: Arc<AtomicU16>,
}

impl EnergyMeter {
    const INITIAL_WH: u16 = 1_000;

    fn start() -> EnergyMeter {
        let consumed_wh = Arc::new(AtomicU16::new(0));
        let counter = consumed_wh.clone();
        let device = MockModbusDevice::start(ModbusTransport::Tcp, move |request| {
            MockModbusReply::Registers(vec![request.number as u16, Self::INITIAL_WH + counter.load(Ordering::SeqCst)])
        });
        EnergyMeter { device, consumed_wh }
    }

    /// Advances the counter, and waits until the job in `site` has written its value.
    #[track_caller]
    fn consume(&self, wh: u16, site: &Path) {
        let counter = Self::INITIAL_WH + self.consumed_wh.fetch_add(wh, Ordering::SeqCst) + wh;
        let line_end = format!("\"wh\":{counter}}}");
        assert!(wait::until(PATIENCE, || directory(&site.join("readings")).contains(&line_end)), "no {line_end}");
    }
}

fn sum_column(table: &Path, unit: usize, column: &str) -> i64 {
    let rows = objects(&directory(table));
    rows.iter().filter(|row| row["unit"] == unit).filter_map(|row| row[column].as_f64()).sum::<f64>().round() as i64
}

/// Returns the number of readings.
#[track_caller]
fn assert_unique_readings(site: &Path) -> i64 {
    let readings = directory(&site.join("readings"));
    assert_eq!(readings.lines().collect::<BTreeSet<_>>().len(), readings.lines().count(), "a reading is repeated");
    readings.lines().count() as i64
}

#[test]
fn offline_gateway_delivers_exact_totals() {
    let meters = [EnergyMeter::start(), EnergyMeter::start()];
    let mut fleet = TestFleet::start(seed(), &["north", "south"]);
    for (unit, site) in fleet.sites.iter_mut().enumerate() {
        site.place.environment =
            vec![("EDGEFLOW_LABELS".into(), format!("meter={};unit={unit}", meters[unit].device.url))];
        site.place.restart();
    }
    let job = fleet.cloud.ctl.submit("energy", JOB, &[]);
    await_sites(&fleet, &job, 2);

    for round in 0..6 {
        for (meter, site) in meters.iter().zip(&fleet.sites) {
            meter.consume(7 * round, site.place.ctl.directory());
        }
        fleet.sites[0].link.cut();
        fleet.sites[0].place.restart();
    }
    fleet.sites[0].link.heal();

    let totals = fleet.cloud.ctl.directory().join("totals");
    assert!(wait::until(PATIENCE, || sum_column(&totals, 0, "wh") >= 105), "{}", fleet.tails());
    fleet.cloud.ctl.drain(&job);
    for (unit, site) in fleet.sites.iter().enumerate() {
        let site = site.place.ctl.directory();
        assert_eq!(sum_column(&totals, unit, "wh"), 105);
        assert_eq!(sum_column(&totals, unit, "readings"), assert_unique_readings(site));
        assert_eq!(sum_column(&totals, unit, "request"), sum_column(&site.join("readings"), unit, "request"));
    }
}

#[test]
fn standalone_binary_delivers_exact_totals_across_kills() {
    let meter = EnergyMeter::start();
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = JOB.replace("${site:meter}", "${meter}").replace("${site:unit}", "1").replace(", 'tier' = 'gateway'", "");
    program::build(work.path(), &sql, &[]);

    let variable = format!("meter={}", meter.device.url);
    let arguments = ["--state-dir", "state", "-D", &variable];
    for round in 0..10 {
        let _killed = program::run(work.path(), &arguments).start().expect("it starts");
        meter.consume(7 * round, work.path());
    }

    let totals = work.path().join("totals");
    let readings = assert_unique_readings(work.path());
    let mut running = program::run(work.path(), &arguments).start().expect("it starts");
    running.until(|| sum_column(&totals, 1, "readings") > readings).expect("the windows close");

    assert_eq!(sum_column(&totals, 1, "wh"), 315);
    assert_unique_readings(work.path());
}
