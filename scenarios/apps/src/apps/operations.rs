//! Operator actions, and faults other than those that the simulator injects.

use quorate_core::apps::definition::window::Window;
use quorate_core::apps::lifecycle::agent::Command;
use quorate_core::apps::record::{App, Card, Key, Moved, View as Records, encode};
use quorate_core::apps::values::Id;
use quorate_sim::{HostCx, SimTime, System as _, ms};
use serde::{Deserialize, Serialize};

use super::Apps;

/// Maintenance windows. A run starts on a Thursday at midnight, so the first three open after a
/// minute, and the last is open from the start.
const WINDOWS: [&str; 4] =
    ["00:01-00:30", "thu 00:01-24:00", "sun,thu 00:01-00:00", "wed 22:00-06:00"];

pub(super) fn window(index: u8) -> Window {
    WINDOWS[usize::from(index)].parse().expect("a window")
}

/// An operator action or an injected fault. "This node" is the node at which the operation runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Act {
    /// Defines the application with this index in the scenario.
    Apply(u8),
    /// Removes the application.
    Remove(u8),
    /// Stops (`true`) or resumes the application.
    Stop(u8, bool),
    /// Restarts the application.
    Restart(u8),
    /// Sets the application's instance count, without restarting instances.
    Scale(u8, u32),
    /// Overwrites the application's record in the format of a later Quorate version.
    Upgrade(u8),
    /// Fixes the application's program, which stops crashing and must become ready soon.
    Mend(u8),
    /// Crashes the application's instance on this node. The application must become ready again
    /// soon.
    Die(u8),
    /// Gives the application a fault on this node and kills its instance; `None` clears the fault.
    Spoil(u8, Option<Flaw>),
    /// Moves the application to the given node.
    Move(u8, usize),
    /// Starts (`true`) or ends the drain of a node.
    Drain(usize, bool),
    /// Cordons (`true`) or uncordons a node. A cordoned node receives no new instances.
    Cordon(usize, bool),
    /// Adds (`true`) or removes the label `zone=a` on this node.
    Label(bool),
    /// Sets or clears this node's capacity.
    Capacity(Option<u32>),
    /// Sets this node's maintenance window to one of [`WINDOWS`], or clears it.
    Window(Option<u8>),
    /// Shuts this node down gracefully.
    Shutdown,
    /// Delays this node's registry notifications for this many milliseconds. The registry stays
    /// reachable.
    Lag(u64),
    /// Disconnects this node from the registry (`true`), or reconnects it.
    Cut(bool),
    /// Starts (`true`) or ends a loss of quorum, during which no node reaches the registry.
    Outage(bool),
    /// Assigns the application's virtual IP to a machine outside the cluster (`true`), or removes
    /// it there.
    Squat(u8, bool),
    /// Breaks this node's network interface; `None` repairs it.
    Unplug(Option<Outlet>),
    /// Removes all virtual IPs from this node's interface, without notifying the node.
    Strip,
    /// Applies a new version, which has this flaw on every node, or none.
    Release(u8, Option<Flaw>),
    /// Makes the application prefer nodes with the label `zone`, without restarting instances.
    Prefer(u8),
    /// Deploys a new version of a stack, which has this flaw or none.
    Deploy(u8, Option<Flaw>),
}

/// A fault of an application on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Flaw {
    /// The executable is missing.
    Missing,
    /// The program exits immediately after it starts.
    Dies,
    /// The program runs but never becomes ready.
    Hangs,
    /// The local database replica is missing commits.
    Behind,
    /// The local database replica cannot be read.
    Unreadable,
    /// The program becomes ready, then exits within three seconds.
    Crashes,
}

/// A version that fails on every node.
#[derive(Clone, Copy, Debug)]
pub(super) struct BadVersion {
    pub(super) flaw: Flaw,
    /// When the version was applied. Programs that started earlier run the good version.
    pub(super) since: SimTime,
    /// Number of instances that were ready when the version was applied.
    pub(super) ready: usize,
}

/// A fault of a network interface.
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
        let Some(mut record) = records.app(&Apps::name(app)).cloned() else { return };
        change(&mut record, revision);
        self.registry.put(&key, encode(&record), None);
    }

    /// Changes the operator's settings for `node` and writes them to the registry.
    fn update_card(&mut self, node: usize, change: impl FnOnce(&mut Card)) {
        let card = self.cards.entry(node).or_default();
        change(card);
        let card = encode(card);
        self.registry.put(&Key::Card(self.id(node)).text(), card, None);
    }

    /// Kills the instance of `app` on `node`. Returns whether there was one.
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
                // The changes made during the disconnection may have been compacted away.
                if self.registry.revision().is_multiple_of(2) {
                    self.hosts[node].reload_registry();
                }
            }
            Act::Lag(for_ms) => self.hosts[node].delayed_until = cx.now().after_us(ms(for_ms)),
            Act::Outage(outage) => {
                self.outage = outage;
                self.services.restart_leases(cx.now());
            }
            Act::Shutdown => drop(cx.command(Command::Stop)),
            Act::Squat(app, true) => drop(self.squatted.insert(Self::name(app))),
            Act::Squat(app, false) => drop(self.squatted.remove(&Self::name(app))),
            Act::Unplug(Some(outlet)) => drop(self.interface_faults.insert(node, outlet)),
            Act::Unplug(None) => drop(self.interface_faults.remove(&node)),
            Act::Strip => self.forget_addresses(node),
            // An operator would retry until it works, so these operations always reach the
            // registry.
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
            Act::Deploy(app, flaw) => self.deploy(app, flaw),
            Act::Prefer(app) => self.change(app, |app, _| {
                app.definition.place.prefer = vec!["zone".parse().expect("a label")];
            }),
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
            Act::Drain(node, draining) => self.update_card(node, |card| card.draining = draining),
            Act::Cordon(node, cordoned) => self.update_card(node, |card| card.cordoned = cordoned),
            Act::Label(has) => self.update_card(node, |card| {
                card.labels.retain(|label| label.key() != "zone");
                card.labels.extend("zone=a".parse().ok().filter(|_| has));
            }),
            Act::Capacity(capacity) => self.update_card(node, |card| card.capacity = capacity),
            Act::Window(index) => {
                self.update_card(node, |card| card.window = index.map(window));
            }
        }
    }
}
