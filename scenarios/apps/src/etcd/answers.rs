//! Checks each answer against the states that etcd had while its request was open.

use quorate_core::cluster::{Error, Read, Request, State};
use quorate_core::etcd::api::{Header, Outcome, Response};
use quorate_core::etcd::{self, Backend};
use quorate_core::machine::{Cx, Events, Input, Machine};
use quorate_core::registry::{
    Act, Command, Item, NameView, Origin, Proposal, Query, Refusal, Registry, Reply,
};
use quorate_sim::{HostCx, SimTime, ensure, mismatch, ms, require, violated};

use super::workload::{LEASED, NAMES};
use super::{ACTIVE, Asked, Etcd, RECOVERY_US, user_item};

/// By then, a node that started before etcd has connected again.
const CONNECTED: SimTime = SimTime(2_000_000);

type Answer = Result<Reply, Refusal>;

impl Etcd {
    pub(super) fn check_answer(
        &mut self,
        ticket: u64,
        result: &Result<Reply, Error>,
        cx: &HostCx<'_, Self>,
    ) -> Result<(), String> {
        let next_ticket = self.next_ticket();
        let asked = self.asked.get_mut(&ticket).ok_or("an answer must have a request")?;
        let earlier = asked.answer.replace((result.clone(), next_ticket));
        require("a request is answered once", &None, &earlier)?;
        let Asked { request, mut floor, at, .. } = asked.clone();
        // A lease may campaign again and win before its withdrawal is answered, and must learn that.
        if let Err(error @ (Error::Refused(_) | Error::Unavailable(_))) = result
            && !matches!(error, Error::Refused(Refusal::Holds { .. }))
        {
            let effect = self.effect_of(ticket, &cx.view());
            let actual = format_args!("{request:?} got `{error}`, but made revision {effect:?}");
            ensure(
                effect.is_none(),
                "a refused or unavailable request changes nothing",
                "no change",
                actual,
            )?;
        }
        let answer = match result.clone() {
            Err(Error::Refused(refusal)) if refusal != Refusal::Full => Err(refusal),
            Err(Error::NotAMember(_)) => Err(Refusal::UnknownName),
            Err(error) => {
                return self.check_failure(&error, at, cx);
            }
            Ok(reply) => Ok(reply),
        };
        if let Some(refusal) = self.client.invalid.get(&ticket) {
            return require("a request beyond a limit is refused", &Err(*refusal), &answer);
        }
        let store = &self.server.store;
        check_revocations(store)?;
        match (&request, &answer) {
            (_, Ok(Reply::Granted { lease, ttl_ms }))
            | (Request::KeepAlive { lease }, Ok(Reply::Renewed { ttl_ms, .. })) => {
                let promised = at.after_us(ms(*ttl_ms));
                let ends = store.leases.get(lease).map_or(promised, |(_, ends)| *ends);
                ensure(ends >= promised, "a lease lasts for its TTL", promised, ends)?;
                self.client.leases.push(*lease);
            }
            (Request::Query { read: Read::Local, .. }, _) => floor = 1,
            (_, Ok(Reply::Written { revision, .. })) => {
                check_visible(*revision, at, cx)?;
                check_rollback(*revision, cx)?;
            }
            (Request::Change(Command::Txn { compare, then, .. }), Ok(_))
                if compare.is_empty() && then.is_empty() =>
            {
                // A backup relies on the empty transaction's taking a revision.
                floor += 1;
            }
            (Request::Change(Command::Release { name, token }), Ok(_)) => {
                let mut holders =
                    (floor..=store.revision).filter_map(|at| store.lock(name, at).holder);
                let was_held = holders.any(|it| it.token == *token);
                ensure(was_held, "an old token releases no lock", "a refusal", "success")?;
            }
            (_, Ok(Reply::SteppingDown { .. })) => cx.mark("stepping down"),
            (_, Err(Refusal::StaleToken { .. })) => cx.mark("old token refused"),
            _ => {}
        }
        let expected = |revision| self.expected(&request, &answer, revision);
        if (floor..=store.revision).rev().any(|revision| expected(revision) == answer) {
            return Ok(());
        }
        let promise = "a result is that of Quorate's own registry, at some moment of the request";
        Err(format!(
            "{}\nrequest:  {request:?}",
            mismatch(promise, &expected(store.revision), &answer)
        ))
    }

