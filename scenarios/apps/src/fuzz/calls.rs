//! Reference model of a node's service catalogue and call routing, following
//! `docs/guides/discovery.md`.
//!
//! Properties: a lookup returns exactly the registered instances that match the filter. A watcher
//! of a service sees each of its changes, and none of another service. Calls go to healthy
//! application instances in round-robin order, preferring passing ones to those with a warning. An
//! instance that fails three times in a row is skipped for a second, then twice as long each time.
//! A call is retried exactly when that is safe and time remains.

use quorate_core::apps::record::encode;
use quorate_core::apps::service::call::{AttemptOutcome, Call, Caller, Next, Then, Whom};
use quorate_core::apps::service::catalog::{Catalog, Filter};
use quorate_core::apps::service::{Instance, Service, State};
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, Time};
use quorate_sim::Rng;

use super::{Mark, check_equal};

pub(super) const MARKS: &[&str] = &[
    "one of several instances removed",
    "catalogue reloaded",
    "failing instance skipped",
    "answered",
    "late",
    "broken",
    "round robin checked",
];

const FAILURES: u32 = 3;
/// Initial and maximum time for which a failing instance is skipped.
const BACKOFF_MS: (u64, u64) = (1_000, 30_000);
/// Retry interval while no instance is eligible.
const AGAIN_MS: u64 = 50;
const KNOWN: usize = 4_096;

type Which = (Name, String);

#[derive(Default)]
struct CatalogFuzzer {
    catalog: Catalog,
    caller: Caller,
    now: Time,
    revision: u64,
    /// The instances in the registry.
    all: SortedMap<Which, Instance>,
    /// Each instance's number of consecutive failures, and the time of its last attempt.
    failed: SortedMap<Which, (u32, Time)>,
}

fn service(rng: &mut Rng) -> Name {
    rng.any(&["web", "web", "web-2"]).parse().expect("a name")
}

fn some<T: Clone, C: FromIterator<T>>(rng: &mut Rng, of: &[T]) -> C {
    of.iter().filter(|_| rng.below(3) == 0).cloned().collect()
}

fn tags<C: FromIterator<String>>(rng: &mut Rng) -> C {
    some(rng, &["a", "b"].map(str::to_owned))
}

fn meta<C: FromIterator<(String, String)>>(rng: &mut Rng) -> C {
    let pairs = ["a", "b"].map(|name| (name.to_owned(), rng.below(2).to_string()));
    some(rng, &pairs)
}

fn key((service, id): &Which) -> Vec<u8> {
    format!(".quorate/service/{service}/{id}").into_bytes()
}

pub(super) fn judge(rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
    let mut fuzzer = CatalogFuzzer::default();
    // If no instance ever answers, the backoff reaches its maximum.
    let answers = rng.any(&[0, 1, 3]);
    for _ in 0..60 {
        fuzzer.change(rng, mark)?;
        fuzzer.find(rng)?;
        fuzzer.call(rng, answers, mark)?;
        fuzzer.now = fuzzer.now.after_ms(rng.any(&[0, 999, 1_000, 4_000, 29_000, 30_000]));
    }
    fuzzer.check_round_robin(&service(rng), mark)?;
    if rng.below(8) == 0 { fuzzer.forgets() } else { Ok(()) }
}

impl CatalogFuzzer {
    fn change(&mut self, rng: &mut Rng, mark: Mark<'_>) -> Result<(), String> {
        self.revision += 1 + rng.below(3);
        if rng.below(12) == 0 {
            mark("catalogue reloaded");
            let all = self
                .all
                .iter()
                .map(|(instance_key, instance)| (key(instance_key), encode(instance)));
            self.catalog = Catalog::load(self.revision, all);
            return check_equal(
                "a reloaded catalogue must report the revision of the reload",
                self.catalog.changed(Some(&service(rng))),
                self.revision,
            );
        }
        let (name, node, other) = (service(rng), rng.below(4) as u8, service(rng));
        let instance_key = (name.clone(), format!("shop.{node}"));
        let port = 1 + rng.below(9) as u16;
        let new = Instance {
            node: Id(NodeId([node; 32])),
            app: (rng.below(6) > 0).then(|| name.clone()),
            address: format!("10.0.0.{node}"),
            service: Service { port, tags: tags(rng), meta: meta(rng), address: None },
            state: rng.any(&[State::Passing, State::Passing, State::Warning, State::Critical]),
            why: String::new(),
            ttl: None,
            origin: None,
        };
        let old = self.all.remove(&instance_key);
        let new = rng.any(&[None, old.clone(), Some(new.clone()), Some(new)]);
        // A record in a later version's format counts as deleted.
        let value =
            new.as_ref().map(encode).or_else(|| (rng.below(3) == 0).then(|| b"[]".to_vec()));
        if new.is_none() && old.is_some() && self.all.keys().any(|(of, _)| *of == name) {
            mark("one of several instances removed");
        }
        let revisions = |it: &Catalog| [Some(&name), None, Some(&other)].map(|of| it.changed(of));
        let (mut meant, is_news) = (revisions(&self.catalog), new != old);
        check_equal(
            "an update must be reported exactly when the instance has changed",
            self.catalog.take(self.revision, &key(&instance_key), value.as_deref()),
            is_news,
        )?;
        check_equal(
            "the catalogue must return the instance as registered",
            self.catalog.get(&name, &instance_key.1),
            new.as_ref(),
        )?;
        self.all.extend(new.map(|new| (instance_key, new)));
        if is_news {
            let is_apart = other != name && self.all.keys().any(|(of, _)| *of == other);
            meant = [self.revision, self.revision, if is_apart { meant[2] } else { self.revision }];
        }
        check_equal(
            "a change must advance the right revisions of [this service, all services, another service]",
            revisions(&self.catalog),
            meant,
        )
    }

