//! A node tells those that follow it what is said to it, and all others about what.

use std::io;
use std::time::Duration;

use quorate_core::apps::event::{
    Age, MAX_AGES, MAX_SUBJECT_BYTES, MAX_SUBJECTS, Question, Telling,
};
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::streams::Stream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::MAX_NODES;
use super::links::{LATE_ROOM, Links, QUIET, ROOM, SILENCE};
use crate::spoken::{hear, say};

/// The longest question.
const MAX_ASKED_BYTES: usize = MAX_SUBJECTS * (MAX_SUBJECT_BYTES + 2) + 64;
const MAX_AGES_BYTES: usize = MAX_AGES * (MAX_SUBJECT_BYTES + 12) + 64;
/// So often it is looked which subjects nobody speaks of any more.
const FORGET: Duration = Duration::from_secs(60);

impl Links {
    /// Has all know the subjects of what is said here.
    pub(super) async fn announce(&self) {
        let mut saying = self.saying.subscribe();
        loop {
            self.saying.send_modify(|saying| saying.forget(self.clock.now()));
            let subjects = saying.borrow_and_update().subjects().map(ToString::to_string).collect();
            if self.node.announce(subjects).await.is_err() {
                return;
            }
            let _ = timeout(FORGET, saying.changed()).await;
        }
    }

    pub(super) async fn tell_all(&self) {
        let (mut early, mut late) = (self.streams.listen(ROOM), self.streams.listen(LATE_ROOM));
        loop {
            let ((peer, stream), is_late) = tokio::select! {
                Some(next) = early.next() => (next, false),
                Some(next) = late.next() => (next, true),
                else => return,
            };
            if *self.followers.borrow() >= MAX_NODES {
                debug!(peer = %peer.short(), "as many nodes follow this one as may");
                continue;
            }
            let (links, here) = (self.clone(), Follower::new(&self.followers));
            tokio::spawn(async move {
                if let Err(error) = links.tell(peer, stream, is_late).await {
                    debug!(peer = %peer.short(), %error, "a node is told no more events");
                }
                drop(here);
            });
        }
    }

    /// Tells another node what is said to this one.
    async fn tell(&self, peer: NodeId, mut stream: Stream, is_late: bool) -> io::Result<()> {
        let asked: Question = timeout(SILENCE, hear(&mut stream, MAX_ASKED_BYTES)).await??;
        let mut recent = self.recent.subscribe();
        let telling = if is_late {
            let ages: Vec<Age> = timeout(SILENCE, hear(&mut stream, MAX_AGES_BYTES)).await??;
            self.saying.borrow().answer(asked, &ages, &recent.borrow(), self.clock.now())
        } else {
            Telling::begin(asked, &recent.borrow())
        };
        let mut telling =
            telling.ok_or_else(|| io::Error::other("it asks for too many subjects"))?;
        let mut told = Instant::now();
        loop {
            // Whoever was removed is told nothing more.
            if self.node.standing(peer).await.map_err(io::Error::other)? != Some(State::Active) {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            let words = telling.words(self.node.id(), &recent.borrow_and_update());
            // How far this is can wait, if there was nothing of interest.
            if words.len() > 1 || told.elapsed() >= QUIET {
                timeout(SILENCE, say(&mut stream, &words)).await??;
                told = Instant::now();
            }
            if telling.is_done(&recent.borrow()) {
                let _ = timeout_at(told + QUIET, recent.changed()).await;
            }
        }
    }
}

/// Counts a node that follows this one, as long as it does.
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
