//! Reads and counts the results of the demo's job.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

/// A row of the table `verdicts`: one window of one pump, with the model's prediction.
#[derive(serde::Deserialize)]
pub struct Verdict {
    pub pump: u64,
    pub window_start: String,
    /// Identifies the injected fault among those of this pump; 0 if there is none.
    pub episode: u64,
    label: u64,
    pub readings: u64,
    pub vibration: f64,
    pub temperature: f64,
    pub pressure: f64,
    pub flow: f64,
}

impl Verdict {
    pub fn is_alarm(&self) -> bool {
        self.label == 1
    }
}

#[derive(PartialEq, Eq)]
pub struct VerdictTotals {
    pub readings: u64,
    pub windows: usize,
    pub alarms: usize,
}

pub fn count_totals(verdicts: &[Verdict]) -> VerdictTotals {
    VerdictTotals {
        readings: verdicts.iter().map(|verdict| verdict.readings).sum(),
        windows: verdicts.len(),
        alarms: verdicts.iter().filter(|verdict| verdict.is_alarm()).count(),
    }
}

/// Reads the committed rows, in the order of their windows. There are none until the sink has created the directory.
pub fn read_directory(directory: &Path) -> io::Result<Vec<Verdict>> {
    let mut verdicts: Vec<Verdict> = Vec::new();
    if !directory.try_exists()? {
        return Ok(verdicts);
    }

    for file in fs::read_dir(directory)? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with('.') {
            continue;
        }
        for line in fs::read_to_string(file.path())?.lines() {
            verdicts.push(serde_json::from_str(line)?);
        }
    }

    verdicts.sort_by(|a, b| a.window_start.cmp(&b.window_start).then(a.pump.cmp(&b.pump)));
    Ok(verdicts)
}

/// Counts the injected faults, those that raised an alarm, and the false alarms.
pub fn describe_detections(verdicts: &[Verdict]) -> String {
    let mut planted = BTreeSet::new();
    let mut found = BTreeSet::new();
    for verdict in verdicts.iter().filter(|verdict| verdict.episode > 0) {
        planted.insert((verdict.pump, verdict.episode));
        if verdict.is_alarm() {
            found.insert((verdict.pump, verdict.episode));
        }
    }

    let false_alarms = verdicts.iter().filter(|verdict| verdict.episode == 0 && verdict.is_alarm()).count();
    format!(
        "{} of {} planted faults were found; {false_alarms} false alarms in {} windows",
        found.len(),
        planted.len(),
        verdicts.len()
    )
}
