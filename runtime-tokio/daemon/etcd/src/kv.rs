//! The KV service.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use prost::Message;
use quorate_control::access::budget::{self, Reservation};
use quorate_control::operations::registry::Compact;
use quorate_runtime_tokio::node::cluster::{Item, Query, Read, Refusal, Relation, kv};
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::access::Access;
use crate::backend::Backend;
use crate::call::{Call, MAX_REQUEST_BYTES};
use crate::errors::{self, status};
use crate::proto::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, KeyValue, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    RevisionRequest, TxnRequest, TxnResponse,
};
use crate::reply::{CHUNK_BYTES, Format, List, Reply, UNARY};

/// Maximum size of the ranges that a transaction returns, in bytes, on a machine with enough memory.
/// They are not streamed.
const MAX_TXN_READ_BYTES: usize = 256 << 20;

/// The field number of [`RangeResponse::kvs`].
const KVS: List = List(2, "kvs");

/// Returns the registry's id of an etcd lease. Negative ids would be Quorate's own leases, so they
/// map to one that never exists.
pub(crate) fn lease_id(id: i64) -> u64 {
    kv::CHOSEN_LEASES + id.max(0).cast_unsigned()
}

pub(crate) fn key_value(
    Item { key, value, create_revision, mod_revision, version, lease }: Item,
) -> KeyValue {
    let [create_revision, mod_revision, version] =
        [create_revision, mod_revision, version].map(u64::cast_signed);
    let lease = lease.map_or(0, |id| (id ^ kv::CHOSEN_LEASES).cast_signed());
    KeyValue { key, value, create_revision, mod_revision, version, lease }
}

pub(crate) fn keys(key: &Bytes, range_end: &Bytes) -> kv::Keys {
    match &range_end[..] {
        [] => kv::Keys::One(key.clone()),
        [0] => kv::Keys::Range { start: key.clone(), end: None },
        _ => kv::Keys::Range { start: key.clone(), end: Some(range_end.clone()) },
    }
}

fn required_keys(key: &Bytes, range_end: &Bytes) -> Result<kv::Keys, Status> {
    if key.is_empty() { Err(errors::empty_key()) } else { Ok(keys(key, range_end)) }
}

fn select(request: &RangeRequest) -> Result<kv::Select, Status> {
    use kv::SortBy::{Created, Key, Modified, Value, Version};
    let keys = required_keys(&request.key, &request.range_end)?;
    let sort_by =
        [Key, Version, Created, Modified, Value].into_iter().nth(request.sort_target as usize);
    let sort_by = sort_by.filter(|_| (0..=2).contains(&request.sort_order));
    let positive = |number: i64| u64::try_from(number).ok().filter(|it| *it > 0);
    let between = |min: i64, max: i64| {
        positive(min).unwrap_or(0)..=if max == 0 { u64::MAX } else { positive(max).unwrap_or(0) }
    };
    let sort_by =
        sort_by.ok_or_else(|| Status::invalid_argument("etcdserver: invalid sort option"))?;
    Ok(kv::Select {
        keys,
        revision: positive(request.revision),
        limit: if request.count_only { Some(0) } else { positive(request.limit) },
        sort_by: if request.count_only { Key } else { sort_by },
        descending: request.sort_order == 2,
        created: between(request.min_create_revision, request.max_create_revision),
        modified: between(request.min_mod_revision, request.max_mod_revision),
    })
}

fn put_op(request: &PutRequest) -> Result<kv::Op, Status> {
    let PutRequest { ref key, ref value, lease, ignore_value, ignore_lease, .. } = *request;
    match () {
        () if key.is_empty() => Err(errors::empty_key()),
        () if ignore_value && !value.is_empty() => {
            Err(Status::invalid_argument("etcdserver: value is provided"))
        }
        () if ignore_lease && lease != 0 => {
            Err(Status::invalid_argument("etcdserver: lease is provided"))
        }
        () => Ok(kv::Op::Put(kv::Put {
            key: key.clone(),
            value: (!ignore_value).then(|| value.clone()),
            lease: (lease != 0).then(|| lease_id(lease)),
            keeps_lease: ignore_lease,
        })),
    }
}

