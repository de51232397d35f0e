//! The applications that the ingress serves, and its connections to their instances.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response};
use quorate_app_host::instances::traffic::AppTraffic;
use quorate_core::apps::definition::ingress::{Destination, HOLD_MS};
use quorate_core::apps::record::View;
use quorate_core::apps::routing::table::Table;
use quorate_core::apps::routing::{Availability, instances, plain_hosts};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::upload::Upload;
use crate::{Shared, lock};

/// Maximum number of idle connections to one instance.
const MAX_IDLE: usize = 512;
/// Time after which an idle connection to an instance is closed. A server that handles one connection
/// at a time answers no other ingress and no health check until then.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Routes {
    pub(crate) apps: BTreeMap<Name, Arc<Route>>,
    pub(crate) table: Table,
    pub(crate) ports: BTreeMap<u16, Name>,
}

#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) app: Name,
    pub(crate) wants_https: bool,
    /// Whether it is served without HTTPS too.
    pub(crate) allows_http: bool,
    pub(crate) has_access_log: bool,
    /// The names that are served without HTTPS until they have a certificate.
    pub(crate) plain_hosts: Vec<String>,
    /// How long a request waits for an instance. It is zero if none is meant to run.
    pub(crate) hold: Duration,
    pub(crate) drain: Duration,
    /// Whether only the responses to requests that may change something wait for its volumes.
    pub(crate) separates_reads: bool,
    pub(crate) traffic: Arc<AppTraffic>,
    backends: Vec<(Availability, Arc<Backend>)>,
}

/// A connection to an instance.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) sender: Sender,
    pub(crate) purpose: Purpose,
}

/// The requests for which a connection can be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Purpose {
    pub(crate) destination: Destination,
    pub(crate) is_http2: bool,
    /// Whether its responses do not wait for the program's volumes, although those of others do.
    pub(crate) is_read_only: bool,
}

/// A connection carries one request at a time in either version. One rule then tells when an instance
/// has drained, and a slow client delays no other.
#[derive(Debug)]
pub(crate) enum Sender {
    Http1(http1::SendRequest<Upload>),
    Http2(http2::SendRequest<Upload>),
}

impl Sender {
    #[expect(clippy::result_large_err, reason = "hyper returns the unsent request, for a retry")]
    pub(crate) async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match self {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(sender) => sender.try_send_request(request).await,
        }
    }

    fn is_ready(&self) -> bool {
        match self {
            Sender::Http1(sender) => sender.is_ready(),
            Sender::Http2(sender) => sender.is_ready(),
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        }
    }
}

/// One run of an instance.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) node: NodeId,
    ready_ms: u64,
    idle: Mutex<Vec<(Connection, Instant)>>,
    active: AtomicUsize,
    /// When it was last chosen, by a counter.
    last_chosen: AtomicU64,
    /// Whether its node has stopped answering. Without a quorum, the registry cannot report that.
    pub(crate) is_unreachable: AtomicBool,
    /// Cancelled when it gets no more requests.
    pub(crate) withdrawn: CancellationToken,
    withdrawn_at: OnceLock<Instant>,
    /// Cancelled when no more responses can be expected of it.
    pub(crate) lost: CancellationToken,
}

/// One request's or connection's use of a backend.
#[derive(Debug)]
pub(crate) struct Use(pub(crate) Arc<Backend>);

impl Drop for Use {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Routes {
    /// Returns the routes for `view`. A backend continues from these while its instance stays the same.
    fn next(&self, view: &View, traffic: &mut BTreeMap<Name, Arc<AppTraffic>>) -> Routes {
        let mut next = Routes { table: Table::of(view), ..Routes::default() };
        for (name, app) in view.apps() {
            let definition = &app.definition;
            if definition.http.is_none() && definition.tcp.is_empty() {
                continue;
            }
            next.ports.extend(definition.tcp.iter().map(|tcp| (tcp.listen, name.clone())));
            let known = self.apps.get(name).map_or(&[][..], |route| &route.backends);
            let mut backends = Vec::new();
            for (node, availability, since_ms) in instances(view, name) {
                let mut on_node = known.iter().map(|(_, it)| it).filter(|it| it.node == node);
                if availability == Availability::Draining {
                    backends.extend(on_node.map(|it| (availability, Arc::clone(it))));
                    continue;
                }
                let same =
                    on_node.find(|it| it.ready_ms == since_ms && !it.withdrawn.is_cancelled());
                backends.push((
                    availability,
                    same.cloned().unwrap_or_else(|| Backend::new(node, since_ms)),
                ));
            }
            let hold_ms = definition.http.as_ref().map_or(HOLD_MS, |http| http.hold.0);
            let route = Route {
                app: name.clone(),
                wants_https: definition.http.as_ref().is_some_and(|http| http.https),
                allows_http: definition.http.as_ref().is_some_and(|http| http.allow_http),
                has_access_log: definition.http.as_ref().is_some_and(|http| http.access_log),
                plain_hosts: plain_hosts(view, name).iter().map(ToString::to_string).collect(),
                hold: Duration::from_millis(if app.runs() { hold_ms } else { 0 }),
                drain: Duration::from_millis(definition.http.as_ref().map_or(0, |it| it.drain.0)),
                separates_reads: definition.syncs_replies(false) && !definition.syncs_replies(true),
                traffic: Arc::clone(traffic.entry(name.clone()).or_default()),
                backends,
            };
            next.apps.insert(name.clone(), Arc::new(route));
        }
        traffic.retain(|name, _| next.apps.contains_key(name));
        next
    }

