//! A standalone registry, as a [`System`] for the simulator. It applies entries of every kind at
//! every limit, without any cluster. Its replies, watch updates and contents must match the
//! documentation: see [`RegistryModel`].

pub(crate) mod generator;
mod history;
mod limits;
pub(crate) mod marks;
mod queries;
mod reference;

use quorate_core::machine::{Cx, Effects, Input, Machine, Never, NodeId};
use quorate_core::registry::{
    Act, Command, MAX_TTL_MS, Origin, Proposal, Refusal, Registry, Reply,
};
use quorate_sim::{Damage, HostCx, Plan, Ratio, Rng, SimTime, System, View};
use serde::{Deserialize, Serialize};

use crate::limits::{ENTRIES_MAX, at_most};
use crate::scenario::{Drawn, Named};
use generator::CommandGenerator;
pub(crate) use history::by_subject;
use limits::RegistryLimit;
pub(crate) use reference::RegistryModel;

pub(crate) static SCENARIOS: [Named; 1] = [Named {
    name: "registry_entries",
    system: "cluster",
    about: "a standalone registry gets every kind of command and query, at every limit",
    marks: marks::MARKS,
    trial: &(registry_entries as Drawn<StandaloneRegistry>),
}];

/// An operation on the registry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Entries {
    /// Applies random entries of all kinds.
    Drawn {
        /// The seed of the entries.
        from: u64,
        /// The number of entries.
        #[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")]
        count: u32,
    },
    /// Fills the registry up to a limit.
    Most(RegistryLimit),
    /// Encodes the registry and replaces it with the decoded copy.
    Snapshot,
}

/// A registry and its model.
#[derive(Clone, Debug, Default)]
pub(crate) struct StandaloneRegistry {
    registry: Registry,
    reference: RegistryModel,
    now_ms: u64,
    /// Every lease that was granted.
    leases: Vec<u64>,
}

/// Returns the node id of the `n`th client.
fn node(n: u64) -> NodeId {
    NodeId([n as u8; 32])
}

impl StandaloneRegistry {
    /// Applies one entry to the registry and the model, and compares the results.
    fn act(&mut self, act: Act) -> Result<Result<Reply, Refusal>, String> {
        let revision = self.registry.revision() + 1;
        let proposal = Proposal { at_ms: self.now_ms, origin: Origin::default(), act };
        let is = self.registry.apply(revision, &proposal);
        let (should, changes) = self.reference.apply(revision, &proposal);
        let short = || format!("{:.300}", format!("{:?}", proposal.act));
        if is != should {
            return Err(quorate_sim::mismatch(
                format!("the reply to {} must match the registry model", short()),
                &should,
                &is,
            ));
        }
        let reported = self.registry.changes(revision).into_iter().flatten();
        let reported: Vec<_> = reported.flat_map(|(_, changes)| changes.to_vec()).collect();
        if by_subject(&reported) != by_subject(&changes) {
            return Err(quorate_sim::mismatch(
                format!("the changes made by {} must match the registry model", short()),
                &by_subject(&changes),
                &by_subject(&reported),
            ));
        }
        if let Ok(Reply::Granted { lease, .. }) = &is {
            self.leases.push(*lease);
        }
        Ok(is)
    }

    /// Advances the clock, applies a random entry and runs a random query.
    fn any(&mut self, rng: &mut Rng, view: &View<'_, Self>) -> Result<(), String> {
        self.now_ms += if rng.below(12) == 0 { rng.below(1_200) } else { rng.below(25) };
        let draw = &mut CommandGenerator {
            known: &self.reference,
            leases: &self.leases,
            node: node(rng.below(4)),
            rng,
        };
        let command = match draw.rng.below(60) {
            0 => Command::Grant { ttl_ms: MAX_TTL_MS, node: draw.node },
            _ => draw.command(),
        };
        let query = draw.query();
        let renewals: Vec<u64> = (0..rng.below(5))
            .filter_map(|_| rng.pick(&self.leases[self.leases.len().saturating_sub(6)..]).copied())
            .collect();
        if rng.chance(Ratio::new(1, 4)) {
            self.act(Act::Beat { renewals: renewals.clone() })?.map_err(|it| it.to_string())?;
            for lease in renewals {
                let (is, should) = (self.registry.renewed(lease), self.reference.renewed(lease));
                if is != should {
                    return Err(format!(
                        "a renewal's reply must match the registry model: expected {should:?}, found {is:?}"
                    ));
                }
                mark(&is, view);
            }
        }
        mark_command(&command, view);
        mark(&self.act(Act::Command(command))?, view);
        view.mark(marks::query(&query));
        let (is, should) = (self.registry.query(&query), self.reference.answer(&query));
        if is != should {
            return Err(quorate_sim::mismatch(
                format!("the reply to {query:?} must match the registry model"),
                &should,
                &is,
            ));
        }
        mark(&is, view);
        let reported = self.registry.changes(self.registry.revision()).into_iter().flatten();
        reported
            .flat_map(|(_, changes)| changes)
            .for_each(|change| view.mark(marks::change(change)));
        Ok(())
    }

