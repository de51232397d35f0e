//! Three nodes that only run sync, with version vectors that are equal, similar, or of very
//! different sizes. Messages are delayed, lost, duplicated, corrupted and invented. [`schedule`]
//! checks when sessions start and end, and [`findings`] checks their results.

mod findings;
mod messages;
mod schedule;
mod version_vectors;

use quorate_core::hash::Hash;
use quorate_core::machine::{Input, Machine, NodeId};
use quorate_core::sync::{
    ANTI_ENTROPY_MS, Body, Command, Event, MAX_PEERS, MAX_TURNS, Message, NUDGE_MS, Nonce,
    OFFER_GAP_MS, Reason, SESSION_TIMEOUT_MS, Sync,
};
use quorate_sim::{joined, marks};

use super::environment::{BenchEnv, name};
use findings::Findings;
use schedule::ScheduleModel;

const NODES: usize = 3;

marks! {
    asked(Command) in ASKED {
        Command::Advance(_) => "local tip changed",
        Command::Start { .. } => "immediate sync requested",
        Command::Nudge => "is nudged",
    }
    told(Event) in TOLD {
        Event::Same { .. } => "version vectors equal",
        Event::Differs { .. } => "differs",
        Event::Shown { behind: true, .. } => "is behind",
        Event::Shown { behind: false, .. } => "is not behind",
        Event::Failed { reason: Reason::Timeout, .. } => "a session times out",
        Event::Failed { reason: Reason::Misbehaved, .. } => "a peer misbehaves",
        Event::Failed { reason: Reason::Unlinked, .. } => "a session has no link",
    }
}

pub(super) const MARKS: &[&str] = joined![ASKED, TOLD, messages::SAID];
pub(super) const VAST_MARKS: &[&str] = messages::PAGED;

#[derive(Clone, Debug)]
pub(super) struct SyncBench {
    nodes: [(Sync, ScheduleModel); NODES],
    findings: Findings,
    /// The messages in flight, oldest first: sender, recipient and message.
    in_flight: Vec<(usize, usize, Message)>,
    /// Recently delivered messages, which may be delivered again.
    came: Vec<(usize, usize, Message)>,
    /// Number of authors.
    authors: u64,
}

impl SyncBench {
    pub(super) fn new(env: &mut BenchEnv) -> SyncBench {
        let (nodes, findings, under_way, came) = Default::default();
        let authors = env.of(&[4, 20, 72, 72, 160]);
        let mut sessions = SyncBench { nodes, findings, in_flight: under_way, came, authors };
        for at in 0..NODES {
            sessions.connect(env, at, (at + 1) % NODES);
        }
        sessions
    }

    pub(super) fn act(&mut self, env: &mut BenchEnv) {
        let at = env.below(NODES as u64) as usize;
        let other = (at + 1 + env.below(NODES as u64 - 1) as usize) % NODES;
        let peer = name(other as u64);
        match env.below(40) {
            0..=4 => self.reshape(env, at, other),
            5..=9 => self.step(env, at, Input::Command(Command::Start { peer })),
            10..=12 => self.step(env, at, Input::Command(Command::Nudge)),
            13 => self.step(env, at, Input::Link { peer, up: false }),
            14 | 15 => self.connect(env, at, other),
            16..=19 => self.deliver_all(env),
            20..=26 => self.meddle(env),
            27..=29 => self.invent_message(env, at, other),
            30 if env.one_in(8) => self.wait(env, &[900_000], false),
            31 if env.one_in(30) => self.prolong_session(env, at, other),
            32 if env.one_in(30) => crowd(env),
            _ => {
                let spans = [
                    OFFER_GAP_MS / 4,
                    NUDGE_MS,
                    OFFER_GAP_MS,
                    2_000,
                    SESSION_TIMEOUT_MS,
                    ANTI_ENTROPY_MS,
                ];
                let is_heard = env.one_in(2);
                self.wait(env, &spans, is_heard);
            }
        }
    }

    /// Runs one session between version vectors that need more than one message.
    pub(super) fn vast(&mut self, env: &mut BenchEnv, shape: u64) {
        for (at, tips) in version_vectors::vast(env, shape).into_iter().enumerate() {
            tips.into_iter()
                .for_each(|tip| self.step(env, at, Input::Command(Command::Advance(tip))));
        }
        self.step(env, 0, Input::Command(Command::Start { peer: name(1) }));
        self.deliver_all(env);
        assert!(
            self.nodes[0].1.sessions(name(1)).next().is_none(),
            "a sync session must end once all its messages are delivered"
        );
    }

    fn connect(&mut self, env: &mut BenchEnv, one: usize, other: usize) {
        for (at, peer) in [(one, other), (other, one)] {
            self.step(env, at, Input::Link { peer: name(peer as u64), up: true });
        }
    }

    fn reshape(&mut self, env: &mut BenchEnv, at: usize, like: usize) {
        let tips = [at, like].map(|node| self.nodes[node].1.held());
        for tip in version_vectors::changes(env, self.authors, tips) {
            self.step(env, at, Input::Command(Command::Advance(tip)));
        }
    }

