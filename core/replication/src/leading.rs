//! From holding the name to a program that may start.

use alloc::collections::{BTreeMap, BTreeSet};

use quorate_machine::NodeId;

use crate::copy::{Replication, Step};
use crate::role::{Leading, Peer, Primary, Role};
use crate::{Change, Event, History, InSync, Message, Stand, Why};

/// The registry is asked again after so long.
pub(crate) const ASK_AGAIN_US: u64 = 1_000_000;
/// A [silent](Leading::silent) primary is waited for this part of the time that others are.
const SILENT_SHARE: u64 = 8;

impl Replication {
    /// The host has won the name.
    pub(crate) fn lead(&mut self, step: &mut Step<'_>, token: u64) {
        // A token is used once: after a crash there may be changes under it that this node does not know.
        let is_new =
            token > self.kept.promised || bug!(one_token_twice) && token == self.kept.promised;
        if !is_new {
            return step.fx.emit(Event::CannotLead { token, why: Why::Overtaken });
        }
        self.promise(step, token);
        // What it knew of others, if it led before, is old.
        self.peers.values_mut().for_each(|peer| *peer = Peer::default());
        self.role =
            Role::Leading(Leading { token, stands: None, silent: None, wants: None, until: None });
        self.claim(step);
    }

    fn give_up(&mut self, step: &mut Step<'_>, token: u64, why: Why) {
        self.role = Role::Copy;
        self.fetching = None;
        step.fx.emit(Event::CannotLead { token, why });
    }

    /// Writes the token into the registry, if this copy is in sync. Once it is there, the old primary cannot change the
    /// set any more.
    pub(crate) fn claim(&mut self, step: &mut Step<'_>) {
        let Role::Leading(leading) = &mut self.role else { return };
        let (token, me) = (leading.token, step.cx.me);
        let members = match &self.registered.in_sync {
            Some(entry) if entry.token > token => return self.give_up(step, token, Why::Overtaken),
            Some(entry) if entry.token == token => {
                if leading.stands.is_none() {
                    self.ask_members(step);
                }
                return;
            }
            Some(entry) if !entry.members.contains(&me) && !bug!(leads_outside_the_set) => {
                return self.give_up(step, token, Why::NotInSync);
            }
            Some(entry) => {
                let is_silent =
                    self.fed.is_some_and(|at| at.after_us(self.config.patience_us) <= step.cx.now);
                leading.silent = (is_silent && !self.lost).then_some(entry.primary);
                entry.members.clone()
            }
            // The first who ever leads has the first copy.
            None => [me].into(),
        };
        leading.until = Some(step.cx.now.after_us(ASK_AGAIN_US));
        let in_sync = InSync { token, primary: me, members };
        step.fx.emit(Event::Write { revision: self.registered.revision, in_sync });
    }

    fn ask_members(&mut self, step: &mut Step<'_>) {
        let Role::Leading(leading) = &mut self.role else { return };
        leading.stands = Some(BTreeMap::new());
        leading.until = Some(step.cx.now.after_us(self.config.patience_us));
        let token = leading.token;
        self.peers.keys().for_each(|peer| step.fx.send(*peer, Message::Seal { token }));
        self.consider(step);
    }

    fn members(&self) -> impl Iterator<Item = &NodeId> {
        self.registered.in_sync.iter().flat_map(|entry| &entry.members)
    }

    /// A peer has answered, and refuses the old primary from now on.
    pub(crate) fn member_stands(&mut self, step: &mut Step<'_>, from: NodeId, stand: Stand) {
        let is_member = self.members().any(|member| *member == from);
        let Role::Leading(Leading { stands: Some(stands), .. }) = &mut self.role else { return };
        if is_member {
            stands.insert(from, stand);
            self.consider(step);
        }
    }

