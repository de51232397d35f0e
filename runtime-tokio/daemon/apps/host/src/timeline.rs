//! Keeps this node's [timeline](quorate_core::apps::placement::timeline) of moves: feeds it the registry's
//! changes, and merges the timelines of other cluster members into it. Every member does this,
//! whether or not it runs applications. Nothing is written to disk.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::lifecycle::agent::Entry;
use quorate_core::apps::placement::timeline::{MAX_MOVES, Move, Timeline, Totals};
use quorate_core::apps::record::{APPS, Key, View, encode};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::membership::State;
use quorate_core::supervisor::PRESENCE_TTL_MS;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::node::follow::{Update, follow};
use quorate_runtime_tokio::task;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

/// The endpoint for timeline requests between nodes.
const ROOM: &str = "app-timeline";
/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before other members are asked, so that they have observed the same revision. It doubles
/// while none answers, up to the second value.
const FETCH_DELAY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Number of members whose answers are merged.
const MAX_SOURCES: usize = 2;
/// Maximum number of requests served concurrently. Further requests are rejected.
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Maximum number of applications in one request.
const MAX_REQUEST_APPS: usize = 64;
/// Maximum size of a request, in bytes.
const MAX_REQUEST_BYTES: usize = MAX_REQUEST_APPS * 128;
/// Maximum size of a response, in bytes. It is JSON, so that later versions can add fields.
const MAX_RESPONSE_BYTES: usize = MAX_REQUEST_APPS * MAX_MOVES * 512;

/// Handle to a node's timeline. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Moves {
    timeline: watch::Receiver<Timeline>,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl Moves {
    /// Starts observing the registry, until the last clone is dropped.
    pub(crate) fn start(node: Node, streams: Streams) -> Moves {
        let (sender, timeline) = watch::channel(Timeline::new(PRESENCE_TTL_MS));
        let observer =
            Observer { node, streams, timeline: sender, to_fetch: watch::Sender::default() };
        let task = task::spawn(async move {
            tokio::select! {
                () = observer.follow() => {}
                () = observer.follow_leader() => {}
                () = observer.fetch() => {}
                () = observer.serve() => {}
            }
        });
        Moves { timeline, _task: Arc::new(AbortOnDropHandle::new(task)) }
    }

    /// Returns an application's latest moves, oldest first.
    #[must_use]
    pub fn of(&self, app: &Name) -> Vec<Move> {
        self.timeline.borrow().moves(app).to_vec()
    }

    /// Waits until a move may have been added. Returns `false` once the timeline has stopped.
    pub(crate) async fn changed(&mut self) -> bool {
        self.timeline.changed().await.is_ok()
    }

    /// Returns what this node has counted for an application since the node started.
    #[must_use]
    pub fn totals(&self, app: &Name) -> Totals {
        self.timeline.borrow().totals(app)
    }
}

struct Observer {
    node: Node,
    streams: Streams,
    timeline: watch::Sender<Timeline>,
    /// The existing applications of which other members may know more moves.
    to_fetch: watch::Sender<BTreeSet<Name>>,
}

impl Observer {
    async fn follow(&self) {
        let mut view = View::default();
        let apply = |update| match update {
            Update::NoCluster => self.resume(&View::default()),
            Update::Loaded(_, all) => {
                view = View::default();
                all.into_iter().for_each(|(key, value)| view.take(&key, value.as_deref()));
                self.resume(&view);
            }
            Update::Changed(_, changes) => self.observe(&mut view, changes),
        };
        follow(self.node.cluster(), APPS, apply).await;
    }

    async fn follow_leader(&self) {
        let Ok(mut life) = self.node.cluster().life().await else { return };
        life.mark_changed();
        while life.changed().await.is_ok() {
            let view = life.borrow();
            // The time before this node joined a cluster is no outage.
            let has_leader = view.has_leader() || view.cluster.is_none();
            self.timeline.send_modify(|timeline| timeline.observe_leader(has_leader, wall()));
        }
    }

    fn resume(&self, view: &View) {
        self.timeline.send_modify(|timeline| timeline.resume(view));
        self.to_fetch.send_replace(view.apps().map(|(name, _)| name.clone()).collect());
    }

