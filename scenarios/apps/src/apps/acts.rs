//! What people do, and what goes wrong besides the simulator's faults.

use quorate_core::apps::agent::Command;
use quorate_core::apps::record::{App, Card, Key, Moved, View as Records, encode};
use quorate_core::apps::words::Id;
use quorate_sim::{HostCx, SimTime, System as _, ms};
use serde::{Deserialize, Serialize};

use super::{Apps, tables};

/// What a person does, at any node that reaches the registry; or what goes wrong with it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Act {
    /// Defines an application, by its number among those that the scenario has.
    Apply(u8),
    /// Takes it away.
    Remove(u8),
    /// Stops it, or has it run again.
    Stop(u8, bool),
    /// Has it started anew.
    Restart(u8),
    /// Has it run on so many nodes, which starts nothing anew.
    Scale(u8, u32),
    /// A later version writes what it is.
    Upgrade(u8),
    /// Mends its program, which then dies no more, and is to run soon.
    Mend(u8),
    /// Its program dies at the node where the act is done, and is to run again soon.
    Die(u8),
    /// Something is wrong with it at the node where the act is done, which ends its program; or nothing is any more.
    Spoil(u8, Option<Flaw>),
    /// Has it moved to this node.
    Move(u8, usize),
    /// Drains a node, or has it take part again.
    Drain(usize, bool),
    /// Has nothing new come to a node, or lets it come again.
    Cordon(usize, bool),
    /// Gives the node where the act is done the label `zone=a`, or takes that away.
    Label(bool),
    /// Gives it a capacity, or none.
    Capacity(Option<u32>),
    /// Gives it one of [`tables::WINDOWS`], or none.
    Window(Option<u8>),
    /// It is stopped in order.
    Shutdown,
    /// It hears of no change for so many milliseconds, though it reaches the registry.
    Lag(u64),
    /// It does not reach the registry, or does again.
    Cut(bool),
    /// Nobody does: there is no majority.
    Outage(bool),
    /// A machine beside the cluster is given the application's address by hand, or it is taken off there.
    Squat(u8, bool),
    /// The interface of the node where the act is done has no link, or is gone altogether; or all is well with it.
    Unplug(Option<Outlet>),
    /// Somebody takes all addresses off it.
    Strip,
    /// Applies a new version, which has this flaw on every node, or none.
    Release(u8, Option<Flaw>),
}

/// What is wrong with an application on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Flaw {
    /// Its program is not there.
    Missing,
    /// It ends as soon as it has begun.
    Dies,
    /// It runs, and is never ready.
    Hangs,
    /// The copy of its database lacks commits,
    Behind,
    /// or cannot be read.
    Unreadable,
    /// It becomes ready, and exits within three seconds.
    Crashes,
}

/// A version that fails on every node.
#[derive(Clone, Copy, Debug)]
pub(super) struct BadVersion {
    pub(super) flaw: Flaw,
    /// When it was applied: programs that started earlier are of the good version.
    pub(super) since: SimTime,
    /// How many instances were ready then.
    pub(super) ready: usize,
}

/// What is wrong with an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Outlet {
    NoLink,
    Gone,
}

impl Apps {
    fn change(&mut self, app: u8, change: impl FnOnce(&mut App, u64)) {
        let key = Key::App(Apps::name(app)).text();
        let revision = self.registry.revision();
        let mut records = Records::default();
        records.take(key.as_bytes(), self.registry.get(&key).as_deref());
        let Some(mut kept) = records.app(&Apps::name(app)).cloned() else { return };
        change(&mut kept, revision);
        self.registry.put(&key, encode(&kept), None);
    }

    /// Somebody says something of a node.
    fn say(&mut self, node: usize, change: impl FnOnce(&mut Card)) {
        let card = self.cards.entry(node).or_default();
        change(card);
        let card = encode(card);
        self.registry.put(&Key::Card(self.id(node)).text(), card, None);
    }

