//! A node where somebody listens asks others for what is said to them: each other member, or in a large mesh each that announces
//! one of its subjects.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_core::apps::event::{
    Following, Heard, Interest, MAX_VALUE_BYTES, Pattern, Question, Speakers, Word,
};
use quorate_core::machine::{NodeId, Time};
use quorate_core::node::Contact;
use quorate_runtime_tokio::Node;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::MAX_NODES;
use super::links::{LATE_ROOM, Links, ROOM, SILENCE};
use crate::spoken::{hear, say};

/// What nobody listens to any more is asked for so long still: who was cut off comes back.
const LINGER: Duration = Duration::from_secs(60);
/// So often it is looked which nodes there are.
const LOOK: Duration = Duration::from_millis(250);
/// A node that is not reached is tried again after so long.
const AGAIN: Duration = Duration::from_secs(1);
/// The longest word between nodes.
const MAX_WORD_BYTES: usize = MAX_VALUE_BYTES + (1 << 10);

/// A connection to another node.
struct Link {
    address: String,
    /// The version of the interest that it has heard of.
    tried: watch::Receiver<u64>,
    _task: AbortOnDropHandle<()>,
}

/// What is asked of a node in a large mesh, besides the subjects.
#[derive(Clone, Debug)]
struct Late {
    speakers: watch::Receiver<Speakers>,
    /// Who has begun to listen at this time waits for the first answer.
    new: Option<Time>,
}

/// The nodes that are to be followed, and whether the mesh is large; nothing once the node has stopped.
pub(super) async fn whom(node: &Node, speakers: &Speakers) -> Option<(Vec<Contact>, bool)> {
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
    /// Follows others while somebody listens here.
    pub(super) async fn follow_all(&self) {
        let mut interest = self.interest.subscribe();
        while interest.wait_for(|interest| !interest.is_empty()).await.is_ok() {
            let mut nobody = self.interest.subscribe();
            tokio::select! {
                () = self.follow_each(&mut interest) => return,
                _ = nobody.wait_for(Interest::is_empty) => {}
            }
            self.live.send_replace(0);
        }
    }

    /// Keeps a connection to each node that is to be followed, until this one stops.
    async fn follow_each(&self, interest: &mut watch::Receiver<Interest>) {
        let (mut links, mut speakers) = (BTreeMap::<NodeId, Link>::new(), Speakers::default());
        // It outlasts a link, so that nothing is heard twice.
        let mut heard = BTreeMap::<NodeId, watch::Sender<Following>>::new();
        let (wanted, mut were_too_many) = (watch::Sender::default(), false);
        loop {
            let (version, subjects, now) = {
                let interest = interest.borrow_and_update();
                (interest.version(), interest.subjects(), self.clock.now())
            };
            speakers.want(&subjects, now);
            wanted.send_replace(speakers.clone());
            let Some((all, is_large)) = whom(&self.node, &speakers).await else { return };
            let addresses: BTreeMap<NodeId, &str> =
                all.iter().map(|it| (it.node, &it.address[..])).collect();
            links.retain(|node, link| addresses.get(node) == Some(&&link.address[..]));
            if !std::mem::replace(&mut were_too_many, all.len() > MAX_NODES) && were_too_many {
                warn!(
                    nodes = all.len(),
                    "more nodes speak of what is listened to here than are heard"
                );
                self.recent.send_modify(|recent| recent.hear(Heard::Gap));
            }
            for contact in all {
                if links.len() >= MAX_NODES || links.contains_key(&contact.node) {
                    continue;
                }
                let following = heard.entry(contact.node).or_default();
                let late = is_large.then(|| Late { speakers: wanted.subscribe(), new: Some(now) });
                let ((tell, tried), address) = (watch::channel(0), contact.address.clone());
                let (node, task) =
                    (contact.node, self.clone().follow(contact, late, following.clone(), tell));
                links.insert(
                    node,
                    Link { address, tried, _task: AbortOnDropHandle::new(tokio::spawn(task)) },
                );
            }
            if *self.live.borrow() < version {
                for link in links.values_mut() {
                    let _ = link.tried.wait_for(|tried| *tried >= version).await;
                }
                self.live.send_replace(version);
            }
            let _ = timeout(LOOK, interest.changed()).await;
            let lately = self.clock.before(LINGER);
            self.interest.send_if_modified(|interest| interest.forget(lately));
        }
    }

    /// Hears what is said to another node, for as long as this is wanted.
    async fn follow(
        self,
        other: Contact,
        mut late: Option<Late>,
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
            let late = late
                .as_mut()
                .map(|late| Late { speakers: late.speakers.clone(), new: late.new.take() });
            let heard = tokio::select! {
                biased;
                // It is asked for something else at once, from where it was.
                _ = interest.wait_for(|interest| interest.version() != version) => continue,
                heard = self.hear(&other, (question, late), &following, (version, &tried)) => heard,
            };
            if let Err(error) = heard {
                debug!(peer = %other.node.short(), %error, "no events are heard from a node");
            }
            // Nobody waits for it. If it has said something meanwhile, that is told once it is there.
            tried.send_replace(u64::MAX);
            sleep(AGAIN).await;
        }
    }

    async fn hear(
        &self,
        other: &Contact,
        (question, late): (Question, Option<Late>),
        following: &watch::Sender<Following>,
        (version, tried): (u64, &watch::Sender<u64>),
    ) -> io::Result<()> {
        let room = format!("{}/{}", other.address, if late.is_some() { LATE_ROOM } else { ROOM });
        let mut stream = timeout(SILENCE, self.streams.open(&room, other.node)).await??;
        say(&mut stream, &[question]).await?;
        let mut answer_by = None;
        if let Some(Late { speakers, new }) = &late {
            // The other node counts back from when it reads this, which has to be soon.
            answer_by = Some(Instant::now() + SILENCE);
            let ages = speakers.borrow().ages(self.clock.now(), SILENCE.as_millis() as u64, *new);
            say(&mut stream, &[ages]).await?;
        }
        loop {
            let word: Word = timeout(SILENCE, hear(&mut stream, MAX_WORD_BYTES)).await??;
            if answer_by.take().is_some_and(|by| by < Instant::now()) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if let Word::Said(_, event) = &word
                && event.node != other.node
            {
                return Err(io::Error::other("it tells what was said to others"));
            }
            // Who listens since before this node was reached would have heard what was said there.
            let before = late.is_none() && *self.live.borrow() > 0;
            following.send_modify(|following| {
                if let Some(heard) = following.take(word, before) {
                    self.recent.send_modify(|recent| recent.hear(heard));
                }
            });
            tried.send_if_modified(|tried| std::mem::replace(tried, version) != version);
        }
    }
}
