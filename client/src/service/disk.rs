//! The disk of a service: what its data directory takes, a reserve for the next start, and how long there is room for rows
//! that wait for the cloud.

use crate::show::human::age;
use crate::summary;
use ef_proto::connector::{BridgeSink, parse_state_memory};
use ef_proto::error::{Code, Error};
use ef_worker::room::{Need, Room};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A service that begins writes some small files, and makes more room itself where its own rows have taken it.
const START_BYTES: u64 = 256 << 10;
/// A file that gives way when the disk is full: this part of it, within these bounds. A quarter is for the service that runs, the
/// rest for its next start.
const RESERVE: &str = "reserve";
const RESERVE_PART: u64 = 32;
const RESERVE_MIN: u64 = 1 << 20;
const RESERVE_MAX: u64 = 4 << 20;

/// `--disk` cannot be less.
const LIMIT_MIN: u64 = 32 << 20;

/// Between two looks at what is free.
const LOOK: Duration = Duration::from_secs(1);
/// Looks between two measurements of what the directory takes, and between two notes of the rate.
const MEASURE: u32 = 10;
const NOTE: u32 = 60;
/// The rate is the mean of so many hours, and counts from the first minute on.
const RATE_HOURS: f64 = 24.0;
const RATE_HOURS_MIN: f64 = 1.0 / 60.0;
/// What lasts less is a warning.
const DAY_MS: u64 = 86_400_000;

/// How fast rows for the cloud are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Rate {
    bytes_per_hour: f64,
    /// That it is the mean of.
    hours: f64,
    /// After which the first log reaches its own limit.
    #[serde(default)]
    log_lasts_ms: Option<u64>,
}

impl Rate {
    fn add(&mut self, bytes: u64, hours: f64) {
        self.hours = (self.hours + hours).min(RATE_HOURS);
        if self.hours > 0.0 {
            self.bytes_per_hour += (bytes as f64 - self.bytes_per_hour * hours) / self.hours;
        }
    }

    /// For the log of a site, and whether it is a warning: there is room for less than a day.
    fn says(&self, left: u64) -> (String, bool) {
        let lasts_ms = |per_hour: f64| (left as f64 / per_hour * 3.6e6) as u64;
        let room = format!("the disk has room for {} of rows that wait for the cloud", summary::bytes(left));
        if left == 0 {
            return ("the disk has no room for rows that wait for the cloud".into(), true);
        }
        if self.hours < RATE_HOURS_MIN {
            let [fast, slow] = [1e6, 1e4].map(|bytes| age(lasts_ms(bytes * 3600.0)));
            let each = "each output keeps 'offline.max-size' of them, 1 gb unless its table says more";
            let each = if left > BridgeSink::LOG_BYTES { format!("; {each}") } else { String::new() };
            return (format!("{room}: {fast} at 1 MB a second, {slow} at 10 kB{each}"), false);
        }
        if self.bytes_per_hour < 1.0 {
            return (format!("{room}; none came lately"), false);
        }
        let disk_ms = lasts_ms(self.bytes_per_hour);
        let said = format!("{room}: {} as they came lately", age(disk_ms));
        match self.log_lasts_ms.filter(|log_ms| *log_ms < disk_ms) {
            None => (said, disk_ms < DAY_MS),
            Some(log_ms) => {
                (format!("{said}; a table reaches its 'offline.max-size' after {}", age(log_ms)), log_ms < DAY_MS)
            }
        }
    }
}

pub struct Disk {
    data_dir: PathBuf,
    pub room: Room,
    reserve_bytes: u64,
    rate: Rate,
    /// Bytes that the rate has counted.
    counted: u64,
}

impl Disk {
    /// Makes room for the start, if there is none. `limit`: `--disk`.
    pub fn open(data_dir: &Path, limit: Option<&str>) -> Result<Disk, Error> {
        let unavailable = |e: io::Error| {
            let what = format!("cannot use the data directory `{}`: {e}", data_dir.display());
            Error::new(Code::Unavailable, what)
        };
        ef_store::create_directory(data_dir).map_err(unavailable)?;
        let space = ef_store::space(data_dir).unwrap_or_default();
        let limit = limit.map(|text| parse_limit(text, space.total)).transpose()?;
        let reserve = data_dir.join(RESERVE);
        let is_full = || ef_store::writable(data_dir).is_some_and(|free| free < START_BYTES);
        if is_full() {
            match std::fs::remove_file(&reserve) {
                Ok(()) => tracing::warn!("the disk of `{}` is full; its reserve is used", data_dir.display()),
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(unavailable(e)),
            }
            if is_full() {
                let what = format!(
                    "no room on the disk of `{}`: make 1 MB free (it needs that to begin, and makes more itself where its own \
                     rows have taken it)",
                    data_dir.display()
                );
                return Err(Error::new(Code::Unavailable, what));
            }
        }
        let rate = std::fs::read(data_dir.join("rate.json")).ok();
        let rate = rate.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        let total = limit.map_or(space.total, |limit| limit.min(space.total));
        let mut disk = Disk {
            data_dir: data_dir.to_path_buf(),
            room: Room::on(data_dir, limit),
            reserve_bytes: (total / RESERVE_PART).clamp(RESERVE_MIN, RESERVE_MAX),
            rate,
            counted: 0,
        };
        disk.measure();
        Ok(disk)
    }

    /// How long it lasts, into the log.
    pub fn tell(&self) {
        match self.rate.says(self.room.left(Need::Uplink, u64::MAX)) {
            (what, true) => tracing::warn!("{what}"),
            (what, false) => tracing::info!("{what}"),
        }
    }

