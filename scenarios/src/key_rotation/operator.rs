//! Each node's operator, who looks at the node periodically and does what is due. A step that a
//! crash has undone is therefore repeated.

use std::collections::BTreeSet;

use quorate_core::entry::Link;
use quorate_core::invitation::Invitation;
use quorate_core::keys::KeyChain;
use quorate_core::machine::NodeId;
use quorate_core::membership::Act;
use quorate_core::node::{Command, Contact, Node, Proposal};
use quorate_core::sigchain::ForkProof;
use quorate_core::store::{Change, Store};
use quorate_sim::{HostCx, SimTime, System as _, View, ms};

use super::thief::{Forgery, Thief};
use super::{DEPARTING, JOINER, KeyRotation, MIRROR, ORIGINAL, Request, Response, Stage, Theft};
use super::{ask, store};

const POLL_MS: u64 = 300;
/// Request IDs, beyond those of the clients' writes.
pub(super) const LAST_PRUNING: u64 = 1 << 20;
const OTHER: u64 = LAST_PRUNING + 1;

/// The progress of the response to a theft.
#[derive(Clone, Debug, Default)]
pub(super) struct Recovery {
    is_noticed: bool,
    /// Whether a deciding member saw the key as revoked when it last looked.
    is_revoked: bool,
    /// The members whose revocation is durable.
    revoked_by: BTreeSet<usize>,
    /// The victim's keys, ending with the one that it created in response.
    pub(super) replacement: Option<KeyChain>,
    /// Whether the victim has learned that this key was approved.
    pub(super) is_approved: bool,
}

pub(super) fn prune(ticket: u64, cx: &mut HostCx<'_, KeyRotation>) {
    ask(Command::Prune { ticket, older_than_ms: None, absent_after_ms: None, propose: true }, cx);
}

impl KeyRotation {
    /// Returns the theft whose victim is `node`, if the response is a revocation.
    fn revocation_of(&self, node: usize) -> Option<Theft> {
        self.setup.theft.filter(|it| it.victim == node && it.response != Response::Rotate)
    }

    /// Returns whether no revocation will cut the chain of `key`, which belongs to `node`.
    pub(super) fn is_safe(&self, node: usize, key: &NodeId) -> bool {
        let is_later = |chain: &KeyChain| {
            self.identities[node].keys().skip(chain.generation()).any(|it| it.id() == *key)
        };
        self.revocation_of(node).is_none() || self.recovery.replacement.iter().any(is_later)
    }

    pub(super) fn awaits_approval(&self, node: usize) -> bool {
        let Recovery { replacement, is_approved, .. } = &self.recovery;
        self.revocation_of(node).is_some() && replacement.is_some() && !is_approved
    }

    /// Returns the members that decide on the keys of `victim`. For the founder, they are the
    /// smallest majority.
    fn deciders(&self, victim: usize) -> Vec<usize> {
        match victim {
            0 => vec![1, 2],
            3 => vec![self.setup.inviter],
            _ => vec![0],
        }
    }

    /// Returns the late joiner's invitation, once it is durable.
    fn invitation(&self, view: &View<'_, Self>) -> Option<Invitation> {
        let sponsor = self.setup.sponsor;
        let positions = store(view, sponsor)?.invitation_positions(&self.id(JOINER));
        let is_durable = positions.iter().max().is_some_and(|last| *last < view.durable(sponsor));
        let entries = positions.iter().filter_map(|at| view.log(sponsor).get(*at)?.entry());
        is_durable.then(|| Invitation::new(entries.collect()))
    }

    /// Makes `node` join the store, unless it has done so.
    pub(super) fn join(&self, node: usize, cx: &mut HostCx<'_, Self>) {
        let view = cx.view();
        if store(&view, node).is_some() {
            return;
        }
        let invitation =
            if node == JOINER { self.invitation(&view) } else { Some(Invitation::default()) };
        let Some(invitation) = invitation else { return };
        let others = (0..ORIGINAL).filter(|other| node != 0 && *other != node);
        let contacts = others.map(|it| Contact { node: self.id(it), address: String::new() });
        let (founding, contacts) = (self.founding(), contacts.collect());
        ask(Command::Join { ticket: OTHER, founding, contacts, invitation }, cx);
    }

