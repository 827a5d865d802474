//! Simulates two machines with network namespaces that are joined by a veth pair, and injects network faults
//! between them.
//!
//! A thread can enter a namespace, and its sockets and child processes then belong to that namespace. A test
//! therefore uses one thread per machine and needs no `ip netns exec`. The namespaces are deleted when the
//! test ends, even after a panic. Their names contain the process id, so that concurrent test runs do not
//! collide.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::probe;

/// One of the two machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The machine that runs the server.
    Near,
    /// The machine that runs the worker.
    Far,
}

/// Two simulated machines and the link between them.
#[derive(Debug)]
pub struct Wire {
    names: [String; 2],
}

/// The name of the network interface in both namespaces.
const INTERFACE: &str = "wire0";

impl Wire {
    /// Creates both machines and the link between them.
    ///
    /// # Errors
    /// If the system cannot create namespaces, returns an error that marks the test as skipped.
    pub fn create() -> Result<Wire> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        probe::tools(&[("ip", "iproute2"), ("nft", "nftables"), ("tc", "iproute2")])?;
        probe::root()?;
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let stem = format!("wl{}x{number}", std::process::id());
        let wire = Wire { names: [format!("{stem}a"), format!("{stem}b")] };
        // If `build` fails halfway, dropping `wire` deletes the namespaces that were already created.
        if let Err(error) = wire.build() {
            probe::skip(format!("no network namespaces here: {error}"))?;
        }
        Ok(wire)
    }

    fn build(&self) -> Result<()> {
        let [near, far] = &self.names;
        for name in [near, far] {
            probe::run("ip", &["netns", "add", name])?;
        }
        let pair = [
            "link", "add", INTERFACE, "netns", near, "type", "veth", "peer", "name", INTERFACE, "netns", far,
        ];
        probe::run("ip", &pair)?;
        for side in [Side::Near, Side::Far] {
            let name = self.name(side);
            let address = format!("{}/24", Wire::address(side));
            probe::run("ip", &["-n", name, "addr", "add", &address, "dev", INTERFACE])?;
            probe::run("ip", &["-n", name, "link", "set", INTERFACE, "up"])?;
            probe::run("ip", &["-n", name, "link", "set", "lo", "up"])?;
        }
        // Only the server's machine has firewall rules, with one chain for each direction.
        self.nft("add table inet faults")?;
        self.nft("add chain inet faults in { type filter hook input priority 0; }")?;
        self.nft("add chain inet faults out { type filter hook output priority 0; }")
    }

    fn name(&self, side: Side) -> &str {
        &self.names[side as usize]
    }

    /// Returns the IP address of a machine.
    pub fn address(side: Side) -> IpAddr {
        Ipv4Addr::new(10, 99, 0, if side == Side::Near { 1 } else { 2 }).into()
    }

    fn nft(&self, command: &str) -> Result<()> {
        let words = ["netns", "exec", self.name(Side::Near), "nft", command];
        probe::run("ip", &words)
    }

    /// Drops incoming packets on the server's machine if they match an nftables expression, such as
    /// `meta l4proto udp`. An empty expression matches all packets.
    ///
    /// # Errors
    /// Fails if the rule cannot be added.
    pub fn drop_in(&self, matching: &str) -> Result<()> {
        self.nft(&format!("add rule inet faults in iifname {INTERFACE} {matching} drop"))
    }

    /// Drops outgoing packets on the server's machine if they match an nftables expression.
    ///
    /// # Errors
    /// Fails if the rule cannot be added.
    pub fn drop_out(&self, matching: &str) -> Result<()> {
        self.nft(&format!("add rule inet faults out oifname {INTERFACE} {matching} drop"))
    }

    /// Rejects matching outgoing packets on the server's machine, so that the sender gets an error. Matching
    /// incoming packets are dropped.
    ///
    /// # Errors
    /// Fails if the rule cannot be added.
    pub fn reject(&self, matching: &str) -> Result<()> {
        self.nft(&format!("add rule inet faults out oifname {INTERFACE} {matching} reject"))?;
        self.drop_in(matching)
    }

    /// Removes all firewall rules.
    ///
    /// # Errors
    /// Fails if the rules cannot be removed.
    pub fn heal(&self) -> Result<()> {
        self.nft("flush table inet faults")
    }

    /// Brings the network interface of the worker's machine up or down.
    ///
    /// # Errors
    /// Fails if `ip` fails.
    pub fn link(&self, up: bool) -> Result<()> {
        let state = if up { "up" } else { "down" };
        probe::run("ip", &["-n", self.name(Side::Far), "link", "set", INTERFACE, state])
    }

    /// Adds or removes a blackhole route to the worker's machine.
    ///
    /// # Errors
    /// Fails if the route cannot be added.
    pub fn blackhole(&self, on: bool) -> Result<()> {
        let (verb, to) = (if on { "add" } else { "del" }, format!("{}/32", Wire::address(Side::Far)));
        probe::run("ip", &["-n", self.name(Side::Near), "route", verb, "blackhole", &to])
    }

    /// Limits the bandwidth of the link to `rate` in both directions.
    ///
    /// # Errors
    /// If the kernel lacks the `tbf` queueing discipline, returns an error that marks the test as skipped.
    pub fn slow(&self, rate: &str) -> Result<()> {
        for side in [Side::Near, Side::Far] {
            let shape = ["tbf", "rate", rate, "burst", "32kbit", "latency", "400ms"];
            let words = [
                &["netns", "exec", self.name(side), "tc", "qdisc", "add", "dev", INTERFACE, "root"],
                &shape[..],
            ];
            if let Err(error) = probe::run("ip", &words.concat()) {
                probe::skip(format!("cannot limit the bandwidth: {error}"))?;
            }
        }
        Ok(())
    }

    /// Moves the calling thread into a machine's namespace permanently. Do not call this on a thread of a
    /// pool.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered.
    pub fn enter(&self, side: Side) -> Result<()> {
        let path = format!("/run/netns/{}", self.name(side));
        let file = File::open(&path).with_context(|| path.clone())?;
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).context(path)
    }

    /// Runs `what` on a new thread in a machine's namespace. Sockets and processes that it creates stay in
    /// that namespace.
    ///
    /// # Errors
    /// Returns the error of `what`, or of entering the namespace.
    pub fn on<T: Send>(&self, side: Side, what: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let there = scope.spawn(|| {
                self.enter(side)?;
                what()
            });
            there.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        for name in &self.names {
            // This fails if the namespace was never created. Deleting a namespace also deletes its interfaces
            // and rules.
            let _ = probe::run("ip", &["netns", "del", name]);
        }
    }
}
