//! What keeps the cluster from serving etcd clients: alarms, and a snapshot that is still loading.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::Record;

/// Maximum number of raised alarms.
pub const MAX_ALARMS: usize = 256;

/// The kind of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Alarm {
    /// Refuses puts and new leases.
    NoSpace,
    /// Refuses all writes.
    Corrupt,
}

/// What a write does to the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// It deletes or compacts.
    NeedsNoSpace,
    /// It may put a key or grant a lease.
    NeedsSpace,
}

/// The snapshot from which a cluster was founded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Origin {
    /// The SHA-256 hash at the end of the file.
    pub hash: [u8; 32],
    /// The node that still has to load it. Only one may, so that no late batch of another
    /// overwrites what a client has written.
    pub loader: Option<NodeId>,
}

/// The next step of a member, with regard to the cluster's [`Origin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// Serve clients.
    Serve,
    /// Load the snapshot, from its beginning.
    Load,
    /// Wait for the member that loads it.
    Wait,
    /// Stop, because this member must load the snapshot but was started without it.
    LacksSnapshot,
    /// Stop, because the cluster has other data than the operator expects.
    OtherOrigin,
}

/// The snapshot that a member's settings name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expected {
    /// They name none.
    Nothing,
    /// The file has been deleted.
    Deleted,
    /// The file has this hash.
    Hash([u8; 32]),
}

/// The raised alarms, and the cluster's origin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Each with the id of the member for which it was raised. It applies to all.
    alarms: Vec<(u64, Alarm)>,
    origin: Option<Origin>,
}

impl Record for Condition {
    const KEY: &'static str = ".quorate/etcd/condition";
}

impl Condition {
    /// Returns the condition of a new cluster whose `loader` has yet to load a snapshot.
    #[must_use]
    pub fn loading(hash: [u8; 32], loader: NodeId) -> Condition {
        Condition { alarms: Vec::new(), origin: Some(Origin { hash, loader: Some(loader) }) }
    }

    /// Returns whether the registry has only a part of its snapshot.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.origin.is_some_and(|origin| origin.loader.is_some())
    }

    /// Records that the registry has all of its snapshot.
    pub fn finish_loading(&mut self) {
        self.origin.iter_mut().for_each(|origin| origin.loader = None);
    }

    /// Decides what the member `me` does next.
    #[must_use]
    pub fn start(&self, me: NodeId, expected: Expected) -> Start {
        let Some(Origin { hash, loader }) = self.origin else {
            return if expected == Expected::Nothing { Start::Serve } else { Start::OtherOrigin };
        };
        match (loader, expected) {
            (_, Expected::Hash(other)) if other != hash => Start::OtherOrigin,
            (None, _) => Start::Serve,
            (Some(loader), _) if loader != me => Start::Wait,
            (Some(_), Expected::Hash(_)) => Start::Load,
            (Some(_), _) => Start::LacksSnapshot,
        }
    }

    /// Returns the raised alarms.
    #[must_use]
    pub fn alarms(&self) -> &[(u64, Alarm)] {
        &self.alarms
    }

    /// Raises an alarm. Returns false if there are too many.
    #[must_use]
    pub fn raise(&mut self, member: u64, alarm: Alarm) -> bool {
        let is_new = !self.alarms.contains(&(member, alarm));
        if is_new && self.alarms.len() < MAX_ALARMS {
            self.alarms.push((member, alarm));
        }
        self.alarms.contains(&(member, alarm))
    }

    /// Disarms an alarm. Returns whether it was raised.
    pub fn disarm(&mut self, member: u64, alarm: Alarm) -> bool {
        self.alarms.extract_if(.., |it| *it == (member, alarm)).count() > 0
    }

    /// Returns the alarm that refuses a request, if there is one.
    #[must_use]
    pub fn refuses(&self, effect: Effect) -> Option<Alarm> {
        let is_raised = |alarm| self.alarms.iter().any(|(_, it)| *it == alarm);
        if is_raised(Alarm::Corrupt) {
            return Some(Alarm::Corrupt);
        }
        (effect == Effect::NeedsSpace && is_raised(Alarm::NoSpace)).then_some(Alarm::NoSpace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOADER: NodeId = NodeId([1; 32]);
    const OTHER: NodeId = NodeId([2; 32]);
    const FILE: Expected = Expected::Hash([7; 32]);

    #[test]
    fn nobody_serves_a_part_of_a_snapshot_and_one_member_loads_it() {
        let mut condition = Condition::loading([7; 32], LOADER);
        for expected in [Expected::Nothing, Expected::Deleted, FILE] {
            assert_eq!(condition.start(OTHER, expected), Start::Wait);
            assert_ne!(condition.start(LOADER, expected), Start::Serve);
        }
        assert_eq!(condition.start(LOADER, FILE), Start::Load);
        condition.finish_loading();
        for expected in [Expected::Nothing, Expected::Deleted, FILE] {
            assert_eq!(condition.start(LOADER, expected), Start::Serve);
        }
    }

    #[test]
    fn a_snapshot_is_never_ignored() {
        let mut restored = Condition::loading([8; 32], LOADER);
        restored.finish_loading();
        assert_eq!(restored.start(LOADER, FILE), Start::OtherOrigin);
        for expected in [Expected::Deleted, FILE] {
            assert_eq!(Condition::default().start(LOADER, expected), Start::OtherOrigin);
        }
    }

    #[test]
    fn an_alarm_applies_until_every_member_has_disarmed_it() {
        let mut condition = Condition::default();
        assert!(condition.raise(1, Alarm::NoSpace) && condition.raise(2, Alarm::NoSpace));
        assert!(condition.disarm(1, Alarm::NoSpace) && !condition.disarm(1, Alarm::NoSpace));
        assert_eq!(condition.refuses(Effect::NeedsSpace), Some(Alarm::NoSpace));
        assert_eq!(condition.refuses(Effect::NeedsNoSpace), None);
        assert!(condition.disarm(2, Alarm::NoSpace));
        assert_eq!(condition.refuses(Effect::NeedsSpace), None);
    }

    #[test]
    fn a_record_of_a_later_version_is_not_read() {
        let bytes = Condition::loading([7; 32], LOADER).encode();
        assert!(Condition::decode(&bytes).is_some_and(|it| it.is_loading()));
        assert_eq!(Condition::decode(&[&bytes[..], &[0]].concat()), None);
        assert_eq!(Condition::decode(&[&[2], &bytes[1..]].concat()), None);
    }
}
