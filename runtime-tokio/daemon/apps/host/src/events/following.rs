//! The subscribing end of event connections. A node with subscribers requests the events published
//! on every other member or, in a large mesh, on each node that announces one of its subjects.

use std::io;
use std::time::Duration;

use quorate_core::apps::event::{
    FeedItem, FeedMessage, Following, Interest, Pattern, Question, WantedSubjects,
};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, Time};
use quorate_core::node::Contact;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::messages::{Trailing, read_with_trailer, write_messages};
use quorate_runtime_tokio::task;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use crate::events::MAX_NODES;
use crate::events::links::{
    LATE_ROOM, Links, MAX_MESSAGE_BYTES, PEER_TIMEOUT, RECONNECT_DELAY, ROOM,
};

/// Time for which a subject is still requested after its last subscriber has left, in case that
/// subscriber reconnects.
const LINGER: Duration = Duration::from_secs(60);
/// Interval at which the set of nodes to follow is refreshed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A connection to another node.
struct Link {
    address: String,
    /// The latest version of the interest that the other node has received.
    tried: watch::Receiver<u64>,
    _task: AbortOnDropHandle<()>,
}

/// The additional request parameters in a large mesh, where a publisher may be discovered late.
#[derive(Clone, Debug)]
struct LateSubscription {
    speakers: watch::Receiver<WantedSubjects>,
    /// Subscribers that started at this time are waiting for the first response.
    new: Option<Time>,
}

/// Returns the nodes to follow and whether the mesh is large, or `None` once the node has stopped.
pub(crate) async fn nodes_to_follow(
    node: &Node,
    speakers: &WantedSubjects,
) -> Option<(Vec<Contact>, bool)> {
    let Some(announced) = node.speakers().await.ok()? else {
        let others = node.contacts().await.ok()?.into_iter();
        return Some((others.filter(|other| other.node != node.id()).collect(), false));
    };
    let of_use = announced.into_iter().filter_map(|(contact, subjects)| {
        let subjects: Vec<Pattern> =
            subjects.iter().filter_map(|subject| subject.parse().ok()).collect();
        speakers.wants(&subjects).then_some(contact)
    });
    Some((of_use.collect(), true))
}

impl Links {
    /// Follows other nodes whenever this node has subscribers.
    pub(crate) async fn follow_all(&self) {
        let mut interest = self.interest.subscribe();
        while interest.wait_for(|interest| !interest.is_empty()).await.is_ok() {
            let mut interest_rx = self.interest.subscribe();
            tokio::select! {
                () = self.follow_each(&mut interest) => return,
                _ = interest_rx.wait_for(Interest::is_empty) => {}
            }
            self.live.send_replace(0);
        }
    }

    /// Maintains a connection to each node that must be followed, until this node stops.
    async fn follow_each(&self, interest: &mut watch::Receiver<Interest>) {
        let (mut links, mut speakers) =
            (SortedMap::<NodeId, Link>::new(), WantedSubjects::default());
        // These positions outlive the connections, so that no event is delivered twice.
        let mut followed = SortedMap::<NodeId, watch::Sender<Following>>::new();
        let (wanted, mut were_too_many) = (watch::Sender::default(), false);
        loop {
            let (version, subjects, now) = {
                let interest = interest.borrow_and_update();
                (interest.version(), interest.subjects(), self.clock.now())
            };
            speakers.want(&subjects, now);
            wanted.send_replace(speakers.clone());
            let Some((all, is_large)) = nodes_to_follow(&self.node, &speakers).await else {
                return;
            };
            let addresses: SortedMap<NodeId, &str> =
                all.iter().map(|it| (it.node, &it.address[..])).collect();
            links.retain(|node, link| addresses.get(node) == Some(&&link.address[..]));
            if !std::mem::replace(&mut were_too_many, all.len() > MAX_NODES) && were_too_many {
                warn!(
                    nodes = all.len(),
                    "too many nodes publish on the subscribed subjects: events from some of them are not received"
                );
                self.recent.send_modify(|recent| recent.hear(FeedItem::Gap));
            }
            for contact in all {
                if links.len() >= MAX_NODES || links.contains_key(&contact.node) {
                    continue;
                }
                let following = followed.entry(contact.node).or_default();
                let late = is_large
                    .then(|| LateSubscription { speakers: wanted.subscribe(), new: Some(now) });
                let ((tried_tx, tried), address) = (watch::channel(0), contact.address.clone());
                let (node, task) =
                    (contact.node, self.clone().follow(contact, late, following.clone(), tried_tx));
                links.insert(
                    node,
                    Link { address, tried, _task: AbortOnDropHandle::new(task::spawn(task)) },
                );
            }
            if *self.live.borrow() < version {
                for link in links.values_mut() {
                    let _ = link.tried.wait_for(|tried| *tried >= version).await;
                }
                self.live.send_replace(version);
            }
            let _ = timeout(POLL_INTERVAL, interest.changed()).await;
            let lately = self.clock.before(LINGER);
            self.interest.send_if_modified(|interest| interest.forget(lately));
        }
    }

