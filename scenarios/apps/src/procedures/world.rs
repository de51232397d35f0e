//! What procedures run on: the real registry without consensus, a clock, and a seeded executor.

use std::cell::{Cell, Ref, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use quorate_core::apps::record::{View, encode};
use quorate_core::client::{ClusterError, Connection};
use quorate_core::cluster::{Error, Levels, Read, Request};
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::procedures;
use quorate_core::registry::{
    Act, Command, Level, Origin, Proposal, Query, Refusal, Registry, Reply,
};
use quorate_sim::Rng;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The start of each run, in milliseconds since the Unix epoch.
const START_MS: u64 = 1_800_000_000_000;

pub(super) fn node(index: usize) -> NodeId {
    NodeId([index as u8 + 1; 32])
}

pub(super) fn parse<T: DeserializeOwned>(json: serde_json::Value) -> T {
    serde_json::from_value(json).expect("the scenario's record is valid")
}

/// Lets other tasks run, and lets this one be dropped.
pub(super) async fn pause() {
    let mut has_paused = false;
    poll_fn(
        |_| if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending },
    )
    .await;
}

pub(super) struct World {
    registry: RefCell<Registry>,
    /// What local reads see while there are faults.
    lagging: RefCell<Registry>,
    rng: RefCell<Rng>,
    pub(super) now_ms: Cell<u64>,
    /// One in this many steps fails, or none if it is zero.
    pub(super) failure_period: Cell<u64>,
    violation: RefCell<Result<(), String>>,
}

impl World {
    pub(super) fn new(rng: &mut Rng) -> World {
        World {
            registry: RefCell::default(),
            lagging: RefCell::default(),
            rng: RefCell::new(Rng::new(rng.next_u64())),
            now_ms: Cell::new(START_MS),
            failure_period: Cell::new(rng.any(&[0, 15, 60])),
            violation: RefCell::new(Ok(())),
        }
    }

    pub(super) fn below(&self, limit: usize) -> usize {
        self.rng.borrow_mut().below(limit as u64) as usize
    }

    pub(super) fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    /// Draws whether a step fails.
    pub(super) fn fails(&self) -> bool {
        self.failure_period.get() > 0 && self.one_in(self.failure_period.get() as usize)
    }

    pub(super) fn advance(&self, ms: u64) {
        self.now_ms.set(self.now_ms.get() + ms);
    }

    /// Records a violation of `property`, unless it `holds`.
    pub(super) fn ensure(&self, holds: bool, property: &str) {
        if !holds && self.result().is_ok() {
            *self.violation.borrow_mut() =
                quorate_sim::ensure(false, property, "it holds", "it does not");
        }
    }

    pub(super) fn result(&self) -> Result<(), String> {
        self.violation.borrow().clone()
    }

