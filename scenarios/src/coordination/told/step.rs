//! One step of a node: how it stood before, what it was told, and all that it did.

use quorate_core::cluster::{
    Body, Cluster, ClusterId, Command, Error, Event, Message, Role, Standing,
};
use quorate_core::log::{self, Ballot, Position};
use quorate_core::machine::{Input, NodeId};
use quorate_core::registry::Reply;

/// What is judged.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) me: NodeId,
    pub(super) input: Input<Cluster>,
    pub(super) before: Before,
    /// What it sent, but for the log's messages; whether there were such, and a promise among them.
    pub(super) sent: Vec<(NodeId, Message)>,
    pub(super) takes_part: bool,
    pub(super) promises: bool,
    pub(super) wrote: bool,
    /// Where the snapshot stands that it wrote, and its bytes.
    pub(super) snapshot: Option<(Position, usize)>,
    pub(super) said: Vec<Event>,
}

/// How a node stood before a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Before {
    pub(super) cluster: Option<ClusterId>,
    pub(super) aside: Option<Standing>,
    pub(super) halted: bool,
    pub(super) leads: Option<Ballot>,
    pub(super) keeps_data: bool,
    pub(super) revision: u64,
    pub(super) base: u64,
    pub(super) last: u64,
    pub(super) accepted: Ballot,
    pub(super) promised: Ballot,
    /// Since which index it was a member.
    pub(super) since: u64,
}

impl Step {
    pub(super) fn new(me: NodeId, input: Input<Cluster>, before: Before) -> Step {
        let (sent, said) = (Vec::new(), Vec::new());
        Step {
            me,
            input,
            before,
            sent,
            takes_part: false,
            promises: false,
            wrote: false,
            snapshot: None,
            said,
        }
    }

    pub(super) fn command(&self) -> Option<&Command> {
        match &self.input {
            Input::Command(command) => Some(command),
            _ => None,
        }
    }

    /// Who has said what in the name of the node's cluster, if the node listens.
    pub(super) fn heard(&self) -> Option<(NodeId, &Body)> {
        let Input::Message { from, message } = &self.input else { return None };
        let listens = self.before.aside.is_none() && !self.before.halted;
        (listens && self.before.cluster == Some(message.cluster)).then_some((*from, &message.body))
    }

    /// Whether a member has replicated its log in it, and nothing has come of that yet.
    pub(super) fn is_routine(&self, cluster: &Cluster) -> bool {
        use log::Message::{Append, Appended, Durable};
        let replicates = matches!(
            self.heard(),
            Some((_, Body::Log(Append { .. } | Appended { .. } | Durable { .. })))
        );
        let silent = self.said.is_empty() && self.sent.is_empty() && self.snapshot.is_none();
        replicates && silent && cluster.registry().revision() == self.before.revision
    }

    pub(super) fn is_tick(&self) -> bool {
        matches!(self.input, Input::Tick)
    }

    pub(super) fn says(&self, which: impl Fn(&Event) -> bool) -> bool {
        self.said.iter().any(which)
    }

    pub(super) fn answer(&self, to: u64) -> Option<&Result<Reply, Error>> {
        self.said.iter().find_map(|event| match event {
            Event::Answer { ticket, result } if *ticket == to => Some(result),
            _ => None,
        })
    }

    pub(super) fn tells(&self, node: NodeId, cluster: ClusterId, body: &Body) -> bool {
        self.sent.iter().any(|(to, it)| (*to, it.cluster, &it.body) == (node, cluster, body))
    }

    /// Where the snapshot stands that took the place of entries which the node had not applied.
    pub(super) fn jump(&self) -> Option<Position> {
        self.snapshot.map(|(at, _)| at).filter(|at| at.index > self.before.revision)
    }

    /// Whether it is in the cluster in which it was. A leader may end its own in any step, if it was asked to before.
    pub(super) fn stays_in(&self, cluster: Option<ClusterId>) -> bool {
        cluster == self.before.cluster || cluster.is_none() && self.before.leads.is_some()
    }

    /// Whether the node has ceased to take part, and forgets all that it was asked.
    pub(super) fn ceases(&self) -> bool {
        self.says(|event| matches!(event, Event::Left(_) | Event::StandsAside | Event::Halted(_)))
    }
}

pub(super) fn keeps_data(cluster: &Cluster) -> bool {
    !matches!(cluster.role(), Role::Outside | Role::Witness) && !cluster.log().is_blank()
}
