//! A deployment: its zones, their nodes, and the applications' definitions.

use std::ops::Range;

use quorate_core::apps::definition::federation::{PartitionPolicy, ZoneSettings};
use quorate_core::apps::definition::hooks::Hooks;
use quorate_core::apps::definition::{Database, Definition};
use quorate_core::apps::values::{Mode, Name, Span};
use quorate_core::apps::zone::witness::Terms;
use quorate_core::identity::Identity;
use quorate_core::machine::NodeId;

use super::disk::Medium;

/// The shortest terms that a witness accepts, so that runs are short.
pub(super) const TERMS: Terms = Terms { ttl: Span(5_000), lag: Span(5_000) };
/// Index of the witness's zone. Zone 0 is the first primary, and zone 1 its standby.
pub(super) const WITNESS: usize = 2;
pub(super) const POOL_SIZE: u32 = 2;
/// Environment variable with the delay before a broken version crashes, in milliseconds.
pub(super) const CRASH_AFTER: &str = "CRASH_AFTER_MS";
/// Environment variable of a version that never becomes ready.
pub(super) const HANGS: &str = "HANGS";
/// Environment variable of a version that no node can fetch.
pub(super) const UNFETCHABLE: &str = "UNFETCHABLE";
/// The name of the singleton without data, which only deploys create.
pub(super) const SITE: &str = "site";

#[derive(Clone, Debug)]
pub(super) struct Sites {
    /// The number of nodes in each zone. Nodes are numbered zone by zone.
    pub(super) sizes: Vec<usize>,
    pub(super) singleton: Name,
    pub(super) pool: Option<Name>,
    pub(super) databases: Vec<Name>,
    /// The `copies` of each database, in a zone with enough nodes.
    pub(super) copies: usize,
    pub(super) ttl: Span,
    pub(super) terms: Terms,
    pub(super) hooks: Option<Hooks>,
    /// Whether nothing but a planned move ever stops the singleton.
    pub(super) only_moves: bool,
    pub(super) zones: Option<ZoneSettings>,
    pub(super) stop_within: Span,
    /// Set if the singleton has a slow final save, and leaves files for a slow last capture.
    pub(super) saves: Option<Saves>,
    /// Whether the nodes scrub their replicas, so that damage in use is covered too.
    pub(super) scrubs: bool,
    pub(super) medium: Medium,
    /// Each node's key, if every zone is a mesh with stores. Otherwise empty.
    pub(super) keys: Vec<Identity>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Saves {
    /// Whether some of the last captures fail.
    pub(super) may_fail: bool,
    /// Whether some of them delay the node's cluster messages for longer than its lease. If not, some
    /// stall its disk.
    pub(super) may_lapse: bool,
}

pub(super) fn name(text: &str) -> Name {
    text.parse().expect("a valid name")
}

pub(super) fn is_broken(definition: &Definition) -> bool {
    [CRASH_AFTER, HANGS, UNFETCHABLE].iter().any(|it| definition.env.contains_key(*it))
}

/// Returns the id of a node that has no key.
fn plain_id(node: usize) -> NodeId {
    let mut id = [0; 32];
    id[4] = node as u8;
    NodeId(id)
}

impl Sites {
    /// Gives each node a key, so that it can run stores.
    pub(super) fn add_stores(&mut self) {
        self.keys = (0..self.nodes()).map(|it| Identity::from_seed([it as u8 + 1; 32])).collect();
    }

    /// Makes the singleton run under leases from other zones, and shares a service of its name.
    pub(super) fn add_federation(&mut self) {
        let zones = self.zones.insert(ZoneSettings::default());
        let has_witness = self.sizes.len() > WITNESS;
        zones.on_partition = Some(if has_witness {
            PartitionPolicy::Coordinated
        } else {
            PartitionPolicy::FailSafe
        });
        zones.services.push(self.singleton.clone());
    }

    pub(super) fn id(&self, node: usize) -> NodeId {
        self.keys.get(node).map_or_else(|| plain_id(node), Identity::id)
    }

    pub(super) fn index(&self, id: NodeId) -> usize {
        self.keys.iter().position(|key| key.id() == id).unwrap_or(usize::from(id.0[4]))
    }

    pub(super) fn nodes(&self) -> usize {
        self.sizes.iter().sum()
    }

    pub(super) fn members(&self, zone: usize) -> Range<usize> {
        let first = self.sizes[..zone].iter().sum();
        first..first + self.sizes[zone]
    }

    pub(super) fn zone_of(&self, node: usize) -> usize {
        (0..self.sizes.len()).find(|zone| self.members(*zone).contains(&node)).expect("a node")
    }

    pub(super) fn database_index(&self, database: &Name) -> usize {
        self.databases.iter().position(|it| it == database).expect("a defined database")
    }

    pub(super) fn singleton_definition(&self, zone: usize) -> Definition {
        let copies = self.sizes[zone].min(self.copies) as u32;
        let database = |name: &Name| {
            (name.clone(), Database { path: format!("{name}.db"), copies, keep: Span(0) })
        };
        Definition {
            database: self.databases.iter().map(database).collect(),
            hooks: self.hooks.clone(),
            zones: self.zones.clone(),
            ..self.definition(&self.singleton)
        }
    }

    pub(super) fn pool_definition(&self) -> Option<Definition> {
        let definition = self.definition(self.pool.as_ref()?);
        Some(Definition { mode: Mode::Pool, count: Some(POOL_SIZE), ..definition })
    }

    pub(super) fn definition(&self, name: &Name) -> Definition {
        let definition = Definition::new(name.clone(), vec![format!("/opt/{name}")]);
        Definition { ttl: self.ttl, stop_within: self.stop_within, ..definition }
    }
}