fn compare(compare: &Compare) -> Result<kv::Compare, Status> {
    let relations = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
    let unknown = || Status::invalid_argument("quorate: this comparison is not implemented");
    let operand = match compare.target {
        0 => kv::Operand::Version(compare.version),
        1 => kv::Operand::Created(compare.create_revision),
        2 => kv::Operand::Modified(compare.mod_revision),
        3 => kv::Operand::Value(compare.value.clone()),
        4 => kv::Operand::Lease(if compare.lease == 0 {
            0
        } else {
            compare.lease.cast_unsigned() ^ kv::CHOSEN_LEASES
        }),
        _ => return Err(unknown()),
    };
    let relation = *relations.get(compare.result as usize).ok_or_else(unknown)?;
    Ok(kv::Compare { keys: required_keys(&compare.key, &compare.range_end)?, relation, operand })
}

/// Translates one level of a transaction, and adds the deeper ones to `txn`. The decoders limit the depth.
fn branch(request: &TxnRequest, access: &Access, txn: &mut kv::Txn) -> Result<kv::Branch, Status> {
    let compare = request.compare.iter().map(compare).collect::<Result<_, _>>()?;
    let mut op = |op: &RequestOp| match op {
        RequestOp { request_range: Some(range), .. } => select(range).map(kv::Op::Select),
        RequestOp { request_put: Some(put), .. } => {
            if put.prev_kv {
                access.reads(&kv::Keys::One(put.key.clone()))?;
            }
            put_op(put)
        }
        RequestOp { request_delete_range: Some(it), .. } => Ok(kv::Op::Delete {
            keys: required_keys(&it.key, &it.range_end)?,
            previous: it.prev_kv,
        }),
        RequestOp { request_txn: Some(nested), .. } => {
            branch(nested, access, txn).map(|it| txn.nest(it))
        }
        _ => Err(errors::key_not_found()),
    };
    let then = request.success.iter().map(&mut op).collect::<Result<_, _>>()?;
    let otherwise = request.failure.iter().map(&mut op).collect::<Result<_, _>>()?;
    Ok(kv::Branch { compare, then, otherwise })
}

fn is_serializable(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    ops.all(|op| op.request_range.as_ref().is_some_and(|range| range.serializable))
}

fn is_change(outcome: &kv::Outcome) -> bool {
    matches!(outcome, kv::Outcome::Put(_) | kv::Outcome::Deleted { count: 1.., .. })
}

/// Builds the responses of a transaction from its outcomes.
struct Responses {
    header: Option<ResponseHeader>,
    /// The revision of the inner headers: until the first change, the one before the transaction.
    revision: i64,
    outcomes: std::vec::IntoIter<kv::Outcome>,
    read_bytes: usize,
    reservation: Reservation,
}

impl Responses {
    fn count(&mut self, item: &KeyValue) -> Result<(), Status> {
        self.read_bytes += item.encoded_len() + size_of::<KeyValue>();
        let limit = MAX_TXN_READ_BYTES.min(budget::limit_bytes() / 4);
        if self.read_bytes > limit {
            // Clients retry after `RESOURCE_EXHAUSTED`, which would repeat the write.
            return Err(Status::out_of_range(format!(
                "quorate: the transaction ran, but its results exceed {} MiB: read them with Range",
                limit >> 20
            )));
        }
        self.reservation.resize(self.read_bytes).map_err(errors::response_dropped)
    }

    fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Status> {
        let succeeded = self.outcomes.next() == Some(kv::Outcome::Branch(true));
        let ops = if succeeded { &request.success } else { &request.failure };
        let responses = ops.iter().map(|op| self.op(op)).collect::<Result<_, _>>()?;
        Ok(TxnResponse { header: self.header.clone(), succeeded, responses })
    }

