//! What the registry of a cluster holds of applications, and a node's view of it.
//!
//! ```text
//! .quorate/app/NAME            what is to run: an App
//! .quorate/app/NAME/place      where: a Table, written by whoever holds the name PLACER
//! .quorate/app/NAME/at/NODE    what became of that on a node: its Report, which goes with the node's lease
//! .quorate/app/NAME/db/DB      which copies of a database have every commit: a Synced, written under the name's token
//! .quorate/app/NAME/db/DB/at/NODE   how a node's copy of it stands: a CopyReport, which goes with the node's lease
//! .quorate/app/NAME/zone/NODE  how a node's copies of another zone's databases stand: a Followed, which goes with its lease
//! .quorate/app/NAME/on/NODE    that a node takes part in a ring; this, and the others of a ring: see `ring`
//! .quorate/node/NODE           what people say of a node: its Card
//! .quorate/node/NODE/up        that it runs applications, as long as its lease lasts
//! ```
//!
//! A singleton is run by whoever holds the name `.quorate/app/NAME`, and in a ring each node holds a name of its own.
//! Values are JSON, so that a later version can add to them. An application that this version cannot read stays as it
//! was: nobody starts it, or stops it, by half of what was said.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::definition::Definition;
use crate::window::Window;
use crate::words::{Id, Label, Name};
use crate::zone::{Followed, Zone};
use ring::{Members, Place};

pub mod ring;

/// What all keys here begin with.
pub const APPS: &str = ".quorate/app/";
/// The same of nodes.
pub const NODES: &str = ".quorate/node/";
/// Who holds this name says what runs where.
pub const PLACER: &str = ".quorate/placer";

/// The [`Report::why`] of an instance of a pool or ring that is ready, but has not run long enough to count as stable.
pub const PROBATION: &str = "started a moment ago";

/// An application, and what people asked of it since it was defined.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct App {
    /// What it is.
    pub definition: Definition,
    /// What runs by a lower number is to be started anew. It only rises: it is a revision of the registry.
    pub build: u64,
    /// Nothing of it is to run.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub stopped: bool,
    /// Somebody has moved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<Moved>,
    /// Other clusters know it, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
}

impl App {
    /// Whether programs of it may run in this cluster.
    #[must_use]
    pub fn runs(&self) -> bool {
        !self.stopped && self.zone.as_ref().is_none_or(Zone::runs)
    }

    /// Whether its databases are this cluster's, and have copies here.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        !self.rests() && self.zone.as_ref().is_none_or(Zone::owns)
    }

    /// Whether no node has to do with it: somebody has stopped it, or this zone is only its witness. To whom another zone gives it,
    /// and who follows one, needs nodes.
    #[must_use]
    pub fn rests(&self) -> bool {
        let zone = self.zone.as_ref();
        zone.is_some_and(Zone::is_witness) || (self.stopped && zone.is_none_or(Zone::runs))
    }
}

/// That somebody wants an application on a node. It counts until it has been there, and as long as it stays: what has left
/// a node that died does not go back by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Moved {
    /// The node.
    pub to: Id,
    /// The registry's revision then, which tells this wish from an earlier one.
    pub at: u64,
}

/// Where an application runs. Of a singleton the first is to run it, and the others stand by.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Table {
    /// In order.
    pub nodes: Vec<Id>,
    /// Whoever runs a singleton and is to give way to the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Id>,
    /// The wish of a person that was followed last, as [`Moved::at`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<u64>,
    /// Of a ring: who is to own each partition, by its place among the nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners: Vec<u16>,
}

impl Table {
    /// Whether a node is in it, and where.
    #[must_use]
    pub fn position(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|id| id.0 == node)
    }

    /// Who is to own a partition of a ring.
    #[must_use]
    pub fn owner(&self, partition: u16) -> Option<Id> {
        let place = self.owners.get(usize::from(partition))?;
        self.nodes.get(usize::from(*place)).copied()
    }
}

/// Which copies of a database have every commit that a program was told of, and whose program writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Synced {
    /// Of the application's name.
    pub token: u64,
    /// The node whose program writes.
    pub primary: Id,
    /// Those that count, the primary among them.
    pub members: BTreeSet<Id>,
}