    pub(super) fn operate(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        cx.command_after(ms(POLL_MS), Request::Poll);
        self.join(node, cx);
        let view = cx.view();
        let Some((machine, own)) = view.machine(node).map(|it| &it.node).zip(store(&view, node))
        else {
            return;
        };
        let is_due = |peer: &usize| !view.linked(node, *peer) && store(&view, *peer).is_some();
        let peers: Vec<usize> = (0..node).filter(is_due).collect();
        let mut commands = self.respond_to_theft(node, own, &view);
        let may_write =
            machine.status().writable && machine.write_refusal(view.wall(node)).is_none();
        if may_write {
            commands.extend(self.decide_on_keys(node, own));
            let changes = self.membership_changes(node, own, view.now());
            commands
                .extend((!changes.is_empty()).then_some(Command::Write { ticket: OTHER, changes }));
        }
        let must_prune = node == 0 && self.must_prune(machine);
        peers.into_iter().for_each(|peer| _ = cx.dial(self.id(peer)));
        commands.into_iter().for_each(|command| _ = ask(command, cx));
        if must_prune {
            prune(LAST_PRUNING, cx);
        }
        if let Stage::Closing { has_written } = &mut self.stage
            && may_write
            && has_written.insert(node)
        {
            self.write(node, cx);
            if node <= 1 {
                self.forge([Forgery::Write, Forgery::Invite][node], 3, cx);
            }
        }
    }

    fn must_prune(&self, founder: &Node) -> bool {
        let Stage::Pruning { is_proposed, .. } = self.stage else { return false };
        !is_proposed || founder.proposal() == Proposal::Dropped
    }

    /// Returns the invitations and removals that `node` has yet to write.
    fn membership_changes(&self, node: usize, own: &Store, now: SimTime) -> Vec<Change> {
        let (members, setup) = (own.membership(), &self.setup);
        let is_joiner_due = match setup.joins_at {
            Some(at) => at <= now && self.knows_original_members(own),
            None => matches!(self.stage, Stage::Closing { .. }),
        };
        // A founder's invitation before its approval would enlarge the majority that has to approve.
        let is_safe = self.is_safe(node, &own.own_key()) && !self.awaits_approval(node);
        let invites = |guest: &usize| match *guest {
            JOINER => node == setup.sponsor && is_joiner_due && is_safe,
            3 => node == setup.inviter,
            _ => node == 0,
        };
        let is_new = |guest: &usize| members.get(&self.id(*guest)).is_none();
        let admit = |guest: usize| match guest {
            MIRROR => Change::Mirror { node: self.id(guest) },
            _ => Change::Invite { node: self.id(guest) },
        };
        let mut changes: Vec<_> =
            (1..self.nodes()).filter(invites).filter(is_new).map(admit).collect();
        if node == 0 && own.held() == 0 {
            changes.extend(setup.encryption.map(|newcomers| Change::Seal { newcomers }));
        }
        // The founder's recovery needs the vote of the departing member.
        let may_depart = self.revocation_of(0).is_none() || self.recovery.is_approved;
        let departs = setup.departure.is_some_and(|(at, by)| at <= now && by == node);
        let departing = (departs && may_depart).then(|| self.id(DEPARTING));
        // An invitation below the cut stays valid.
        let is_revoked = node == 0 && self.revocation_of(0).is_none() && self.recovery.is_approved;
        let accomplice = self.thief.as_ref().filter(|_| is_revoked).map(|it| it.accomplice.id());
        let removed = departing.into_iter().chain(accomplice).filter(|it| members.is_active(it));
        changes.extend(removed.map(|node| Change::Remove { node }));
        changes
    }