    /// Ends the program of an application on a node; whether there was one.
    pub(super) fn kill(
        &mut self,
        node: usize,
        app: &super::Name,
        cx: &mut HostCx<'_, Self>,
    ) -> bool {
        let lives = |it: &super::Program| it.node == node && it.app == *app && it.ends.is_none();
        let Some(at) = self.programs.iter().position(lives) else { return false };
        let (run, why) = (self.programs.remove(at).run, "it died".to_owned());
        cx.command(Command::Broke { app: app.clone(), run, why });
        true
    }

    pub(super) fn act(&mut self, node: usize, act: Act, cx: &mut HostCx<'_, Self>) {
        match act {
            Act::Cut(true) => drop(self.cut.insert(node)),
            Act::Cut(false) => {
                self.cut.remove(&node);
                // What changed meanwhile may not be known any more.
                if self.registry.revision().is_multiple_of(2) {
                    self.hosts[node].reads_anew();
                }
            }
            Act::Lag(for_ms) => self.hosts[node].deaf_until = cx.now().after_us(ms(for_ms)),
            Act::Outage(outage) => {
                self.outage = outage;
                self.services.leases_begin_anew(cx.now());
            }
            Act::Shutdown => drop(cx.command(Command::Stop)),
            Act::Squat(app, true) => drop(self.squatted.insert(Self::name(app))),
            Act::Squat(app, false) => drop(self.squatted.remove(&Self::name(app))),
            Act::Unplug(Some(outlet)) => drop(self.outlets.insert(node, outlet)),
            Act::Unplug(None) => drop(self.outlets.remove(&node)),
            Act::Strip => self.forget_addresses(node),
            // A person tries until it works; here the registry is always there for that.
            Act::Apply(app) => {
                let (definition, build) = (self.definition(app), self.registry.revision());
                let key = Key::App(definition.name.clone()).text();
                let app = App { definition, build, stopped: false, moved: None, zone: None };
                self.registry.put(&key, encode(&app), None);
            }
            Act::Upgrade(app) => {
                self.registry.put(&Key::App(Apps::name(app)).text(), b"{\"new\":1}".to_vec(), None);
            }
            Act::Remove(app) => self.registry.delete(&Key::App(Apps::name(app)).text()),
            Act::Stop(app, stopped) => self.change(app, |app, _| app.stopped = stopped),
            Act::Restart(app) => self.change(app, |app, revision| app.build = revision),
            Act::Release(app, flaw) => {
                let (name, since) = (Apps::name(app), cx.now());
                let ready = self.ready_since_before(&name, since);
                match flaw {
                    Some(flaw) => self.bad_versions.insert(name, BadVersion { flaw, since, ready }),
                    None => self.bad_versions.remove(&name),
                };
                self.change(app, |app, revision| app.build = revision);
            }
            Act::Scale(app, count) => self.change(app, |app, _| app.definition.count = Some(count)),
            Act::Mend(app) | Act::Die(app) => self.kinds[usize::from(app)].dies = false,
            Act::Spoil(app, Some(flaw)) => {
                self.flaws.insert((node, Apps::name(app)), flaw);
                self.kill(node, &Apps::name(app), cx);
            }
            Act::Spoil(app, None) => drop(self.flaws.remove(&(node, Apps::name(app)))),
            Act::Move(app, to) => {
                let to = Id(self.id(to));
                self.change(app, |app, at| app.moved = Some(Moved { to, at }));
            }
            Act::Drain(node, draining) => self.say(node, |card| card.draining = draining),
            Act::Cordon(node, cordoned) => self.say(node, |card| card.cordoned = cordoned),
            Act::Label(has) => self.say(node, |card| {
                card.labels.retain(|label| label.key() != "zone");
                card.labels.extend("zone=a".parse().ok().filter(|_| has));
            }),
            Act::Capacity(capacity) => self.say(node, |card| card.capacity = capacity),
            Act::Window(which) => self.say(node, |card| card.window = which.map(tables::window)),
        }
    }
}
