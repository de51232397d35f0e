//! The exported records and enums.

use quorate_core::reference::Reference;
use quorate_runtime_tokio::node::read;

/// The prefix of the keys in which Quorate keeps its own records.
pub(crate) const RESERVED_PREFIX: &str = ".quorate/";

/// The value of a key.
#[derive(Clone, Debug, uniffi::Enum)]
pub(crate) enum Value {
    /// A value that is stored in the log.
    Bytes { data: Vec<u8> },
    /// A large value. Read it with `getBytes`, `getRange` or `getFile`.
    Blob { size: u64 },
    /// The sum of all nodes' additions.
    Counter { total: i64 },
    /// A set's members, in order.
    Members { members: Vec<String> },
}

/// A key and its value.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct Item {
    pub key: String,
    /// In a conflict, the value that wins on all nodes.
    pub value: Value,
    /// Whether the key has concurrent writes. Writing it again resolves the conflict.
    pub conflict: bool,
}

/// One page of a listing.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct Page {
    pub items: Vec<Item>,
    /// The cursor for the next page. It is absent on the last page.
    pub next: Option<Vec<u8>>,
}

/// One of a key's concurrent writes.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct Version {
    /// The ID of the node that made the write.
    pub author: String,
    /// The time of the write by the author's clock, in milliseconds since the Unix epoch.
    pub written_ms: u64,
    /// The value, or what the write added to a counter or set. It is absent for a removal.
    pub value: Option<Value>,
}

/// One change in an atomic write.
#[derive(Clone, Debug, uniffi::Enum)]
pub(crate) enum Change {
    Put { key: String, value: Vec<u8> },
    Delete { key: String },
    Increment { key: String, delta: i64 },
    AddMember { key: String, member: String },
    RemoveMember { key: String, member: String },
}

/// The result of a sync.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct SyncReport {
    /// Whether every store was found equal to its copy on at least one peer.
    pub complete: bool,
    /// The main store, followed by the secondary stores if the main store was synced.
    pub stores: Vec<StoreSync>,
    /// Why the sync is incomplete.
    pub problem: Option<String>,
}

/// The result of syncing one store.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct StoreSync {
    pub name: String,
    /// The IDs of the peers that have the same entries as this node.
    pub peers: Vec<String>,
}

/// What the node is doing.
#[derive(Clone, Copy, Debug, uniffi::Enum)]
pub(crate) enum Activity {
    /// It has no sockets, timers or open files.
    Stopped,
    /// Its files are open, and it does not use the network.
    Local,
    /// It is connected to its peers, or trying to connect.
    Online,
}

/// The state of the node.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct NodeStatus {
    pub activity: Activity,
    pub suspended: bool,
    /// Whether the node has joined a mesh.
    pub joined: bool,
    /// False if a sync has completed since the node was opened and since the last write.
    pub sync_needed: bool,
    /// The last storage error in the background, until the next complete sync.
    pub last_failure: Option<String>,
}

/// Whether a store accepts writes.
#[derive(Clone, Copy, Debug, uniffi::Enum)]
pub(crate) enum WriteState {
    Writable,
    /// The node has not been admitted yet. Sync.
    NotMember,
    /// The data directory was restored or is damaged. See `recover`.
    Fenced,
    /// The node can never write again.
    Revoked,
    /// Writes are refused for now, for example because the clock is ahead.
    Blocked,
}

/// The state of a store.
#[derive(Clone, Debug, uniffi::Record)]
pub(crate) struct StoreStatus {
    pub write_state: WriteState,
    /// Why writes are refused.
    pub problem: Option<String>,
    pub encrypted: bool,
    /// The number of log entries on this device.
    pub entries: u64,
    /// The number of entries that this node has no key for.
    pub unreadable_entries: u64,
    /// The number of keys with concurrent writes.
    pub conflicts: u64,
    /// The IDs of the connected peers.
    pub connected_peers: Vec<String>,
}

/// Keys and set members are bytes in the store. Other clients may write some that are not UTF-8.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED_PREFIX.as_bytes())
}

fn register(value: &[u8]) -> Value {
    match Reference::read(value) {
        Some(reference) => Value::Blob { size: reference.bytes },
        None => Value::Bytes { data: value.to_vec() },
    }
}

impl From<read::Item> for Item {
    fn from(item: read::Item) -> Item {
        let value = match item.value {
            read::Value::Register(value) => register(&value),
            read::Value::Counter(total) => Value::Counter { total },
            read::Value::Set(members) => {
                Value::Members { members: members.iter().map(|member| text(member)).collect() }
            }
        };
        Item { key: text(&item.key), value, conflict: item.conflict }
    }
}

impl From<read::Version> for Version {
    fn from(version: read::Version) -> Version {
        let value = match version.change {
            read::VersionChange::Put(value) => Some(register(&value)),
            read::VersionChange::Add(total) => Some(Value::Counter { total }),
            read::VersionChange::SetAdd(member) => {
                Some(Value::Members { members: vec![text(&member)] })
            }
            read::VersionChange::Delete | read::VersionChange::SetRemove(_) => None,
        };
        Version { author: version.author.to_string(), written_ms: version.written.0, value }
    }
}
