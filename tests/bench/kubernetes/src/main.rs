//! The requests of a Kubernetes cluster with one API server for each member of its etcd.
//!
//!     kubernetes-load NODES SECONDS HOST:PORT...
//!
//! It stores the objects, prints `loaded`, runs the load, and prints the results as JSON. Requests
//! start on a fixed schedule, and their latency counts from there, so a stall is not hidden.

use std::error::Error;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_etcd::client::{Client, Status, Target};
use quorate_etcd::proto::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseResponse, PutRequest, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

const PODS_PER_NODE: usize = 30;
const PODS_PER_NAMESPACE: usize = 3_000;
const PAGE_KEYS: i64 = 500;
/// The target of a comparison of the revision at which a key was last modified.
const MODIFIED: i32 = 2;

/// The objects of one resource.
struct Resource {
    prefix: &'static str,
    value: Vec<u8>,
    /// Each object's last revision, or 0 if it does not exist.
    revisions: Vec<AtomicI64>,
}

struct Cluster {
    clients: Vec<Client>,
    leases: Resource,
    nodes: Resource,
    pods: Resource,
    events: Resource,
    event_lease: i64,
    latencies: Mutex<Vec<Duration>>,
    failures: AtomicU64,
    watched: AtomicU64,
}

#[derive(Clone, Copy)]
enum Work {
    RenewLease,
    ReportNode,
    ChangePod,
    RecordEvent,
    ListNamespace,
}

impl Resource {
    fn new(prefix: &'static str, count: usize, value_bytes: usize) -> Resource {
        let mut state = 1_u64;
        // Random bytes give neither system an advantage from compression.
        let value = std::iter::repeat_with(|| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        });
        let revisions = std::iter::repeat_with(AtomicI64::default).take(count).collect();
        Resource { prefix, value: value.take(value_bytes).collect(), revisions }
    }

    fn key(&self, at: usize) -> Bytes {
        format!("{}namespace-{}/object-{at:08}", self.prefix, at / PODS_PER_NAMESPACE).into()
    }

    fn put(&self, at: usize, lease: i64) -> RequestOp {
        let value = self.value.clone().into();
        let put = PutRequest { key: self.key(at), value, lease, ..PutRequest::default() };
        RequestOp { request_put: Some(put), ..RequestOp::default() }
    }

    async fn store(&self, client: &Client) -> Result<(), Status> {
        for first in (0..self.revisions.len()).step_by(100) {
            let batch = first..self.revisions.len().min(first + 100);
            let success = batch.clone().map(|at| self.put(at, 0)).collect();
            let revision = txn(client, TxnRequest { success, ..TxnRequest::default() }).await?;
            self.revisions[batch].iter().for_each(|it| it.store(revision, Ordering::Relaxed));
        }
        Ok(())
    }

    /// Performs `op` if the object is unchanged, and otherwise reads it, as the API server does.
    async fn change(&self, client: &Client, at: usize, op: RequestOp) -> Result<(), Status> {
        let key = self.key(at);
        let mod_revision = self.revisions[at].load(Ordering::Relaxed);
        let compare =
            Compare { target: MODIFIED, key: key.clone(), mod_revision, ..Compare::default() };
        let read = Some(RangeRequest { key, ..RangeRequest::default() });
        let exists = op.request_put.is_some();
        let failure = vec![RequestOp { request_range: read, ..RequestOp::default() }];
        let revision =
            txn(client, TxnRequest { compare: vec![compare], success: vec![op], failure }).await?;
        self.revisions[at].store(if exists { revision } else { 0 }, Ordering::Relaxed);
        Ok(())
    }
}

async fn txn(client: &Client, request: TxnRequest) -> Result<i64, Status> {
    let response: TxnResponse = client.call("/etcdserverpb.KV/Txn", &request).await?;
    let header = response.header.filter(|_| response.succeeded);
    header.map(|it| it.revision).ok_or_else(|| Status::aborted("the object has changed"))
}

fn end_of(prefix: &str) -> Bytes {
    format!("{}0", prefix.trim_end_matches('/')).into()
}

/// Lists a prefix in pages, all at the revision of the first.
async fn list(client: &Client, prefix: String) -> Result<(), Status> {
    let range_end = end_of(&prefix);
    let mut request =
        RangeRequest { key: prefix.into(), range_end, limit: PAGE_KEYS, ..Default::default() };
    loop {
        let page: RangeResponse = client.call("/etcdserverpb.KV/Range", &request).await?;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        request.key = [&last.key[..], &[0]].concat().into();
        if request.revision == 0 {
            request.revision = page.header.map_or(0, |header| header.revision);
        }
    }
}

