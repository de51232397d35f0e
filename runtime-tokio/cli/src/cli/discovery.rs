//! Optional endpoints: the ingress, DNS, the Consul-compatible API, etcd's protocol, a Prometheus `file_sd` file,
//! and LAN discovery of members. Each is off unless a setting enables it.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_app_host::services::prometheus::keep_file;
use quorate_control::handles::NodeHandles;
use quorate_control::names;
use quorate_control::protocol::{Code, Failure};
use quorate_core::apps::service::host_of;
use quorate_dns::lan::LanDiscovery;
use quorate_dns::{Nodes, Server};
use quorate_http::Door;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::task;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{etcd, ingress};

/// How often the names and addresses of nodes are refreshed for DNS.
const REFRESH_NODES: Duration = Duration::from_secs(1);

/// The discovery settings.
#[derive(Clone, Debug, Default)]
pub(super) struct DiscoveryConfig {
    /// Whether to discover members on the LAN.
    pub(super) lan: bool,
    /// The listen address for DNS.
    pub(super) dns: Option<String>,
    /// The listen address for the Consul-compatible API.
    pub(super) consul: Option<String>,
    /// The path of the Prometheus `file_sd` file.
    pub(super) file_sd: Option<PathBuf>,
    /// The listener for etcd clients.
    pub(super) etcd: Option<etcd::Options>,
    pub(super) ingress: Option<ingress::Options>,
}

/// The running discovery endpoints and their background tasks.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    dns: Option<Server>,
    consul: Option<Door>,
    pub(super) etcd: etcd::Running,
    ingress: ingress::Running,
    _file: Option<AbortOnDropHandle<()>>,
    _nodes: Option<AbortOnDropHandle<()>>,
    _lan: Option<AbortOnDropHandle<()>>,
}

impl Discovery {
    pub(super) async fn open(
        wanted: &DiscoveryConfig,
        handles: NodeHandles,
    ) -> Result<Discovery, Failure> {
        let etcd = etcd::Running::start(wanted.etcd.clone(), handles.clone()).await?;
        let mut discovery = Discovery { etcd, ..Discovery::default() };
        match wanted.ingress.clone() {
            Some(options) => discovery.ingress = ingress::Running::start(options, &handles).await?,
            None => drop(task::spawn(ingress::withdraw(handles.node.clone()))),
        }
        if wanted.lan {
            let listens = handles.node.listens().unwrap_or_default();
            let lan = LanDiscovery::open(listens).map_err(|error| {
                let message = format!("cannot start LAN discovery: {error}");
                Failure::new(Code::Listen, message)
            })?;
            let looking = task::spawn(lan.serve(handles.node.clone()));
            discovery._lan = Some(AbortOnDropHandle::new(looking));
        }
        let Some(services) = handles.services.clone() else { return Ok(discovery) };
        if let Some(address) = &wanted.dns {
            let (tx, nodes) = watch::channel(Nodes::new());
            let refreshing = task::spawn(refresh_nodes(handles.node.clone(), tx));
            discovery._nodes = Some(AbortOnDropHandle::new(refreshing));
            let opened = Server::open_with_nodes(address, services.known(), nodes).await;
            discovery.dns = Some(opened.map_err(|error| {
                let message = format!("cannot listen for DNS on {address}: {error}");
                Failure::new(Code::Listen, message)
            })?);
        }
        if let Some(file) = &wanted.file_sd {
            check_file_sd_path(file)?;
            let saver = task::spawn(keep_file(file.clone(), services.known()));
            discovery._file = Some(AbortOnDropHandle::new(saver));
        }
        if let Some(address) = &wanted.consul {
            discovery.consul = Door::open_for_consul(address.clone(), handles).await?;
        }
        Ok(discovery)
    }

    /// Returns the listen address of each endpoint, labelled with its protocol.
    pub(super) fn addresses(&self) -> [(&'static str, Option<SocketAddr>); 5] {
        let [http, https] = self.ingress.addresses;
        let dns = self.dns.as_ref().map(|server| server.address);
        let consul = self.consul.as_ref().map(|listener| listener.address);
        [
            ("dns", dns),
            ("consul", consul),
            ("etcd", self.etcd.address()),
            ("ingress", http),
            ("ingress_https", https),
        ]
    }

    pub(super) fn ingress_address(&self) -> Option<IpAddr> {
        self.ingress.addresses.iter().flatten().map(SocketAddr::ip).next()
    }

    pub(super) async fn close(self) {
        tokio::join!(self.etcd.close(), self.ingress.close());
        if let Some(server) = self.dns {
            server.close().await;
        }
        if let Some(listener) = self.consul {
            listener.close().await;
        }
    }
}

async fn refresh_nodes(node: Node, tx: watch::Sender<Nodes>) {
    loop {
        if let Ok(members) = names::members(&node).await {
            let named = members.iter().filter_map(|member| {
                let host = host_of(member.address.as_ref()?);
                Some((member.name.as_ref()?.to_ascii_lowercase(), host.to_owned()))
            });
            tx.send_replace(named.collect());
        }
        tokio::time::sleep(REFRESH_NODES).await;
    }
}

fn check_file_sd_path(file: &Path) -> Result<(), Failure> {
    super::own_files::refuse(file)?;
    if super::destination::holds_other_data(file, b"[").unwrap_or(true) {
        let message = format!(
            "file_sd `{}` exists and is not a list of targets, or cannot be read: choose another name",
            file.display()
        );
        return Err(Failure::refused(message));
    }
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    if folder.unwrap_or(Path::new(".")).is_dir() && !file.is_dir() {
        return Ok(());
    }
    let message = format!(
        "file_sd `{}`: expected the path of a file in an existing directory",
        file.display()
    );
    Err(Failure::usage(message))
}
