//! Converts between the backend's calls and etcd's messages, and adds and removes the prefix.

use bytes::Bytes;
use quorate_core::etcd::api::{Compare, Header, KeyEvent, Op, Outcome, Txn};
use quorate_runtime_tokio::node::cluster::kv::Keys;
use quorate_runtime_tokio::node::cluster::{Item, Relation, Subject};

use crate::proto::{
    self, DELETE, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest,
};

/// The prefix of all keys. It ends with a slash.
#[derive(Clone, Debug)]
pub(super) struct Namespace(pub(super) Bytes);

pub(super) fn header(header: Option<ResponseHeader>) -> Header {
    let ResponseHeader { cluster_id, revision, raft_term, .. } = header.unwrap_or_default();
    Header { cluster: cluster_id, revision: revision.cast_unsigned(), term: raft_term }
}

/// No key has a revision or a version this high.
fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

impl Namespace {
    fn key(&self, key: &[u8]) -> Bytes {
        [&self.0[..], key].concat().into()
    }

    /// Returns the first key and the end of the whole namespace.
    pub(super) fn all(&self) -> (Bytes, Bytes) {
        (self.0.clone(), [&self.0[..self.0.len() - 1], b"0"].concat().into())
    }

    fn range(&self, keys: Keys) -> (Bytes, Bytes) {
        match keys {
            Keys::One(key) => (self.key(&key), Bytes::new()),
            Keys::Range { start, end } => {
                (self.key(&start), end.map_or_else(|| self.all().1, |end| self.key(&end)))
            }
        }
    }

    pub(super) fn txn(&self, Txn { compare, then, otherwise }: Txn) -> TxnRequest {
        let ops = |ops: Vec<Op>| ops.into_iter().map(|op| self.op(op)).collect();
        let compare = compare.into_iter().map(|it| self.compare(it)).collect();
        TxnRequest { compare, success: ops(then), failure: ops(otherwise) }
    }

    fn compare(&self, Compare { keys, subject, relation }: Compare) -> proto::Compare {
        let result = match relation {
            Relation::Equal => 0,
            Relation::Greater => 1,
            Relation::Less => 2,
            Relation::NotEqual => 3,
        };
        let (key, range_end) = self.range(keys);
        let base = proto::Compare { result, key, range_end, ..proto::Compare::default() };
        match subject {
            Subject::Version(it) => proto::Compare { target: 0, version: signed(it), ..base },
            Subject::CreateRevision(it) => {
                proto::Compare { target: 1, create_revision: signed(it), ..base }
            }
            Subject::ModRevision(it) => {
                proto::Compare { target: 2, mod_revision: signed(it), ..base }
            }
            Subject::Value(value) => proto::Compare { target: 3, value, ..base },
        }
    }

    fn op(&self, op: Op) -> RequestOp {
        let mut request = RequestOp::default();
        match op {
            Op::Get { keys, limit, revision } => {
                let ((key, range_end), limit, revision) =
                    (self.range(keys), signed(limit), signed(revision));
                request.request_range = Some(RangeRequest {
                    key,
                    range_end,
                    limit,
                    revision,
                    ..RangeRequest::default()
                });
            }
            Op::Put { key, value, lease } => {
                let (key, lease) = (self.key(&key), lease.map_or(0, signed));
                request.request_put =
                    Some(PutRequest { key, value, lease, prev_kv: true, ..PutRequest::default() });
            }
            Op::Delete(key) => {
                request.request_delete_range = Some(DeleteRangeRequest {
                    key: self.key(&key),
                    ..DeleteRangeRequest::default()
                });
            }
            Op::Txn(nested) => request.request_txn = Some(self.txn(nested)),
        }
        request
    }

    fn item(
        &self,
        KeyValue { key, value, create_revision, mod_revision, version, lease }: KeyValue,
    ) -> Item {
        let [create_revision, mod_revision, version, lease] =
            [create_revision, mod_revision, version, lease].map(i64::cast_unsigned);
        // Copies, so that a small key does not keep a whole response in memory.
        let key = Bytes::copy_from_slice(key.strip_prefix(&self.0[..]).unwrap_or(&key));
        let (value, lease) = (Bytes::copy_from_slice(&value), (lease != 0).then_some(lease));
        Item { key, value, create_revision, mod_revision, version, lease }
    }

    pub(super) fn outcomes(&self, responses: Vec<ResponseOp>) -> Vec<Outcome> {
        let outcome = |response| match response {
            ResponseOp { response_put: Some(put), .. } => {
                Outcome::Put(put.prev_kv.map_or(0, |it| it.version.cast_unsigned()) + 1)
            }
            ResponseOp { response_delete_range: Some(it), .. } => Outcome::Deleted(it.deleted > 0),
            ResponseOp { response_txn: Some(it), .. } => {
                Outcome::Txn(it.succeeded, self.outcomes(it.responses))
            }
            ResponseOp { response_range, .. } => Outcome::Items(
                response_range.into_iter().flat_map(|it| it.kvs).map(|it| self.item(it)).collect(),
            ),
        };
        responses.into_iter().map(outcome).collect()
    }

    pub(super) fn events(&self, events: Vec<proto::Event>) -> Vec<KeyEvent> {
        let event = |event: proto::Event| {
            let item = self.item(event.kv?);
            let (revision, key) = (item.mod_revision, item.key.clone());
            Some(KeyEvent { revision, key, item: (event.kind != DELETE).then_some(item) })
        };
        events.into_iter().filter_map(event).collect()
    }
}
