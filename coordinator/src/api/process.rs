//! Resource usage of this process, read from Linux's `/proc`. On other systems all values are absent.

/// Resource usage of this process. A value is None if it is not available.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessMetrics {
    pub resident_bytes: Option<u64>,
    pub cpu_seconds: Option<f64>,
    pub threads: Option<u64>,
    pub open_files: Option<u64>,
    pub written_bytes: Option<u64>,
}

/// The time unit of `/proc` (USER_HZ). It is 100 on all machines, regardless of the kernel's tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

impl ProcessMetrics {
    /// Reads this process's resource usage from `/proc`, which never blocks on disk I/O.
    pub fn read() -> ProcessMetrics {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        let io = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
        let open_files = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64);
        ProcessMetrics {
            resident_bytes: field(&status, "VmRSS:").map(|kib| kib * 1024),
            cpu_seconds: cpu_seconds(&stat),
            threads: field(&status, "Threads:"),
            written_bytes: field(&io, "write_bytes:"),
            open_files,
        }
    }
}

fn field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Parses the CPU time from `/proc/PID/stat`: user and system time are fields 14 and 15. Field 2, the process name, may
/// contain any characters.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut times = rest.split_whitespace().skip(11).map(|ticks| ticks.parse::<u64>().ok());
    let user = times.next()??;
    let system = times.next()??;
    Some((user + system) as f64 / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_with_any_process_name() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 100 0 0 0 150 25 0 0 20 0 3 0 9 0 0";
        assert_eq!(cpu_seconds(stat), Some(1.75));
        assert_eq!(cpu_seconds(""), None);
        assert_eq!(field("Name:\tx\nVmRSS:\t  12 kB\n", "VmRSS:"), Some(12));
    }
}
