//! The simulated host of a node's agent: renews leases, campaigns for locks, forwards registry
//! changes, and starts and stops programs.

use quorate_core::apps::activation::Step;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{PLACER, Report, State};
use quorate_core::apps::service::{Instance, State as Health, id_of, key};
use quorate_core::apps::values::Id;
use quorate_core::cluster::Guard;
use quorate_core::hooks::PARTING_PERCENT;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::{Command as Change, Fence};

use super::health::HealthState;
use super::kind::HealthBehaviour;
use super::operations::{Act, Flaw};
use super::{
    Apps, Command, Event, HostCx, Key, Name, Office, Program, SimTime, TTL_MS, Time, encode, ms,
};

/// TTL of a node's presence lease.
const PRESENCE_TTL_MS: u64 = 4_000;
/// Time for a change of a service registration to reach the registry, if that is reachable.
const REGISTRATION_US: u64 = 25_000;
/// How long a node tries to release a lock before it lets the lease expire instead.
const RELEASE_TIMEOUT_US: u64 = 500_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    takes_part: bool,
    /// The node's presence lease, and when it was last renewed.
    lease: Option<(u64, SimTime)>,
    /// The keys that should be attached to the presence lease. `written` has those that are.
    wanted: SortedMap<String, Vec<u8>>,
    written: SortedMap<String, Vec<u8>>,
    /// The last registry revision that was delivered to the agent.
    seen: Option<u64>,
    /// No registry changes are delivered before this time.
    pub(super) delayed_until: SimTime,
    /// For each application, the id of the step that waits for readiness, and when the program
    /// becomes ready.
    awaited: SortedMap<Name, (u64, SimTime)>,
    names: SortedMap<Name, Candidacy>,
    placer: Option<Candidacy>,
}

impl Host {
    /// Makes the host reload the whole registry.
    pub(super) fn reload_registry(&mut self) {
        self.seen = None;
    }

    /// Returns when the node's lock for `app` expires unless it is renewed.
    pub(super) fn lease_until(&self, app: &Name) -> Option<Time> {
        let seat = self.names.get(app).filter(|seat| seat.token.is_some())?;
        seat.lease.as_ref().map(|(_, guard)| guard.lease_until())
    }
}

/// A candidacy for a lock, or a held lock.
#[derive(Clone, Debug)]
struct Candidacy {
    name: String,
    priority: u8,
    ttl_ms: u64,
    lease: Option<(u64, Guard)>,
    token: Option<u64>,
    queued: bool,
    /// Whether the agent has been notified that the local database replica is missing commits.
    behind: bool,
    ending: bool,
    leaving: Option<SimTime>,
}

impl Candidacy {
    fn new(name: String, priority: u8, ttl_ms: u64) -> Candidacy {
        let (lease, token) = (None, None);
        Candidacy {
            name,
            priority,
            ttl_ms,
            lease,
            token,
            queued: false,
            behind: false,
            ending: false,
            leaving: None,
        }
    }
}

impl Apps {
    /// Returns the lease and fencing token with which `node` holds its lock for `app`.
    pub(super) fn seat(&self, node: usize, app: &Name) -> Option<(u64, u64)> {
        let seat = self.hosts[node].names.get(app)?;
        Some((seat.lease.as_ref()?.0, seat.token?))
    }

    fn flaw(&self, node: usize, app: &Name) -> Option<Flaw> {
        let local = self.flaws.iter().find(|((at, of), _)| *at == node && of == app);
        local.map(|(_, flaw)| *flaw).or(self.bad_versions.get(app).map(|version| version.flaw))
    }