    fn wait(&mut self, env: &mut BenchEnv, spans_ms: &[u64], is_heard: bool) {
        let until = env.after_one_of(spans_ms);
        loop {
            let due = (0..NODES).filter_map(|at| Some((self.nodes[at].0.deadline()?, at))).min();
            let (true, Some((_, at))) = (env.reaches(due.map(|it| it.0), until), due) else {
                return;
            };
            self.step(env, at, Input::Tick);
            if is_heard {
                self.deliver_all(env);
            }
            self.in_flight.drain(..self.in_flight.len().saturating_sub(2 * NODES));
        }
    }

    fn deliver_all(&mut self, env: &mut BenchEnv) {
        while !self.in_flight.is_empty() {
            let letter = self.in_flight.remove(0);
            self.deliver(env, letter);
        }
    }

    /// Reorders, duplicates, corrupts or drops a message.
    fn meddle(&mut self, env: &mut BenchEnv) {
        if let Some(again) = env.any(&self.came).filter(|_| env.one_in(4)).cloned() {
            return self.deliver(env, again);
        }
        let Some(any) = env.any(0..self.in_flight.len()) else { return };
        let mut letter = self.in_flight.remove(any);
        if let (Body::Cells { cells, .. }, true) = (&mut letter.2.body, env.one_in(3)) {
            cells[0].sum ^= 1;
            self.findings.garble(letter.2.session);
        }
        if !env.one_in(10) {
            self.deliver(env, letter);
        }
    }

    /// Delivers an invented message from `from`: in an open session, in another one, or out of
    /// turn.
    fn invent_message(&mut self, env: &mut BenchEnv, at: usize, from: usize) {
        let (at, from) = match env.any(&self.in_flight) {
            Some((sender, to, _)) => env.of(&[(*sender, *to), (*to, *sender)]),
            None => (at, from),
        };
        let open = env.any(self.nodes[at].1.sessions(name(from as u64)));
        let (mut session, mut turn, is_ours) = open.unwrap_or((Nonce([7; 8]), 0, env.one_in(2)));
        match env.below(10) {
            0 => session.0[0] ^= 1,
            // The message may be delivered again once its turn has come.
            1 => {
                turn ^= 1;
                self.findings.spoil(session);
            }
            _ => self.findings.spoil(session),
        }
        let body = if is_ours { messages::answer(env) } else { messages::question(env) };
        if turn == 0 && !is_ours {
            self.findings.spoil(session);
        }
        self.deliver(env, (from, at, Message { session, turn, body }));
    }

    /// Makes `from` prolong a session until it exceeds the turn limit.
    fn prolong_session(&mut self, env: &mut BenchEnv, at: usize, from: usize) {
        let (from, session) = (name(from as u64), Nonce(env.rng.next_u64().to_le_bytes()));
        for turn in 0..=MAX_TURNS + 1 {
            let body = match turn {
                0 => Body::Offer { digest: Hash([7; 32]), chains: u64::MAX },
                _ => Body::Differ { tips: Vec::new(), unknown: Vec::new(), last: false },
            };
            self.step(env, at, Input::Message { from, message: Message { session, turn, body } });
            self.in_flight.clear();
        }
    }

    fn deliver(&mut self, env: &mut BenchEnv, (from, to, message): (usize, usize, Message)) {
        self.came.insert(0, (from, to, message.clone()));
        self.came.truncate(8);
        self.step(env, to, Input::Message { from: name(from as u64), message });
    }

    fn step(&mut self, env: &mut BenchEnv, at: usize, input: Input<Sync>) {
        if let Input::Command(command) = &input {
            env.mark(asked(command));
        }
        let (machine, times) = &mut self.nodes[at];
        let did = env.step(name(at as u64), machine, input.clone());
        machine.check();
        times.judge(env.now, &input, &did, &mut self.findings);
        times.check_timer(env.now, machine);
        did.events.iter().for_each(|event| env.mark(told(event)));
        for (to, message) in did.sent {
            env.mark(messages::said(&message.body));
            env.marks.extend(messages::paged(&message.body));
            let bytes = postcard::to_vec(&message).expect("a test value must be serializable");
            assert!(
                postcard::from_bytes(&bytes) == Ok(message.clone()),
                "a sync message must survive a serialization round trip"
            );
            self.in_flight.push((at, number(to), message));
        }
    }
}

fn number(node: NodeId) -> usize {
    (0..NODES)
        .find(|at| name(*at as u64) == node)
        .expect("a message must be addressed to one of the simulated nodes")
}

/// Checks the peer limit: an additional peer may replace only a disconnected one.
fn crowd(env: &mut BenchEnv) {
    let (mut machine, last) = (Sync::default(), name(MAX_PEERS as u64));
    let links = (0..=MAX_PEERS as u64).map(|n| (name(n), true));
    for (peer, up) in links.chain([(name(0), true), (name(5), false)]) {
        env.step(peer, &mut machine, Input::Link { peer, up });
    }
    assert!(
        machine.status().map(|it| it.0).eq((0..MAX_PEERS as u64).map(name)),
        "a peer beyond the limit must not displace a known one"
    );
    env.step(last, &mut machine, Input::Link { peer: last, up: true });
    assert_eq!(
        machine.status().filter(|(_, status)| status.linked).count(),
        MAX_PEERS,
        "a new peer must take the slot of a disconnected one"
    );
}
