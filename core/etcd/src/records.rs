//! The keys under the prefix, and their values: a line of JSON, and then a candidate's own value.

use alloc::format;
use alloc::string::{String, ToString};

use bytes::Bytes;
use quorate_cluster::cluster::ClusterId;
use quorate_cluster::registry::{Candidate, Item};
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

/// The version of this layout.
const FORMAT: u64 = 1;

pub(crate) const CLUSTER: Bytes = Bytes::from_static(b"cluster");
/// Written to obtain a revision that the local copy is sure to reach.
pub(crate) const BARRIER: Bytes = Bytes::from_static(b"barrier");
pub(crate) const KEYS: &[u8] = b"keys/";
pub(crate) const NODES: &[u8] = b"nodes/";
pub(crate) const LEASES: &[u8] = b"leases/";
pub(crate) const HOLDERS: &[u8] = b"holders/";
pub(crate) const QUEUES: &[u8] = b"queues/";
pub(crate) const STEP_DOWNS: &[u8] = b"stepdowns/";

pub(crate) fn key(family: &[u8], name: &[u8]) -> Bytes {
    [family, name].concat().into()
}

pub(crate) fn node_key(node: NodeId) -> Bytes {
    key(NODES, node.to_string().as_bytes())
}

pub(crate) fn lease_key(lease: u64) -> Bytes {
    key(LEASES, lease.to_string().as_bytes())
}

/// Returns the prefix of a lock's candidates. The name's length keeps the queues of `a` and `a/b`
/// apart.
pub(crate) fn queue_prefix(name: &[u8]) -> Bytes {
    [QUEUES, format!("{}/", name.len()).as_bytes(), name, b"/"].concat().into()
}

pub(crate) fn candidate_key(name: &[u8], lease: u64) -> Bytes {
    key(&queue_prefix(name), lease.to_string().as_bytes())
}

/// Returns the name of the lock to which `key` belongs, if any.
pub(crate) fn lock_of(key: &Bytes) -> Option<Bytes> {
    let queued = || {
        let rest = key.strip_prefix(QUEUES)?;
        let is_slash = |byte: &u8| *byte == b'/';
        rest.get(rest.iter().position(is_slash)? + 1..rest.iter().rposition(is_slash)?)
    };
    let name = key.strip_prefix(HOLDERS).or_else(|| key.strip_prefix(STEP_DOWNS)).or_else(queued);
    name.map(|name| key.slice_ref(name))
}

pub(crate) fn from_hex<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(text).ok()?.try_into().ok()
}

/// The fields of all records. Each kind uses some of them.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Fields {
    #[serde(skip_serializing_if = "Option::is_none")]
    format: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
}

impl Fields {
    fn encode(&self, rest: &[u8]) -> Bytes {
        let line = serde_json::to_vec(self).expect("strings and numbers can be serialized");
        [&line[..], b"\n", rest].concat().into()
    }

    /// A malformed record has no fields. A lock with such a holder is still not free.
    fn decode(value: &Bytes) -> (Fields, Bytes) {
        let end = value.iter().position(|byte| *byte == b'\n').map_or(value.len(), |at| at + 1);
        (serde_json::from_slice(&value[..end]).unwrap_or_default(), value.slice(end..))
    }

    fn node(&self) -> Option<NodeId> {
        from_hex(self.node.as_ref()?.as_bytes()).map(NodeId)
    }
}

pub(crate) fn encode_cluster(id: ClusterId) -> Bytes {
    Fields { format: Some(FORMAT), id: Some(id.to_string()), ..Fields::default() }.encode(&[])
}

/// Returns `None` for any other format than this version's.
pub(crate) fn decode_cluster(item: &Item) -> Option<ClusterId> {
    let (Fields { format, id, .. }, _) = Fields::decode(&item.value);
    from_hex(id.filter(|_| format == Some(FORMAT))?.as_bytes()).map(ClusterId)
}

/// A lease's owner, and its TTL before etcd rounded it up. It is attached to the lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    pub(crate) node: NodeId,
    pub(crate) ttl_ms: u64,
}

impl Lease {
    pub(crate) fn encode(self) -> Bytes {
        let (node, ttl_ms) = (Some(self.node.to_string()), Some(self.ttl_ms));
        Fields { node, ttl_ms, ..Fields::default() }.encode(&[])
    }

    pub(crate) fn decode(item: &Item) -> Option<Lease> {
        let (fields, _) = Fields::decode(&item.value);
        Some(Lease { node: fields.node()?, ttl_ms: fields.ttl_ms? })
    }
}

/// Encodes a candidate or a holder. The record is attached to its lease.
pub(crate) fn encode_candidate(candidate: &Candidate) -> Bytes {
    let (node, priority) = (Some(candidate.node.to_string()), Some(candidate.priority));
    Fields { node, priority, ..Fields::default() }.encode(&candidate.value)
}

/// For a holder, `since` is the fencing token.
pub(crate) fn decode_candidate(item: &Item) -> Candidate {
    let (fields, value) = Fields::decode(&item.value);
    Candidate {
        node: fields.node().unwrap_or(NodeId([0; 32])),
        lease: item.lease.unwrap_or(0),
        since: item.mod_revision,
        priority: fields.priority.unwrap_or(0),
        value,
    }
}

/// A request that a holder release its lock. It has no lease, so that `to` outlasts the holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepDown {
    pub(crate) lease: u64,
    pub(crate) token: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) to: Option<NodeId>,
}

impl StepDown {
    pub(crate) fn encode(self) -> Bytes {
        let [lease, token, ttl_ms] = [self.lease, self.token, self.ttl_ms].map(Some);
        let node = self.to.map(|node| node.to_string());
        Fields { node, lease, token, ttl_ms, ..Fields::default() }.encode(&[])
    }

    pub(crate) fn decode(item: &Item) -> Option<StepDown> {
        let (fields, _) = Fields::decode(&item.value);
        let to = fields.node();
        Some(StepDown { lease: fields.lease?, token: fields.token?, ttl_ms: fields.ttl_ms?, to })
    }
}