    pub(super) fn beat(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let (now, clock, reaches) = (cx.now(), cx.view().monotonic(node), self.reaches(node));
        self.registry.advance_clock(now, !self.outage);
        if !self.outage {
            self.write_late(now);
        }
        let mut host = std::mem::take(&mut self.hosts[node]);
        for (app, (run, _)) in host.awaited.extract_if(|_, (_, ready)| *ready <= now) {
            cx.command(Command::Ended { app, run, result: Ok(()) });
        }
        if reaches {
            self.renew_presence(node, &mut host, cx);
            if host.delayed_until <= now {
                self.deliver_changes(&mut host, cx);
            }
        }
        let mut placer = host.placer.take();
        if let Some(seat) = &mut placer {
            let before = seat.token;
            self.campaign(node, seat, clock, reaches, cx);
            let holds = seat.lease.as_mut().is_some_and(|(_, guard)| guard.check(clock).is_ok());
            let token = seat.token.filter(|_| holds);
            if token != before {
                if token.is_some() {
                    // Reload the registry now that the previous placer can no longer write.
                    host.seen = None;
                    self.deliver_changes(&mut host, cx);
                }
                cx.command(Command::Placer(token));
            }
            if seat.token.is_some() && !holds {
                *seat = Candidacy::new(PLACER.to_owned(), 0, PRESENCE_TTL_MS);
            }
        }
        host.placer = placer.filter(|_| host.takes_part);
        let mut names = std::mem::take(&mut host.names);
        names.retain(|app, seat| {
            let lacks = seat.lease.is_none() && self.flaw(node, app) == Some(Flaw::Behind);
            if lacks && seat.leaving.is_none() {
                if !std::mem::replace(&mut seat.behind, true) {
                    cx.command(Command::Office { app: app.clone(), news: Office::Behind });
                }
                return true;
            }
            for news in self.campaign(node, seat, clock, reaches, cx) {
                cx.command(Command::Office { app: app.clone(), news });
            }
            let until = seat.lease.as_ref().map(|(_, guard)| guard.lease_until());
            for program in self.programs.iter_mut().filter(|it| it.node == node && it.app == *app) {
                program.until = until.filter(|_| seat.token.is_some());
            }
            let has_left = seat
                .leaving
                .is_some_and(|since| seat.lease.is_none() || now.0 - since.0 > RELEASE_TIMEOUT_US);
            if has_left {
                cx.command(Command::Office { app: app.clone(), news: Office::Left });
            }
            !has_left
        });
        host.names = names;
        self.drive_addresses(node, &host, cx);
        self.hosts[node] = host;
    }

    /// Renews the node's presence lease and updates the keys attached to it.
    fn renew_presence(&mut self, node: usize, host: &mut Host, cx: &mut HostCx<'_, Self>) {
        let now = cx.now();
        if !host.takes_part {
            return;
        }
        match host.lease {
            Some((lease, renewed)) if self.registry.is_lease_valid(lease) => {
                if now.0 - renewed.0 > ms(PRESENCE_TTL_MS) / 3 {
                    self.registry.renew(vec![lease]);
                    host.lease = Some((lease, now));
                }
            }
            _ => {
                let id = cx.view().id(node);
                host.lease = Some((self.registry.grant(PRESENCE_TTL_MS, id), now));
                host.written.clear();
                host.wanted.insert(Key::Up(id).text(), b"{}".to_vec());
            }
        }
        let lease = host.lease.map(|(lease, _)| lease);
        for (key, value) in &host.wanted {
            if host.written.get(key) != Some(value) {
                self.registry.put(key, value.clone(), lease);
            }
        }
        for key in host.written.keys().filter(|key| !host.wanted.contains_key(*key)) {
            self.registry.delete(key);
        }
        host.written = host.wanted.clone();
    }

    /// Delivers registry changes to the agent.
    fn deliver_changes(&mut self, host: &mut Host, cx: &mut HostCx<'_, Self>) {
        let changes = host.seen.and_then(|seen| self.registry.since(seen));
        host.seen = Some(self.registry.revision());
        match changes {
            Some(changes) if changes.is_empty() => {}
            Some(changes) => drop(cx.command(Command::Changed(changes))),
            None => {
                let all = self.registry.all().map(|(key, value)| (key, Some(value))).collect();
                cx.command(Command::Loaded(all));
            }
        }
    }