    fn happens(&mut self, entries: Entries, view: &View<'_, Self>) -> Result<(), String> {
        match entries {
            Entries::Drawn { from, count } => {
                let mut rng = Rng::new(from);
                (0..count).try_for_each(|_| self.any(&mut rng, view))?;
            }
            Entries::Most(limit) => self.fill(limit, view)?,
            Entries::Snapshot => {
                let again = Registry::decode(&self.registry.encode());
                let again = again.map_err(|error| error.to_string())?;
                if again != self.registry {
                    return Err(
                        "a registry must round-trip through its snapshot: the decoded one differs"
                            .to_owned(),
                    );
                }
                // At this level only the journal has a checksum, so the decoder must validate.
                let rng = &mut Rng::new(again.revision());
                let bytes = again.encode();
                for _ in 0..if bytes.len() < 1 << 16 { 20 } else { 0 } {
                    let damaged = Damage::draw(rng).apply(&bytes, None).unwrap_or_default();
                    Registry::decode(&damaged).iter().for_each(Registry::check);
                }
                self.registry = again;
            }
        }
        self.registry.check();
        self.reference.compare(&self.registry)?;
        self.reference.compare_history(&self.registry)
    }
}

fn mark(result: &Result<Reply, Refusal>, view: &View<'_, StandaloneRegistry>) {
    view.mark(match result {
        Ok(reply) => marks::reply(reply),
        Err(refusal) => marks::refusal(refusal),
    });
    if let Ok(Reply::Txn { outcomes, .. }) = result {
        outcomes.iter().for_each(|outcome| view.mark(marks::outcome(outcome)));
    }
}

/// Reaches the coverage marks of a command and its parts.
pub(crate) fn mark_command<S: System>(command: &Command, view: &View<'_, S>) {
    view.mark(marks::command(command));
    if let Command::Txn { compare, then, otherwise, .. } = command {
        for one in compare {
            view.mark(marks::subject(&one.subject));
            view.mark(marks::relation(&one.relation));
        }
        then.iter().chain(otherwise).for_each(|step| view.mark(marks::step(step)));
    }
}

impl System for StandaloneRegistry {
    type Machine = Nothing;
    type Op = Entries;

    fn nodes(&self) -> usize {
        1
    }

    fn boot(&self, _: usize) -> Nothing {
        Nothing
    }

    fn op(&mut self, _: usize, entries: Entries, cx: &mut HostCx<'_, Self>) {
        if let Err(reason) = self.happens(entries, &cx.view()) {
            cx.fail(reason);
        }
    }

    fn simpler(&self, entries: &Entries) -> Vec<Entries> {
        match *entries {
            Entries::Drawn { from, count } => {
                let fewer = [1, count / 2, count - count / 8, count.saturating_sub(1)];
                let fewer = fewer.into_iter().filter(|fewer| (1..count).contains(fewer));
                fewer.map(|count| Entries::Drawn { from, count }).collect()
            }
            Entries::Most(_) | Entries::Snapshot => Vec::new(),
        }
    }
}

/// An empty state machine. The registry under test is in the system itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nothing;

impl Machine for Nothing {
    type Message = Never;
    type Record = Never;
    type Command = Never;
    type Event = Never;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, _: Cx, _: Input<Self>, _: &mut dyn Effects<Self>) {}

    fn deadline(&self) -> Option<quorate_core::machine::Time> {
        None
    }
}

/// Applies several hundred entries, with one limit test selected by the seed.
fn registry_entries(seed: u64) -> (StandaloneRegistry, Plan<Entries>) {
    let mut rng = Rng::stream(seed, "entries", 0);
    let mut plan = Plan::calm(SimTime::secs(10));
    let at = |second| SimTime::secs(second);
    let mut drawn = || Entries::Drawn { from: rng.next_u64(), count: 150 };
    plan = plan.op(at(1), 0, drawn()).op(at(2), 0, drawn()).op(at(3), 0, Entries::Snapshot);
    plan = plan.op(at(4), 0, drawn());
    if let Some(limit) = RegistryLimit::of(seed) {
        plan = plan.op(at(5), 0, Entries::Most(limit));
    }
    (
        StandaloneRegistry::default(),
        plan.op(at(6), 0, drawn()).op(at(7), 0, Entries::Snapshot).op(at(8), 0, drawn()),
    )
}
