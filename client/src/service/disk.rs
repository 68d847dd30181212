//! Monitors the disk of a service: the size of its data directory, a reserve for the next start, and how long the free
//! space lasts for rows buffered for the cloud.

use crate::show::human::age;
use crate::summary;
use ef_proto::connector::{BridgeSinkOptions, parse_state_memory};
use ef_proto::error::{Error, ErrorCode};
use ef_worker::disk_budget::{DiskBudget, DiskUse};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Free disk space that `efctl serve` or a device needs at startup, for a few small files. Once running, it can free
/// more by removing buffered rows.
const START_BYTES: u64 = 256 << 10;
/// The name of a ballast file whose space is released when the disk is full. Its size is 1/`RESERVE_PART` of the disk,
/// between `RESERVE_MIN` and `RESERVE_MAX`. A quarter is for the running service, the rest for its next start.
const RESERVE: &str = "reserve";
const RESERVE_PART: u64 = 32;
const RESERVE_MIN: u64 = 1 << 20;
const RESERVE_MAX: u64 = 4 << 20;

/// Minimum value of `--disk`.
const LIMIT_MIN: u64 = 32 << 20;

/// Interval between checks of the free space.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The data directory's size is measured every `MEASURE` checks of the free disk space, and the write rate is updated
/// every `NOTE` checks.
const MEASURE: u32 = 10;
const NOTE: u32 = 60;
/// Measuring visits the checkpoints of every job. Without `--disk`, one measurement is skipped for each this many jobs.
const JOBS_PER_SKIPPED_MEASUREMENT: usize = 100;
const SKIPPED_MEASUREMENTS_MAX: usize = 11;
/// The write rate is stored at its first update, and then every `STORE` checks if rows were written.
const STORE: u32 = 15 * NOTE;
/// The rate at which rows are buffered on disk is averaged over this many hours.
const RATE_HOURS: f64 = 24.0;
const RATE_HOURS_MIN: f64 = 1.0 / 60.0;
/// One day. A warning is logged if the disk would fill up sooner than this.
const DAY_MS: u64 = 86_400_000;

/// The average rate at which rows bound for the cloud are buffered on the local disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct UplinkWriteRate {
    bytes_per_hour: f64,
    /// The number of hours over which the disk write rate has been averaged so far.
    hours: f64,
    /// Time until the first table's buffer of unsent rows reaches its `'offline.max-size'`.
    #[serde(default)]
    log_lasts_ms: Option<u64>,
}

impl UplinkWriteRate {
    fn add(&mut self, bytes: u64, hours: f64) {
        self.hours = (self.hours + hours).min(RATE_HOURS);
        if self.hours > 0.0 {
            self.bytes_per_hour += (bytes as f64 - self.bytes_per_hour * hours) / self.hours;
        }
    }

    /// Returns a log message on how long `left` bytes will last, and whether it is a warning (less than a day).
    fn describe(&self, left: u64) -> (String, bool) {
        let lasts_ms = |per_hour: f64| (left as f64 / per_hour * 3.6e6) as u64;
        let room = format!("the disk has space for {} of rows waiting to be sent to the cloud", summary::bytes(left));
        if left == 0 {
            return ("the disk has no space for rows waiting to be sent to the cloud".into(), true);
        }

        if self.hours < RATE_HOURS_MIN {
            let [fast, slow] = [1e6, 1e4].map(|bytes| age(lasts_ms(bytes * 3600.0)));
            let each = "each output keeps at most 'offline.max-size' of buffered rows, 1 gb unless its table sets more";
            let each = if left > BridgeSinkOptions::LOG_BYTES { format!("; {each}") } else { String::new() };
            return (format!("{room}: {fast} at 1 MB a second, {slow} at 10 kB{each}"), false);
        }

        if self.bytes_per_hour < 1.0 {
            return (format!("{room}; no rows for the cloud arrived recently"), false);
        }

        let disk_ms = lasts_ms(self.bytes_per_hour);
        let estimate = format!("{room}: {} at the recent rate", age(disk_ms));
        match self.log_lasts_ms.filter(|log_ms| *log_ms < disk_ms) {
            None => (estimate, disk_ms < DAY_MS),
            Some(log_ms) => {
                (format!("{estimate}; a table reaches its 'offline.max-size' after {}", age(log_ms)), log_ms < DAY_MS)
            }
        }
    }
}

/// Monitors the disk that holds a service's data directory.
pub struct Disk {
    data_dir: PathBuf,
    pub room: DiskBudget,
    reserve_bytes: u64,
    rate: UplinkWriteRate,
    /// The total bytes of buffered rows written as of the last update of the average write rate.
    counted: u64,
    /// The value of `counted` when the rate was last stored.
    stored: u64,
    measurements_to_skip: usize,
}