    /// Advances a candidacy, and returns the resulting notifications for the agent.
    fn campaign(
        &mut self,
        node: usize,
        seat: &mut Candidacy,
        clock: Time,
        reaches: bool,
        cx: &mut HostCx<'_, Self>,
    ) -> Vec<Office> {
        let mut news = Vec::new();
        if reaches && seat.leaving.is_some() {
            if let Some((lease, _)) = seat.lease.take() {
                let _ = self.registry.ask(Change::Revoke { lease });
            }
            return news;
        }
        if reaches && !seat.ending {
            let lost =
                seat.lease.as_ref().is_none_or(|(lease, _)| !self.registry.is_lease_valid(*lease));
            if lost && seat.token.is_none() {
                let lease = self.registry.grant(seat.ttl_ms, cx.view().id(node));
                seat.lease = Some((lease, Guard::new(clock, seat.ttl_ms, None)));
                let name = seat.name.as_bytes().to_vec().into();
                let (priority, value) = (seat.priority, Default::default());
                let _ = self.registry.ask(Change::Campaign { name, lease, priority, value });
                seat.queued = false;
            }
            let holder = self.registry.holder(&seat.name);
            let Some((lease, guard)) = &mut seat.lease else { return news };
            let holds =
                holder.filter(|(holder_lease, _)| holder_lease == lease).map(|(_, token)| token);
            if guard.renew_at().is_some_and(|at| at <= clock) && !lost {
                self.registry.renew(vec![*lease]);
                guard.renewed(clock, clock);
            }
            match (seat.token, holds) {
                (None, Some(token)) if guard.check(clock).is_ok() => {
                    seat.token = Some(token);
                    news.push(Office::Won { token });
                }
                (None, None) if !seat.queued => {
                    seat.queued = true;
                    news.push(Office::Queued);
                }
                _ => {}
            }
        }
        if let (Some(_), Some((_, guard)), false) = (seat.token, &seat.lease, seat.ending) {
            let until = guard.lease_until();
            let parting_us = seat.ttl_ms * 10 * u64::from(PARTING_PERCENT);
            if Time(until.0.saturating_sub(parting_us)) <= clock {
                seat.ending = true;
                cx.mark("lease ended");
                news.push(Office::Ending { within_ms: until.since_us(clock) / 1_000 });
            }
        }
        news
    }

    /// Performs an effect of the agent.
    pub(super) fn perform(&mut self, node: usize, event: Event, cx: &mut HostCx<'_, Self>) {
        let now = cx.now();
        match event {
            Event::TakePart(takes_part) => {
                let host = &mut self.hosts[node];
                host.takes_part = takes_part;
                host.placer =
                    takes_part.then(|| Candidacy::new(PLACER.to_owned(), 0, PRESENCE_TTL_MS));
            }
            Event::Place { token, tables } => {
                let fence = Fence { name: PLACER.as_bytes().to_vec().into(), token };
                let record = |(name, table): (Name, Option<_>)| {
                    (Key::Table(name).text(), table.map(|table| encode(&table)))
                };
                let all = tables.into_iter().map(record).collect();
                let is_lost = self.loses_tables && cx.rng().below(2) == 0;
                let done = !is_lost && self.reaches(node) && self.registry.write(fence, all);
                let after_us = if done { ms(1) } else { ms(500) };
                cx.command_after(after_us, Command::Placed(done));
            }
            Event::Report { app, report } => self.report(node, app, report, cx),
            Event::Campaign { app, name, priority, ttl_ms } => {
                self.hosts[node].names.insert(app, Candidacy::new(name.text(), priority, ttl_ms));
            }
            Event::Leave { app } => {
                let seat = self.hosts[node]
                    .names
                    .get_mut(&app)
                    .expect("a node may leave only an election that it has entered");
                seat.leaving = Some(now);
            }
            Event::Do { app, run, step: Step::Start, token, .. } => {
                self.start(node, app, (run, token), cx);
            }
            Event::Do { app, run, step: Step::Own, .. } => self.connect(node, app, run, cx),
            Event::Do { app, run, step: Step::Seal | Step::CatchUp | Step::Replicate, .. } => {
                let fails =
                    self.flaw(node, &app) == Some(Flaw::Unreadable) && cx.rng().below(2) == 0;
                let result = if fails { Err("it cannot be read".to_owned()) } else { Ok(()) };
                cx.command_after(ms(5), Command::Ended { app, run, result });
            }
            Event::Do { run, step: Step::Services, token, definition, .. } => {
                self.start_services(node, (run, token), &definition, cx);
            }
            Event::Do { app, run, step: Step::Prepare, .. }
            | Event::Undo { app, run, step: Step::Replicate | Step::Prepare | Step::Services } => {
                cx.command_after(ms(5), Command::Ended { app, run, result: Ok(()) });
            }
            Event::Do { app, run, step: Step::Address, .. } => {
                self.take_address(node, app, run, cx);
            }
            Event::Do { app, run, step: Step::Publish, definition, .. } => {
                self.publish(node, app, run, &definition, cx);
            }
            Event::Undo { app, run, step: Step::Publish } => self.withdraw(node, app, run, cx),
            Event::Do { app, run, .. } => self.wait(node, app, run, cx),
            Event::Undo { app, run, step: Step::Address } => {
                self.leave_address(node, &app, run, cx);
            }
            Event::Ring { app, order } => self.ordered(node, app, order, cx),
            Event::Undo { app, run, .. } => self.stop(node, app, run, cx),
            Event::Cancel { app, .. } => drop(self.hosts[node].awaited.remove(&app)),
            Event::Hook { .. } => unreachable!("these applications have no hooks"),
            Event::RecordStop { .. } => {}
            Event::Halt { app, run } => self.halt(node, app, run, cx),
        }
    }