    fn op(&mut self, op: &RequestOp) -> Result<ResponseOp, Status> {
        let mut response = ResponseOp::default();

        if let RequestOp {
            request_range: None,
            request_put: None,
            request_delete_range: None,
            request_txn: Some(nested),
        } = op
        {
            response.response_txn =
                Some(TxnResponse { header: Some(ResponseHeader::default()), ..self.txn(nested)? });
            return Ok(response);
        }
        let outcome = self.outcomes.next();
        if outcome.as_ref().is_some_and(is_change) {
            self.revision = self.header.as_ref().map_or(0, |it| it.revision);
        }
        let header = Some(ResponseHeader { revision: self.revision, ..ResponseHeader::default() });
        match (outcome, op) {
            (Some(kv::Outcome::Select(read)), RequestOp { request_range: Some(request), .. }) => {
                let (mut range, items) = range_parts(header, request, read.run());
                for item in items {
                    self.count(&item)?;
                    range.kvs.push(item);
                }
                response.response_range = Some(range);
            }
            (Some(kv::Outcome::Put(previous)), RequestOp { request_put: Some(put), .. }) => {
                let prev_kv = previous.filter(|_| put.prev_kv).map(key_value);
                response.response_put = Some(PutResponse { header, prev_kv });
            }
            (Some(kv::Outcome::Deleted { count, previous }), _) => {
                let deleted = count.cast_signed();
                let prev_kvs: Vec<_> = previous.into_iter().map(key_value).collect();
                prev_kvs.iter().try_for_each(|item| self.count(item))?;
                response.response_delete_range =
                    Some(DeleteRangeResponse { header, deleted, prev_kvs });
            }
            _ => return Err(Status::internal("quorate: the outcome does not match the request")),
        }
        Ok(response)
    }
}

pub(crate) async fn txn(
    backend: &Arc<Backend>,
    access: &Access,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    let mut txn = kv::Txn::default();
    txn.root = branch(&request, access, &mut txn)?;
    txn.validate().map_err(status)?;
    let width = |it: &kv::Branch| it.compare.len().max(it.then.len()).max(it.otherwise.len());
    if txn.branches().any(|branch| width(branch) > backend.options.max_txn_ops) {
        return Err(status(kv::Error::Refused(Refusal::TooManyOps)));
    }
    access.executes(&txn)?;
    let reply = if txn.is_read_only() {
        let read = if is_serializable(&request) { Read::Local } else { Read::Linearizable };
        Box::pin(backend.read(read)).await?.registry().read_txn(&txn).map_err(status)?
    } else if request.encoded_len() > backend.options.max_request_bytes.min(MAX_REQUEST_BYTES) {
        return Err(errors::too_large());
    } else {
        let leases: Vec<u64> = txn
            .ops()
            .filter_map(|op| if let kv::Op::Put(put) = op { put.lease } else { None })
            .collect();
        access.uses_leases(backend, leases).await?;
        backend.execute(kv::Command::Txn(txn)).await?
    };
    reply.outcomes.iter().for_each(|outcome| backend.metrics.count(outcome));
    let is_slow = reply
        .outcomes
        .iter()
        .any(|it| matches!(it, kv::Outcome::Select(read) if !read.is_single_key()));
    let header = Some(backend.header(reply.revision));
    let revision = (reply.revision - u64::from(reply.outcomes.iter().any(is_change))).cast_signed();
    let mut responses = Responses {
        header,
        revision,
        outcomes: reply.outcomes.into_iter(),
        read_bytes: 0,
        reservation: Reservation::new(true),
    };
    if is_slow { blocking(move || responses.txn(&request)).await? } else { responses.txn(&request) }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    spawn_blocking(work).await.map_err(|_| errors::stopped())
}

async fn single(
    backend: &Arc<Backend>,
    access: &Access,
    op: RequestOp,
) -> Result<(Option<ResponseHeader>, ResponseOp), Status> {
    let mut response =
        txn(backend, access, TxnRequest { success: vec![op], ..TxnRequest::default() }).await?;
    Ok((response.header, response.responses.pop().unwrap_or_default()))
}

