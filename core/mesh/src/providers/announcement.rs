//! The contents and schedule of this node's own announcement.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Cx, Time, earliest};
use quorate_store::hash::Hash;
use quorate_store::identity::{Identity, Signature};

use super::message::{
    Announcement, MAX_CONTENTS, MAX_SOUGHT, MAX_SUBJECT_BYTES, MAX_SUBJECTS, Topic,
};
use super::{ENOUGH, LIFE_MS, PACE_MS, PROVIDE_MS, REFRESH_MS};

/// Maximum number of scheduled answers to searches. Searches beyond it must be repeated.
const MAX_ANSWERS: usize = 256;
quorate_machine::limit!(MAX_ANSWERS: usize, 2..=16);

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct OwnAnnouncement {
    pub(super) identity: Identity,
    /// The configured time to live, in milliseconds.
    pub(super) life_ms: u64,
    network: Option<Hash>,
    address: Option<String>,
    serial: u64,
    /// The provided contents, each with the time until which it is announced.
    contents: SortedMap<Hash, Time>,
    subjects: Vec<String>,
    seeks: SortedSet<Hash>,
    /// Sought contents that this node has: when to announce each, and how many other nodes have
    /// announced it since.
    answers: SortedMap<Hash, (Time, usize)>,
    /// Whether the last announcement is out of date.
    is_changed: bool,
    /// The earliest time for the next announcement. `refresh_at` is the latest.
    not_before: Time,
    refresh_at: Option<Time>,
}

impl OwnAnnouncement {
    pub(super) fn new(identity: Identity) -> OwnAnnouncement {
        OwnAnnouncement {
            identity,
            life_ms: LIFE_MS,
            network: None,
            address: None,
            serial: 0,
            contents: SortedMap::new(),
            subjects: Vec::new(),
            seeks: SortedSet::new(),
            answers: SortedMap::new(),
            is_changed: false,
            not_before: Time::ZERO,
            refresh_at: None,
        }
    }

    /// Returns the initial time to live of an announcement. One that seeks content has the default,
    /// because receivers infer its age from the remaining time.
    pub(super) fn life_ms_of(&self, announcement: &Announcement) -> u64 {
        if announcement.seeks.is_empty() { self.life_ms } else { LIFE_MS }
    }

    pub(super) fn network(&self) -> Option<Hash> {
        self.network
    }

    pub(super) fn set_location(&mut self, network: Hash, address: Option<String>) {
        let has_moved = (self.network, &self.address) != (Some(network), &address);
        self.is_changed |= has_moved && self.refresh_at.is_some();
        (self.network, self.address) = (Some(network), address);
    }

    /// Schedules the current announcement, if there is one, to be signed and sent again.
    pub(super) fn renew(&mut self) {
        self.is_changed |= self.refresh_at.is_some();
    }

    pub(super) fn provide(&mut self, content: Hash, now: Time) {
        self.contents.insert(content, now.after_ms(PROVIDE_MS));
        self.is_changed = true;
        if self.contents.len() > MAX_CONTENTS {
            let others = self.contents.iter().filter(|(other, _)| **other != content);
            let oldest = others.min_by_key(|(_, until)| **until).map(|(oldest, _)| *oldest);
            self.contents.retain(|content, _| Some(*content) != oldest);
        }
    }

    pub(super) fn withdraw(&mut self, content: &Hash) {
        self.answers.remove(content);
        self.is_changed |= self.contents.remove(content).is_some();
    }

    pub(super) fn set_subjects(&mut self, mut subjects: Vec<String>) {
        subjects.retain(|subject| subject.len() <= MAX_SUBJECT_BYTES);
        subjects.truncate(MAX_SUBJECTS);
        self.is_changed |= subjects != self.subjects;
        self.subjects = subjects;
    }

    pub(super) fn seek(&mut self, content: Hash) {
        if self.seeks.len() < MAX_SOUGHT {
            self.is_changed |= self.seeks.insert(content);
        }
    }

    /// Schedules `content` to be announced at `at`, unless enough other nodes announce it first.
    pub(super) fn answer(&mut self, content: Hash, at: Time) {
        if self.answers.len() < MAX_ANSWERS::get() {
            self.answers.entry(content).or_insert((at, 0));
        }
    }

    /// Records that another node has just announced `content`.
    pub(super) fn answered(&mut self, content: &Hash) {
        let Some((_, others)) = self.answers.get_mut(content) else { return };
        *others += 1;
        if *others >= ENOUGH {
            self.answers.remove(content);
        }
    }

    /// Schedules an announcement that supersedes one with `serial`, which this node made before a
    /// restart.
    pub(super) fn supersede(&mut self, serial: u64) {
        self.serial = self.serial.max(serial);
        self.is_changed = true;
    }

    /// Returns the next announcement, if one is due, and whether a change made it due.
    pub(super) fn announce(&mut self, cx: Cx) -> Option<(Announcement, bool)> {
        let due: Vec<_> = self.answers.extract_if(|_, (at, _)| *at <= cx.now).collect();
        due.into_iter().for_each(|(content, _)| self.provide(content, cx.now));
        let network = self.network?;
        if self.due().is_none_or(|at| at > cx.now) {
            return None;
        }
        self.contents.retain(|_, until| *until > cx.now);
        let contents = self.contents.keys().copied().map(Topic::Content);
        let provides: Vec<Topic> =
            contents.chain(self.subjects.iter().cloned().map(Topic::Subject)).collect();
        // Using the wall clock is only an optimization: a restarted node then need not first learn
        // its previous serial number.
        self.serial = self.serial.saturating_add(1).max(cx.wall.0);
        let is_changed = core::mem::take(&mut self.is_changed);
        self.not_before = cx.now.after_ms(PACE_MS);
        let life_ms = if self.seeks.is_empty() { self.life_ms } else { LIFE_MS };
        let refresh_ms = life_ms * REFRESH_MS / LIFE_MS;
        self.refresh_at = (!provides.is_empty()).then(|| cx.now.after_ms(refresh_ms));
        let seeks = self.seeks.iter().copied().collect();
        self.seeks.clear();
        let announcement = Announcement {
            node: cx.me,
            serial: self.serial,
            address: self.address.clone().unwrap_or_default(),
            provides,
            seeks,
            signature: Signature::from_bytes(&[0; Signature::BYTES]),
        };
        Some((announcement.signed_by(self.identity.newest(), &network), is_changed))
    }

    fn due(&self) -> Option<Time> {
        self.network.and(if self.is_changed { Some(self.not_before) } else { self.refresh_at })
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        earliest(self.due(), self.answers.values().map(|(at, _)| *at).min())
    }

    pub(super) fn check(&self) {
        assert!(self.contents.len() <= MAX_CONTENTS && self.answers.len() <= MAX_ANSWERS::get());
    }
}