    /// Measures as long as the process lives.
    pub async fn watch(mut self) {
        for looks in 1u32.. {
            tokio::time::sleep(LOOK).await;
            self.yield_reserve();
            if !looks.is_multiple_of(MEASURE) {
                continue;
            }
            let measured = tokio::task::spawn_blocking(move || {
                self.measure();
                if looks.is_multiple_of(NOTE) {
                    self.note(LOOK * NOTE);
                }
                self
            });
            match measured.await {
                Ok(disk) => self = disk,
                Err(error) => return tracing::error!("the disk is not watched any more: {error}"),
            }
        }
    }

    /// Without room the replicated log waits, and with it the checkpoints that make some.
    fn yield_reserve(&self) {
        if ef_store::writable(&self.data_dir).is_none_or(|free| free >= START_BYTES) {
            return;
        }
        let rest = self.reserve_bytes / 4 * 3;
        let reserve = File::options().write(true).open(self.data_dir.join(RESERVE));
        let is_whole = |file: &File| file.metadata().is_ok_and(|file| file.len() > rest);
        // Without one there is nothing to give.
        if reserve.is_ok_and(|file| is_whole(&file) && file.set_len(rest).is_ok()) {
            tracing::warn!("the disk of `{}` is full; part of its reserve is used", self.data_dir.display());
        }
    }

    fn measure(&mut self) {
        // What cannot be read now is read the next time.
        let taken = |path: &Path| ef_store::taken(path).unwrap_or_default();
        let all = if self.room.is_limited() { taken(&self.data_dir) } else { 0 };
        self.room.measured(all, taken(&self.data_dir.join("state")));
        let reserve = self.data_dir.join(RESERVE);
        let there = reserve.metadata().map_or(0, |file| file.len());
        if there < self.reserve_bytes && self.room.left(Need::Uplink, u64::MAX) > self.reserve_bytes {
            // Written, because a file with a hole takes no room.
            let written = std::fs::write(&reserve, vec![0; self.reserve_bytes as usize]);
            if let Err(error) = written {
                tracing::debug!("there is no reserve for the next start yet: {error}");
            }
        }
    }

    fn note(&mut self, since: Duration) {
        let written = self.room.uplink_bytes();
        self.rate.add(written - self.counted, since.as_secs_f64() / 3600.0);
        self.counted = written;
        self.rate.log_lasts_ms = self.room.take_log_lasts_ms().or(self.rate.log_lasts_ms);
        let (path, aside) = (self.data_dir.join("rate.json"), self.data_dir.join("rate.json.new"));
        let rate = serde_json::to_vec(&self.rate).expect("plain numbers");
        // It is a guess, and may be lost.
        let _ = std::fs::write(&aside, rate).and_then(|()| std::fs::rename(&aside, &path));
    }
}

/// `--disk`: a size, or a share of the disk.
fn parse_limit(text: &str, disk_bytes: u64) -> Result<u64, Error> {
    parse_state_memory(text, disk_bytes).filter(|bytes| *bytes >= LIMIT_MIN).ok_or_else(|| {
        Error::invalid(format!(
            "--disk: found '{text}'; accepted: a size like '10 gb', 32 mb at least, or a share of the disk like '50 %'"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_says_how_long_the_disk_lasts() {
        let mut rate = Rate::default();
        let (said, is_warning) = rate.says(17_200_000_000);
        let guess = "17.2 GB of rows that wait for the cloud: 4h46m at 1 MB a second, 19d at 10 kB; each output keeps";
        assert!(said.contains(guess) && !is_warning, "{said}");
        assert!(rate.says(172_000_000).0.ends_with(": 2m52s at 1 MB a second, 4h46m at 10 kB"));
        // 60 MB an hour; then a day with twice as many.
        (0..60).for_each(|_| rate.add(1_000_000, 1.0 / 60.0));
        assert!((rate.bytes_per_hour - 60e6).abs() < 1.0 && (rate.hours - 1.0).abs() < 1e-9, "{rate:?}");
        assert_eq!(rate.says(17_300_000_000).0.rsplit(": ").next(), Some("12d as they came lately"));
        (0..48).for_each(|_| rate.add(120_000_000, 1.0));
        assert!((110e6..120e6).contains(&rate.bytes_per_hour), "{rate:?}");
        let (said, is_warning) = rate.says(240_000_000);
        assert!(is_warning && said.ends_with("as they came lately"), "{said}");
        // A table may have less than the disk.
        rate.log_lasts_ms = Some(17 * 3_600_000);
        let (said, is_warning) = rate.says(17_300_000_000);
        assert!(
            is_warning && said.ends_with("as they came lately; a table reaches its 'offline.max-size' after 17h"),
            "{said}"
        );
        let (said, is_warning) = Rate { hours: 24.0, ..Rate::default() }.says(1 << 30);
        assert!(!is_warning && said.ends_with("none came lately"), "{said}");
    }

    #[test]
    fn reserve_is_kept_and_the_limit_is_checked() {
        let data = tempfile::tempdir().expect("a directory");
        let disk = Disk::open(data.path(), Some("64 mb")).expect("there is room");
        let reserve = data.path().join(RESERVE).metadata().expect("it is there");
        assert_eq!(reserve.len(), 2 << 20);
        let left = disk.room.left(Need::Uplink, u64::MAX);
        assert!((50 << 20..=60 << 20).contains(&left), "{left}");
        for wrong in ["1 mb", "lots", "0 %"] {
            let error = Disk::open(data.path(), Some(wrong)).err().expect("refused");
            assert!(error.message.contains("--disk") && error.message.contains("32 mb at least"), "{error}");
        }
        assert!(Disk::open(data.path(), Some("50 %")).is_ok());
    }
}
