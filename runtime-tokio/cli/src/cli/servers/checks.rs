//! What a server needs before it gets a node. Each problem is one line, with its remedy.

use std::io;
use std::net::{IpAddr, SocketAddr};

use quorate_control::protocol::Failure;

use super::machine::{Machine, in_parallel};
use crate::cli::remote::contexts::SERVER_DATA;
use crate::cli::remote::ssh::HELPER;

const PEER_PORT: u16 = 4470;
/// The ports of the ingress, of the peers and of the console.
const PORTS: [&str; 4] = ["80", "443", "4470", "4480"];
const MIN_KERNEL: (u32, u32) = (5, 8);
const MIN_FREE_KIB: u64 = 2 << 20;
const MAX_CLOCK_ERROR_S: u64 = 30;
const RUN_HELPER: &str = r#"exec "$@""#;

/// Returns the arguments of `packages.sh` for what a server lacks.
pub(super) fn missing_packages(machine: &Machine, needs_containers: bool) -> Vec<&'static str> {
    let all = [("e2fsprogs", true), ("engine", needs_containers), ("compose", needs_containers)];
    all.into_iter()
        .filter(|(it, is_needed)| *is_needed && !machine.has(it))
        .map(|(it, _)| it)
        .collect()
}

pub(super) fn describe_package(name: &str) -> &str {
    match name {
        "engine" => "a container engine",
        "compose" => "Docker Compose 2 or later",
        name => name,
    }
}

/// `mesh` is the main store of the cluster that it is to join, if that exists.
pub(super) fn problems(machine: &Machine, mesh: Option<&str>) -> Vec<String> {
    let mut numbers = machine
        .fact("kernel")
        .split(|it: char| !it.is_ascii_digit())
        .map(|it| it.parse().unwrap_or(0));
    let kernel = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let has_peers = machine.status["members"].as_array().is_some_and(|it| it.len() > 1);
    // A node that an interrupted setup has started has neither peers nor a cluster yet.
    let is_begun = machine.has("installed")
        && !has_peers
        && machine.cluster_id().is_none()
        && machine.is_running();
    let is_ours = mesh.is_some() && machine.status["store"].as_str() == mesh;
    let all = [
        (machine.fact("system") != "Linux", "it does not run Linux, which servers need".to_owned()),
        (kernel < MIN_KERNEL, format!("its kernel is {}, and volumes need 5.8: upgrade it", machine.fact("kernel"))),
        (!machine.has("systemd"), "it does not run systemd: start `quorate up --apps --ingress` there yourself".into()),
        (!machine.has("fuse"), "it has no /dev/fuse: run `modprobe fuse`, or use a virtual machine instead of a container".into()),
        (!machine.has("loop"), "it has no loop devices: run `modprobe loop`, or use a virtual machine instead of a container".into()),
        (
            machine.clock_error_s > MAX_CLOCK_ERROR_S,
            format!("its clock is {} s from this machine's: run `timedatectl set-ntp true` on the wrong one", machine.clock_error_s),
        ),
        (
            machine.fact("free_kib").parse().unwrap_or(0) < MIN_FREE_KIB,
            format!("it has less than 2 GiB free for {SERVER_DATA}: free some space, or mount a disk there"),
        ),
        (
            machine.has("packaged"),
            "it has Quorate's package: remove that, or use its unit `quorate-apps` and `quorate context add`".into(),
        ),
        (
            machine.has("has_data") && !is_begun && !is_ours,
            format!(
                "it has the node of another cluster in {SERVER_DATA}: choose that cluster with `--context`, or take \
                 it out with `quorate server remove`"
            ),
        ),
        (
            is_ours && !machine.is_running(),
            "its node is stopped: run `systemctl start quorate-apps` there, or replace it".into(),
        ),
    ];
    all.into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, why)| format!("{}: {why}", machine.ssh))
        .collect()
}