    fn check_failure(
        &self,
        error: &Error,
        at: SimTime,
        cx: &HostCx<'_, Self>,
    ) -> Result<(), String> {
        cx.mark(if matches!(error, Error::Unknown(_)) { "outcome unknown" } else { "failed" });
        let healthy_at = if self.is_healthy { CONNECTED } else { ACTIVE.after_us(RECOVERY_US) };
        let is_early = at < healthy_at;
        ensure(is_early, "requests succeed once etcd is healthy", "a result", error)
    }

    /// Returns Quorate's own registry with the keys that etcd had at `revision`.
    fn registry(&self, revision: u64) -> Registry {
        let state = self.server.store.state(revision);
        let items = state.values().filter_map(user_item).map(|it| Item { lease: None, ..it });
        State::from_items(items, revision)
            .expect("etcd's keys are a valid registry")
            .registry()
            .clone()
    }

    /// Returns the answer for `revision`. `actual` settles what the request leaves open, such as an id.
    fn expected(&self, request: &Request, actual: &Answer, revision: u64) -> Answer {
        let store = &self.server.store;
        let locks = || NAMES.iter().map(|name| store.lock(name.as_bytes(), revision));
        let ttl_ms = |lease: &u64| store.ttl_ms(*lease, revision).ok_or(Refusal::UnknownLease);
        match (request, actual) {
            (Request::Query { query: Query::Index, .. } | Request::Change(Command::Kv(_)), _) => {
                Err(Refusal::Undecodable)
            }
            (Request::Remove { node }, _) => {
                let is_listed =
                    store.state(revision).contains_key(format!("nodes/{node}").as_bytes());
                match actual {
                    _ if is_listed => Err(Refusal::Undecodable),
                    Ok(_) => Ok(Reply::Done { revision }),
                    Err(_) => Err(Refusal::UnknownName),
                }
            }
            (Request::KeepAlive { lease }, _) => {
                let holders = locks().filter_map(|it| it.holder);
                let asked = holders.filter(|it| it.lease == *lease && it.stepping_down.is_some());
                Ok(Reply::Renewed {
                    revision,
                    ttl_ms: ttl_ms(lease)?,
                    stepping_down: asked.map(|it| it.token).collect(),
                })
            }
            (Request::Query { query: Query::Name { name }, .. }, _) => {
                Ok(Reply::Name { revision, name: existing(store.lock(name, revision))? })
            }
            (Request::Query { query: Query::Names { prefix, after, limit }, .. }, _) => {
                let is_listed = |it: &NameView| {
                    it.holder.is_some()
                        && it.name.starts_with(prefix)
                        && Some(&it.name) > after.as_ref()
                };
                let mut all =
                    locks().filter(is_listed).map(|it| NameView { queue: Vec::new(), ..it });
                // A page may end early, but not be empty.
                let length =
                    if let Ok(Reply::Names { names, .. }) = actual { names.len() } else { 0 };
                let names = all.by_ref().take(length.max(1).min(*limit as usize)).collect();
                Ok(Reply::Names { revision, names, more: all.next().is_some() })
            }
            (Request::Query { query, .. }, _) => self.registry(revision).query(query),
            (
                Request::Change(Command::Grant { ttl_ms: wanted, .. }),
                Ok(Reply::Granted { lease, .. }),
            ) => ttl_ms(lease).map(|_| Reply::Granted { lease: *lease, ttl_ms: *wanted }),
            (Request::Change(Command::Revoke { lease }), _) => match ttl_ms(lease) {
                Ok(ttl_ms) => Ok(Reply::Granted { lease: *lease, ttl_ms }),
                Err(_) if actual.is_ok() => Ok(Reply::Done { revision }),
                Err(refusal) => Err(refusal),
            },
            (Request::Change(command), _) => {
                self.expected_change(command.clone(), actual, revision)
            }
            _ => Err(Refusal::Undecodable),
        }
    }