/// How a node's copy of a database stands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyReport {
    /// What is wrong with it, and what helps.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// There is no database on the node, and nothing else is wrong.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub absent: bool,
    /// The program does not begin there before there are as many copies as each commit needs; `why` says how many there are.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub waits: bool,
    /// Where the newest database is that was set aside there, because it differed from the other copies.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub aside: String,
    /// Where the program writes: how many changes each other copy lacks that were made more than a moment ago.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub behind: BTreeMap<Id, u64>,
    /// The node is still reading the file, and does not know yet what it has.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub reading: bool,
    /// The replica cannot be opened; `why` has the cause.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub failed: bool,
    /// The node is in the in-sync set, but its file is missing or is not the replicated one.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub lost: bool,
    /// The file was changed by hand while the application was stopped.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub edited: bool,
    /// On the primary: owner and mode of the file, then of the directories above it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ownership: Vec<FileOwner>,
}

/// Owner and mode of a file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileOwner {
    /// The user's name, or its id if it has none. `None` for the node's own user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The same for the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The permission bits.
    pub mode: u32,
}

/// What people say of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Card {
    /// One for each key.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub labels: BTreeSet<Label>,
    /// Nothing new comes here.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub cordoned: bool,
    /// What runs here leaves.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub draining: bool,
    /// The sizes of all that runs here come to no more than this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    /// Only then does anything come or go that could as well stay where it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
}

/// What became of an application on a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// How it stands.
    pub state: State,
    /// By which build.
    pub build: u64,
    /// The token under which a singleton runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// Of whoever stands by: with what priority it waits for the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// How often it has failed here since it last ran well.
    #[serde(default)]
    pub failures: u32,
    /// Since when it stands so, in milliseconds since 1970 by the node's clock.
    #[serde(default)]
    pub since_ms: u64,
    /// Why it does not run; or, if it is ready, why it is not [stable](Report::is_stable).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// How an application stands on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It runs when its turn comes.
    StandingBy,
    /// It is to run, and waits for something.
    Waiting,
    /// It comes up.
    Starting,
    /// It does its work.
    Ready,
    /// It goes down.
    Stopping,
    /// It has failed, and is tried again soon.
    Pausing,
    /// It was given up here.
    Failed,
}

/// What stands at a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    /// An application.
    App(Name),
    /// Where it runs.
    Table(Name),
    /// What became of it on a node.
    Report(Name, NodeId),
    /// Which copies of one of its databases count.
    Database(Name, Name),
    /// How a node's copy of one stands.
    Copy(Name, Name, NodeId),
    /// Something of a ring.
    Ring(Name, Place),
    /// What people say of a node.
    Card(NodeId),
    /// That a node runs applications.
    Up(NodeId),
    /// How a node's copies of another zone's databases stand.
    Followed(Name, NodeId),
}

impl Key {
    /// As the registry has it.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Key::App(name) => format!("{APPS}{name}"),
            Key::Table(name) => format!("{APPS}{name}/place"),
            Key::Report(name, node) => format!("{APPS}{name}/at/{node}"),
            Key::Database(name, database) => format!("{APPS}{name}/db/{database}"),
            Key::Copy(name, database, node) => format!("{APPS}{name}/db/{database}/at/{node}"),
            Key::Followed(name, node) => format!("{APPS}{name}/zone/{node}"),
            Key::Ring(name, place) => format!("{APPS}{name}/{place}"),
            Key::Card(node) => format!("{NODES}{node}"),
            Key::Up(node) => format!("{NODES}{node}/up"),
        }
    }

    /// What key this is; nothing for what is of a later version, or of others.
    #[must_use]
    pub fn read(key: &[u8]) -> Option<Key> {
        let key = core::str::from_utf8(key).ok()?;
        let id = |text: &str| text.parse::<Id>().ok().map(|id| id.0);
        if let Some(rest) = key.strip_prefix(NODES) {
            return match rest.split_once('/') {
                None => id(rest).map(Key::Card),
                Some((node, "up")) => id(node).map(Key::Up),
                Some(_) => None,
            };
        }
        let rest = key.strip_prefix(APPS)?;
        let (name, what) = rest.split_once('/').unwrap_or((rest, ""));
        let name = name.parse().ok()?;
        match what {
            "" if !rest.ends_with('/') => Some(Key::App(name)),
            "place" => Some(Key::Table(name)),
            _ => match what.split_once('/')? {
                ("at", node) => Some(Key::Report(name, id(node)?)),
                ("zone", node) => Some(Key::Followed(name, id(node)?)),
                ("db", database) => match database.split_once("/at/") {
                    Some((database, node)) => {
                        Some(Key::Copy(name, database.parse().ok()?, id(node)?))
                    }
                    None => Some(Key::Database(name, database.parse().ok()?)),
                },
                (kind, which) => Some(Key::Ring(name, Place::read(kind, which)?)),
            },
        }
    }
}

/// What is put at a key.
///
/// # Panics
///
/// Never: what is kept here can be written.
#[must_use]
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("text, numbers and lists")
}