    fn find(&self, rng: &mut Rng) -> Result<(), String> {
        let service = (rng.below(3) > 0).then(|| service(rng));
        let filter =
            Filter { service, tags: tags(rng), meta: meta(rng), is_well: rng.below(2) == 0 };
        let fits = |((name, _), it): &(&Which, &Instance)| {
            filter.service.as_ref().is_none_or(|service| service == name)
                && filter.tags.iter().all(|tag| it.service.tags.contains(tag))
                && filter.meta.iter().all(|(name, is)| it.service.meta.get(name) == Some(is))
                && !(filter.is_well && it.state == State::Critical)
        };
        let meant = self.all.iter().filter(fits).map(|((name, id), it)| (name, id.as_str(), it));
        let found = self.catalog.find(&filter).map(|it| (it.service, it.id, it.instance));
        check_equal(
            "a lookup must return exactly the instances that match its filter",
            found.collect::<Vec<_>>(),
            meant.collect(),
        )?;
        let queried = self::service(rng);
        check_equal(
            "a service must exist exactly when it has an instance",
            self.catalog.has(&queried),
            self.all.keys().any(|it| it.0 == queried),
        )?;
        let names = self.all.keys().map(|(name, _)| name);
        check_equal(
            "the catalogue must list exactly the services that have instances",
            self.catalog.services().collect::<SortedSet<_>>(),
            names.collect(),
        )
    }

    /// Returns the ids of the instances that may receive a call.
    fn targets(&self, service: &Name, selector: Whom) -> SortedSet<String> {
        let with = |state| -> SortedSet<String> {
            let fits = |((name, _), it): &(&Which, &Instance)| {
                let is_meant = [Whom::Anybody, Whom::On(it.node.0)].contains(&selector);
                name == service && it.app.is_some() && it.state == state && is_meant
            };
            self.all.iter().filter(fits).map(|((_, id), _)| id.clone()).collect()
        };
        Some(with(State::Passing))
            .filter(|all| !all.is_empty())
            .unwrap_or_else(|| with(State::Warning))
    }

