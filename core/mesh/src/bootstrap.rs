//! Unattended joining: nodes that share a list of seed addresses and a secret form one mesh and one
//! cluster, in whatever order they start.
//!
//! **Joining.** A new node sends [`Request::Join`] to every seed until one returns a ticket. It
//! then sends [`Request::Enroll`] until a seed has added it to the cluster. A node that finds
//! itself at a seed address asks for a vote. Any other node becomes a learner.
//!
//! **Founding.** With `bootstrap` set, the node at the lowest seed address founds the mesh and the
//! cluster, but only if *every* seed has the same list and none of them is in a mesh. A majority is
//! not enough: two machines that were rebuilt with empty disks would found a second cluster while
//! the third one, which has the data, is unreachable.
//!
//! Responses arrive at different times, and a machine may be replaced in between. The founder
//! therefore collects them twice. A node never leaves a mesh, so if both rounds find the same nodes
//! unjoined, all of them were unjoined at the start of the second round. A node that answers the
//! second round discards its outstanding requests, because the response to one may be a ticket from
//! a seed that has since been replaced.
//!
//! A list with one seed cannot show that its cluster has grown since. Such a founder can
//! [wait for objections](Joiner::await_objections) from the members that expect another node at its
//! address.
//!
//! The one assumption is that a machine stops for good before another takes over its address.
//!
//! [`Joiner`] is a plain value. The host carries requests and responses, authenticates them with a
//! [`Credential`], performs each [`Action`], and stores the [`Stage`].

pub mod admission;
mod credential;
mod removals;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::sorted::SortedSet;
use quorate_machine::{NodeId, Time};
use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

pub use credential::{Credential, Proof, Verifier};
pub use removals::Removals;

/// Maximum number of seed addresses.
pub const MAX_SEEDS: usize = 64;
/// Time after which an unanswered request is sent again, in milliseconds.
pub const REQUEST_TIMEOUT_MS: u64 = 12_000;
/// A node gives up once all other seeds have refused it for this many milliseconds. The delay lets a
/// new join token reach them.
pub const GIVE_UP_MS: u64 = 3_000;
/// Interval at which members look for a new node at an unreachable member's address, in milliseconds.
pub const OBJECTION_INTERVAL_MS: u64 = 250;
/// Shortest and longest pause between requests to one seed, in milliseconds.
const RETRY_MS: (u64, u64) = (100, 2_000);

/// How far a node has come. The host stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stage {
    /// The node is in no mesh.
    Alone,
    /// The node is in the mesh, and waits to be added to the cluster.
    Enrolling,
    /// Nothing is left to do.
    Done,
}

/// A request to a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// Asks for a ticket.
    Join,
    /// Asks for a ticket in the founder's second round.
    Confirm,
    /// Only finds out which node is at the address.
    Probe,
    /// Asks to be added to the cluster.
    Enroll {
        /// Whether the sender is at one of its own seed addresses.
        voter: bool,
    },
}

/// The outcome of a request. `T` is a ticket.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Response<T> {
    /// The seed is in no mesh.
    Unjoined {
        /// Hash of its seed list, if it bootstraps.
        plan: Option<Hash>,
    },
    /// The seed has admitted the sender.
    Ticket(T),
    /// The sender is in the cluster, or is not meant to be.
    Enrolled,
    /// The seed is in no cluster.
    NoCluster,
    /// The seed cannot be reached, or cannot serve the request yet.
    Unavailable(String),
    /// The seed will not serve the request.
    Refused(Refusal),
}

/// Why a seed refuses a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Refusal {
    /// The credential is not accepted. The sender does not learn why.
    Credential,
    /// The node was removed from the mesh.
    Removed,
    /// The node is in another mesh than the seed.
    OtherMesh,
    /// The node is about to found a cluster at the address of another cluster's member.
    AddressTaken,
    /// The credential is older than the removal of a member. See [`Removals`].
    Superseded,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Credential => "the secret or join token is wrong, expired or revoked",
            Refusal::Removed => "this node was removed from the mesh",
            Refusal::OtherMesh => "this node is not a member of that mesh",
            Refusal::AddressTaken => "a running cluster has a member at this node's address",
            Refusal::Superseded => {
                "a member was removed since this secret or join token was created"
            }
        })
    }
}

/// What the host must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<T> {
    /// Send a request, and pass the outcome to [`Joiner::on_response`].
    Send {
        /// The seed's address.
        address: String,
        /// Identifies the request.
        attempt: u64,
        /// The request.
        request: Request,
    },
    /// Found the cluster, then call [`Joiner::on_stored`].
    Found,
    /// Join with this ticket, then call [`Joiner::on_stored`].
    Join(T),
    /// Store [`Stage::Done`], then call [`Joiner::on_stored`].
    Finish,
    /// Stop the node: every other seed refuses it.
    GiveUp(Refusal),
}

