//! Lists a monitored directory at an interval, and has the scan read its new files.

use super::scan::{Scan, ScanEvent};
use crate::error::{ErrorCode, Result};
use crate::filesystem::order::pad_numbers;
use ef_proto::rpc::SubtaskStallKind;
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// This many deleted files are remembered, in case they return. Files that have disappeared together, perhaps with their disk,
/// are all remembered or all forgotten.
const GONE_MAX: usize = 256;

/// Runs until `stopped` is closed.
pub fn monitor_files(scan: &mut Scan, interval: Duration, stopped: &Receiver<()>) -> Result<()> {
    let plan = scan.plan.clone();
    let stall = plan.stall_reasons.reporter();
    let mut gone = GoneFiles::default();

    loop {
        let listed = plan.list_existing();
        if let Err(error) = &listed
            && error.code == ErrorCode::Unavailable
        {
            if !stall.is_met() {
                tracing::warn!("{error}");
            }
            stall.report_stall(SubtaskStallKind::Server, &error.message);
        } else {
            stall.clear();
            let mut files = listed?;
            files.sort_by_cached_key(|file| (file.modified_ms, pad_numbers(&file.name)));
            scan.listed = files.iter().map(|file| file.name.clone()).collect();
            scan.check_filter(&files);

            let changed: Vec<_> = files.iter().filter(|file| !scan.has_read(file)).collect();
            for file in changed {
                scan.read_file(file)?;
            }

            for name in gone.expire(scan.progress.keys().filter(|name| !scan.listed.contains(*name))) {
                scan.forget_file(name)?;
            }
            scan.send(ScanEvent::CaughtUp)?;
        }

        if stopped.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

/// For each deleted file, the number of listings that have missed it.
#[derive(Default)]
struct GoneFiles(BTreeMap<String, u64>);

impl GoneFiles {
    /// Takes the files that a listing lacks, and returns those to forget.
    fn expire<'a>(&mut self, missing: impl Iterator<Item = &'a String>) -> Vec<String> {
        self.0 = missing.map(|name| (name.clone(), self.0.get(name).map_or(1, |misses| misses + 1))).collect();

        let mut ages: Vec<u64> = self.0.values().copied().collect();
        ages.sort_unstable();
        let oldest_kept = ages.get(GONE_MAX).copied().unwrap_or(u64::MAX);
        self.0.iter().filter(|(_, misses)| **misses > oldest_kept).map(|(name, _)| name.clone()).collect()
    }
}
