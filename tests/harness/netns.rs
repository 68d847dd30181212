//! Simulated hosts: network namespaces on one bridge, with faults injected by nftables rules inside them.
//!
//! Nothing is visible outside: addresses, interfaces and rules are in the namespaces, which are removed on drop.
//! Namespaces left by a killed run are removed by the next run, which finds them by the pid in their names. Needs root,
//! `ip` and `nft`; without them [`NamespaceNetwork::new`] returns an error (see `missing`).

use crate::prerequisite::is_root;
use crate::process::{TestHost, search_path};
use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

const PREFIX: &str = "ef-test-";

/// A fault that affects the packets from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PacketFault {
    Drop,
    /// This share of the packets, in percent, is dropped.
    Loss(u8),
    /// Each TCP packet is answered with a reset.
    Reset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rule {
    from: usize,
    to: usize,
    fault: PacketFault,
}

impl Rule {
    /// The nftables rule to add to the input chain of the host `to`.
    fn text(&self) -> String {
        let from = address(self.from);
        match self.fault {
            PacketFault::Drop => format!("ip saddr {from} drop"),
            PacketFault::Loss(percent) => format!("ip saddr {from} numgen random mod 100 < {percent} drop"),
            // Let RST packets through: the other host answers our packets with resets too, and those must arrive.
            PacketFault::Reset => format!("ip saddr {from} tcp flags & rst == 0 reject with tcp reset"),
        }
    }
}

fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host as u8 + 1)
}

/// Simulated hosts, each a Linux network namespace, between which a test can drop or reset packets.
pub struct NamespaceNetwork {
    /// Prefix of all namespace names: `ef-test-<pid>-<number>-`.
    prefix: String,
    hosts: usize,
    rules: Mutex<Vec<Rule>>,
}

impl NamespaceNetwork {
    /// Creates `hosts` fully connected hosts (200 at most). The error names the missing prerequisite and how to get it.
    pub fn new(hosts: usize) -> Result<NamespaceNetwork, String> {
        assert!(hosts <= 200, "one address a host");
        available()?;
        sweep();
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("{PREFIX}{}-{number}-", std::process::id());
        let net = NamespaceNetwork { prefix, hosts, rules: Mutex::new(Vec::new()) };
        // From here on a failure drops `net`, which removes the namespaces created so far.
        net.make().map_err(|e| format!("network namespaces cannot be used here: {e}"))?;
        Ok(net)
    }

    fn make(&self) -> Result<(), String> {
        let switch = self.switch();
        ip(&["netns", "add", &switch])?;
        ip(&["-n", &switch, "link", "add", "br0", "type", "bridge"])?;
        ip(&["-n", &switch, "link", "set", "br0", "up"])?;
        for host in 0..self.hosts {
            let (name, port) = (self.name(host), format!("port{host}"));
            ip(&["netns", "add", &name])?;
            ip(&["link", "add", "eth0", "netns", &name, "type", "veth", "peer", "name", &port, "netns", &switch])?;
            ip(&["-n", &switch, "link", "set", &port, "master", "br0", "up"])?;
            ip(&["-n", &name, "address", "add", &format!("{}/24", address(host)), "dev", "eth0"])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
            ip(&["-n", &name, "link", "set", "eth0", "up"])?;
            self.load(host, &[])?;
        }
        Ok(())
    }

    fn switch(&self) -> String {
        format!("{}switch", self.prefix)
    }

    fn name(&self, host: usize) -> String {
        assert!(host < self.hosts, "there are {} hosts", self.hosts);
        format!("{}{host}", self.prefix)
    }

    pub fn host(&self, host: usize) -> TestHost {
        let prefix = ["ip", "netns", "exec", &self.name(host)].map(String::from).to_vec();
        TestHost { prefix, ip: address(host) }
    }

    /// Drops all packets between two hosts.
    pub fn cut(&self, a: usize, b: usize) {
        self.put(&[(a, b), (b, a)], PacketFault::Drop);
    }