impl Disk {
    /// Starts tracking the disk of `data_dir`. If there is no space to start, deletes the ballast file that reserves
    /// some. `limit` is the value of `--disk`.
    pub fn open(data_dir: &Path, limit: Option<&str>) -> Result<Disk, Error> {
        let unavailable = |e: io::Error| {
            let what = format!("cannot use the data directory `{}`: {e}", data_dir.display());
            Error::new(ErrorCode::Unavailable, what)
        };
        ef_store::claim_data_directory(data_dir).map_err(unavailable)?;

        let space = ef_store::space(data_dir).unwrap_or_default();
        let limit = limit.map(|text| parse_limit(text, space.total)).transpose()?;
        let reserve = data_dir.join(RESERVE);
        let is_full = || ef_store::writable(data_dir).is_some_and(|free| free < START_BYTES);

        if is_full() {
            match std::fs::remove_file(&reserve) {
                Ok(()) => tracing::warn!(
                    "the disk of `{}` is full; the space that was reserved for this case is being used",
                    data_dir.display()
                ),
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(unavailable(e)),
            }

            if is_full() {
                let what = format!(
                    "no space on the disk of `{}`: make 1 MB free (the service needs 1 MB to start, and then \
                     frees the space that its buffered rows occupy)",
                    data_dir.display()
                );
                return Err(Error::new(ErrorCode::Unavailable, what));
            }
        }

        let rate = std::fs::read(data_dir.join("rate.json")).ok();
        let rate = rate.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        let total = limit.map_or(space.total, |limit| limit.min(space.total));
        let mut disk = Disk {
            data_dir: data_dir.to_path_buf(),
            room: DiskBudget::on(data_dir, limit),
            reserve_bytes: (total / RESERVE_PART).clamp(RESERVE_MIN, RESERVE_MAX),
            rate,
            counted: 0,
            stored: 0,
            measurements_to_skip: 0,
        };

        disk.measure();
        Ok(disk)
    }

    /// Logs how long the free disk space will last for buffered rows.
    pub fn tell(&self) {
        match self.rate.describe(self.room.available_bytes(DiskUse::Uplink, u64::MAX)) {
            (what, true) => tracing::warn!("{what}"),
            (what, false) => tracing::info!("{what}"),
        }
    }

    /// Monitors the disk for the lifetime of the process.
    pub async fn watch(mut self) {
        for looks in 1u32.. {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.yield_reserve();
            if !looks.is_multiple_of(MEASURE) {
                continue;
            }

            let measured = tokio::task::spawn_blocking(move || {
                self.measure();
                if looks.is_multiple_of(NOTE) {
                    self.note(POLL_INTERVAL * NOTE);
                }
                if looks == NOTE || looks.is_multiple_of(STORE) && self.stored != self.counted {
                    self.store_rate();
                }
                self
            });

            match measured.await {
                Ok(disk) => self = disk,
                Err(error) => return tracing::error!("disk space monitoring has stopped: {error}"),
            }
        }
    }

    /// Shrinks the ballast file that reserves disk space if the disk is full. Otherwise the coordinator's replicated
    /// log could not be written,
    /// which would block the checkpoints that free space.
    fn yield_reserve(&self) {
        if ef_store::writable(&self.data_dir).is_none_or(|free| free >= START_BYTES) {
            return;
        }

        let rest = self.reserve_bytes / 4 * 3;
        let reserve = File::options().write(true).open(self.data_dir.join(RESERVE));
        let is_whole = |file: &File| file.metadata().is_ok_and(|file| file.len() > rest);

        // Release disk space by shrinking the ballast file, unless it is missing or already shrunk.
        if reserve.is_ok_and(|file| is_whole(&file) && file.set_len(rest).is_ok()) {
            tracing::warn!(
                "the disk of `{}` is full; part of the space that was reserved for this case is being used",
                self.data_dir.display()
            );
        }
    }

    fn is_measurement_due(&mut self) -> bool {
        if !ef_proto::features::CLUSTER || self.room.is_limited() {
            return true;
        }
        if self.measurements_to_skip > 0 {
            self.measurements_to_skip -= 1;
            return false;
        }

        let job_count = std::fs::read_dir(self.data_dir.join("state/jobs")).map_or(0, Iterator::count);
        self.measurements_to_skip = (job_count / JOBS_PER_SKIPPED_MEASUREMENT).min(SKIPPED_MEASUREMENTS_MAX);
        true
    }