    /// Receives the events published on another node, and reconnects after failures, until
    /// cancelled.
    async fn follow(
        self,
        other: Contact,
        mut late: Option<LateSubscription>,
        following: watch::Sender<Following>,
        tried: watch::Sender<u64>,
    ) {
        let mut interest = self.interest.subscribe();
        loop {
            let (version, subjects) = {
                let interest = interest.borrow_and_update();
                (interest.version(), interest.subjects())
            };
            let question = Question { from: following.borrow().place, subjects };
            let late = late.as_mut().map(|late| LateSubscription {
                speakers: late.speakers.clone(),
                new: late.new.take(),
            });
            let heard = tokio::select! {
                biased;
                // When the subjects change, immediately send a new request from the current
                // position.
                _ = interest.wait_for(|interest| interest.version() != version) => continue,
                heard = self.receive_from(&other, (question, late), &following, (version, &tried)) => heard,
            };
            if let Err(error) = heard {
                debug!(peer = %other.node.short(), %error, "cannot receive events from a node");
            }
            // Subscribers do not wait for an unreachable node. Its events in the meantime are
            // reported once it is reached.
            tried.send_replace(u64::MAX);
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn receive_from(
        &self,
        other: &Contact,
        (question, late): (Question, Option<LateSubscription>),
        following: &watch::Sender<Following>,
        (version, tried): (u64, &watch::Sender<u64>),
    ) -> io::Result<()> {
        let room = format!("{}/{}", other.address, if late.is_some() { LATE_ROOM } else { ROOM });
        let mut stream = timeout(PEER_TIMEOUT, self.streams.open(&room, other.node)).await??;
        write_messages(&mut stream, &[question]).await?;
        let mut answer_by = None;
        if let Some(LateSubscription { speakers, new }) = &late {
            // The other node measures the ages back from when it reads this message, so it must
            // read it soon.
            answer_by = Some(Instant::now() + PEER_TIMEOUT);
            let ages =
                speakers.borrow().ages(self.clock.now(), PEER_TIMEOUT.as_millis() as u64, *new);
            write_messages(&mut stream, &[ages]).await?;
        }
        loop {
            let (mut message, trailer) =
                timeout(PEER_TIMEOUT, read_with_trailer(&mut stream, MAX_MESSAGE_BYTES)).await??;
            let (source, Trailing(context)) = trailer.unwrap_or((None, Trailing(None)));
            if answer_by.take().is_some_and(|by| by < Instant::now()) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if let FeedMessage::Said(_, event) = &mut message {
                event.app = source;
                if event.node != other.node {
                    return Err(io::Error::other(
                        "the peer sent an event that another node published",
                    ));
                }
            }
            // Subscribers that were live before this node was reached should have received its
            // earlier events.
            let before = late.is_none() && *self.live.borrow() > 0;
            following.send_modify(|following| {
                if let Some(entry) = following.take(message, before) {
                    self.recent.send_modify(|recent| {
                        recent.push(entry, following.place);
                        self.traces.record(recent, context);
                    });
                }
            });
            tried.send_if_modified(|tried| std::mem::replace(tried, version) != version);
        }
    }
}