    fn halt(&mut self, node: usize, app: Name, run: u64, cx: &mut HostCx<'_, Self>) {
        cx.mark("halted");
        let now = cx.now();
        let ends = now.after_us(ms(1 + cx.rng().below(40)));
        for program in self.programs.iter_mut().filter(|it| it.node == node && it.app == app) {
            program.ends = Some(program.ends.map_or(ends, |previous| previous.min(ends)));
        }
        cx.command_after(ends.0 - now.0, Command::Ended { app, run, result: Ok(()) });
    }

    /// Queues a node's report about an application for writing to the registry.
    fn report(
        &mut self,
        node: usize,
        app: Name,
        report: Option<Report>,
        cx: &mut HostCx<'_, Self>,
    ) {
        let says_ready = report.as_ref().is_some_and(|report| report.state == State::Ready);
        if says_ready && self.is_early(node, &app, cx.now()) {
            return cx.fail(format!(
                "an instance may be reported as ready only once it is ready: {app} is not"
            ));
        }
        if report.as_ref().is_some_and(|it| it.failures >= 5 && it.state == State::StandingBy) {
            cx.mark("standing by again after a suspension");
        }
        if let Some(report) = report.as_ref().filter(|it| it.failures > 0) {
            self.failed_builds.insert((app.clone(), report.build));
        }
        if self.drains_failed_nodes && report.as_ref().is_some_and(|it| it.state == State::Failed) {
            self.act(node, Act::Drain(node, true), cx);
        }
        let key = Key::Report(app, cx.view().id(node)).text();
        match report {
            Some(report) => drop(self.hosts[node].wanted.insert(key, encode(&report))),
            None => drop(self.hosts[node].wanted.remove(&key)),
        }
    }

    /// Returns whether `node` runs an instance of `app` that is not ready yet.
    fn is_early(&self, node: usize, app: &Name, now: SimTime) -> bool {
        let early = |it: &Program| it.ends.is_none() && it.ready.is_none_or(|ready| ready > now);
        self.alive(app, now).any(|it| it.node == node && early(it))
    }

    /// Registers the services of a ready instance.
    fn publish(
        &mut self,
        node: usize,
        app: Name,
        run: u64,
        definition: &Definition,
        cx: &mut HostCx<'_, Self>,
    ) {
        let (id, now) = (cx.view().id(node), cx.now());
        if self.is_early(node, &app, now) {
            return cx.fail(format!(
                "a service may be registered only once its instance is ready: {app} is not"
            ));
        }
        for (name, service) in &definition.service {
            let instance = Instance {
                node: Id(id),
                app: Some(app.clone()),
                address: node.to_string(),
                service: service.clone(),
                state: Health::Passing,
                why: String::new(),
                ttl: None,
                origin: None,
            };
            self.hosts[node].wanted.insert(key(name, &id_of(&app, id)), encode(&instance));
        }
        cx.command_after(REGISTRATION_US, Command::Ended { app, run, result: Ok(()) });
    }

    /// Deregisters the service of an instance.
    fn withdraw(&mut self, node: usize, app: Name, run: u64, cx: &mut HostCx<'_, Self>) {
        self.hosts[node].wanted.remove(&key(&app, &id_of(&app, cx.view().id(node))));
        cx.command_after(REGISTRATION_US, Command::Ended { app, run, result: Ok(()) });
    }

