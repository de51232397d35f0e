//! Hosts the [backend](quorate_etcd_backend) of a registry that is kept in an external etcd cluster.
//! A [`Transport`]'s owner makes the calls to etcd.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_cluster::client::{Call, Response};
use quorate_cluster::cluster::{Command as ClusterCommand, Event as ClusterEvent};
use quorate_etcd_backend::{Backend, Command, Config, Event, Report, api};
use quorate_machine::{Cx, Events, Input, NodeId, step};
use tokio::sync::{Notify, mpsc};

use super::{
    Cluster, ClusterError, Error, Health, MemberRole, MemberStatus, RegistrySnapshot, Role, Status,
};
use crate::clock::Clock;
use crate::host::random::random_u64;
use crate::host::wall;
use crate::node::Node;
use crate::node::requests::{FollowUp, Requests};

/// The status of a registry in etcd, as one node sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ExternalStatus {
    /// The registry's URL.
    pub url: String,
    /// The address of the etcd member in use.
    pub member: String,
    /// The backend's status.
    pub report: Report,
}

/// The end of an external registry that talks to etcd. Dropping it stops the registry.
#[derive(Debug)]
pub struct Transport {
    registry: Arc<External>,
    /// Bounded by the backend's limit on pending requests.
    events: mpsc::UnboundedReceiver<Event>,
}

/// Delivers etcd's responses.
#[derive(Clone, Debug)]
pub struct Responder(Arc<External>);

#[derive(Debug)]
pub(in crate::node) struct External {
    me: NodeId,
    url: String,
    members: Vec<String>,
    clock: Clock,
    /// `None` once the transport is gone.
    state: Mutex<Option<State>>,
    deadline_changed: Notify,
}

#[derive(Debug)]
struct State {
    backend: Backend,
    requests: Requests,
    transport: mpsc::UnboundedSender<Event>,
}

impl Node {
    /// Makes [`Node::cluster`] use the registry at `url`, on the etcd cluster with these `members`.
    /// Call it before anything uses the cluster. `known_revision` is the highest
    /// [revision](Transport::revision) that an earlier run saw.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InCluster`] if the node is in a cluster of Quorate nodes. Returns [`Error::OldCopy`]
    /// if its directory may be an old copy, whose databases could lack acknowledged commits.
    ///
    /// # Panics
    ///
    /// If it is called twice.
    pub async fn use_external_registry(
        &self,
        url: String,
        members: Vec<String>,
        known_revision: u64,
    ) -> Result<Transport, ClusterError> {
        let own = self.cluster().status().await?;
        if let Some(cluster) = own.cluster {
            return Err(Error::InCluster(cluster).into());
        }
        if own.stands_aside.is_some() {
            return Err(Error::OldCopy.into());
        }
        let backend = Backend::new(Config { members: members.len(), known_revision });
        let (transport, events) = mpsc::unbounded_channel();
        let state = Mutex::new(Some(State { backend, requests: Requests::default(), transport }));
        let (me, clock, deadline_changed) = (self.id(), Clock::start(), Notify::new());
        let registry = Arc::new(External { me, url, members, clock, state, deadline_changed });
        registry.input(Input::Start)?;
        self.about.external.set(Arc::clone(&registry)).expect("a node has one registry");
        Ok(Transport { registry, events })
    }
}

impl External {
    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> Result<T, ClusterError> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.as_mut().map(work).ok_or(ClusterError::Stopped)
    }

    fn input(&self, input: Input<Backend>) -> Result<(), ClusterError> {
        self.with(|state| self.step(state, input))
    }

    /// Lets `work` register a request or a watch, and performs the command that it returns.
    pub(super) fn submit<T>(
        &self,
        work: impl FnOnce(&mut Requests) -> (T, Option<ClusterCommand>),
    ) -> Result<T, ClusterError> {
        self.with(|state| {
            let (result, command) = work(&mut state.requests);
            command.into_iter().for_each(|command| self.perform(state, command));
            result
        })
    }

    fn perform(&self, state: &mut State, command: ClusterCommand) {
        let commands = match command {
            ClusterCommand::Ask(requests) => {
                requests.into_iter().map(Call::Ask).map(Command::Client).collect()
            }
            ClusterCommand::Watch { watch, target, from } => {
                vec![Command::Client(Call::Watch { watch, target, from })]
            }
            ClusterCommand::Unwatch(watch) => vec![Command::Client(Call::Unwatch(watch))],
            ClusterCommand::Taken { watch, count } => vec![Command::Taken { watch, count }],
            other => unreachable!("{other:?} is only for a cluster of Quorate nodes"),
        };
        commands.into_iter().for_each(|command| self.step(state, Input::Command(command)));
    }

    fn step(&self, state: &mut State, input: Input<Backend>) {
        let cx = Cx { me: self.me, now: self.clock.now(), wall: wall(), entropy: random_u64() };
        let (mut events, mut abandoned) = (Events::<Backend>::default(), Vec::new());
        step(&mut state.backend, cx, input, false, &mut events);
        for event in events.0 {
            let event = match event {
                Event::Client(Response::Answer(ticket, result)) => {
                    ClusterEvent::Answer { ticket, result }
                }
                Event::Client(Response::Watched(watch, update)) => {
                    ClusterEvent::Watched { watch, update }
                }
                Event::Changed { cluster, is_available } => {
                    cluster.map(|id| state.requests.event(ClusterEvent::Joined(id)));
                    ClusterEvent::HealthChanged(if is_available {
                        Health::Whole
                    } else {
                        Health::Leaderless
                    })
                }
                call => {
                    // The receiver outlives the state.
                    let _ = state.transport.send(call);
                    continue;
                }
            };
            if let Some(FollowUp::Command(command)) = state.requests.event(event) {
                abandoned.push(command);
            }
        }
        abandoned.into_iter().for_each(|command| self.perform(state, command));
        self.deadline_changed.notify_one();
    }

    /// Returns the local copy, without the keys that are attached to leases.
    pub(super) fn snapshot(&self) -> Result<RegistrySnapshot, ClusterError> {
        let backend = self.with(|state| state.backend.clone())?;
        if backend.revision() == 0 {
            return Err(Error::Unavailable(<_>::default()).into());
        }
        RegistrySnapshot::from_items(backend.items(), backend.revision())
            .map_err(|_| ClusterError::BadReply)
    }
}

