//! Serves a stack's published TCP ports in the engine's place, so that the replies on them wait.
//!
//! Routing or firewall rules could not hold a reply. The cost is that the service does not see the
//! client's address.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::ingress::published::PublishedPort;
use quorate_core::apps::definition::release::undo::Companion;
use quorate_core::apps::values::Name;
use quorate_programs::relay::published::{self, Listeners};
use quorate_runtime_tokio::task;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::Program;
use super::synced::Synced;

/// Maximum number of connections to all published ports of a node, if the limit on open files allows it.
const MAX_CONNECTIONS: u64 = 16_384;
/// Interval at which a port that is taken is tried again, and the pause after a failure to accept.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Time that a container which has been replaced gets to give up its port.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Each connection takes two descriptors. The ingress may use a third of them all, and the node needs the rest.
static CONNECTIONS: LazyLock<Semaphore> = LazyLock::new(|| {
    let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(1_024, |(soft, _)| soft);
    Semaphore::new(MAX_CONNECTIONS.min(files / 6) as usize)
});

/// A port cannot be opened.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "cannot open port {port} for `{}`: {cause}. Free it on this machine, or publish another",
    port.service
)]
pub(crate) struct PortError {
    port: PublishedPort,
    cause: Arc<io::Error>,
}

/// The result of the last attempt to open a port.
type Attempt = Option<Result<(), PortError>>;

#[derive(Debug, Default)]
struct Served {
    /// The task of each port. It ends with the program.
    tasks: BTreeMap<PublishedPort, (watch::Receiver<Attempt>, AbortOnDropHandle<()>)>,
    /// A lock for each service, which its connections share.
    clients: BTreeMap<String, Arc<RwLock<()>>>,
    /// The locks of the services whose new clients wait.
    held: Vec<OwnedRwLockWriteGuard<()>>,
}

/// The ports of a stack.
#[derive(Clone, Debug, Default)]
pub(super) struct Ports(Arc<Mutex<Served>>);

impl Ports {
    fn lock(&self) -> MutexGuard<'_, Served> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Program {
    /// Serves these ports and no others. Those that were served before stay open, as do all connections.
    pub(crate) fn publish(&self, app: &Name, ports: &BTreeSet<PublishedPort>) {
        let mut served = self.ports.lock();
        served.held.clear();
        served.tasks.retain(|port, _| ports.contains(port));
        for port in ports {
            served.tasks.entry(port.clone()).or_insert_with(|| {
                let (report, attempt) = watch::channel(None);
                let (program, app, port) = (self.clone(), app.clone(), port.clone());
                let serving = task::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = program.ended() => {}
                        () = program.serve(&app, port, report) => {}
                    }
                });
                (attempt, AbortOnDropHandle::new(serving))
            });
        }
    }

    /// Makes new clients of a service wait, unless it has one now, and records the result in `companion`. A failed
    /// release command can be undone only if no client has written, so they wait until
    /// [`admit_clients`](Self::admit_clients) or the next version.
    pub(crate) fn hold_clients(&self, companion: &mut Companion) {
        let mut served = self.ports.lock();
        let clients = Arc::clone(served.clients.entry(companion.name.clone()).or_default());
        let Ok(held) = clients.try_write_owned() else {
            companion.is_private = false;
            return;
        };
        served.held.push(held);

        let own = served.tasks.iter().filter(|(port, _)| port.service == companion.name);
        let open = own.filter(|(_, (attempt, _))| matches!(*attempt.borrow(), Some(Ok(()))));
        companion.held_ports = open.map(|(port, _)| format!("{}/tcp", port.first)).collect();
    }

    pub(crate) fn admit_clients(&self) {
        self.ports.lock().held.clear();
    }

    /// Fails if a port is not open. Outside a `deploy`, that must not keep a site down: the port opens once it is free.
    pub(crate) async fn check_published(
        &self,
        definition: &Definition,
        deploy: Option<u64>,
    ) -> Result<(), PortError> {
        let opened = self.await_ports().await;
        if deploy.is_some() || definition.http.is_none() {
            return opened;
        }
        opened.unwrap_or_else(|error| warn!(app = %definition.name, %error, "a port stays closed"));
        Ok(())
    }

    async fn await_ports(&self) -> Result<(), PortError> {
        let attempts: Vec<_> = self.ports.lock().tasks.values().map(|(it, _)| it.clone()).collect();
        for mut attempt in attempts {
            let is_open = attempt.wait_for(|it| matches!(it, Some(Ok(()))));
            // The last attempt has the reason.
            drop(timeout(RELEASE_TIMEOUT, is_open).await);
            attempt.borrow().clone().transpose()?;
        }
        Ok(())
    }

    async fn serve(&self, app: &Name, port: PublishedPort, report: watch::Sender<Attempt>) {
        let listeners = loop {
            let cause = match Listeners::open(&port) {
                Ok(listeners) => break listeners,
                Err(cause) => Arc::new(cause),
            };
            report.send_replace(Some(Err(PortError { port: port.clone(), cause })));
            sleep(RETRY_INTERVAL).await;
        };
        report.send_replace(Some(Ok(())));
        let (service, target) = (&port.service, port.target);
        info!(%app, %service, target, port = listeners.port(), "publishing a port");
        let clients = Arc::clone(self.ports.lock().clients.entry(service.clone()).or_default());

        loop {
            let Ok((client, peer)) = listeners.accept().await else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            let permit = CONNECTIONS.acquire().await.expect("it is never closed");
            let admitted = Arc::clone(&clients).read_owned().await;
            let turn = self.connections.fetch_add(1, Ordering::Relaxed);
            let addresses = self.containers().addresses(service, turn);
            let program = self.clone();
            task::spawn(task::boxed(async move {
                let mut client = client;
                if program.relay(&mut client, peer, &addresses, target).await.is_err() {
                    published::reset(&client);
                }
                drop((permit, admitted));
            }));
        }
    }

    async fn relay(
        self,
        client: &mut TcpStream,
        peer: SocketAddr,
        addresses: &[IpAddr],
        target: u16,
    ) -> io::Result<()> {
        let service = published::connect(peer.ip(), addresses, target).await?;
        let mut service = Synced::new(service, self);
        copy_bidirectional(client, &mut service).await.map(drop)
    }
}
