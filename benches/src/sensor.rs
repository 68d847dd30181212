//! Generates a deterministic sensor file (NDJSON, about 94 bytes per row). Event time advances 1 ms per row, rows are
//! out of order by less than 2 s, there are 1000 devices, and 90 % of the temperatures are in `[0, 100]`.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

/// The first timestamp of the generated sensor data: row `i` has an event time of at least `BASE_MS + i`.
pub const BASE_MS: i64 = 1_700_000_000_000;

/// Creates `<folder>/sensor-<rows>.ndjson` unless it exists, and returns its path.
pub fn file(folder: &Path, rows: u64) -> std::io::Result<PathBuf> {
    std::fs::create_dir_all(folder)?;
    let path = folder.join(format!("sensor-{rows}.ndjson"));
    if path.exists() {
        return Ok(path);
    }

    let partial = folder.join(format!(".sensor-{rows}.partial"));
    let mut out = BufWriter::with_capacity(1 << 20, std::fs::File::create(&partial)?);
    let mut rng = SmallRng::seed_from_u64(42);
    for i in 0..rows {
        let device = rng.random_range(0..1000);
        let ts = BASE_MS + i as i64 + rng.random_range(0..2000);
        writeln!(out, r#"{{"device_id":"dev-{device}","ts":{ts},{}}}"#, values(&mut rng))?;
    }

    out.into_inner()?.sync_all()?;
    std::fs::rename(partial, &path)?;
    Ok(path)
}

/// Random measurement fields of a row, as JSON.
fn values(rng: &mut SmallRng) -> String {
    // Approximate a normal distribution (mean 50, standard deviation 30 after scaling) by summing uniform random numbers.
    let bell: i32 = (0..4).map(|_| rng.random_range(-260..=260)).sum();
    let temperature = f64::from(500 + bell) / 10.0;
    let vibration = f64::from(rng.random_range(0..100)) / 100.0;
    let pressure = f64::from(rng.random_range(10..90)) / 10.0;
    format!(r#""temperature":{temperature:?},"vibration":{vibration:?},"pressure":{pressure:?}"#)
}

/// Generates sensor rows as MQTT messages from 100 devices, in timestamp order. Everything but the timestamp is
/// formatted in advance, so that the publisher is faster than any engine.
pub struct SensorMessages {
    /// For each prepared message: its MQTT topic, the payload before the timestamp, and the payload after it.
    parts: Vec<(String, String, String)>,
    per_second: u64,
    payload: Vec<u8>,
}

impl SensorMessages {
    /// Creates a generator of `per_second` sensor messages per second of event time.
    pub fn new(per_second: u64) -> SensorMessages {
        let mut rng = SmallRng::seed_from_u64(42);
        let part = |_| {
            let device = rng.random_range(0..100);
            let front = format!(r#"{{"device_id":"dev-{device}","ts":"#);
            (format!("sensors/dev-{device}"), front, format!(",{}}}", values(&mut rng)))
        };
        SensorMessages { parts: (0..10_007).map(part).collect(), per_second, payload: Vec::new() }
    }

    /// Appends the MQTT PUBLISH packet of message `number` to `out`.
    pub fn write(&mut self, out: &mut Vec<u8>, number: u64, pkid: u16) {
        let (topic, front, back) = &self.parts[number as usize % self.parts.len()];
        let ts = BASE_MS + (number * 1_000 / self.per_second) as i64;
        self.payload.clear();
        write!(self.payload, "{front}{ts}{back}").expect("writing to a Vec cannot fail");
        crate::mqtt::publish(out, topic, pkid, &self.payload);
    }
}
