//! Checks the rules of `docs/protocols/replicated-log.md` whose violation harms the group only if
//! further faults coincide.
//!
//! - Promises and acknowledgements wait for fsync, and acknowledged entries stay in the log.
//! - A voter helps no candidate while a lease may rest on its acknowledgement.
//! - A leader has promises from a majority, and a read needs its lease or a majority's answers.

use quorate_core::log::{Ballot, Command, Event, Log, Members, Message};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Cx, Effect, Input, NodeId, Time};
use quorate_sim::{ensure, require};

/// The step checker of one incarnation of a voter.
#[derive(Clone, Debug, Default)]
pub(super) struct VoterChecker {
    /// The leader that the voter last acknowledged, and when. After a restart it may have been any
    /// leader.
    bound: Option<(Option<Ballot>, Time)>,
    /// The highest index acknowledged to the latest leader.
    acknowledged: Option<(Ballot, u64)>,
    /// The promises that this voter has received.
    promises: SortedSet<(Ballot, NodeId)>,
    /// The last ballot in which it was elected, and the index of its first entry in it.
    elected: Option<Ballot>,
    first: u64,
    /// For each follower, the send time of the last append that it acknowledged.
    answered: SortedMap<NodeId, Time>,
    /// The ballot for which the host got `Leading`.
    leads: Option<Ballot>,
    /// The start time of each pending read, and whether a lease suffices for it.
    pub(super) reads: SortedMap<u64, (Time, bool)>,
}

fn is_majority(members: &Members, counts: impl Fn(NodeId) -> bool) -> bool {
    2 * members.voters.iter().filter(|it| counts(**it)).count() > members.voters.len()
}

impl VoterChecker {
    /// Observes an input before the voter handles it.
    pub(super) fn on_input(&mut self, now: Time, input: &Input<Log>) {
        match *input {
            Input::Start => self.bound = Some((None, now)),
            Input::Command(Command::Read { ticket, by_lease }) => {
                self.reads.insert(ticket, (now, by_lease));
            }
            Input::Message { from, ref message } => match *message {
                Message::Released { ballot } | Message::TakeOver { ballot } => self.release(ballot),
                Message::Prepare { released: Some(ref ballot), .. } => self.release(**ballot),
                Message::Promise { ballot, .. } => drop(self.promises.insert((ballot, from))),
                Message::Appended { ballot, sent, .. } if Some(ballot) == self.elected => {
                    let answered = self.answered.entry(from).or_default();
                    *answered = sent.max(*answered);
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn release(&mut self, ballot: Ballot) {
        self.bound.take_if(|(leader, _)| *leader == Some(ballot));
    }

    /// Checks the effects of a step of `log`, whose election timeout is `election_us`.
    pub(super) fn after_step(
        &mut self,
        cx: Cx,
        effects: &[Effect<Log>],
        log: &Log,
        election_us: u64,
    ) -> Result<(), String> {
        self.bound.take_if(|(_, since)| cx.now.since_us(*since) >= election_us);
        for effect in effects {
            match effect {
                Effect::Send { message, waits, .. } => self.on_send(cx, message, *waits, log)?,
                Effect::Emit { event, .. } => self.on_event(cx, event, log)?,
                _ => {}
            }
        }
        let (ballot, index) = self.acknowledged.unwrap_or((Ballot::ZERO, 0));
        let is_kept = ballot != log.promised() || index <= log.last().index;
        ensure(is_kept, "a voter keeps the entries that it acknowledged", index, log.last().index)?;
        require("a leader names itself as the leader", &self.leads, &self.leads.and(log.leader()))?;
        require("the host knows whether its voter leads", &log.leads(cx.now), &self.leads)
    }

    fn on_send(&mut self, cx: Cx, message: &Message, waits: bool, log: &Log) -> Result<(), String> {
        use Message::{Answer, Appended, Ask, Durable, Prepare, Promise};
        if matches!(message, Prepare { .. } | Promise { .. } | Appended { .. } | Durable { .. }) {
            let promise = "promises and acknowledgements wait for fsync";
            ensure(waits, promise, "a delayed message", format_args!("{message:?} at once"))?;
        }
        match *message {
            Ask { .. } | Answer { granted: true, .. } | Promise { .. } => {
                let supported = self.bound.map(|(leader, _)| leader).or(self.leads.map(Some));
                require("a voter helps no candidate during a leader's lease", &None, &supported)?;
            }
            Appended { ballot, matched, .. } => {
                self.bound = Some((Some(ballot), cx.now));
                self.acknowledged = self.acknowledged.max(Some((ballot, matched.unwrap_or(0))));
            }
            Durable { ballot, index } if self.elected.replace(ballot) != Some(ballot) => {
                self.first = index;
                self.answered.clear();
                let is_elected =
                    is_majority(log.members(), |it| self.promises.contains(&(ballot, it)));
                let promise = "a leader has promises from a majority of its latest voters";
                ensure(is_elected, promise, "a majority", format_args!("too few for {ballot:?}"))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn on_event(&mut self, cx: Cx, event: &Event, log: &Log) -> Result<(), String> {
        match *event {
            Event::Leading(ballot) => self.leads = Some(ballot),
            Event::Stopped(_) => self.leads = None,
            Event::Refused { ticket, .. } => drop(self.reads.remove(&ticket)),
            Event::Readable { ticket, index } => {
                let (since, by_lease) =
                    self.reads.remove(&ticket).ok_or("a read must be answered only once")?;
                let has_answered = |it| it == cx.me || self.answered.get(&it) >= Some(&since);
                let is_safe =
                    by_lease && self.leads.is_some() || is_majority(log.members(), has_answered);
                ensure(is_safe, "a read needs a lease or a majority's answers", "one", "neither")?;
                let first = self.first;
                ensure(index >= first, "a read waits for its leader's first entry", first, index)?;
            }
            _ => {}
        }
        Ok(())
    }
}
