//! Handles requests about the registry's ranges, history and limits.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::registry;
use quorate_etcd_admin::incomplete::Mark;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, Item, KvError, Query, Read, Refusal, Request, RestoreError, kv,
};
use tokio::time::timeout;

use crate::handles::{EtcdStats, Replies, send};
use crate::protocol::cluster::{Answer, FenceDoc, ReadDoc};
use crate::protocol::ranges::{KeysDoc, LimitsDoc, SelectDoc};
use crate::protocol::{Blob, Code, Failure, Reply};
use crate::refusals::failure;

/// Time without changes after which a watch reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The smallest quota and history. Less would be a mistyped unit.
const MIN_LIMIT_BYTES: u64 = 1 << 20;

pub(super) fn failed(me: NodeId, fence: Option<&FenceDoc>, error: impl Into<KvError>) -> Failure {
    let error = error.into();
    let code = match &error {
        KvError::Cluster(ClusterError::Refused(Error::WrongSeat(_))) => {
            return Failure::refused("this node stores no cluster data: ask a voter or a learner");
        }
        KvError::Cluster(error) => return failure(me, "this node to catch up", fence, error),
        KvError::Refused(kv::Error::Refused(refusal)) => {
            return failure(me, "", fence, &Error::Refused(*refusal).into());
        }
        KvError::Refused(kv::Error::Compacted { oldest }) => {
            return Failure::new(Code::Stale, error.to_string()).with("oldest", *oldest);
        }
        KvError::Refused(kv::Error::FutureRevision { .. } | kv::Error::BadLeaseId) => Code::Usage,
        _ => Code::Refused,
    };
    Failure::new(code, error.to_string())
}

async fn reply(replies: &Replies, answer: Answer) -> Result<(), Failure> {
    send(replies, Reply::Cluster(answer)).await
}

pub(super) async fn execute(
    cluster: &Cluster,
    me: NodeId,
    command: kv::Command,
) -> Result<Answer, Failure> {
    let done = cluster.execute(command).await.map_err(|error| failed(me, None, error))?;
    Ok(Answer::Done { revision: done.revision })
}

pub(super) async fn select(
    cluster: &Cluster,
    me: NodeId,
    select: SelectDoc,
    read: ReadDoc,
    replies: &Replies,
) -> Result<(), Failure> {
    let (keys_only, past) = (select.keys_only, select.revision);
    let selected = cluster.select(select.try_into()?, read.into()).await;
    let (revision, selection) = selected.map_err(|error| failed(me, None, error))?;
    let end = Answer::Range {
        revision: past.unwrap_or(revision),
        count: selection.count,
        more: selection.more,
    };
    for item in selection {
        let item = if keys_only { Item { value: bytes::Bytes::new(), ..item } } else { item };
        reply(replies, Answer::Item(item.into())).await?;
    }
    reply(replies, end).await
}

pub(super) async fn delete(
    cluster: &Cluster,
    me: NodeId,
    (keys, previous, fence): (KeysDoc, bool, Option<FenceDoc>),
    replies: &Replies,
) -> Result<(), Failure> {
    if keys == KeysDoc::default() {
        return Err(Failure::usage("name the keys to delete; an empty prefix selects all of them"));
    }
    let delete = kv::Op::Delete { keys: keys.try_into()?, previous };
    let txn = kv::Txn { fence: fence.clone().map(Into::into), ..kv::Txn::of(vec![delete]) };
    let done = cluster.execute(kv::Command::Txn(txn)).await;
    let mut done = done.map_err(|error| failed(me, fence.as_ref(), error))?;
    let Some(kv::Outcome::Deleted { count, previous }) = done.outcomes.pop() else {
        return Err(failed(me, None, ClusterError::BadReply));
    };
    for item in previous {
        reply(replies, Answer::Item(item.into())).await?;
    }
    reply(replies, Answer::DeletedRange { revision: done.revision, count }).await
}