/// What the registry holds, as far as a node has heard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub(crate) apps: BTreeMap<Name, App>,
    /// Applications that a later version has written.
    unread: BTreeSet<Name>,
    pub(crate) tables: BTreeMap<Name, Table>,
    pub(crate) reports: BTreeMap<Name, BTreeMap<NodeId, Report>>,
    databases: BTreeMap<(Name, Name), Synced>,
    copies: BTreeMap<(Name, Name, NodeId), CopyReport>,
    followed: BTreeMap<(Name, NodeId), Followed>,
    rings: BTreeMap<Name, Members>,
    pub(crate) cards: BTreeMap<NodeId, Card>,
    pub(crate) up: BTreeSet<NodeId>,
}

impl View {
    /// Takes up what a key holds now, or that it is gone. What is none of these keys changes nothing.
    pub fn take(&mut self, key: &[u8], value: Option<&[u8]>) {
        match Key::read(key) {
            Some(Key::App(name)) => self.take_app(name, value),
            Some(Key::Table(name)) => put(&mut self.tables, name, value),
            Some(Key::Report(name, node)) => {
                let all = self.reports.entry(name.clone()).or_default();
                put(all, node, value);
                if all.is_empty() {
                    self.reports.remove(&name);
                }
            }
            Some(Key::Database(name, database)) => {
                put(&mut self.databases, (name, database), value);
            }
            Some(Key::Copy(name, database, node)) => {
                put(&mut self.copies, (name, database, node), value);
            }
            Some(Key::Followed(name, node)) => put(&mut self.followed, (name, node), value),
            Some(Key::Ring(name, place)) => {
                let ring = self.rings.entry(name.clone()).or_default();
                ring.take(place, value);
                if *ring == Members::default() {
                    self.rings.remove(&name);
                }
            }
            Some(Key::Card(node)) => put(&mut self.cards, node, value),
            Some(Key::Up(node)) if value.is_some() => drop(self.up.insert(node)),
            Some(Key::Up(node)) => drop(self.up.remove(&node)),
            None => {}
        }
    }

    fn take_app(&mut self, name: Name, value: Option<&[u8]>) {
        let Some(value) = value else {
            self.unread.remove(&name);
            self.apps.remove(&name);
            return;
        };
        let sound = |app: &App| app.definition.check().is_ok() && app.definition.name == name;
        match serde_json::from_slice::<App>(value).ok().filter(sound) {
            Some(app) => {
                self.unread.remove(&name);
                self.apps.insert(name, app);
            }
            None => drop(self.unread.insert(name)),
        }
    }

    /// All applications.
    pub fn apps(&self) -> impl Iterator<Item = (&Name, &App)> {
        self.apps.iter()
    }

    /// One of them.
    #[must_use]
    pub fn app(&self, name: &Name) -> Option<&App> {
        self.apps.get(name)
    }

    /// Whether a later version has written what an application is.
    #[must_use]
    pub fn is_unread(&self, name: &Name) -> bool {
        self.unread.contains(name)
    }

    /// The applications that this version cannot read.
    pub fn unread(&self) -> impl Iterator<Item = &Name> {
        self.unread.iter()
    }

    /// Where an application runs.
    #[must_use]
    pub fn table(&self, name: &Name) -> &[Id] {
        self.tables.get(name).map_or(&[], |table| &table.nodes)
    }

    /// The same with all that was decided.
    #[must_use]
    pub fn placed(&self, name: &Name) -> Option<&Table> {
        self.tables.get(name)
    }

    /// Whether a node that runs a singleton is to give way to the first of its table.
    #[must_use]
    pub fn gives_way(&self, name: &Name, node: NodeId) -> bool {
        self.tables.get(name).is_some_and(|table| table.from == Some(Id(node)))
    }

    /// What nodes report of an application.
    pub fn reports(&self, name: &Name) -> impl Iterator<Item = (NodeId, &Report)> {
        self.reports.get(name).into_iter().flatten().map(|(node, report)| (*node, report))
    }

    /// What one of them does.
    #[must_use]
    pub fn report(&self, name: &Name, node: NodeId) -> Option<&Report> {
        self.reports.get(name)?.get(&node)
    }

    /// Which copies of a database count; nothing before its program has run.
    #[must_use]
    pub fn synced(&self, name: &Name, database: &Name) -> Option<&Synced> {
        self.databases.get(&(name.clone(), database.clone()))
    }

    /// How the copies of a database stand, as their nodes say.
    pub fn copies(
        &self,
        name: &Name,
        database: &Name,
    ) -> impl Iterator<Item = (NodeId, &CopyReport)> {
        let all = self.copies.iter().filter(move |((of, its, _), _)| (of, its) == (name, database));
        all.map(|((.., node), report)| (*node, report))
    }