    fn measure(&mut self) {
        // Measure the disk space that a path occupies. A read error counts as 0 until the next measurement.
        let taken = |path: &Path| ef_store::taken(path).unwrap_or_default();
        if self.is_measurement_due() {
            let all = if self.room.is_limited() { taken(&self.data_dir) } else { 0 };
            self.room.measured(all, taken(&self.data_dir.join("state")));
        }

        let reserve = self.data_dir.join(RESERVE);
        let there = reserve.metadata().map_or(0, |file| file.len());
        if there < self.reserve_bytes && self.room.available_bytes(DiskUse::Uplink, u64::MAX) > self.reserve_bytes {
            // Write actual zeros, because a sparse file reserves no space.
            let written = write_private_file(&reserve, &vec![0; self.reserve_bytes as usize]);
            if let Err(error) = written {
                tracing::debug!("cannot reserve disk space for the next start yet: {error}");
            }
        }
    }

    fn note(&mut self, since: Duration) {
        let written = self.room.uplink_bytes();
        self.rate.add(written - self.counted, since.as_secs_f64() / 3600.0);
        self.counted = written;
        self.rate.log_lasts_ms = self.room.take_log_lasts_ms().or(self.rate.log_lasts_ms);
    }

    fn store_rate(&mut self) {
        self.stored = self.counted;
        let path = self.data_dir.join("rate.json");
        let aside = self.data_dir.join("rate.json.new");
        let rate = serde_json::to_vec(&self.rate).expect("plain numbers");
        // Ignore errors when saving the write rate: it is only an estimate.
        let _ = write_private_file(&aside, rate.as_ref()).and_then(|()| std::fs::rename(&aside, &path));
    }
}

/// Parses `--disk`: a size, or a percentage of the disk.
pub(super) fn parse_limit(text: &str, disk_bytes: u64) -> Result<u64, Error> {
    parse_state_memory(text, disk_bytes).filter(|bytes| *bytes >= LIMIT_MIN).ok_or_else(|| {
        Error::invalid(format!(
            "--disk: found '{text}'; accepted: a size like '10 gb', 32 mb at least, or a share of the disk like '50 %'"
        ))
    })
}

fn write_private_file(path: &Path, content: &[u8]) -> io::Result<()> {
    io::Write::write_all(&mut ef_store::write_privately().create(true).truncate(true).open(path)?, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_logs_how_long_the_disk_lasts() {
        let mut rate = UplinkWriteRate::default();
        let (estimate, is_warning) = rate.describe(17_200_000_000);
        let guess =
            "17.2 GB of rows waiting to be sent to the cloud: 4h46m at 1 MB a second, 19d at 10 kB; each output keeps";
        assert!(estimate.contains(guess) && !is_warning, "{estimate}");
        assert!(rate.describe(172_000_000).0.ends_with(": 2m52s at 1 MB a second, 4h46m at 10 kB"));
        // Record an hour of writes at 60 MB per hour; a day at twice that rate follows.
        (0..60).for_each(|_| rate.add(1_000_000, 1.0 / 60.0));
        assert!((rate.bytes_per_hour - 60e6).abs() < 1.0 && (rate.hours - 1.0).abs() < 1e-9, "{rate:?}");
        assert_eq!(rate.describe(17_300_000_000).0.rsplit(": ").next(), Some("12d at the recent rate"));
        (0..48).for_each(|_| rate.add(120_000_000, 1.0));
        assert!((110e6..120e6).contains(&rate.bytes_per_hour), "{rate:?}");
        let (estimate, is_warning) = rate.describe(240_000_000);
        assert!(is_warning && estimate.ends_with("at the recent rate"), "{estimate}");
        // A table's buffer may reach its `'offline.max-size'` (here after 17 hours) before the disk is full.
        rate.log_lasts_ms = Some(17 * 3_600_000);
        let (estimate, is_warning) = rate.describe(17_300_000_000);
        assert!(
            is_warning && estimate.ends_with("at the recent rate; a table reaches its 'offline.max-size' after 17h"),
            "{estimate}"
        );
        let (estimate, is_warning) = UplinkWriteRate { hours: 24.0, ..UplinkWriteRate::default() }.describe(1 << 30);
        assert!(!is_warning && estimate.ends_with("no rows for the cloud arrived recently"), "{estimate}");
    }

    #[test]
    fn reserve_is_kept_and_the_limit_is_checked() {
        let data = tempfile::tempdir().expect("a directory");
        let disk = Disk::open(data.path(), Some("64 mb")).expect("there is room");
        let reserve = data.path().join(RESERVE).metadata().expect("it is there");
        assert_eq!(reserve.len(), 2 << 20);
        let left = disk.room.available_bytes(DiskUse::Uplink, u64::MAX);
        assert!((50 << 20..=60 << 20).contains(&left), "{left}");
        for wrong in ["1 mb", "lots", "0 %"] {
            let error = Disk::open(data.path(), Some(wrong)).err().expect("refused");
            assert!(error.message.contains("--disk") && error.message.contains("32 mb at least"), "{error}");
        }
        assert!(Disk::open(data.path(), Some("50 %")).is_ok());
    }
}