/// Finds machines that are given twice, whose two nodes would have the same ports.
pub(super) fn duplicates(machines: &[Machine]) -> Vec<String> {
    let is_same =
        |a: &Machine, b: &Machine| ["name", "address"].iter().all(|it| a.fact(it) == b.fact(it));
    let repeats = |(index, machine): (usize, &Machine)| {
        let first = machines[..index].iter().find(|it| is_same(it, machine))?;
        Some(format!("{}: it is the same machine as {}: name it once", machine.ssh, first.ssh))
    };
    machines.iter().enumerate().filter_map(repeats).collect()
}

/// A server that takes part in the check of the network.
pub(super) struct Peer<'a> {
    pub(super) machine: &'a Machine,
    /// The path of a binary there that has the helper.
    pub(super) binary: &'a str,
    pub(super) is_new: bool,
}

impl Peer<'_> {
    /// Returns the addresses at which the others may reach it. Behind NAT, only one of the two works.
    fn candidates(&self) -> Vec<String> {
        let advertised = self.machine.status["address"].as_str().filter(|_| !self.is_new);
        if let Some(address) = advertised {
            return vec![address.to_owned()];
        }
        let hosts = [self.machine.fact("address").to_owned()]
            .into_iter()
            .chain(self.machine.ssh.resolved_host());
        let with_port = |host: String| match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() => None,
            Ok(ip) => Some(SocketAddr::new(ip, PEER_PORT).to_string()),
            Err(_) if host.is_empty() || host == "localhost" => None,
            Err(_) => Some(format!("{host}:{PEER_PORT}")),
        };
        let mut all: Vec<String> = hosts.filter_map(with_port).collect();
        all.dedup();
        all
    }

    fn reaches(&self, address: &str) -> Result<(), Failure> {
        let reached = self.machine.ssh.run(
            RUN_HELPER,
            &[self.binary, HELPER, "reach", address],
            &mut io::empty(),
        );
        reached.map(drop)
    }
}

/// Returns the address at which all others reach each peer, and adds to `problems` where there is none.
pub(super) fn network(peers: &[Peer<'_>], problems: &mut Vec<String>) -> Vec<Option<String>> {
    // Only a listener tells an open port from a firewall that refuses connections.
    let mut listeners = Vec::new();
    for Peer { machine, binary, .. } in peers.iter().filter(|it| !it.machine.is_running()) {
        let arguments = [&[*binary, HELPER, "listen"], &PORTS[..]].concat();
        match machine.ssh.start(RUN_HELPER, &arguments).and_then(|mut it| Ok((it.line()?, it))) {
            Ok((taken, listener)) => {
                let ssh = &machine.ssh;
                let describe = |port| {
                    format!(
                        "{ssh}: another program has port {port}: find it with `ss -ltnp`, and stop it"
                    )
                };
                problems.extend(taken.split_whitespace().map(describe));
                listeners.push(listener);
            }
            Err(failure) => problems.push(failure.message),
        }
    }
    let address_of = |peer: &Peer<'_>| {
        let ssh = &peer.machine.ssh;
        let mut others =
            peers.iter().filter(|it| it.machine.ssh != *ssh && (it.is_new || peer.is_new));
        let mut why = "it has no address but the loopback one".to_owned();
        for address in peer.candidates() {
            match others.clone().try_for_each(|it| it.reaches(&address)) {
                Ok(()) => return Ok(Some(address)),
                Err(error) => why = format!("from {error}"),
            }
        }
        match others.next() {
            None => Ok(None),
            Some(_) => Err(format!(
                "{ssh}: the other servers cannot reach it ({why}): allow TCP port {PEER_PORT} between them in \
                 each firewall, also in the provider's"
            )),
        }
    };
    let found = in_parallel(peers, address_of);
    // The node needs the ports next.
    problems.extend(listeners.iter_mut().filter_map(|it| Some(it.finish().err()?.message)));
    found.into_iter().map(|it| it.map_err(|why| problems.push(why)).ok().flatten()).collect()
}
