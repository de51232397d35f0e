//! The sizes of requests and answers, and their division into messages.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::cluster::message::{Answer, Request};
use crate::registry::{Command, Compare, Fence, Item, Op, Query, Reply};

/// Maximum number of requests or answers in one message. `MAX_BATCH_BYTES` limits their total size,
/// unless a single one is larger.
const MAX_BATCH: usize = 4_096;
quorate_machine::limit!(MAX_BATCH: usize, 1..=4);
const MAX_BATCH_BYTES: usize = 1 << 20;
quorate_machine::limit!(MAX_BATCH_BYTES: usize, 64..=2_048);
/// Estimated overhead of an answer or list item beyond its key and value, in bytes. Thousands of
/// small items also make a large message.
const ANSWER_BYTES: usize = 64;

/// Returns the size of a request in bytes, counting every field whose length the client controls.
pub(in crate::cluster) fn request_bytes(request: &Request) -> usize {
    let command = match request {
        Request::Change(command) => command,
        Request::Query { query, .. } => return query_bytes(query),
        _ => return 0,
    };
    let op = |op: &Op| match op {
        Op::Put { key, value, .. } => key.len() + value.len(),
        Op::Delete { key } | Op::Get { key } => key.len(),
    };
    let fence = |fence: &Option<Fence>| fence.as_ref().map_or(0, |fence| fence.name.len());
    match command {
        Command::Put { key, value, fence: under, .. } => key.len() + value.len() + fence(under),
        Command::Delete { key, fence: under, .. } => key.len() + fence(under),
        Command::Campaign { name, value, .. } => name.len() + value.len(),
        Command::Txn { compare, then, otherwise, fence: under } => {
            let compared: usize = compare.iter().map(Compare::bytes).sum();
            let steps: usize = then.iter().chain(otherwise).map(op).sum();
            // Each comparison and operation takes at least one byte, even with an empty key.
            compare.len() + then.len() + otherwise.len() + compared + steps + fence(under)
        }
        Command::Withdraw { name, .. }
        | Command::Release { name, .. }
        | Command::StepDown { name, .. } => name.len(),
        Command::Grant { .. } | Command::Revoke { .. } => 0,
        Command::Kv(command) => command.bytes(),
    }
}

fn query_bytes(query: &Query) -> usize {
    let after = |after: &Option<Bytes>| after.as_ref().map_or(0, Bytes::len);
    match query {
        Query::Get { key: name } | Query::Name { name } => name.len(),
        Query::List { prefix, after: last, .. } | Query::Names { prefix, after: last, .. } => {
            prefix.len() + after(last)
        }
        Query::Lease { .. } | Query::Leases { .. } | Query::Index => 0,
    }
}

/// Returns a conservative estimate of an answer's size, in bytes.
pub(in crate::cluster) fn answer_bytes(answer: &Answer) -> usize {
    let item = |item: &Item| ANSWER_BYTES + item.key.len() + item.value.len();
    let more = match &answer.result {
        Some(Ok(Reply::Items { items, .. })) => items.iter().map(item).sum(),
        Some(Ok(Reply::Value { item: Some(one), .. })) => item(one),
        Some(Ok(
            Reply::Txn { .. }
            | Reply::Name { .. }
            | Reply::Names { .. }
            | Reply::Lease { .. }
            | Reply::Leases { .. },
        )) => MAX_BATCH_BYTES::get(),
        _ => 0,
    };
    ANSWER_BYTES + more
}

/// Splits the items for one node into batches that each fit in a message.
pub(in crate::cluster) fn batches<T>(all: Vec<T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for one in all {
        bytes += weight(&one);
        match batches.last_mut() {
            Some(batch) if batch.len() < MAX_BATCH::get() && bytes <= MAX_BATCH_BYTES::get() => {
                batch.push(one);
            }
            _ => {
                bytes = weight(&one);
                batches.push([one].into());
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;
    use crate::cluster::MAX_REQUEST_BYTES;
    use crate::cluster::message::Read;

    /// The hosts' maximum message size: `quorate_runtime_tokio::net::frame::MAX_FRAME_BYTES`.
    const FRAME: usize = 4 << 20;

    #[test]
    fn large_answer_batches_are_split() {
        let item = |n: u64| Item {
            key: alloc::format!("{n}").into(),
            value: Bytes::new(),
            create_revision: u64::MAX,
            mod_revision: u64::MAX,
            version: u64::MAX,
            lease: Some(u64::MAX),
        };
        let items = (0..4_096).map(item).collect();
        let list = Reply::Items { revision: 1, items, more: true };
        let view = crate::registry::LeaseView {
            lease: u64::MAX,
            node: NodeId([9; 32]),
            ttl_ms: u64::MAX,
            left_ms: u64::MAX,
            keys: u32::MAX,
            names: Vec::new(),
        };
        let leases = Reply::Leases { revision: 1, leases: alloc::vec![view; 4_096], more: true };
        for reply in [list, leases] {
            let answer = |serial| Answer { serial, result: Some(Ok(reply.clone())) };
            for batch in batches((0..200).map(answer).collect(), answer_bytes) {
                let bytes = postcard::to_vec(&batch).unwrap().len();
                assert!(bytes < FRAME, "a batch of {} answers takes {bytes} bytes", batch.len());
            }
        }
    }

    #[test]
    fn every_variable_length_field_counts_towards_the_size() {
        let long = Bytes::from(alloc::vec![7; MAX_REQUEST_BYTES + 1]);
        let fence = || Some(Fence { name: long.clone(), token: 1 });
        let (key, value, lease, previous) = (Bytes::new(), Bytes::new(), None, None);
        let (compare, then, otherwise) = (Vec::new(), Vec::new(), Vec::new());
        let query = |query| Request::Query { query, read: Read::Linearizable };
        let after = Some(long.clone());
        let requests = [
            Request::Change(Command::Put {
                key: key.clone(),
                value,
                lease,
                previous,
                fence: fence(),
            }),
            Request::Change(Command::Delete { key: key.clone(), previous, fence: fence() }),
            Request::Change(Command::Txn { compare, then, otherwise, fence: fence() }),
            query(Query::Get { key: long.clone() }),
            query(Query::List {
                prefix: key.clone(),
                after: after.clone(),
                limit: 1,
                keys_only: true,
            }),
            query(Query::Name { name: long.clone() }),
            query(Query::Names { prefix: key, after, limit: 1 }),
        ];
        for request in requests {
            assert!(request_bytes(&request) > MAX_REQUEST_BYTES, "{request:.80?}");
        }
    }
}