    fn expected_change(&self, command: Command, actual: &Answer, revision: u64) -> Answer {
        let store = &self.server.store;
        let (Command::Campaign { name, .. }
        | Command::Withdraw { name, .. }
        | Command::Release { name, .. }
        | Command::StepDown { name, .. }) = &command
        else {
            return self.expected_write(command, actual, revision);
        };
        let lock = store.lock(name, revision);
        let current = lock.holder.as_ref().map(|it| it.token);
        let token = current.unwrap_or(0);
        let holds = |lease| lock.holder.as_ref().is_some_and(|it| it.lease == lease);
        let queued = |lease| {
            let before = lock.queue.iter().position(|it| it.lease == lease)? as u32;
            Some(Reply::Queued { revision, before, token })
        };
        let done_or = |refusal| match actual {
            Ok(_) => Ok(Reply::Done { revision }),
            Err(_) => existing(lock.clone()).and(Err(refusal)),
        };
        match (&command, actual) {
            (&Command::Campaign { lease, .. }, _) if holds(lease) => Ok(Reply::Held { token }),
            (&Command::Campaign { lease, .. }, _) => {
                store.ttl_ms(lease, revision).ok_or(Refusal::UnknownLease)?;
                queued(lease).ok_or(Refusal::NotACandidate)
            }
            (&Command::Withdraw { lease, .. }, _) if holds(lease) => Err(Refusal::Holds { token }),
            (&Command::Withdraw { lease, .. }, _) => {
                queued(lease).map_or_else(|| done_or(Refusal::NotACandidate), Ok)
            }
            (&Command::Release { token, .. }, _) if current == Some(token) => {
                Ok(Reply::Held { token })
            }
            (Command::Release { .. }, _) => done_or(Refusal::StaleToken { current }),
            (&Command::StepDown { to, .. }, &Ok(Reply::SteppingDown { token, .. })) => {
                let asked = store.lock(name, token).holder.ok_or(Refusal::UnknownName)?;
                let within_ms = store.ttl_ms(asked.lease, token).ok_or(Refusal::UnknownLease)?;
                let is_unaware = lock.holder.as_ref().is_some_and(|it| {
                    it.token == token && it.stepping_down.is_none_or(|it| it.to != to)
                });
                Ok(if is_unaware {
                    Reply::Held { token }
                } else {
                    Reply::SteppingDown { revision, token, within_ms }
                })
            }
            (Command::StepDown { to: Some(to), .. }, _)
                if lock.queue.iter().all(|it| it.node != *to) =>
            {
                done_or(Refusal::NoSuchCandidate)
            }
            _ => existing(lock.clone()).map(|_| Reply::SteppingDown {
                revision,
                token,
                within_ms: 0,
            }),
        }
    }

