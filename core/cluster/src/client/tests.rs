//! Runs the clients against a real registry. The cluster scenarios run [`Candidate`] under faults.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::*;
use crate::cluster::{Reach, Request, WatchUpdate};
use crate::registry::{Act, Command, Origin, Proposal, Query, Registry, Reply};

const ME: NodeId = NodeId([1; 32]);
const TTL_MS: u64 = 3_000;

#[derive(Default)]
struct Server {
    registry: Registry,
    now_ms: u64,
}

impl Server {
    fn now(&self) -> Time {
        Time::ZERO.after_ms(self.now_ms)
    }

    fn apply(&mut self, act: Act) -> Result<Reply, Error> {
        let proposal = Proposal { at_ms: self.now_ms, origin: Origin::default(), act };
        Ok(self.registry.apply(self.registry.revision() + 1, &proposal)?)
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.apply(Act::Beat { renewals: <_>::default() }).unwrap();
    }

    fn execute(&mut self, request: Request) -> Result<Reply, Error> {
        match request {
            Request::Change(command) => self.apply(Act::Command(command)),
            Request::KeepAlive { lease } => {
                self.apply(Act::Beat { renewals: [lease].into() })?;
                Ok(self.registry.renewed(lease)?)
            }
            other => panic!("unexpected request {other:?}"),
        }
    }

    fn get(&self, key: &str) -> Option<Vec<u8>> {
        match self.registry.query(&Query::Get { key: String::from(key).into() }) {
            Ok(Reply::Value { item, .. }) => item.map(|item| item.value.to_vec()),
            other => panic!("unexpected reply {other:?}"),
        }
    }

    /// Polls a client, and answers its requests until it makes no more. `answer` decides the fate of each.
    fn serve(
        &mut self,
        port: &mut Port,
        mut poll: impl FnMut(&mut Port),
        mut answer: impl FnMut(&mut Server, Request) -> Result<Reply, Error>,
    ) -> Option<u64> {
        let (mut calls, mut last_watch) = (Vec::new(), None);
        port.step(self.now(), None, &mut poll);
        loop {
            calls.extend(port.take_calls());
            match (!calls.is_empty()).then(|| calls.remove(0)) {
                Some(Call::Ask(asked)) => {
                    let response = Response::Answer(asked.ticket, answer(self, asked.request));
                    port.step(self.now(), Some(response), &mut poll);
                }
                Some(Call::Watch { watch, .. }) => last_watch = Some(watch),
                Some(Call::Unwatch(_)) => {}
                None => return last_watch,
            }
        }
    }
}

fn unknown() -> Result<Reply, Error> {
    Err(Error::Unknown(Reach::default()))
}

#[test]
fn a_session_restores_its_keys_after_lost_requests_and_expired_leases() {
    for seed in 0..200 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut server, mut port) = (Server::default(), Port::new(ME, 0));
        let (mut session, mut wanted) = (Session::new(TTL_MS), SortedMap::new());
        for round in 0..60_u8 {
            let key = format!("k{}", rng.next_u32() % 3);
            let value = (rng.next_u32() % 2 == 0).then(|| [round].to_vec());
            session.set(key.clone(), value.clone());
            wanted.insert(key, value);
            server.pass(if rng.next_u32() % 12 == 0 { 2 * TTL_MS } else { 300 });
            let lossy = |server: &mut Server, request| match rng.next_u32() % 4 {
                0 => unknown(),
                1 => server.execute(request).and(unknown()),
                _ => server.execute(request),
            };
            server.serve(&mut port, |port| session.poll(port), lossy);
        }
        // From now on the session is polled only when it asks to be.
        let end = server.now().after_ms(3 * TTL_MS);
        while let Some(at) = port.deadline().filter(|at| *at < end) {
            server.pass(at.since_us(server.now()).div_ceil(1_000));
            server.serve(&mut port, |port| session.poll(port), Server::execute);
        }
        server.pass(end.since_us(server.now()) / 1_000);
        for (key, value) in &wanted {
            assert_eq!(server.get(key), *value, "seed {seed}, key {key}");
            assert!(session.is_written(key), "seed {seed}, key {key}");
        }
        session.clear();
        server.serve(&mut port, |port| session.poll(port), Server::execute);
        assert!(session.is_idle(), "seed {seed}");
        assert_eq!((server.registry.size().0, server.registry.leases()), (0, 0), "seed {seed}");
    }
}

#[test]
fn a_lagging_watch_does_not_revive_a_grant_that_a_step_down_has_ended() {
    let (mut server, mut port) = (Server::default(), Port::new(ME, 0));
    let name = || bytes::Bytes::from("n");
    let change = |server: &mut Server, command| server.apply(Act::Command(command)).unwrap();
    let grant = Command::Grant { ttl_ms: 100 * TTL_MS, node: ME };
    let Reply::Granted { lease, .. } = change(&mut server, grant) else { panic!() };
    let rival = || Command::Campaign { name: name(), lease, priority: 0, value: <_>::default() };
    let Reply::Held { token } = change(&mut server, rival()) else { panic!() };
    let mut candidate = Candidate::new(Campaign::new(name(), TTL_MS));
    let watch = server.serve(&mut port, |port| candidate.poll(port), Server::execute).unwrap();

    change(&mut server, Command::Release { name: name(), token });
    let (revision, changes) = server.registry.changes(token + 1).unwrap().last().unwrap();
    let granted = WatchUpdate::Changed { revision, changes: changes.to_vec() };
    change(&mut server, rival());
    change(&mut server, Command::StepDown { name: name(), to: None });
    // The renewals keep the lease alive, but their answers are lost until the deadline has passed.
    for _ in 0..4 {
        server.pass(TTL_MS / 3);
        let lost = |server: &mut Server, request| server.execute(request).and(unknown());
        server.serve(&mut port, |port| candidate.poll(port), lost);
    }
    assert!(matches!(change(&mut server, rival()), Reply::Held { .. }));
    server.pass(TTL_MS / 3);
    server.serve(&mut port, |port| candidate.poll(port), Server::execute);

    port.step(server.now(), Some(Response::Watched(watch, granted)), |port| candidate.poll(port));
    assert_eq!(candidate.stage(), Stage::Queued);
}

#[test]
fn a_holder_far_from_the_leader_never_has_to_stop() {
    const LATENCY_MS: u64 = TTL_MS * 28 / 100;
    let mut server = Server::default();
    let mut port = Port::new(ME, 0);
    let mut candidate = Candidate::new(Campaign::new("shop".into(), TTL_MS));
    let mut answers = alloc::collections::VecDeque::new();
    while server.now_ms < 10 * TTL_MS {
        let answer = answers.pop_front_if(|(at_ms, _)| *at_ms <= server.now_ms);
        port.step(server.now(), answer.map(|(_, it)| it), |port| candidate.poll(port));
        for call in port.take_calls() {
            let Call::Ask(asked) = call else { continue };
            let answer = Response::Answer(asked.ticket, server.execute(asked.request));
            answers.push_back((server.now_ms + LATENCY_MS, answer));
        }
        let needed = server.now().after_ms(TTL_MS * u64::from(crate::hooks::PARTING_PERCENT) / 100);
        assert!(candidate.guard().is_none_or(|it| it.valid_until() > needed), "{}", server.now_ms);
        server.pass(10);
    }
    assert!(matches!(candidate.stage(), Stage::Granted(_)));
}