    /// How the copies of another zone's databases stand, as their nodes say.
    pub fn followed(&self, name: &Name) -> impl Iterator<Item = (NodeId, &Followed)> {
        let all = self.followed.iter().filter(move |((of, _), _)| of == name);
        all.map(|((_, node), followed)| (*node, followed))
    }

    /// The node with the most of another zone's databases, of those that have all of them.
    #[must_use]
    pub fn furthest(&self, name: &Name) -> Option<(NodeId, &Followed)> {
        let databases = self.app(name)?.definition.database.len();
        let is_whole =
            |followed: &Followed| followed.claim.is_some() && followed.stands.len() == databases;
        let all = self.followed(name).filter(|(_, followed)| is_whole(followed));
        let counts = !bug!(any_whole_copy_is_the_furthest);
        all.max_by_key(|(node, followed)| (counts.then(|| followed.reach()), *node))
    }

    /// Who takes part in a ring, and who owns what; nothing where nobody does.
    #[must_use]
    pub fn ring(&self, name: &Name) -> Option<&Members> {
        self.rings.get(name)
    }

    /// The nodes that run applications, or of which somebody has said something.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.up.iter().chain(self.cards.keys()).copied().collect()
    }

    /// What people say of a node.
    #[must_use]
    pub fn card(&self, node: NodeId) -> Option<&Card> {
        self.cards.get(&node)
    }

    /// Whether a node runs applications, as far as is known.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.up.contains(&node)
    }

    /// What runs on a node, or is about to.
    pub fn running_on(&self, node: NodeId) -> impl Iterator<Item = &Name> {
        let runs = move |(_, reports): &(&Name, &BTreeMap<NodeId, Report>)| {
            reports.get(&node).is_some_and(Report::is_at_work)
        };
        self.reports.iter().filter(runs).map(|(name, _)| name)
    }
}

impl Report {
    /// Whether the program runs, or may.
    #[must_use]
    pub fn is_at_work(&self) -> bool {
        !matches!(self.state, State::StandingBy | State::Failed)
    }

    /// Whether the instance is ready, past its probation, and passed its last health check.
    #[must_use]
    pub fn is_stable(&self) -> bool {
        self.state == State::Ready && self.why.is_empty()
    }

    /// What is or was wrong with the instance, if anything.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        Some(self.why.as_str()).filter(|why| !why.is_empty() && *why != PROBATION)
    }
}

/// What cannot be read counts as nothing: it is written again soon.
pub(crate) fn put<K: Ord, V: DeserializeOwned>(
    all: &mut BTreeMap<K, V>,
    key: K,
    value: Option<&[u8]>,
) {
    match value.and_then(|value| serde_json::from_slice(value).ok()) {
        Some(value) => drop(all.insert(key, value)),
        None => drop(all.remove(&key)),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn keys_are_read_as_they_are_written() {
        let (name, node) = ("shop".parse::<Name>().unwrap(), NodeId([7; 32]));
        let keys = [
            Key::App(name.clone()),
            Key::Table(name.clone()),
            Key::Report(name.clone(), node),
            Key::Database(name.clone(), "main".parse().unwrap()),
            Key::Copy(name.clone(), "main".parse().unwrap(), node),
            Key::Followed(name.clone(), node),
            Key::Ring(name.clone(), Place::Seat(node)),
            Key::Ring(name.clone(), Place::Owner(17)),
            Key::Ring(name, Place::Word(0)),
            Key::Card(node),
            Key::Up(node),
        ];
        for key in keys {
            assert_eq!(Key::read(key.text().as_bytes()), Some(key));
        }
        for other in [
            "",
            "a",
            ".quorate/app/",
            ".quorate/app/a/",
            ".quorate/app/a/b",
            ".quorate/app/a/own/01",
            ".quorate/node/7",
        ] {
            assert_eq!(Key::read(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn what_a_later_version_wrote_stays_as_it_was() {
        let name = "shop".parse::<Name>().unwrap();
        let definition = Definition::new(name.clone(), vec!["/opt/shop".into()]);
        let app = App { definition, build: 7, stopped: false, moved: None, zone: None };
        let (key, value) = (Key::App(name.clone()).text(), encode(&app));
        let mut view = View::default();
        view.take(key.as_bytes(), Some(&value));
        assert_eq!(view.app(&name), Some(&app));
        view.take(key.as_bytes(), Some(br#"{"definition":{},"colour":"red"}"#));
        assert!(view.is_unread(&name) && view.app(&name) == Some(&app));
        view.take(key.as_bytes(), None);
        assert_eq!(view, View::default());
    }
}
