//! Starts the ingress, if this build has one and the settings ask for it.

use std::net::SocketAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use quorate_control::handles::NodeHandles;
#[cfg(feature = "ingress")]
use quorate_control::protocol::Code;
use quorate_control::protocol::Failure;
use quorate_core::apps::record::deployment::ingress_key;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::{Read, WriteOptions};
use tokio::time::{Duration, sleep};

/// Delay before the record of a former ingress is deleted again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The settings of an ingress.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "ingress"), expect(dead_code, reason = "they are only refused"))]
pub(super) struct Options {
    pub(super) http: Option<String>,
    pub(super) https: Option<String>,
    pub(super) proxies: Vec<IpNet>,
    pub(super) proxy_headers: Vec<String>,
    pub(super) proxy_protocol: Vec<IpNet>,
    pub(super) acme_binding: Option<(String, PathBuf)>,
    pub(super) acme_directory: String,
    pub(super) acme_ca: Option<PathBuf>,
    pub(super) acme_email: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Running {
    /// The addresses for HTTP and for HTTPS.
    pub(super) addresses: [Option<SocketAddr>; 2],
    #[cfg(feature = "ingress")]
    ingress: Option<quorate_ingress::Ingress>,
}

impl Running {
    #[cfg(feature = "ingress")]
    pub(super) async fn start(options: Options, handles: &NodeHandles) -> Result<Running, Failure> {
        use quorate_ingress::{Config, Ingress, StartError};

        let mut config = Config::default();
        config.http = options.http;
        config.https = options.https;
        config.proxies = options.proxies;
        config.proxy_headers = options.proxy_headers;
        config.proxy_protocol = options.proxy_protocol;
        config.access_logs = Some(handles.data.join(quorate_app_host::instances::access_log::DIR));
        config.acme_binding = options.acme_binding;
        config.acme_directory = options.acme_directory;
        config.acme_ca = options.acme_ca;
        config.acme_email = options.acme_email;
        let instances = handles.instances.clone().expect("a running node has instances");
        let ingress =
            Ingress::start(config, handles.node.clone(), instances).await.map_err(|error| {
                let code = if matches!(error, StartError::Listen(..)) {
                    Code::Listen
                } else {
                    Code::Usage
                };
                Failure::new(code, error.to_string())
            })?;
        Ok(Running { addresses: [ingress.http, ingress.https], ingress: Some(ingress) })
    }

    #[cfg(not(feature = "ingress"))]
    pub(super) async fn start(_: Options, _: &NodeHandles) -> Result<Running, Failure> {
        Err(Failure::usage("this binary was built without the feature `ingress`"))
    }

    pub(super) async fn close(self) {
        #[cfg(feature = "ingress")]
        if let Some(ingress) = self.ingress {
            ingress.close().await;
        }
    }
}

/// Deletes the record of the ingress that this node had in an earlier run.
pub(super) async fn withdraw(node: Node) {
    let cluster = node.cluster();
    let key = ingress_key(node.id());
    while let Ok((_, Some(_))) = cluster.get(key.clone(), Read::Local).await
        && cluster.delete(key.clone(), WriteOptions::default()).await.is_err()
    {
        sleep(RETRY_DELAY).await;
    }
}
