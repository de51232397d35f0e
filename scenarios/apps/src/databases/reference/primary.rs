//! What a primary may do and must do.
//!
//! - A change is durable as soon as all who count have it, and no sooner. It is sent at once, and again until it is answered.
//! - Pages are compared only with who lacks more than is kept in memory, or has something else.
//! - Each write changes the set. Who lacks a commit is left out once that has waited for its patience, if enough are left;
//!   if not, the host is told. Who has everything is added, once it has had it for a while.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::machine::{Cx, Input, NodeId, Time};
use quorate_core::replication::{Command, Event, MESSAGE_BYTES, Message, Replication, Stand};

use super::{AGAIN_US, Did, Known, due};

#[derive(Clone, Debug)]
pub(super) struct Primary {
    /// When it became one.
    since: Time,
    members: BTreeSet<NodeId>,
    peers: BTreeMap<NodeId, Peer>,
    durable: u64,
    /// When the oldest commit has waited for long enough.
    patience: Option<Time>,
    /// How often it has said that commits wait, since the last was durable.
    short: u32,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    /// The last change that it has said it has.
    has: Option<u64>,
    compares: bool,
    /// From when on it may be added.
    settled: Time,
    /// When something was last said between the two.
    spoken: Time,
}

impl Primary {
    pub(super) fn new(cx: Cx, stand: Stand, known: &Known) -> Primary {
        let (members, durable) = (known.members().copied().collect(), stand.position.txid);
        Primary {
            since: cx.now,
            members,
            peers: BTreeMap::new(),
            durable,
            patience: None,
            short: 0,
        }
    }

    fn has(&self, peer: &NodeId) -> Option<u64> {
        self.peers.get(peer).and_then(|it| it.has)
    }

    pub(super) fn forget(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
    }

    /// A peer says where it stands; whether nothing is known to be wrong with that.
    pub(super) fn heard(
        &mut self,
        cx: Cx,
        from: NodeId,
        stand: Stand,
        known: &Known,
        copy: &Replication,
    ) -> bool {
        if !known.linked.contains(&from) {
            return true;
        }
        let txid = stand.position.txid;
        let is_ours = known.stand(txid).map_or_else(|| copy.history().has(stand), |it| it == stand);
        let peer = self.peers.entry(from).or_default();
        if peer.has.is_none() && !self.members.contains(&from) {
            let are_enough = self.members.len() >= known.config.copies;
            peer.settled = cx.now.after_us(if are_enough { known.config.settle_us } else { 1 });
        }
        peer.has = peer.has.max(Some(txid)).filter(|_| is_ours);
        (peer.compares, peer.spoken) = (!is_ours, cx.now);
        is_ours
    }

    pub(super) fn registered(&mut self, cx: Cx, known: &Known) {
        let members = known.members().copied().collect();
        for gone in self.members.difference(&members) {
            self.peers.entry(*gone).or_default().settled = cx.now.after_us(known.config.settle_us);
        }
        self.members = members;
    }

    pub(super) fn sent(&mut self, cx: Cx, to: NodeId, message: &Message, known: &Known) {
        let peer = self.peers.entry(to).or_default();
        peer.spoken = cx.now;
        match message {
            Message::Fetch { .. } => {
                let is_behind = peer.has.is_some_and(|has| has < known.before.position.txid);
                assert!(
                    is_behind || peer.compares && peer.has.is_none(),
                    "pages are compared for what is in memory"
                );
                peer.compares = true;
            }
            Message::Append { after, changes, .. } => {
                let txid = after.position.txid;
                assert!(peer.has.is_some_and(|has| has <= txid), "it is sent what it has");
                let follow = (txid + 1..).zip(changes).all(|(txid, it)| {
                    known.change(txid).is_some_and(|kept| {
                        (kept.stand, kept.body.len()) == (it.stand, it.body.len())
                    })
                });
                assert!(follow && known.stand(txid) == Some(*after), "other changes than are kept");
                let bytes: usize = changes.iter().map(|it| it.body.len()).sum();
                assert!(
                    changes.len() == 1 || (1..=MESSAGE_BYTES).contains(&bytes),
                    "{bytes} bytes"
                );
                let next = known.change(txid + 1 + changes.len() as u64);
                assert!(
                    next.is_none_or(|it| bytes + it.body.len() > MESSAGE_BYTES),
                    "more would fit"
                );
            }
            Message::Seal { .. } | Message::Stands { .. } => {}
        }
    }