impl Cluster {
    /// Performs the `number`th request of a kind.
    async fn perform(&self, work: Work, number: usize) -> Result<(), Status> {
        let client = &self.clients[number % self.clients.len()];
        let (resource, lease) = match work {
            Work::RenewLease => (&self.leases, 0),
            Work::ReportNode => (&self.nodes, 0),
            Work::ChangePod => (&self.pods, 0),
            Work::RecordEvent => (&self.events, self.event_lease),
            Work::ListNamespace => {
                let namespace = number % self.pods.revisions.len().div_ceil(PODS_PER_NAMESPACE);
                return list(client, format!("{}namespace-{namespace}/", self.pods.prefix)).await;
            }
        };
        // The factor is a prime, so this visits all objects before it repeats one.
        let at = number * 7_919 % resource.revisions.len();
        if matches!(work, Work::ChangePod) && number.is_multiple_of(5) {
            let delete = DeleteRangeRequest { key: resource.key(at), ..Default::default() };
            let op = RequestOp { request_delete_range: Some(delete), ..RequestOp::default() };
            return resource.change(client, at, op).await;
        }
        resource.change(client, at, resource.put(at, lease)).await
    }

    async fn schedule(self: Arc<Self>, work: Work, per_s: f64, seconds: f64) {
        let start = Instant::now();
        let mut running = JoinSet::new();
        for number in 0..(per_s * seconds) as usize {
            let due = start + Duration::from_secs_f64(number as f64 / per_s);
            sleep_until(due).await;
            while running.try_join_next().is_some() {}
            let cluster = Arc::clone(&self);
            running.spawn(async move {
                match (cluster.perform(work, number).await, work) {
                    (Err(_), _) => _ = cluster.failures.fetch_add(1, Ordering::Relaxed),
                    (Ok(()), Work::ListNamespace) => {}
                    (Ok(()), _) => {
                        cluster
                            .latencies
                            .lock()
                            .unwrap_or_else(PoisonError::into_inner)
                            .push(due.elapsed());
                    }
                }
            });
        }
        running.join_all().await;
    }

    /// Each API server's cache watches whole resources, with the previous values.
    async fn watch(self: &Arc<Self>) -> Result<(), Status> {
        for client in &self.clients {
            for Resource { prefix, .. } in [&self.leases, &self.nodes, &self.pods] {
                let key = Bytes::from(*prefix);
                let range_end = end_of(prefix);
                let request =
                    WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
                let mut responses = client.watch(request).await?;
                responses.next().await?;
                let cluster = Arc::clone(self);
                tokio::spawn(async move {
                    while let Ok(response) = responses.next().await {
                        cluster.watched.fetch_add(response.events.len() as u64, Ordering::Relaxed);
                    }
                    cluster.failures.fetch_add(1, Ordering::Relaxed);
                });
            }
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [nodes, seconds, members @ ..] = &args[..] else {
        return Err("usage: kubernetes-load NODES SECONDS HOST:PORT...".into());
    };
    let nodes: usize = nodes.parse()?;
    let seconds: f64 = seconds.parse()?;
    let pods = nodes * PODS_PER_NODE;
    let events_per_s = pods as f64 / 500.0;
    let target = Target { members: members.to_vec(), ..Target::default() };
    let mut clients = Vec::new();
    for at in 0..members.len().max(1) {
        clients.push(Client::connect(&target, at).await?);
    }
    let grant = LeaseGrantRequest { ttl: 3_660, id: 0 };
    let lease: LeaseResponse = clients[0].call("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
    let cluster = Arc::new(Cluster {
        clients,
        leases: Resource::new("/registry/leases/", nodes, 500),
        nodes: Resource::new("/registry/minions/", nodes, 8_000),
        pods: Resource::new("/registry/pods/", pods, 4_000),
        events: Resource::new("/registry/events/", (events_per_s * seconds) as usize + 1, 700),
        event_lease: lease.id,
        latencies: Mutex::default(),
        failures: AtomicU64::new(0),
        watched: AtomicU64::new(0),
    });
    for resource in [&cluster.leases, &cluster.nodes, &cluster.pods] {
        resource.store(&cluster.clients[0]).await?;
    }
    // The servers finish what the loading has left them to do.
    sleep(Duration::from_secs(5)).await;
    cluster.watch().await?;
    println!("loaded");
    let rates = [
        (Work::RenewLease, nodes as f64 / 10.0),
        (Work::ReportNode, nodes as f64 / 300.0),
        (Work::ChangePod, pods as f64 / 300.0),
        (Work::RecordEvent, events_per_s),
        (Work::ListNamespace, 1.0),
    ];
    let schedules = rates.map(|(work, per_s)| Arc::clone(&cluster).schedule(work, per_s, seconds));
    JoinSet::from_iter(schedules).join_all().await;
    let mut latencies = cluster.latencies.lock().unwrap_or_else(PoisonError::into_inner);
    latencies.sort();
    let last = latencies.len().checked_sub(1).ok_or("no write has succeeded")?;
    let results = serde_json::json!({
        "writes": latencies.len(),
        "p99_ms": latencies[last * 99 / 100].as_secs_f64() * 1e3,
        "max_ms": latencies[last].as_secs_f64() * 1e3,
        "failures": cluster.failures.load(Ordering::Relaxed),
        "events": cluster.watched.load(Ordering::Relaxed),
    });
    println!("{results}");
    Ok(())
}
