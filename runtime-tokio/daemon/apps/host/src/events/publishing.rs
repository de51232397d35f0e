//! The publishing end of event connections. A node sends the events published on it to its
//! followers, and announces their subjects to all nodes.

use std::io;
use std::time::Duration;

use quorate_core::apps::event::{
    Age, FeedMessage, FeedSender, MAX_AGES, MAX_SUBJECT_BYTES, MAX_SUBJECTS, Question,
};
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::net::messages::{Trailing, read_message, write_messages};
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::task;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use crate::events::MAX_NODES;
use crate::events::links::{HEARTBEAT_INTERVAL, LATE_ROOM, Links, PEER_TIMEOUT, ROOM};

/// Maximum size of a request, in bytes.
const MAX_REQUEST_BYTES: usize = MAX_SUBJECTS * (MAX_SUBJECT_BYTES + 2) + 64;
const MAX_AGES_BYTES: usize = MAX_AGES * (MAX_SUBJECT_BYTES + 12) + 64;
/// Interval at which subjects without recent events are expired.
const EXPIRE_INTERVAL: Duration = Duration::from_secs(60);

impl Links {
    /// Announces the subjects published on this node to the mesh.
    pub(crate) async fn announce(&self) {
        let mut saying = self.published.subscribe();
        loop {
            self.published.send_modify(|saying| saying.forget(self.clock.now()));
            let subjects = saying.borrow_and_update().subjects().map(ToString::to_string).collect();
            if self.node.announce(subjects).await.is_err() {
                return;
            }
            let _ = timeout(EXPIRE_INTERVAL, saying.changed()).await;
        }
    }

    pub(crate) async fn serve_followers(&self) {
        let (mut early, mut late) = (self.streams.listen(ROOM), self.streams.listen(LATE_ROOM));
        loop {
            let ((peer, stream), is_late) = tokio::select! {
                Some(next) = early.next() => (next, false),
                Some(next) = late.next() => (next, true),
                else => return,
            };
            if *self.followers.borrow() >= MAX_NODES {
                debug!(peer = %peer.short(), "rejected a follower: this node already has the maximum number");
                continue;
            }
            let (links, here) = (self.clone(), Follower::new(&self.followers));
            task::spawn(async move {
                if let Err(error) = links.serve_follower(peer, stream, is_late).await {
                    debug!(peer = %peer.short(), %error, "stopped sending events to a node");
                }
                drop(here);
            });
        }
    }

    /// Sends the events published on this node to `peer`.
    async fn serve_follower(
        &self,
        peer: NodeId,
        mut stream: Stream,
        is_late: bool,
    ) -> io::Result<()> {
        let request: Question =
            timeout(PEER_TIMEOUT, read_message(&mut stream, MAX_REQUEST_BYTES)).await??;
        let mut recent = self.recent.subscribe();
        let telling = if is_late {
            let ages: Vec<Age> =
                timeout(PEER_TIMEOUT, read_message(&mut stream, MAX_AGES_BYTES)).await??;
            self.published.borrow().answer(request, &ages, &recent.borrow(), self.clock.now())
        } else {
            FeedSender::begin(request, &recent.borrow())
        };
        let mut telling =
            telling.ok_or_else(|| io::Error::other("the peer requested too many subjects"))?;
        let mut sent_at = Instant::now();
        loop {
            // A node that was removed from the mesh gets no more events.
            if self.node.standing(peer).await.map_err(io::Error::other)? != Some(State::Active) {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            let words = telling.words(self.node.id(), &recent.borrow_and_update());
            // A position update without any events can wait for the next heartbeat.
            if words.len() > 1 || sent_at.elapsed() >= HEARTBEAT_INTERVAL {
                let trailer = |it: &FeedMessage| match it {
                    FeedMessage::Said(next, event) => {
                        (event.app.clone(), Trailing(self.traces.before(*next)))
                    }
                    _ => (None, Trailing(None)),
                };
                let messages: Vec<_> = words.iter().map(|it| (it, trailer(it))).collect();
                timeout(PEER_TIMEOUT, write_messages(&mut stream, &messages)).await??;
                sent_at = Instant::now();
            }
            if telling.is_done(&recent.borrow()) {
                let _ = timeout_at(sent_at + HEARTBEAT_INTERVAL, recent.changed()).await;
            }
        }
    }
}

/// A guard that counts one follower of this node until it is dropped.
struct Follower(watch::Sender<usize>);

impl Follower {
    fn new(followers: &watch::Sender<usize>) -> Follower {
        followers.send_modify(|followers| *followers += 1);
        Follower(followers.clone())
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.send_modify(|followers| *followers -= 1);
    }
}