/// What the latest request found at a seed address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SeedState {
    /// No request has finished yet.
    Unknown,
    /// This node.
    Myself,
    /// A node that is in no mesh.
    Unjoined(NodeId),
    /// A node that is in no mesh, and does not bootstrap from the same list.
    OtherList,
    /// A node that is in no cluster.
    NoCluster,
    /// No node, or one that cannot serve the request yet.
    Unavailable(String),
    /// A node that has refused this one since the given time.
    Refused(Refusal, Time),
}

#[derive(Clone, Debug)]
struct Seed {
    address: String,
    state: SeedState,
    /// The outstanding request.
    attempt: Option<u64>,
    due: Time,
    /// The node found here in the first round, until the second round confirms it.
    unconfirmed: Option<NodeId>,
}

/// One node's part in unattended joining. `T` is a ticket.
#[derive(Clone, Debug)]
pub struct Joiner<T> {
    me: NodeId,
    seeds: Vec<Seed>,
    plan: Option<Hash>,
    stage: Stage,
    started: Time,
    attempts: u64,
    confirming: bool,
    /// An action that changes the stage, until it is polled.
    next: Option<Action<T>>,
    /// Whether such an action has not finished.
    storing: bool,
}

impl<T> Joiner<T> {
    /// Starts from the stored `stage`. The order of `seeds` does not matter.
    ///
    /// # Panics
    ///
    /// There are more than [`MAX_SEEDS`] seeds.
    #[must_use]
    pub fn new(me: NodeId, seeds: &[String], bootstrap: bool, stage: Stage, now: Time) -> Self {
        assert!(seeds.len() <= MAX_SEEDS, "too many seeds");
        let addresses: SortedSet<&str> = seeds.iter().map(String::as_str).collect();
        let list = Vec::from_iter(addresses.iter().copied()).join(",");
        let seed = |address: &str| Seed {
            address: address.into(),
            state: SeedState::Unknown,
            attempt: None,
            due: now,
            unconfirmed: None,
        };
        Joiner {
            me,
            seeds: addresses.into_iter().map(seed).collect(),
            plan: bootstrap.then(|| Hash::of(list.as_bytes())),
            stage,
            started: now,
            attempts: 0,
            confirming: false,
            next: None,
            storing: false,
        }
    }

    /// Delays the founding if this node is its only seed.
    pub fn await_objections(&mut self) {
        if self.founds_alone() {
            self.seeds[0].due = self.started.after_ms(4 * OBJECTION_INTERVAL_MS);
        }
    }

    /// Handles the authenticated statement of a cluster that one of its members has this node's address.
    pub fn on_objection(&mut self, now: Time) {
        if self.founds_alone() && !self.storing {
            self.store(Action::GiveUp(Refusal::AddressTaken), now);
        }
    }

    fn founds_alone(&self) -> bool {
        self.stage == Stage::Alone && self.plan.is_some() && self.seeds.len() == 1
    }

    /// The stored stage.
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Each seed address with its state, for status reports.
    pub fn seeds(&self) -> impl Iterator<Item = (&str, &SeedState)> {
        self.seeds.iter().map(|seed| (seed.address.as_str(), &seed.state))
    }