impl Transport {
    /// Returns the next [`Event::Connect`], [`Event::Call`] or [`Event::Cancel`], and runs the
    /// backend's timers meanwhile. Cancel safe.
    pub async fn next(&mut self) -> Event {
        use quorate_machine::Machine;
        let registry = &self.registry;
        loop {
            let deadline = registry.with(|state| state.backend.deadline()).ok().flatten();
            tokio::select! {
                Some(event) = self.events.recv() => return event,
                () = registry.deadline_changed.notified() => {}
                () = registry.clock.until(deadline.unwrap_or_default()), if deadline.is_some() => {
                    drop(registry.input(Input::Tick));
                }
            }
        }
    }

    /// Returns a handle for delivering responses.
    #[must_use]
    pub fn responder(&self) -> Responder {
        Responder(Arc::clone(&self.registry))
    }

    /// Returns the revision of the local copy, or 0 until it is loaded.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.registry.with(|state| state.backend.revision()).unwrap_or(0)
    }

    /// Returns why etcd cannot be used, if it cannot.
    #[must_use]
    pub fn problem(&self) -> Option<quorate_etcd_backend::Problem> {
        self.registry.with(|state| state.backend.problem()).ok()?
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.registry.state.lock().unwrap_or_else(PoisonError::into_inner).take();
    }
}

impl Responder {
    /// Delivers a response to the call with this id.
    pub fn respond(&self, call: u64, result: Result<api::Response, api::Failure>) {
        // A stopped registry expects none.
        let _ = self.0.input(Input::Command(Command::Response(call, result)));
    }
}

impl Cluster {
    /// Returns whether the registry is in an external etcd cluster.
    #[must_use]
    pub fn is_external(&self) -> bool {
        self.external.is_some()
    }

    /// Returns the status of the registry if it is in an external etcd cluster.
    #[must_use]
    pub fn external(&self) -> Option<ExternalStatus> {
        let external = self.external.as_ref()?;
        let report = external.with(|state| state.backend.clone()).ok()?.report();
        let member = external.members.get(report.member).cloned().unwrap_or_default();
        Some(ExternalStatus { url: external.url.clone(), member, report })
    }

    /// Refuses what only a cluster of Quorate nodes can do.
    pub(super) fn require_own(&self) -> Result<(), ClusterError> {
        if self.is_external() {
            Err(Error::Refused(super::Refusal::Undecodable).into())
        } else {
            Ok(())
        }
    }

    /// Describes an external registry as a cluster in which every node is a learner.
    pub(super) async fn external_status(&self, report: Report) -> Result<Status, ClusterError> {
        let read = |machine: &quorate_node::Node, _: &mut _| {
            (machine.cluster().status(), machine.peers(), machine.status().large)
        };
        let (own, peers, is_large) = self.handle.query(read).await?;
        let member = |&node: &NodeId| {
            // A large mesh connects to only some of its members.
            let link = peers.iter().find(|peer| peer.node == node).map(|peer| peer.open);
            let reachable = node == self.me || link.unwrap_or(is_large);
            MemberStatus {
                node,
                seat: MemberRole::Learner,
                aspires: false,
                matched: None,
                reachable,
            }
        };
        Ok(Status {
            cluster: report.cluster,
            stands_aside: None,
            role: Role::Learner,
            leader: None,
            members: report.nodes.iter().map(member).collect(),
            health: if report.problem.is_none() { Health::Whole } else { Health::Leaderless },
            last: report.revision,
            commit: report.revision,
            applied: report.revision,
            oldest_revision: report.oldest_revision,
            keys: report.keys,
            bytes: report.bytes,
            leases: report.leases,
            names: report.locks,
            watches: report.watches,
            pending: report.pending,
            counters: report.counters,
            ..own
        })
    }
}
