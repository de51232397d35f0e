//! The registry's in-sync set and the application's lock. A node reaches them while it reaches a
//! majority, and is never told that it has lost the lock.

use quorate_machine::NodeId;
use quorate_replication::local::{LeadOutcome, ReplicaCommand};
use quorate_replication::{Command, InSync, Registered};
use quorate_sim::{SimTime, ms};

use crate::state::Registry;
use crate::system::{Host, Volumes};

const LEASE_US: u64 = ms(1_000);

impl Registry {
    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeId> {
        self.entry.in_sync.iter().flat_map(|set| &set.members)
    }

    pub(crate) fn write(&mut self, revision: u64, set: InSync, cx: &mut Host<'_>) {
        if is_reachable(cx) {
            let longest_us = if cx.rng().one_in(16) { ms(2_000) } else { ms(20) };
            self.writes.push((cx.now().after_us(cx.rng().below(longest_us)), revision, set));
        }
    }

    fn apply_writes(&mut self, now: SimTime) {
        for (_, revision, set) in self.writes.extract_if(.., |(at, ..)| *at <= now) {
            if revision == self.entry.revision {
                self.entry =
                    Registered { revision: revision + 1, in_sync: Some(set), max_copies: None };
            }
        }
    }
}

fn is_reachable(cx: &Host<'_>) -> bool {
    let view = cx.view();
    let node = cx.node();
    let answers = |peer: &usize| {
        *peer == node || view.running(*peer) && view.open(node, *peer) && view.open(*peer, node)
    };
    2 * (0..view.nodes()).filter(answers).count() > view.nodes()
}

impl Volumes {
    /// Delivers the registry's entry, and acquires or renews the lock.
    pub(crate) fn campaign(&mut self, cx: &mut Host<'_>) {
        let now = cx.now();
        self.registry.apply_writes(now);
        if !is_reachable(cx) {
            return;
        }
        self.submit(Command::Registered(self.registry.entry.clone()), cx);
        let holder = (cx.node(), self.nodes[cx.node()].opening);
        let Some(open) = &self.nodes[cx.node()].open else { return };
        let copy = open.replica.machine().replication();
        let lease = &mut self.registry.lease;
        if lease.is_some_and(|(of, until)| of == holder && now < until) {
            let has_failed =
                !copy.is_leading() && open.replica.progress().lead != Some(LeadOutcome::Ready);
            *lease = (!has_failed).then(|| (holder, now.after_us(LEASE_US)));
        } else if lease.is_none_or(|(_, until)| until <= now)
            && copy.may_lead(cx.view().id(cx.node()), open.replica.exists())
            && cx.rng().one_in(2)
        {
            *lease = Some((holder, now.after_us(LEASE_US)));
            self.registry.token += 1;
            self.submit(Command::Lead(self.registry.token), cx);
        }
    }

    fn submit(&mut self, command: Command, cx: &mut Host<'_>) {
        self.call(cx, |open, io| open.replica.on_command(io, ReplicaCommand::Copy(command)));
    }
}