    /// Goes on once every member has answered.
    fn consider(&mut self, step: &mut Step<'_>) {
        let Role::Leading(Leading { stands: Some(stands), .. }) = &self.role else { return };
        let lacks = |member: &&NodeId| **member != step.cx.me && !stands.contains_key(*member);
        let lacking: alloc::vec::Vec<NodeId> = self.members().filter(lacks).copied().collect();
        let Role::Leading(Leading { silent, until, .. }) = &mut self.role else { return };
        if lacking.is_empty() {
            self.choose(step);
        } else if lacking == silent.as_slice() {
            let soon = step.cx.now.after_us(self.config.patience_us / SILENT_SHARE);
            *until = until.map(|until| until.min(soon));
        }
    }

    /// Gets what the furthest member has beyond this copy, or lets the program start.
    fn choose(&mut self, step: &mut Step<'_>) {
        let own = self.stand();
        let Role::Leading(Leading { token, stands: Some(stands), wants, until, .. }) =
            &mut self.role
        else {
            return;
        };
        if self.fetching.is_some() {
            return;
        }
        *until = None;
        let history = &self.kept.history;
        let beyond = stands.iter().filter(|(_, stand)| !history.has(**stand));
        if let Some((peer, stand)) = beyond.max_by_key(|(_, stand)| **stand) {
            let peer = *peer;
            *wants = Some(*stand);
            return self.fetch(step, peer);
        }
        let (token, stands) = (*token, core::mem::take(stands));
        let members: BTreeSet<NodeId> = self.members().copied().collect();
        if self.lost {
            // Any other member that has something has every acknowledged commit, and this copy has what that one has.
            let is_compared = stands.values().any(|stand| *stand != Stand::default());
            if members.len() > 1 && !is_compared && !bug!(lost_copies_lead_uncompared) {
                return self.give_up(step, token, Why::NotInSync);
            }
            self.lost = false;
            self.keep_all(step);
        }
        self.role = Role::Primary(Primary::new(token, members, own.position.txid));
        step.fx.emit(Event::Ready(own));
        let peers: alloc::vec::Vec<NodeId> = self.peers.keys().copied().collect();
        for peer in peers {
            match stands.get(&peer) {
                Some(stand) => self.copy_stands(step, peer, *stand),
                None => self.greet(step, peer),
            }
        }
        // Who was waited for in vain just now is not waited for again by the program's first commit.
        self.go_on_with(step, |acked| acked >= own.position.txid);
        self.advance(step);
    }

    /// The furthest member's state is here, or it is not to be had: then it is done without.
    pub(crate) fn member_fetched(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        found: Option<(Change, History)>,
    ) {
        let Role::Leading(Leading { wants, .. }) = &mut self.role else { return };
        // It may have lost everything since it said where it stands: what is here is more than that then.
        let wanted = wants.take();
        let has_it = |history: &History| wanted.is_some_and(|stand| history.has(stand));
        match found.filter(|(_, history)| has_it(history) || bug!(fetched_states_are_taken_unseen))
        {
            Some((change, history)) => {
                // Of two members each may have what the other lacks: after one state only a further one is taken, of which
                // word may have come meanwhile.
                if let Role::Leading(Leading { stands: Some(stands), .. }) = &mut self.role
                    && !bug!(takeovers_fetch_in_circles)
                {
                    let own = &self.kept.history;
                    let is_further = |stand: Stand| stand > history.stand() && !own.has(stand);
                    stands.retain(|_, stand| history.has(*stand) || is_further(*stand));
                }
                self.replace(step, change, history);
            }
            None => {
                if let Role::Leading(Leading { stands: Some(stands), .. }) = &mut self.role {
                    stands.remove(&from);
                }
            }
        }
        self.choose(step);
    }

    pub(crate) fn leading_tick(&mut self, step: &mut Step<'_>) {
        let Role::Leading(leading) = &mut self.role else { return };
        if leading.until.is_none_or(|until| until > step.cx.now) {
            return;
        }
        leading.until = None;
        bug!(tokens_are_written_once => if leading.stands.is_none() { return });
        if leading.stands.is_some() { self.choose(step) } else { self.claim(step) }
    }
}