    fn observe(&self, view: &mut View, changes: Vec<Entry>) {
        let mut changed = SortedSet::new();
        for (key, value) in changes {
            if let Some(
                Key::App(name) | Key::Table(name) | Key::Update(name) | Key::Report(name, _),
            ) = Key::read(&key)
            {
                view.take(&key, value.as_deref());
                changed.insert(name);
            }
        }
        for name in changed {
            if self.timeline.send_if_modified(|it| it.observe(view, &name, wall())) {
                self.to_fetch.send_if_modified(|names| names.insert(name));
            } else if view.app(&name).is_none() {
                self.to_fetch.send_if_modified(|names| names.remove(&name));
            }
        }
    }

    /// Asks other members for the moves of the applications in `to_fetch`.
    async fn fetch(&self) {
        let (mut to_fetch, mut delay) = (self.to_fetch.subscribe(), FETCH_DELAY.0);
        while to_fetch.wait_for(|names| !names.is_empty()).await.is_ok() {
            sleep(delay).await;
            let Ok(status) = self.node.cluster().status().await else { continue };
            let names: Vec<Name> =
                self.to_fetch.send_replace(BTreeSet::new()).into_iter().collect();
            let others = || status.members.iter().filter(|it| it.node != self.node.id());
            let mut sources = 0;
            for member in others().filter(|member| member.reachable) {
                match self.fetch_from(member.node, &names).await {
                    Ok(()) => sources += 1,
                    Err(error) => debug!(peer = %member.node.short(), %error, "cannot fetch moves"),
                }
                if sources == MAX_SOURCES {
                    break;
                }
            }
            if sources == 0 && others().next().is_some() {
                self.to_fetch.send_modify(|pending| pending.extend(names));
                delay = (delay * 2).min(FETCH_DELAY.1);
            } else {
                delay = FETCH_DELAY.0;
            }
        }
    }

    async fn fetch_from(&self, peer: NodeId, names: &[Name]) -> io::Result<()> {
        let contacts = self.node.contacts().await.map_err(io::Error::other)?;
        let contact = contacts.into_iter().find(|contact| contact.node == peer);
        let contact = contact.ok_or_else(|| io::Error::other("the node's address is unknown"))?;
        let room = format!("{}/{ROOM}", contact.address);
        for names in names.chunks(MAX_REQUEST_APPS) {
            let request = async {
                let mut stream = self.streams.open(&room, peer).await?;
                write_messages(&mut stream, &[names]).await?;
                read_message::<Vec<u8>>(&mut stream, MAX_RESPONSE_BYTES).await
            };
            let response = timeout(REQUEST_TIMEOUT, request).await??;
            let all: SortedMap<Name, Vec<Move>> = serde_json::from_slice(&response)?;
            self.timeline.send_modify(|timeline| {
                all.iter().for_each(|(name, moves)| timeline.merge(name, moves));
            });
        }
        Ok(())
    }

    async fn serve(&self) {
        let (mut incoming, mut requests) = (self.streams.listen(ROOM), JoinSet::new());
        while let Some((peer, stream)) = incoming.next().await {
            while requests.try_join_next().is_some() {}
            if requests.len() < MAX_CONCURRENT_REQUESTS {
                let answer = answer(self.node.clone(), self.timeline.subscribe(), peer, stream);
                requests.spawn(task::boxed(timeout(REQUEST_TIMEOUT, answer)));
            }
        }
    }
}

async fn answer(
    node: Node,
    timeline: watch::Receiver<Timeline>,
    peer: NodeId,
    mut stream: Stream,
) -> io::Result<()> {
    if node.standing(peer).await.map_err(io::Error::other)? != Some(State::Active) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let names: Vec<Name> = read_message(&mut stream, MAX_REQUEST_BYTES).await?;
    let response = {
        let (timeline, names) = (timeline.borrow(), names.iter().take(MAX_REQUEST_APPS));
        encode(&names.map(|name| (name, timeline.moves(name))).collect::<SortedMap<_, _>>())
    };
    write_messages(&mut stream, &[response]).await?;
    stream.shutdown().await
}