    /// Starts a program, after any instance from before the node's restart has exited.
    fn start(
        &mut self,
        node: usize,
        app: Name,
        (run, token): (u64, u64),
        cx: &mut HostCx<'_, Self>,
    ) {
        let now = cx.now();
        if let Err(why) = self.may_start(&app, now) {
            return cx.fail(why);
        }
        let granted = self.seat(node, &app).map(|(_, token)| token);
        if self.kind(&app).pool.is_none() && granted != Some(token) {
            return cx.fail(format!("a program must start under its lock's fencing token: {app} has {token}, the lock {granted:?}"));
        }
        if self.settled.is_some_and(|since| since <= now) {
            return cx.fail(format!(
                "a healthy instance must not move without a reason: {app} starts on node {node}"
            ));
        }
        self.starts += 1;
        let flaw = self.flaw(node, &app);
        if flaw == Some(Flaw::Missing) {
            let result = Err("there is no such file".to_owned());
            cx.command_after(ms(2), Command::Ended { app, run, result });
            return;
        }
        if let Some((since, count)) = self.restarts.get_mut(&node) {
            *count += 1;
            if self.window.is_some_and(|opens| now < opens) {
                return cx.fail(format!("an optional move must wait for the maintenance window: {app} moved to node {node} before it opened"));
            }
            if self.window.is_some() {
                cx.mark("moved during its maintenance window");
            }
            if self.arrivals_max.is_some_and(|most| *count > most) && now.0 - since.0 < ms(15_000) {
                return cx
                    .fail(format!("optional moves to a restarted node must be rate-limited: {count} instances started on node {node} within 15 s"));
            }
        }
        let before = self.programs.iter().filter(|it| it.node == node && it.app == app);
        let from = before.filter_map(|it| it.ends).max().unwrap_or(now).max(now);
        let dies = self.kind(&app).dies || flaw == Some(Flaw::Dies);
        let ends = match flaw {
            Some(Flaw::Crashes) => Some(from.after_us(ms(400 + cx.rng().below(2_600)))),
            _ => dies.then(|| from.after_us(ms(5 + cx.rng().below(30)))),
        };
        if let Some(ends) = ends {
            let (app, why) = (app.clone(), "it died".to_owned());
            cx.command_after(ends.0 - now.0 + 1, Command::Broke { app, run, why });
        }
        let until = self.hosts[node].names.get(&app).and_then(|seat| seat.lease.as_ref());
        let until = until.map(|(_, guard)| guard.lease_until());
        let (app_, ready, health, owns) =
            (app.clone(), None, HealthState::default(), SortedMap::new());
        self.programs.push(Program {
            node,
            app: app_,
            from,
            ready,
            ends,
            until,
            run,
            health,
            services: String::new(),
            owns,
        });
        cx.command_after(from.0 - now.0 + ms(2), Command::Ended { app, run, result: Ok(()) });
    }

    /// Completes the readiness step once the program is ready.
    fn wait(&mut self, node: usize, app: Name, run: u64, cx: &mut HostCx<'_, Self>) {
        if self.flaw(node, &app) == Some(Flaw::Hangs) || self.has_hung_services(node, &app) {
            return;
        }
        let most_ms = if cx.rng().below(8) == 0 { 2_500 } else { 300 };
        let takes_us = ms(20 + cx.rng().below(most_ms));
        let ready = cx.now().after_us(takes_us);
        let crashes = self.flaw(node, &app) == Some(Flaw::Crashes);
        let lasts = |it: &Program| it.ends.is_none_or(|ends| crashes && ends > ready);
        let mine = |it: &&mut Program| it.node == node && it.app == app && lasts(it);
        if let Some(program) = self.programs.iter_mut().find(mine) {
            program.ready = Some(ready);
            self.hosts[node].awaited.insert(app, (run, ready));
        }
    }

    /// Signals a program to exit. Some programs ignore the signal.
    fn stop(&mut self, node: usize, app: Name, run: u64, cx: &mut HostCx<'_, Self>) {
        if self.hosts[node].wanted.contains_key(&key(&app, &id_of(&app, cx.view().id(node)))) {
            return cx.fail(format!("a service must be deregistered before its instance is stopped: {app} is still registered"));
        }
        if self.kind(&app).pulse == HealthBehaviour::Misses {
            return cx.fail(format!(
                "an instance that fails only some health checks must keep running: {app} is stopped"
            ));
        }
        let now = cx.now();
        let ends = now.after_us(ms(1 + cx.rng().below(300)));
        let stubborn = cx.rng().below(10) == 0;
        let mut last = now;
        for program in self.programs.iter_mut().filter(|it| it.node == node && it.app == app) {
            if program.ends.is_none() && !stubborn {
                program.ends = Some(ends);
            }
            last = last.max(program.ends.unwrap_or(SimTime(u64::MAX)));
        }
        if last.0 < u64::MAX {
            cx.command_after(last.0 - now.0, Command::Ended { app, run, result: Ok(()) });
        }
    }
}

const _: () =
    assert!(TTL_MS > 2 * super::STOP_MS, "the lease TTL must exceed twice the stop timeout");