pub(super) async fn watch(
    cluster: &Cluster,
    me: NodeId,
    keys: KeysDoc,
    from: Option<u64>,
    replies: &Replies,
) -> Result<(), Failure> {
    let wanted = kv::Watch { from, previous: true, ..kv::Watch::new(keys.try_into()?) };
    let mut watch = cluster.watch_range(wanted).await.map_err(|error| failed(me, None, error))?;
    watch.request_progress();
    loop {
        let Ok(update) = timeout(PROGRESS_INTERVAL, watch.next()).await else {
            watch.request_progress();
            continue;
        };
        match update.map_err(|error| failed(me, None, error))? {
            kv::Update::Events { events, .. } => {
                for kv::KeyEvent { revision, key, item, previous, .. } in events {
                    let (key, item, previous) =
                        (Blob(key.to_vec()), item.map(Into::into), previous.map(Into::into));
                    reply(replies, Answer::RangeChange { revision, key, item, previous }).await?;
                }
            }
            kv::Update::Compacted { oldest, .. } => {
                return Err(failed(me, None, kv::Error::Compacted { oldest }));
            }
            kv::Update::Progress { revision, .. } => {
                reply(replies, Answer::Progress { revision }).await?;
            }
            _ => {}
        }
    }
}

pub(super) async fn limits(
    cluster: &Cluster,
    me: NodeId,
    limits: LimitsDoc,
    etcd: &EtcdStats,
) -> Result<Answer, Failure> {
    let LimitsDoc {
        quota_bytes: bytes,
        history_limit_bytes: history_bytes,
        history_limit_ms: history_ms,
    } = limits;
    if bytes.into_iter().chain(history_bytes).any(|bytes| bytes < MIN_LIMIT_BYTES) {
        return Err(Failure::usage("the quota and the history need at least 1MiB each"));
    }
    let flags = [
        (bytes, &etcd.flag_sets_quota, "--quota-backend-bytes"),
        (history_ms, &etcd.flag_sets_history_age, "--auto-compaction-retention"),
    ];
    for (wanted, is_given, flag) in flags {
        if wanted.is_some() && is_given.load(Ordering::Relaxed) {
            let message = format!(
                "this member's {flag} would undo the change: change that flag, and restart the members one at a time"
            );
            return Err(Failure::usage(message));
        }
    }
    if limits != LimitsDoc::default() {
        execute(cluster, me, kv::Command::SetQuota { bytes, history_bytes, history_ms }).await?;
    }
    let usage = async {
        cluster.replica().await?.read(Read::Linearizable).await?;
        cluster.usage().await?.ok_or(ClusterError::BadReply)
    };
    Ok(Answer::Limits(usage.await.map_err(|error| failed(me, None, error))?.into()))
}

pub(super) async fn revoke_chosen(cluster: &Cluster) -> Result<Answer, ClusterError> {
    let query = Query::Leases { after: kv::CHOSEN_LEASES, limit: u32::MAX };
    loop {
        let found = cluster
            .request(Request::Query { query: query.clone(), read: Read::Linearizable })
            .await?;
        let registry::Reply::Leases { revision, leases, .. } = found else {
            return Err(ClusterError::BadReply);
        };
        if leases.is_empty() {
            return Ok(Answer::Done { revision });
        }
        for lease in leases {
            match cluster.revoke(lease.lease).await {
                Ok(()) | Err(ClusterError::Refused(Error::Refused(Refusal::UnknownLease))) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

pub(super) async fn init_above(
    cluster: &Cluster,
    me: NodeId,
    revision: u64,
    import: Option<u64>,
) -> Result<Answer, Failure> {
    let Some(first) = quorate_core::cluster::short_first_revision(revision, wall(), wall()) else {
        let message = format!("no revisions are left above {revision}: check this machine's clock");
        return Err(Failure::refused(message));
    };
    let mark = import.map(|id| super::incomplete::first_item(Mark::Copying(id), first));
    let id = cluster.restore(Vec::from_iter(mark), first).await.map_err(|error| match error {
        RestoreError::Cluster(error) => failed(me, None, error),
        error => Failure::refused(error.to_string()),
    })?;
    Ok(Answer::Made { cluster: id.to_string() })
}
