//! Checks that this machine has what a project needs.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};
use std::path::PathBuf;

use quorate_stack::{MachinePort, Project, unreplicated_paths};

use super::containers::{escape, get};
use super::names::{Listed, is_of_stack};
use super::{Result, Stack};

/// What a project needs of a machine, and does not get.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unmet {
    #[error("there is no {0} `{1}` on this machine: run `docker {0} create {1}`")]
    External(&'static str, String),
    #[error("there is no container `{0}` on this machine: make it a service of the project")]
    Container(String),
    #[error(
        "it publishes a port on {0}, which is not an address of this machine: publish that port on \
         127.0.0.1 or on all addresses"
    )]
    Address(IpAddr),
    #[error("another process has the port {0}/{1}, which it publishes: stop that process")]
    Port(u16, &'static str),
    #[error(
        "there is no device {0} on this machine: attach it, or choose the nodes that have it with \
         `place` in `x-quorate`"
    )]
    Device(PathBuf),
    #[error(
        "it mounts {0}, which this machine lacks: copy that here, or mount a path beside the Compose file"
    )]
    Path(PathBuf),
    #[error(
        "its data in {0} is not replicated, and is on the node where it ran before: start that node, and deploy \
         with `--replicate {0}`, or with `--exclude {0}` to run without that data"
    )]
    Unreplicated(PathBuf),
    #[error("another container is called `{0}`: remove that one, or change this `container_name`")]
    ContainerName(String),
    #[error("another stack's network is called `{0}`: change the `name` of one of them")]
    NetworkName(String),
    #[error(
        "its subnet {0} overlaps that of the network `{1}`: remove that network, or change the subnet"
    )]
    Subnet(String, String),
}

fn bind(address: IpAddr, number: u16, is_udp: bool) -> io::Result<()> {
    match is_udp {
        true => UdpSocket::bind((address, number)).map(drop),
        false => TcpListener::bind((address, number)).map(drop),
    }
}

/// Checks that nothing else has a project's ports. The stack must not be running on this machine.
pub fn check_ports(project: &Project) -> std::result::Result<(), Unmet> {
    for MachinePort { address, number, is_udp } in project.machine_ports() {
        let Some(number) = number else { continue };
        let bound = bind(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), number, is_udp);
        if bound.is_err_and(|it| it.kind() == ErrorKind::AddrInUse) {
            return Err(Unmet::Port(number, if is_udp { "udp" } else { "tcp" }));
        }
    }
    Ok(())
}

/// Checks the paths in whose place an engine would mount an empty directory. That does not fail a start.
pub fn check_paths(project: &Project) -> std::result::Result<(), Unmet> {
    let missing = project.required_paths().into_iter().find(|it| !it.exists());
    missing.map_or(Ok(()), |path| Err(Unmet::Path(path)))
}

/// Keeps a stack that 0.3.0 has deployed from starting empty. The engine has created these paths where it has run.
pub fn check_data(stack: &quorate_core::apps::stack::Stack) -> std::result::Result<(), Unmet> {
    let missing = unreplicated_paths(stack).into_iter().find(|it| !it.exists());
    missing.map_or(Ok(()), |path| Err(Unmet::Unreplicated(path)))
}

impl Stack {
    /// Checks all that a start needs, and that does not depend on whether the stack is running here.
    pub(super) async fn check_needs(&self, project: &Project) -> Result<()> {
        let is_foreign = |it: &IpAddr| {
            bind(*it, 0, true).is_err_and(|it| it.kind() == ErrorKind::AddrNotAvailable)
        };
        if let Some(address) =
            project.machine_ports().iter().filter_map(|it| it.address).find(is_foreign)
        {
            return Err(Unmet::Address(address).into());
        }
        if let Some(device) = project.devices().into_iter().find(|it| !it.exists()) {
            return Err(Unmet::Device(device).into());
        }

        let networks = project.external_networks().into_iter().map(|it| ("network", it));
        let volumes = project.external_engine_volumes().into_iter().map(|it| ("volume", it));
        for (kind, name) in networks.chain(volumes).collect::<Vec<_>>() {
            if get(&self.engine, &format!("/{kind}s/{}", escape(&name))).await?.is_null() {
                return Err(Unmet::External(kind, name).into());
            }
        }

        let all = self.listed().await?;
        let is_missing = |name: &String| !all.iter().any(|it| it.has_name(name));
        if let Some(name) = project.external_containers().into_iter().find(is_missing) {
            return Err(Unmet::Container(name).into());
        }
        self.check_names(project, &all).await
    }

    /// Returns whether a Compose project is this stack. Several nodes may share an engine.
    fn is_instance(&self, project: &str) -> bool {
        let application =
            |name| str::rsplit_once(name, '-').map(|(start, node)| (start, node.len()));
        application(project) == application(self.name.as_str())
    }

    async fn check_names(&self, project: &Project, all: &[Listed]) -> Result<()> {
        let original = project.name();
        let is_own = |owner: &str| self.is_instance(owner) || owner == original;
        let is_taken =
            |name: &String| all.iter().any(|it| it.has_name(name) && !is_own(it.project()));
        if let Some(name) = project.container_names().into_values().find(is_taken) {
            return Err(Unmet::ContainerName(name).into());
        }

        let names = project.network_names();
        let subnets = project.subnets();
        for network in self.networks().await?.iter().filter(|it| !self.is_instance(it.project())) {
            let key = names.iter().find(|(_, name)| *name == network.name()).map(|(key, _)| key);
            if key.is_some() && is_of_stack(network, all) {
                return Err(Unmet::NetworkName(network.name().to_owned()).into());
            }
            let is_guest =
                |it: &Listed| it.is_running() && it.is_in(network) && !is_own(it.project());
            let stays = network.project() != original || all.iter().any(is_guest);
            let overlapping =
                subnets.iter().find(|(of, it)| Some(of) != key && network.overlaps(it));
            if let Some((_, subnet)) = overlapping.filter(|_| stays) {
                return Err(Unmet::Subnet(subnet.clone(), network.name().to_owned()).into());
            }
        }
        Ok(())
    }
}