    /// Carries out the theft and the victim's part of the response.
    fn respond_to_theft(
        &mut self,
        node: usize,
        own: &Store,
        view: &View<'_, Self>,
    ) -> Vec<Command> {
        let Some(theft) = self.setup.theft else { return Vec::new() };
        let (members, victim) = (own.membership(), self.id(theft.victim));
        self.recovery.is_noticed |= self.thief.is_some() && theft.noticed_at <= view.now();
        if self.deciders(theft.victim).contains(&node) {
            self.recovery.is_revoked = members.is_revoked(&victim);
        }
        if node != theft.victim {
            return Vec::new();
        }
        if self.thief.is_none() && theft.at <= view.now() && self.knows_original_members(own) {
            let (keys, salt) = (self.identities[node].clone(), self.setup.salt);
            self.thief = Some(Thief::new(keys, own.clone(), view.wall(node), salt));
        }
        self.recovery.is_approved |=
            members.rotated().get(&victim).is_some_and(|it| it.is_approved);
        let Recovery { is_noticed, is_revoked, ref revoked_by, .. } = self.recovery;
        let is_revoked = is_revoked && revoked_by.len() == self.deciders(node).len();
        let is_due = is_revoked || (is_noticed && theft.response == Response::Rotate);
        if !is_due || self.recovery.replacement.is_some() {
            return Vec::new();
        }
        let identity = self.rotate(node);
        self.recovery.replacement = Some(identity.key_chain());
        vec![Command::Keys(identity)]
    }

    /// Returns the next commands with which `node` revokes the stolen keys or approves the new one.
    fn decide_on_keys(&mut self, node: usize, own: &Store) -> Vec<Command> {
        let Some(theft) = self.setup.theft.and_then(|it| self.revocation_of(it.victim)) else {
            return Vec::new();
        };
        let (members, victim) = (own.membership(), self.id(theft.victim));
        let decides = self.deciders(theft.victim).contains(&node) && self.recovery.is_noticed;
        if !decides || !self.knows_original_members(own) {
            return Vec::new();
        }
        if let Some(chain) = &self.recovery.replacement {
            let is_done = members.has_approved(&self.id(node), &chain.newest());
            let approval = || Command::Write { ticket: OTHER, changes: own.approval(chain) };
            return (!is_done).then(approval).into_iter().collect();
        }
        let has_voted = |key: &NodeId| {
            members.acts().any(|((by, ..), act)| {
                own.is_own(&by) && matches!(act, Act::Revoke { key: it, .. } if it == *key)
            })
        };
        if has_voted(&members.current_key(&victim)) {
            // A poll is reported only once the earlier writes are durable.
            self.recovery.revoked_by.insert(node);
            return Vec::new();
        }
        let Some(thief) = &mut self.thief else { return Vec::new() };
        let has = |link: Link| link.seq <= own.tip(&link.author).height;
        let since = (theft.response == Response::RevokeSince).then_some(thief.stolen_at);
        for forged in thief.forged.iter_mut().filter(|_| since.is_none()) {
            forged.is_below_cut |= own.has(&forged.entry);
        }
        // The cut also ends the victim's own writes that have not arrived here.
        for write in self.writes.iter_mut().filter(|write| write.node == theft.victim) {
            write.must_survive &= write.link.is_some_and(has);
        }
        let revocations = own.revocations(&victim, since);
        let proof = |(key, height): &(NodeId, u64)| {
            let is_proven = own.forks().get(key).is_some_and(|it| it.fork.seq <= height + 1);
            let key = thief.stolen.key(key).filter(|_| theft.victim == 0 && !is_proven)?;
            Some(Command::Prove(ForkProof::revoking(key, own.id(), *height)))
        };
        let proofs: Vec<Command> = revocations.iter().filter_map(proof).collect();
        if !proofs.is_empty() {
            return proofs;
        }
        let changes = revocations.into_iter().map(|(key, height)| Change::Revoke { key, height });
        vec![Command::Write { ticket: OTHER, changes: changes.collect() }]
    }
}