pub(crate) async fn put(
    backend: &Arc<Backend>,
    access: &Access,
    request: PutRequest,
) -> Result<PutResponse, Status> {
    // Outside a transaction, etcd reports a missing lease before a missing key.
    if request.ignore_value
        && request.lease != 0
        && !request.key.is_empty()
        && request.value.is_empty()
        && !request.ignore_lease
    {
        let (state, lease) =
            (Box::pin(backend.read(Read::Linearizable)).await?, lease_id(request.lease));
        state.registry().query(&Query::Lease { lease }).map_err(|_| errors::lease_not_found())?;
    }
    let (header, op) =
        single(backend, access, RequestOp { request_put: Some(request), ..RequestOp::default() })
            .await?;
    Ok(PutResponse { header, ..op.response_put.unwrap_or_default() })
}

pub(crate) async fn delete(
    backend: &Arc<Backend>,
    access: &Access,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    if request.range_end.is_empty() {
        access.written.rename("deleteRegistryRange", "deleteRegistryKey");
    }
    let op = RequestOp { request_delete_range: Some(request), ..RequestOp::default() };
    let (header, op) = single(backend, access, op).await?;
    Ok(DeleteRangeResponse { header, ..op.response_delete_range.unwrap_or_default() })
}

pub(crate) async fn compact(
    backend: &Arc<Backend>,
    access: &Access,
    request: RevisionRequest,
) -> Result<HeaderResponse, Status> {
    let revision =
        u64::try_from(request.revision).map_err(|_| status(kv::Error::Compacted { oldest: 0 }))?;
    let reply = backend.execute(kv::Command::Compact(revision)).await;
    let reply = access.audit_as(&Compact { revision }, reply)?;
    Ok(HeaderResponse { header: Some(backend.header(reply.revision)) })
}

/// Returns a range's response without its items, and the items.
fn range_parts(
    header: Option<ResponseHeader>,
    request: &RangeRequest,
    selection: kv::Selection,
) -> (RangeResponse, impl Iterator<Item = KeyValue> + Clone + use<>) {
    let (more, count) = (selection.more && !request.count_only, selection.count.cast_signed());
    let keys_only = request.keys_only;
    let convert = move |item: Item| {
        key_value(if keys_only { Item { value: Bytes::new(), ..item } } else { item })
    };
    (RangeResponse { header, kvs: Vec::new(), more, count }, selection.map(convert))
}

pub(crate) async fn range(mut call: Call) -> Result<Reply, Status> {
    let request: RangeRequest = call.request().await?;
    let select = select(&request)?;
    call.access.reads(&select.keys)?;
    let state = call
        .backend
        .read(if request.serializable { Read::Local } else { Read::Linearizable })
        .await?;
    let (read, format) = (state.registry().select(select).map_err(status)?, call.format);
    let (header, is_quick) = (Some(call.backend.header(state.revision())), read.is_single_key());
    let encode = move || {
        let (response, items) = range_parts(header, &request, read.run());
        encode_range(format, response, items)
    };
    if is_quick { encode() } else { blocking(encode).await? }
}

/// Encodes a small range at once, and a large one chunk by chunk as the client reads it.
fn encode_range(
    format: Format,
    mut response: RangeResponse,
    mut items: impl Iterator<Item = KeyValue> + Clone + Send + 'static,
) -> Result<Reply, Status> {
    let mut bytes = 0;
    while bytes < CHUNK_BYTES {
        let Some(item) = items.next() else { return Ok(format.unary(&response)) };
        bytes += item.encoded_len();
        response.kvs.push(item);
    }
    let items = std::mem::take(&mut response.kvs).into_iter().chain(items);
    let chunks = format.in_chunks(&response, KVS, items, UNARY)?;
    Ok(Reply::Chunks(stream::iter(chunks.map(Ok)).boxed()))
}