    /// Drops all packets from one host to another; the opposite direction stays open.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.put(&[(from, to)], PacketFault::Drop);
    }

    /// Drops `percent` of the packets in both directions.
    pub fn lose(&self, a: usize, b: usize, percent: u8) {
        self.put(&[(a, b), (b, a)], PacketFault::Loss(percent));
    }

    /// Every TCP packet between two hosts is answered with a reset.
    pub fn reset(&self, a: usize, b: usize) {
        self.put(&[(a, b), (b, a)], PacketFault::Reset);
    }

    /// Removes all faults between two hosts.
    pub fn heal(&self, a: usize, b: usize) {
        self.change(|rules| rules.retain(|rule| ![(a, b), (b, a)].contains(&(rule.from, rule.to))));
    }

    pub fn heal_all(&self) {
        self.change(Vec::clear);
    }

    /// Sets the fault of each direction in `ways`, replacing any previous one.
    fn put(&self, ways: &[(usize, usize)], fault: PacketFault) {
        self.change(|rules| {
            rules.retain(|rule| !ways.contains(&(rule.from, rule.to)));
            rules.extend(ways.iter().map(|(from, to)| Rule { from: *from, to: *to, fault }));
        });
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Rule>)) {
        let mut rules = self.rules.lock().unwrap_or_else(PoisonError::into_inner);
        let before = rules.clone();
        change(&mut rules);
        for host in 0..self.hosts {
            let of = |rules: &[Rule]| rules.iter().filter(|rule| rule.to == host).copied().collect::<Vec<_>>();
            if of(&before) != of(&rules) {
                self.load(host, &of(&rules)).unwrap_or_else(|e| panic!("{e}"));
            }
        }
    }

    /// Replaces a host's rules atomically.
    fn load(&self, host: usize, rules: &[Rule]) -> Result<(), String> {
        let mut script = String::from(
            "add table inet edgeflow\n\
             add chain inet edgeflow input { type filter hook input priority 0; policy accept; }\n\
             flush chain inet edgeflow input\n",
        );
        for rule in rules {
            script += &format!("add rule inet edgeflow input {}\n", rule.text());
        }
        let mut command = command("ip", &["netns", "exec", &self.name(host), "nft", "-f", "-"]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = child.map_err(|e| format!("cannot start nft: {e}"))?;
        let written = child.stdin.take().expect("it is piped").write_all(script.as_bytes());
        let output = child.wait_with_output().map_err(|e| format!("nft: {e}"))?;
        // If `nft` exited early, its output explains the failure better than the broken pipe does.
        checked("nft", &output).and(written.map_err(|e| format!("nft: {e}")))
    }

    /// Runs `body` on a thread inside a host's namespace. Sockets that it opens stay in that namespace, whichever
    /// thread uses them later.
    pub fn inside<T: Send>(&self, host: usize, body: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/var/run/netns/{}", self.name(host))).expect("it was made");
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                // SAFETY: the descriptor is open; only this thread changes its namespace, and it ends here.
                let entered = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
                assert_eq!(entered, 0, "{}", std::io::Error::last_os_error());
                body()
            });
            inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl Drop for NamespaceNetwork {
    fn drop(&mut self) {
        remove(|name| name.starts_with(&self.prefix));
    }
}

/// Checks that namespaces can be used. The error names the missing prerequisite and how to get it.
pub fn available() -> Result<(), String> {
    if !is_root() {
        return Err("network namespaces need root: run the tests as root".into());
    }
    for (tool, asks, package) in [("ip", "-V", "iproute2"), ("nft", "--version", "nftables")] {
        let found = command(tool, &[asks]).output().is_ok_and(|output| output.status.success());
        if !found {
            return Err(format!("`{tool}` is missing: apt-get install {package}"));
        }
    }
    Ok(())
}

/// Removes the namespaces of test processes that no longer exist.
pub fn sweep() {
    remove(|name| owner(name).is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()));
}

fn owner(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.split('-').next()?.parse().ok()
}

fn remove(which: impl Fn(&str) -> bool) {
    for name in names().iter().filter(|name| which(name)) {
        // Ignore errors: another run may be deleting the same namespace.
        let _ = ip(&["netns", "delete", name]);
    }
}

fn names() -> Vec<String> {
    let output = command("ip", &["netns", "list"]).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    // Each line of the namespace list from `ip` is `NAME` or `NAME (id: 3)`.
    text.lines().filter_map(|line| line.split_whitespace().next()).map(String::from).collect()
}

fn command(tool: &str, args: &[&str]) -> Command {
    let mut command = Command::new(tool);
    command.args(args).env("PATH", search_path());
    command
}

fn ip(args: &[&str]) -> Result<(), String> {
    let output = command("ip", args).output().map_err(|e| format!("cannot start ip: {e}"))?;
    checked(&format!("ip {}", args.join(" ")), &output)
}

fn checked(what: &str, output: &Output) -> Result<(), String> {
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{what}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

#[cfg(test)]
mod tests;