    /// Tells the requests on these backends what has become of them in `next`.
    fn close_unused(&self) {
        let backends = self.apps.values().flat_map(|route| &route.backends);
        backends.for_each(|(_, backend)| backend.close_unused());
    }

    fn retire(&self, next: &Routes) {
        for (name, route) in &self.apps {
            let later = next.apps.get(name).map_or(&[][..], |route| &route.backends);
            for (_, backend) in &route.backends {
                let availability =
                    later.iter().find(|(_, it)| Arc::ptr_eq(it, backend)).map(|(it, _)| *it);
                if availability.is_none_or(|availability| availability == Availability::Draining) {
                    backend.withdrawn_at.get_or_init(Instant::now);
                    backend.withdrawn.cancel();
                }
                // If its node runs another instance, the connections themselves end.
                if !later.iter().any(|(_, it)| it.node == backend.node) {
                    backend.lost.cancel();
                }
                backend.close_unused();
            }
        }
    }
}

impl Route {
    /// Returns whether more than one instance takes requests.
    pub(crate) fn has_alternatives(&self) -> bool {
        self.backends.iter().filter(|(it, _)| *it != Availability::Draining).count() > 1
    }

    /// Chooses the instance with the fewest requests, and among those the least recently chosen. One that has
    /// `failed` this request comes last.
    pub(crate) fn choose(&self, failed: &[NodeId]) -> Option<Use> {
        let open = self
            .backends
            .iter()
            .filter(|(availability, _)| *availability != Availability::Draining);
        let rank = |(availability, backend): &&(Availability, Arc<Backend>)| {
            let last_failure = failed.iter().position(|node| *node == backend.node);
            (
                last_failure,
                backend.is_unreachable.load(Ordering::Relaxed),
                *availability,
                backend.active.load(Ordering::Relaxed),
                backend.last_chosen.load(Ordering::Relaxed),
            )
        };
        let sequence =
            open.clone().map(|(_, it)| it.last_chosen.load(Ordering::Relaxed)).max()? + 1;
        let (_, backend) = open.min_by_key(rank)?;
        backend.last_chosen.store(sequence, Ordering::Relaxed);
        backend.active.fetch_add(1, Ordering::Relaxed);
        Some(Use(Arc::clone(backend)))
    }
}

impl Backend {
    fn new(node: NodeId, ready_ms: u64) -> Arc<Backend> {
        Arc::new(Backend {
            node,
            ready_ms,
            idle: Mutex::default(),
            active: AtomicUsize::new(0),
            last_chosen: AtomicU64::new(0),
            is_unreachable: AtomicBool::new(false),
            withdrawn: CancellationToken::new(),
            withdrawn_at: OnceLock::new(),
            lost: CancellationToken::new(),
        })
    }

    /// Returns whether the instance's node may have stopped waiting for its responses. That node's timer
    /// started before the ingress was notified, so a quarter of `drain` is allowed for the delay.
    pub(crate) fn has_drained_for(&self, drain: Duration) -> bool {
        self.withdrawn_at.get().is_some_and(|at| at.elapsed() >= drain - drain / 4)
    }

    /// Takes a connection that has been idle for less than `max_idle`.
    pub(crate) fn reuse(&self, max_idle: Duration, purpose: &Purpose) -> Option<Connection> {
        let mut idle = lock(&self.idle);
        let fits = |it: &Connection| it.purpose == *purpose;
        let is_to_same_server = |it: &Connection| {
            it.purpose.destination == purpose.destination && it.purpose.is_http2 == purpose.is_http2
        };
        let last = |test: &dyn Fn(&Connection) -> bool| {
            idle.iter().rposition(|(it, _)| it.sender.is_ready() && test(it))
        };
        let found = last(&fits).or_else(|| last(&is_to_same_server))?;
        let (connection, since) = idle.remove(found);
        // An unsuitable one is closed. Its replacement would otherwise add to a server's connections, and
        // some serve only one at a time.
        (since.elapsed() < max_idle && fits(&connection)).then_some(connection)
    }

    /// Keeps a connection whose response has ended.
    pub(crate) fn keep(&self, connection: Connection) {
        let mut idle = lock(&self.idle);
        if idle.len() >= MAX_IDLE {
            idle.retain(|(it, _)| !it.sender.is_closed());
        }
        if !self.withdrawn.is_cancelled() && !connection.sender.is_closed() && idle.len() < MAX_IDLE
        {
            idle.push((connection, Instant::now()));
        }
    }

    fn close_unused(&self) {
        let is_open = !self.withdrawn.is_cancelled();
        lock(&self.idle).retain(|(it, since)| {
            is_open && !it.sender.is_closed() && since.elapsed() < IDLE_TIMEOUT
        });
    }
}

/// Keeps the routes up to date with `view`.
pub(crate) async fn maintain(shared: &Shared, mut view: watch::Receiver<View>) {
    if view.changed().await.is_err() {
        return;
    }
    loop {
        let next = shared
            .routes
            .borrow()
            .next(&view.borrow_and_update(), &mut shared.instances.traffic.apps());
        let earlier = shared.routes.send_replace(next);
        earlier.retire(&shared.routes.borrow());
        shared.has_routes.cancel();
        let changed = loop {
            match timeout(IDLE_TIMEOUT / 2, view.changed()).await {
                Ok(changed) => break changed,
                Err(_) => shared.routes.borrow().close_unused(),
            }
        };
        if changed.is_err() {
            return;
        }
    }
}