    pub(super) fn registry(&self, index: usize) -> procedures::Registry<Link<'_>> {
        procedures::Registry::new(Link { world: self, me: node(index) })
    }

    fn local_registry(&self) -> Ref<'_, Registry> {
        if self.failure_period.get() == 0 || self.one_in(4) {
            self.lagging.borrow_mut().clone_from(&self.registry.borrow());
        }
        self.lagging.borrow()
    }

    pub(super) fn apply(&self, command: Command) -> Result<Reply, Refusal> {
        let mut registry = self.registry.borrow_mut();
        let index = registry.index() + 1;
        registry.apply(
            index,
            &Proposal { at_ms: 0, origin: Origin::default(), act: Act::Command(command) },
        )
    }

    fn raise(&self, level: u8) -> Reply {
        let mut registry = self.registry.borrow_mut();
        let index = registry.index() + 1;
        registry.raise(index, Level::from_number(level).expect("the level exists"));
        Reply::Done { revision: registry.revision() }
    }

    pub(super) fn put(&self, key: String, value: &impl Serialize) {
        let value = encode(value).into();
        let put = Command::Put { key: key.into(), value, lease: None, previous: None, fence: None };
        self.apply(put).expect("an unconditional write succeeds");
    }

    pub(super) fn delete(&self, key: String) {
        let delete = Command::Delete { key: key.into(), previous: None, fence: None };
        self.apply(delete).expect("an unconditional deletion succeeds");
    }

    pub(super) fn get(&self, key: String) -> Option<Vec<u8>> {
        match self.registry.borrow().query(&Query::Get { key: key.into() }) {
            Ok(Reply::Value { item, .. }) => item.map(|it| it.value.to_vec()),
            other => panic!("a read must return a value: found {other:?}"),
        }
    }

    pub(super) fn items(&self) -> Vec<quorate_core::registry::Item> {
        let prefix = ".quorate/".into();
        let all = Query::List { prefix, after: None, limit: u32::MAX, keys_only: false };
        match self.registry.borrow().query(&all) {
            Ok(Reply::Items { items, .. }) => items,
            other => panic!("a listing must return items: found {other:?}"),
        }
    }

    pub(super) fn view(&self) -> View {
        let mut view = View::default();
        self.items().iter().for_each(|it| view.take(&it.key, Some(&it.value)));
        view
    }

    /// Takes a lock that is free. Returns its lease and its fencing token.
    pub(super) fn lock(&self, name: &str, index: usize) -> (u64, u64) {
        let granted = self.apply(Command::Grant { ttl_ms: 10_000, node: node(index) });
        let Ok(Reply::Granted { lease, .. }) = granted else { panic!("no lease: {granted:?}") };
        let name = bytes::Bytes::from(name.to_owned());
        let campaign =
            Command::Campaign { name: name.clone(), lease, priority: 0, value: Default::default() };
        self.apply(campaign).expect("the lease exists");
        match self.registry.borrow().query(&Query::Name { name }) {
            Ok(Reply::Name { name, .. }) => (lease, name.holder.expect("the lock was free").token),
            other => panic!("a lock must have a state: found {other:?}"),
        }
    }

    /// Runs `work` to its end, while nothing else happens.
    pub(super) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return result;
            }
            self.advance(10);
        }
    }
}

/// One node's connection. Any request may be lost, before or after it takes effect, and a local read may be old.
pub(super) struct Link<'a> {
    world: &'a World,
    me: NodeId,
}

impl Connection for Link<'_> {
    fn me(&self) -> NodeId {
        self.me
    }

    fn wall(&self) -> WallTime {
        WallTime(self.world.now_ms.get())
    }

    async fn sleep(&self, ms: u64) {
        let until_ms = self.world.now_ms.get() + ms;
        while self.world.now_ms.get() < until_ms {
            pause().await;
        }
    }

    async fn request(&self, request: Request) -> Result<Reply, ClusterError> {
        pause().await;
        if self.world.fails() {
            return Err(ClusterError::TimedOut);
        }
        let reply = match request {
            Request::Change(command) => self.world.apply(command),
            Request::Query { query, read: Read::Local } => {
                self.world.local_registry().query(&query)
            }
            Request::Query { query, .. } => self.world.registry.borrow().query(&query),
            Request::Upgrade { level } => Ok(self.world.raise(level)),
            other => panic!("no procedure makes the request {other:?}"),
        };
        pause().await;
        if self.world.fails() {
            return Err(ClusterError::TimedOut);
        }
        reply.map_err(|refusal| Error::Refused(refusal).into())
    }

    async fn levels(&self) -> Result<Levels, ClusterError> {
        panic!("no procedure depends on the feature level")
    }
}

type Task<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// The running procedures, each with its node.
#[derive(Default)]
pub(super) struct Tasks<'a>(Vec<(usize, Task<'a>)>);

impl<'a> Tasks<'a> {
    pub(super) fn spawn(&mut self, node: usize, task: impl Future<Output = ()> + 'a) {
        self.0.push((node, Box::pin(task)));
    }

    /// Runs one task until its next pause.
    pub(super) fn step(&mut self, world: &World) {
        if self.0.is_empty() {
            return;
        }
        let at = world.below(self.0.len());
        if self.0[at].1.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            drop(self.0.remove(at));
        }
    }

    pub(super) fn crash(&mut self, node: usize) {
        self.0.retain(|(of, _)| *of != node);
    }

    pub(super) fn runs_on(&self, node: usize) -> bool {
        self.0.iter().any(|(of, _)| *of == node)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