    /// A write that is answered with `revision` has either made it or changed nothing.
    fn expected_write(&self, mut command: Command, actual: &Answer, revision: u64) -> Answer {
        let store = &self.server.store;
        match (&mut command, actual) {
            // The backend checks both branches, and before anything else.
            (Command::Txn { .. }, Err(Refusal::DuplicateKey)) => return actual.clone(),
            (Command::Put { lease: Some(lease), .. }, Err(Refusal::UnknownLease))
                if store.ttl_ms(*lease, revision).is_none() =>
            {
                return actual.clone();
            }
            (Command::Put { lease: lease @ Some(_), .. }, _) => {
                let stored = store
                    .state(revision)
                    .get(format!("keys/{LEASED}").as_bytes())
                    .and_then(|it| it.lease);
                if lease.take() != stored && actual.is_ok() {
                    return Err(Refusal::UnknownLease);
                }
            }
            _ => {}
        }
        if let Command::Put { fence, .. }
        | Command::Delete { fence, .. }
        | Command::Txn { fence, .. } = &mut command
            && let Some(fence) = fence.take()
        {
            let current = store.lock(&fence.name, revision).holder.map(|it| it.token);
            if current != Some(fence.token) {
                return Err(Refusal::StaleToken { current });
            }
        }
        let proposal = Proposal { at_ms: 0, origin: Origin::default(), act: Act::Command(command) };
        let stored = self.registry(revision);
        let apply = |before: u64| {
            let mut registry = self.registry(before);
            let mut result = registry.apply(before + 1, &proposal);
            if let Ok(Reply::Deleted { revision: at, .. } | Reply::Txn { revision: at, .. }) =
                &mut result
            {
                *at = if registry.items().eq(stored.items()) { revision } else { 0 };
            }
            result
        };
        Some(apply(revision))
            .filter(|it| it == actual || it.is_err() && actual.is_err())
            .unwrap_or_else(|| apply(revision.max(2) - 1))
    }
}

fn existing(lock: NameView) -> Result<NameView, Refusal> {
    if lock.holder.is_none() && lock.queue.is_empty() {
        Err(Refusal::UnknownName)
    } else {
        Ok(lock)
    }
}

/// Shows a copy of the backend an etcd that was restored without the write at `revision`, replaced, or upgraded.
fn check_rollback(revision: u64, host: &HostCx<'_, Etcd>) -> Result<(), String> {
    let view = host.view();
    let node = host.node();
    let Some(process) = view.machine(node).and_then(|it| it.node.as_ref()) else { return Ok(()) };
    let mut backend = process.backend.clone();
    let mut cx =
        Cx { me: view.id(node), now: view.monotonic(node), wall: view.wall(node), entropy: 0 };
    let header = match revision % 4 {
        0 => Header { cluster: 2, revision: revision + 1_000, term: 1 },
        1 => Header { cluster: 1, revision: revision + 1_000, term: 1 },
        _ => Header { cluster: 1, revision: revision - 1, term: 1 },
    };
    let unreadable = Item {
        key: "cluster".into(),
        value: "?".into(),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        lease: None,
    };
    let outcomes = Vec::from_iter((revision % 4 == 1).then(|| Outcome::Items(vec![unreadable])));
    for _ in 0..6 {
        cx.now = cx.now.after_ms(10_000);
        let mut events = Events::<Backend>::default();
        backend.handle(cx, Input::Tick, &mut events);
        if let [.., etcd::Event::Connect(_), etcd::Event::Call(probe, _)] = events.0[..] {
            let response = Ok(Response::Txn { header, held: true, outcomes: outcomes.clone() });
            backend.handle(
                cx,
                Input::Command(etcd::Command::Response(probe, response)),
                &mut events,
            );
            if backend.problem().is_none() {
                let promise =
                    "a node never uses an etcd that has lost a write, or has a later format";
                return Err(violated(
                    promise,
                    "a refusal",
                    format!("it accepts {header:?} after {revision}"),
                ));
            }
        }
    }
    Ok(())
}

fn check_visible(revision: u64, asked_at: SimTime, cx: &HostCx<'_, Etcd>) -> Result<(), String> {
    let process = cx.view().machine(cx.node()).and_then(|it| it.node.as_ref());
    let local = process.map_or(0, |it| it.backend.revision());
    // The node's clock may be 5 % fast.
    let is_visible = local >= revision || cx.now() > asked_at.after_us(ms(237));
    let promise = "a write is answered once a local read sees it, or after 250 ms";
    ensure(is_visible, promise, revision, local)
}

fn check_revocations(store: &super::store::Store) -> Result<(), String> {
    for lease in &store.revoked {
        let is_gone = !store.leases.contains_key(lease);
        ensure(is_gone, "a revoked lease never returns", "no such lease", lease)?;
    }
    Ok(())
}
