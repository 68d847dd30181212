//! Resource usage of a process as reported by the kernel, and CPU pinning.

use anyhow::{Context, Result, ensure};
use std::process::Child;
use std::time::Instant;

/// The resources that a finished job has used.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobResourceUsage {
    pub rows: u64,
    /// CPU time in seconds.
    pub cpu: f64,
    pub elapsed: f64,
    pub rss_mb: u64,
}

/// Waits for a process that was just started and returns its resource usage. Fails unless it exits successfully.
#[expect(clippy::disallowed_methods, reason = "a bench reads the clock")]
pub fn wait(child: Child) -> Result<JobResourceUsage> {
    let started = Instant::now();
    let mut status = 0;
    let pid = child.id() as i32;

    // SAFETY: this is our own child and nothing else waits for it; both out-pointers are valid until the call returns.
    let (waited, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::wait4(pid, &mut status, 0, &mut usage), usage)
    };
    ensure!(waited == pid, "the engine cannot be waited for: {}", std::io::Error::last_os_error());
    ensure!(status == 0, "the engine has failed: wait status {status}");

    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    Ok(JobResourceUsage {
        rows: 0,
        cpu: seconds(usage.ru_utime) + seconds(usage.ru_stime),
        elapsed: started.elapsed().as_secs_f64(),
        rss_mb: usage.ru_maxrss as u64 / 1000,
    })
}

/// User plus system CPU time of a process.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let after = stat.rsplit_once(')').context("no command in stat")?.1;
    let ticks: u64 = after.split_whitespace().skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Ok(ticks as f64 / 100.0) // `/proc` counts CPU time in ticks of 1/100 s
}

pub fn rss_mb(pid: u32) -> Result<u64> {
    memory_mb(pid, "VmRSS:")
}

pub fn peak_rss_mb(pid: u32) -> Result<u64> {
    memory_mb(pid, "VmHWM:")
}

fn memory_mb(pid: u32, field: &str) -> Result<u64> {
    Ok(number(&std::fs::read_to_string(format!("/proc/{pid}/status"))?, field)? / 1024)
}

/// The maximum memory use and thread count of a process over several samples.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemorySamples {
    pub resident_bytes: u64,
    /// The peak resident memory recorded by the kernel (VmHWM), which includes startup.
    pub peak_bytes: u64,
    /// Heap, stacks and modified pages of the binary (RssAnon).
    pub anonymous_bytes: u64,
    pub threads: u64,
}

impl MemorySamples {
    /// Takes one sample. Fails if the process has exited.
    pub fn sample(&mut self, pid: u32) -> Result<()> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        self.resident_bytes = self.resident_bytes.max(number(&status, "VmRSS:")? * 1024);
        self.peak_bytes = self.peak_bytes.max(number(&status, "VmHWM:")? * 1024);
        self.anonymous_bytes = self.anonymous_bytes.max(number(&status, "RssAnon:")? * 1024);
        self.threads = self.threads.max(number(&status, "Threads:")?);
        Ok(())
    }
}

fn number(status: &str, field: &str) -> Result<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field)).with_context(|| format!("no {field}"))?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

/// Pins this thread, and the threads that it starts later, to one core.
pub fn pin(core: usize) {
    // SAFETY: the CPU mask is a local value, and the call only affects this process.
    unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(core, &mut cores);
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &cores);
    }
}
