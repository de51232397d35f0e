//! Makes the calls of a node whose registry is in an external etcd cluster.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use quorate_core::etcd::Event;
use quorate_core::etcd::api::{Call, Failure, Response};
use quorate_core::machine::sorted::SortedMap;
use quorate_runtime_tokio::node::cluster::{Refusal, Responder, Transport};
use quorate_runtime_tokio::task;
use tokio::task::{AbortHandle, JoinSet};

use crate::client::{Client, Status, Target};
use crate::errors;
use crate::proto::{
    HeaderResponse, LeaseGrantRequest, LeaseId, LeaseResponse, TxnResponse, WatchCreateRequest,
};

mod translate;

use translate::{Namespace, header};

type Connecting = Shared<BoxFuture<'static, Result<Client, Status>>>;

/// The calls in flight of one registry. Dropping it stops the registry.
pub struct Driver {
    /// The registry's end, which also has its status.
    pub transport: Transport,
    target: Box<dyn Fn() -> Result<Target, String> + Send>,
    namespace: Namespace,
    connection: Option<(Arc<str>, Connecting)>,
    tasks: JoinSet<u64>,
    calls: SortedMap<u64, AbortHandle>,
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Driver").field("calls", &self.calls.len()).finish_non_exhaustive()
    }
}

impl Driver {
    /// Creates a driver for the keys below `prefix`. It calls `target` for each connection, so that
    /// credentials can change.
    #[must_use]
    pub fn new(
        transport: Transport,
        target: impl Fn() -> Result<Target, String> + Send + 'static,
        prefix: &str,
    ) -> Driver {
        let (target, namespace) = (Box::new(target), Namespace(prefix.to_owned().into()));
        Driver {
            transport,
            target,
            namespace,
            connection: None,
            tasks: JoinSet::new(),
            calls: SortedMap::new(),
        }
    }

    /// Makes calls until the future is dropped. Cancel safe.
    pub async fn run(&mut self) -> std::convert::Infallible {
        loop {
            tokio::select! {
                event = self.transport.next() => self.perform(event),
                Some(ended) = self.tasks.join_next() => match ended {
                    Ok(call) => drop(self.calls.remove(&call)),
                    Err(error) if error.is_panic() => panic!("a call to etcd has failed: {error}"),
                    Err(_) => {}
                },
            }
        }
    }

    fn perform(&mut self, event: Event) {
        match event {
            Event::Connect(member) => {
                let target = (self.target)().map_err(Status::invalid_argument);
                let address: Arc<str> =
                    target.as_ref().map_or("settings", |it| &it.members[member]).into();
                let connect = async move {
                    let target = target?;
                    Client::connect_to(&target, &target.members[member]).await
                };
                self.connection = Some((address, connect.boxed().shared()));
            }
            Event::Call(id, call) => {
                let (member, connection) =
                    self.connection.clone().expect("a connection precedes its calls");
                let namespace = self.namespace.clone();
                let responder = self.transport.responder();
                let task = self.tasks.spawn(task::boxed(async move {
                    let result = async {
                        make(&connection.await?, &namespace, call, (&responder, id)).await
                    };
                    let failure = |status| failure(&member, &status);
                    responder.respond(id, result.await.map_err(failure));
                    id
                }));
                self.calls.insert(id, task);
            }
            Event::Cancel(id) => self.calls.remove(&id).iter().for_each(AbortHandle::abort),
            Event::Client(_) | Event::Changed { .. } => unreachable!("the node handles {event:?}"),
        }
    }
}

/// etcd's own clients also recognize its errors by their text.
fn failure(member: &str, status: &Status) -> Failure {
    match status.message() {
        "etcdserver: requested lease not found" => Failure::Refused(Refusal::UnknownLease),
        "etcdserver: too many operations in txn request" => Failure::Refused(Refusal::TooManyOps),
        "etcdserver: mvcc: database space exceeded" => Failure::Refused(Refusal::Full),
        "etcdserver: mvcc: required revision has been compacted" => Failure::Compacted,
        "etcdserver: request is too large" => Failure::TooLarge,
        text if text.starts_with("grpc: received message larger than max") => Failure::TooLarge,
        text => Failure::Lost(format!("{member}: {text}")),
    }
}

async fn make(
    client: &Client,
    namespace: &Namespace,
    call: Call,
    watcher: (&Responder, u64),
) -> Result<Response, Status> {
    let lease_header = match call {
        Call::Txn(txn) => {
            let response: TxnResponse =
                client.call("/etcdserverpb.KV/Txn", &namespace.txn(txn)).await?;
            let (header, held) = (header(response.header), response.succeeded);
            return Ok(Response::Txn {
                header,
                held,
                outcomes: namespace.outcomes(response.responses),
            });
        }
        Call::Grant { lease, ttl_s } => {
            let request = LeaseGrantRequest { ttl: ttl_s.cast_signed(), id: lease.cast_signed() };
            match client.call::<LeaseResponse>("/etcdserverpb.Lease/LeaseGrant", &request).await {
                Err(status) if status.message() == "etcdserver: lease already exists" => None,
                granted => granted?.header,
            }
        }
        Call::KeepAlive(lease) => {
            let request = LeaseId { id: lease.cast_signed() };
            match client.call("/etcdserverpb.Lease/LeaseKeepAlive", &request).await? {
                LeaseResponse { ttl: ..=0, .. } => return Err(errors::lease_not_found()),
                LeaseResponse { header, .. } => header,
            }
        }
        Call::Revoke(lease) => {
            let request = LeaseId { id: lease.cast_signed() };
            client.call::<HeaderResponse>("/etcdserverpb.Lease/LeaseRevoke", &request).await?.header
        }
        Call::Watch(from) => return watch(client, namespace, from, watcher).await,
    };
    Ok(Response::Lease(header(lease_header)))
}

/// Delivers changes until the watch fails.
async fn watch(
    client: &Client,
    namespace: &Namespace,
    from: u64,
    (responder, id): (&Responder, u64),
) -> Result<Response, Status> {
    let (key, range_end) = namespace.all();
    let request = WatchCreateRequest {
        key,
        range_end,
        start_revision: from.cast_signed(),
        ..WatchCreateRequest::default()
    };
    let mut responses = client.watch(request).await?;
    loop {
        let response = responses.next().await?;
        if response.compact_revision > 0 {
            return Err(Status::out_of_range(
                "etcdserver: mvcc: required revision has been compacted",
            ));
        }
        if response.canceled {
            return Err(Status::unavailable(format!(
                "the watch was cancelled: {}",
                response.cancel_reason
            )));
        }
        responder.respond(id, Ok(Response::Events(namespace.events(response.events))));
    }
}