    /// Up to where all have it who count, or may by now; nothing while they are too few.
    fn everywhere(&self, me: NodeId, known: &Known) -> u64 {
        if self.members.len() < known.config.copies && !known.config.alone {
            return 0;
        }
        let last = known.window.back().map_or(known.before, |it| it.stand).position.txid;
        let asked = known.writing.iter().flat_map(|(members, _)| members);
        let others = self.members.iter().chain(asked).filter(|it| **it != me);
        others.map(|it| self.has(it).unwrap_or(0)).min().unwrap_or(last)
    }

    pub(super) fn told(&mut self, cx: Cx, event: &Event, known: &Known) {
        match *event {
            Event::Durable(txid) => {
                assert!(txid > self.durable, "{txid} was durable before");
                assert_eq!(txid, self.everywhere(cx.me, known), "that is not what all have");
                (self.durable, self.patience, self.short) = (txid, None, 0);
            }
            Event::Short { have, want } => {
                assert!(have < want && want == known.config.copies && !known.config.alone);
                let others = self.members.iter().filter(|it| self.has(it) > Some(self.durable));
                assert!(
                    [self.members.len(), 1 + others.count()].contains(&have),
                    "there are not {have}"
                );
                // Once for too few members, and once for those that are silent.
                self.short += 1;
                assert!(self.short <= 2, "it says again and again that commits wait");
            }
            _ => {}
        }
    }

    pub(super) fn writes(&self, cx: Cx, new: &BTreeSet<NodeId>, known: &Known) {
        assert!(*new != self.members, "the set is written as it is");
        assert!(new.contains(&cx.me), "it leaves itself out");
        for added in new.difference(&self.members) {
            assert!(self.has(added) >= Some(self.durable), "a copy is added that lacks commits");
            assert!(self.peers[added].settled <= cx.now, "a copy is added that has only just come");
        }
        for gone in self.members.difference(new) {
            assert!(new.len() >= known.config.copies || known.config.alone, "too few are left");
            let is_late = self.patience.is_some_and(|at| at <= cx.now)
                && self.has(gone) <= Some(self.durable);
            let was_waited_for = cx.now == self.since && self.has(gone) < Some(self.durable);
            assert!(is_late || was_waited_for, "a member is left out that has not been waited for");
        }
    }

    /// What it must have done by the end of a step.
    pub(super) fn stepped(
        &mut self,
        cx: Cx,
        input: &Input<Replication>,
        did: &[Did],
        known: &Known,
        copy: &Replication,
    ) {
        let (last, ticks) = (copy.stand().position.txid, matches!(input, Input::Tick));
        assert!(self.durable >= self.everywhere(cx.me, known), "all have it, and nobody is told");
        if did.iter().any(|it| matches!(it, Did::Told(Event::Ready(_)))) && known.writing.is_none()
        {
            let rest = 1 + self.members.iter().filter(|it| self.has(it) >= Some(last)).count();
            let are_enough = rest >= known.config.copies || known.config.alone;
            assert!(
                rest == self.members.len() || !are_enough,
                "who was waited for in vain is waited for again"
            );
        }
        if ticks && self.patience.take_if(|at| *at <= cx.now).is_some() {
            assert!(
                known.writing.is_some() || self.short > 0,
                "a commit waits, and nobody is told"
            );
        }
        if self.durable < last {
            let at = self.patience.get_or_insert(cx.now.after_us(known.config.patience_us));
            due(copy, *at, "going on without who is silent");
        }
        for id in &known.linked {
            let peer = self.peers.get(id).expect("who is linked is greeted");
            if peer.has != Some(last) {
                due(copy, peer.spoken.after_us(AGAIN_US), "saying it again");
            }
            if matches!(input, Input::Command(Command::Changed { .. }))
                && peer.has == Some(last - 1)
            {
                let is_sent = did.iter().any(|it| matches!(it, Did::Sent(to, _) if to == id));
                assert!(is_sent, "a change does not leave at once");
            }
            if known.writing.is_none()
                && !self.members.contains(id)
                && peer.has >= Some(self.durable)
            {
                due(copy, peer.settled, "adding a copy");
            }
        }
        let is_ready = |id: &&NodeId| self.peers.get(*id).is_none_or(|it| !it.compares);
        assert_eq!(
            copy.ready_copies(),
            self.members.iter().filter(is_ready).count(),
            "who is ready"
        );
    }
}