    /// When to call [`poll`](Self::poll) next, unless something else happens first.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let active = self.stage != Stage::Done && !self.storing;
        self.seeds.iter().map(|seed| seed.due).min().filter(|_| active)
    }

    /// Returns the next action that is due.
    pub fn poll(&mut self, now: Time) -> Option<Action<T>> {
        if self.storing || self.stage == Stage::Done {
            return self.next.take();
        }
        let voter = self.seeds.iter().any(|seed| seed.state == SeedState::Myself);
        let all_tried = self.seeds.iter().all(|seed| seed.state != SeedState::Unknown);
        let request = match self.stage {
            Stage::Alone if self.confirming => Request::Confirm,
            Stage::Alone => Request::Join,
            _ if voter || all_tried => Request::Enroll { voter },
            _ => Request::Probe,
        };
        let seed = self.seeds.iter_mut().find(|seed| seed.due <= now)?;
        if seed.attempt.is_some() && seed.state != SeedState::Myself {
            seed.state = SeedState::Unavailable("the request timed out".into());
        }
        self.attempts += 1;
        (seed.attempt, seed.due) = (Some(self.attempts), now.after_ms(REQUEST_TIMEOUT_MS));
        Some(Action::Send { address: seed.address.clone(), attempt: self.attempts, request })
    }

    /// Handles an authenticated request. Returns `None` if this node is in the mesh: the host then
    /// admits or enrolls the sender.
    pub fn on_request(&mut self, request: Request, now: Time) -> Option<Response<T>> {
        if request == Request::Probe || (self.storing && self.stage == Stage::Alone) {
            return Some(Response::Unavailable("it is not ready yet".into()));
        }
        if self.stage != Stage::Alone {
            return None;
        }
        if request == Request::Confirm {
            self.discard_attempts(now.after_ms(RETRY_MS.0));
        }
        Some(Response::Unjoined { plan: self.plan })
    }

    /// Handles the outcome of a request. `from` is the node that answered, if one did; for this
    /// node's own id the response is ignored.
    pub fn on_response(
        &mut self,
        attempt: u64,
        from: Option<NodeId>,
        response: Response<T>,
        now: Time,
    ) {
        let Some(seed) = self.seeds.iter_mut().find(|seed| seed.attempt == Some(attempt)) else {
            return;
        };
        let pause_ms = (now.since_us(self.started) / 20_000).clamp(RETRY_MS.0, RETRY_MS.1);
        (seed.attempt, seed.due) = (None, now.after_ms(pause_ms));
        seed.state = match (response, from, self.stage) {
            _ if from == Some(self.me) => SeedState::Myself,
            (Response::Ticket(ticket), _, Stage::Alone) => {
                return self.store(Action::Join(ticket), now);
            }
            (Response::Enrolled, _, Stage::Enrolling) => return self.store(Action::Finish, now),
            (Response::Unjoined { plan }, _, _) if self.plan.is_some() && plan != self.plan => {
                SeedState::OtherList
            }
            (Response::Unjoined { .. }, Some(node), _) => SeedState::Unjoined(node),
            (Response::NoCluster, _, _) => SeedState::NoCluster,
            (Response::Refused(why), _, _) => match seed.state {
                SeedState::Refused(_, since) => SeedState::Refused(why, since),
                _ => SeedState::Refused(why, now),
            },
            (Response::Unavailable(why), _, _) => SeedState::Unavailable(why),
            _ => SeedState::Unavailable("it sent an unexpected response".into()),
        };
        // A seed that was briefly unavailable may still confirm. Anything else restarts the rounds.
        match (seed.unconfirmed, seed.unjoined(self.me)) {
            (Some(first), Some(second)) if first == second => seed.unconfirmed = None,
            (Some(_), _) if !matches!(seed.state, SeedState::Unavailable(_)) => {
                self.confirming = false;
            }
            _ => {}
        }
        self.decide(now);
    }

    /// Reports the stored stage after [`Action::Found`], [`Action::Join`] or [`Action::Finish`]. It
    /// is unchanged if the action failed.
    pub fn on_stored(&mut self, stage: Stage, now: Time) {
        let pause_ms = if stage == self.stage { RETRY_MS.1 } else { 0 };
        (self.stage, self.storing) = (stage, false);
        self.seeds.iter_mut().for_each(|seed| seed.due = now.after_ms(pause_ms));
    }

    fn decide(&mut self, now: Time) {
        let others = || self.seeds.iter().filter(|seed| seed.state != SeedState::Myself);
        if self.stage == Stage::Enrolling {
            // A founder has a cluster before it admits a node, so a bootstrapping node waits for one.
            if self.plan.is_none() && others().all(|seed| seed.state == SeedState::NoCluster) {
                self.store(Action::Finish, now);
            }
            return;
        }
        let refusal = |seed: &Seed| match seed.state {
            SeedState::Refused(why, since) if since.after_ms(GIVE_UP_MS) <= now => Some(why),
            _ => None,
        };
        if let Some(Some(why)) = others().map(refusal).reduce(Option::and) {
            return self.store(Action::GiveUp(why), now);
        }
        if self.confirming {
            if self.seeds.iter().all(|seed| seed.unconfirmed.is_none()) {
                self.store(Action::Found, now);
            }
        } else if self.may_found() {
            self.discard_attempts(now);
            self.confirming = true;
            for seed in &mut self.seeds {
                (seed.unconfirmed, seed.due) = (seed.unjoined(self.me), now);
            }
        }
    }

    /// Whether this node is the founder, and the first round has found a different unjoined node at
    /// every address.
    fn may_found(&self) -> bool {
        let nodes: BTreeSet<NodeId> =
            self.seeds.iter().filter_map(|seed| seed.unjoined(self.me)).collect();
        let needed = self.seeds.len();
        bug!(a_majority_founds => let needed = needed / 2 + 1);
        let is_founder = self.seeds[0].state == SeedState::Myself;
        self.plan.is_some() && is_founder && nodes.len() >= needed
    }

    fn store(&mut self, action: Action<T>, now: Time) {
        self.discard_attempts(now);
        (self.next, self.storing, self.confirming) = (Some(action), true, false);
    }

    /// Ignores the responses to all outstanding requests, and repeats these at `due`.
    fn discard_attempts(&mut self, due: Time) {
        for seed in &mut self.seeds {
            if seed.attempt.take().is_some() {
                seed.due = due;
            }
        }
    }
}

impl Seed {
    /// The unjoined node at this address.
    fn unjoined(&self, me: NodeId) -> Option<NodeId> {
        match self.state {
            SeedState::Myself => Some(me),
            SeedState::Unjoined(node) => Some(node),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