    fn is_backing_off(&self, instance_key: &Which) -> bool {
        self.failed.get(instance_key).is_some_and(|(failures, at)| {
            let rest_ms = |more: u32| (BACKOFF_MS.0 << more.min(8)).min(BACKOFF_MS.1);
            failures.checked_sub(FAILURES).is_some_and(|more| self.now < at.after_ms(rest_ms(more)))
        })
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn call(&mut self, rng: &mut Rng, answers: u64, mark: Mark<'_>) -> Result<(), String> {
        let (name, may_repeat) = (service(rng), rng.below(2) == 0);
        let on = Whom::On(NodeId([rng.below(4) as u8; 32]));
        let selector = rng.any(&[Whom::Anybody, Whom::Anybody, Whom::Anybody, on, Whom::Nobody]);
        let until = self.now.after_ms(rng.any(&[0, 50, 120, 300]));
        let (mut call, mut tried) = (Call::new(name.clone(), until, may_repeat), SortedSet::new());
        loop {
            let all = self.targets(&name, selector);
            let mut may: Vec<&String> = all.difference(&tried).collect();
            if may.extract_if(.., |id| self.is_backing_off(&(name.clone(), (*id).clone()))).count()
                > 0
            {
                mark("failing instance skipped");
            }
            let waits = may.is_empty() && self.now.after_ms(AGAIN_MS) < until;
            let target = match self.caller.next(self.now, &mut call, &self.catalog, selector) {
                Next::Ask(target) if self.now < until && may.contains(&&target.id) => target,
                Next::Wait if waits => {
                    (self.now, tried) = (self.now.after_ms(AGAIN_MS), SortedSet::new());
                    continue;
                }
                Next::Late(_) if self.now >= until || may.is_empty() && !waits => return Ok(()),
                next => {
                    return Err(format!(
                        "a call must go to an eligible instance, wait or time out as the model does: found {next:?}; eligible {may:?}, deadline {until:?}"
                    ));
                }
            };
            let instance_key = (name.clone(), target.id.clone());
            let instance = &self.all[&instance_key];
            check_equal(
                "a call's target must have the instance's address and port",
                (&target.address, target.port),
                (&instance.address, instance.service.port),
            )?;
            if self.failed.get(&instance_key).is_some_and(|(failures, _)| *failures >= FAILURES) {
                // One call probes the instance, and other calls avoid it meanwhile.
                let mut other = Call::new(name.clone(), until, true);
                let next = self.caller.next(
                    self.now,
                    &mut other,
                    &self.catalog,
                    Whom::On(instance.node.0),
                );
                check_equal(
                    "while one call probes a failing instance, no other call may be sent to it",
                    matches!(next, Next::Ask(_)).then_some("a second call"),
                    None,
                )?;
            }
            self.now = self.now.after_ms(rng.any(&[0, 10, 60]));
            let why = "it fails".to_owned();
            let (came, then, name) = match (rng.below(4) < answers, rng.below(3) == 0) {
                (true, _) => (AttemptOutcome::Answer, Then::Answered, "answered"),
                _ if self.now >= until => {
                    (AttemptOutcome::Broken(why.clone()), Then::Late(why), "late")
                }
                (_, true) if !may_repeat => {
                    (AttemptOutcome::Broken(why.clone()), Then::Broken(why), "broken")
                }
                (_, true) => (AttemptOutcome::Broken(why), Then::GoOn, "call retried"),
                (_, false) => (AttemptOutcome::Unreached(why), Then::GoOn, "call retried"),
            };
            mark(name);
            let failures = self.failed.get(&instance_key).map_or(0, |it| it.0);
            self.failed.insert(
                instance_key,
                (if came == AttemptOutcome::Answer { 0 } else { failures + 1 }, self.now),
            );
            check_equal(
                "a call must be retried exactly when that is safe and time remains",
                &self.caller.heard(self.now, &mut call, &target.id, came),
                &then,
            )?;
            if then != Then::GoOn {
                return Ok(());
            }
            tried.insert(target.id);
        }
    }

    /// Checks that failures are tracked for at most `KNOWN` instances, and that a timed-out call
    /// reports its last error.
    fn forgets(&self) -> Result<(), String> {
        let Some(((name, id), it)) = self.all.iter().find(|(instance_key, it)| {
            self.targets(&instance_key.0, Whom::On(it.node.0)).len() == 1
        }) else {
            return Ok(());
        };
        let (mut caller, now, selector) = (Caller::default(), self.now, Whom::On(it.node.0));
        let new = || Call::new(name.clone(), now.after_ms(1), true);
        let (mut call, fails) = (new(), || AttemptOutcome::Unreached("it fails".to_owned()));
        (0..FAILURES).for_each(|_| drop(caller.heard(now, &mut call, id, fails())));
        check_equal(
            "a timed-out call must report the error of its last attempt",
            caller.next(now, &mut call, &self.catalog, selector),
            Next::Late("it fails".to_owned()),
        )?;
        for other in 1..=KNOWN {
            caller.heard(now, &mut new(), id, fails());
            caller.heard(now, &mut new(), &other.to_string(), fails());
            if other + 1 >= KNOWN {
                let is_asked =
                    matches!(caller.next(now, &mut new(), &self.catalog, selector), Next::Ask(_));
                check_equal(
                    "an instance's failures must be dropped exactly when the tracking limit is exceeded",
                    is_asked,
                    other == KNOWN,
                )?;
            }
        }
        Ok(())
    }

    /// Checks round robin: with as many calls as instances, each instance receives one.
    fn check_round_robin(&mut self, service: &Name, mark: Mark<'_>) -> Result<(), String> {
        self.now = self.now.after_ms(BACKOFF_MS.1);
        let (all, mut reached) = (self.targets(service, Whom::Anybody), SortedSet::new());
        for _ in &all {
            let mut call = Call::new(service.clone(), self.now.after_ms(1), false);
            if let Next::Ask(it) =
                self.caller.next(self.now, &mut call, &self.catalog, Whom::Anybody)
            {
                self.caller.heard(self.now, &mut call, &it.id, AttemptOutcome::Answer);
                reached.insert(it.id);
            }
        }
        if all.len() > 1 {
            mark("round robin checked");
        }
        check_equal("round robin must reach every eligible instance", reached, all)
    }
}
