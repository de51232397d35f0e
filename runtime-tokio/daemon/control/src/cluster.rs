//! Handles cluster and registry requests on a running node that is a cluster member.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::apps::record::{APPS, NODES, PLACER};
use quorate_core::apps::service::SERVICES;
use quorate_core::machine::{NodeId, bug};
use quorate_core::membership::State;
use quorate_core::registry::{self, Command};
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Compare, Error, Happened, Item, List, MemberRole, Op, Outcome, Page,
    Query, Read, Refusal, Relation, Request, Subject, WatchEnd, WatchUpdate, kv,
};

use super::audit;
use super::handles::{NodeHandles, Replies, send};
use super::nodes::{is_member, resolve_strictly, resolve_target};
use super::protocol::cluster::{
    Answer, ChangeDoc, ClusterDoc, ClusterRequest, FenceDoc, GivenDoc, ImportStep, KeyDoc, ReadDoc,
    TargetDoc, TxnDoc,
};
use super::protocol::properties::KeyChange;
use super::protocol::{Blob, Code, Failure, Reply};
use super::refusals::{failure, needed_for_quorum, recovery_warning};
use super::token::is_reserved;

pub(crate) mod capacity;
pub(crate) mod condition;
pub(crate) mod external;
#[doc(hidden)]
pub mod incomplete;
mod leadership;
mod logins;
mod nested;
mod ranges;
pub mod split;
mod upgrade;

pub(crate) use upgrade::examine;

/// Number of keys requested per page when listing.
const PAGE: u32 = 1_024;
/// Registry key prefix that records which access token a lease was granted to over HTTP, for tokens
/// that are restricted to some keys.
pub const LEASES: &str = ".quorate/leases/";
/// The key that is read to confirm the leader. It need not exist.
const PROBE_KEY: &str = "health";
/// Maximum number of characters of a value quoted in an error message.
const MAX_QUOTED_CHARS: usize = 60;
/// How long a local read waits for the first leader after a start.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

/// Returns whether a leader with a quorum answers a read within `timeout`. Counting the reachable
/// voters does not show this, because a voter that has lost its disk cannot vote.
pub async fn has_leader(handles: &NodeHandles, timeout: Duration) -> bool {
    let cluster = handles.node.cluster().with_timeout(timeout);
    cluster.get(PROBE_KEY, Read::Linearizable).await.is_ok()
}

/// Refuses a local read of a registry that is empty only because the log has not been applied yet.
async fn check_replayed(handles: &NodeHandles, read: ReadDoc) -> Result<(), Failure> {
    let is_blank = |it: quorate_core::cluster::Status| it.awaits_replay() && it.keys == 0;
    if matches!(read, ReadDoc::Local)
        && handles.node.cluster().volatile_status().await.is_ok_and(is_blank)
        && !has_leader(handles, ELECTION_WAIT).await
    {
        return Err(Failure::unreachable(condition::NOT_REPLAYED));
    }
    Ok(())
}

/// Executes and audits a cluster request that has exactly one reply.
pub async fn answer(handles: &NodeHandles, timeout_ms: u64, request: ClusterRequest) -> Reply {
    let audited = request.properties().audit;
    let work = execute_checked(handles, Duration::from_millis(timeout_ms), request);
    match audit::around(handles, audited, work).await {
        Ok(answer) => Reply::Cluster(answer),
        Err(failure) => Reply::Failure(failure),
    }
}

/// Returns one page of registry keys, for callers that paginate themselves.
pub async fn page(handles: &NodeHandles, list: List, read: ReadDoc) -> Result<Page<Item>, Failure> {
    check_replayed(handles, read).await?;
    let cluster = handles.node.cluster();
    let failed = |error| failure(handles.node.id(), "", None, &error);
    incomplete::check_listable(&cluster, &list.prefix, read, failed).await?;
    cluster.list(list, read.into()).await.map_err(failed)
}

/// Returns the failure for a read that a listener has made by itself.
#[doc(hidden)]
#[must_use]
pub fn lookup_failure(handles: &NodeHandles, error: &ClusterError) -> Failure {
    external::explain(&handles.node.cluster(), failure(handles.node.id(), "", None, error))
}

/// Executes a cluster request that may have any number of replies, such as a list or a watch.
pub(super) async fn stream(
    handles: &NodeHandles,
    timeout_ms: u64,
    request: ClusterRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let timeout = Duration::from_millis(timeout_ms);
    let cluster = handles.node.cluster().with_timeout(timeout);
    external::admit(&cluster, &request)?;
    if let ClusterRequest::List { read, .. } | ClusterRequest::Range { read, .. } = request {
        check_replayed(handles, read).await?;
    }
    let stream = Stream { cluster, me: handles.node.id(), replies };
    if let Some((first, read)) = listed(&request) {
        incomplete::check_listable(&stream.cluster, first, read, |it| stream.failed(&it)).await?;
    }
    match request {
        ClusterRequest::List { limit: Some(0), .. } => {
            Err(Failure::usage("`--limit` must be at least 1; omit it to list all keys"))
        }
        ClusterRequest::List { prefix, limit, keys_only, read } => {
            let list = List { prefix: prefix.0.into(), keys_only, ..List::default() };
            let most = limit.unwrap_or(u64::MAX);
            stream.keys(list, most, read.into(), Answer::Item).await.map(drop)
        }
        ClusterRequest::Watch { target, from } => stream.watch(target, from).await,
        ClusterRequest::Range { select, read } => {
            ranges::select(&stream.cluster, stream.me, select, read, replies).await
        }
        ClusterRequest::DeleteRange { keys, previous, fence } => {
            ranges::delete(&stream.cluster, stream.me, (keys, previous, fence), replies).await
        }
        ClusterRequest::WatchRange { keys, from } => {
            ranges::watch(&stream.cluster, stream.me, keys, from, replies).await
        }
        other => stream.send(execute_checked(handles, timeout, other).await?).await,
    }
}

/// Returns the prefix and the consistency of a request that lists keys. Ranges have no reserved key.
fn listed(request: &ClusterRequest) -> Option<(&[u8], ReadDoc)> {
    match request {
        ClusterRequest::List { prefix, read, .. } => Some((&prefix.0, *read)),
        // A count shows a load's progress.
        ClusterRequest::Range { select, read } if select.limit != Some(0) => Some((b"", *read)),
        _ => None,
    }
}

/// Executes an internal request that may change Quorate's reserved registry keys, which clients
/// cannot change.
pub async fn of_program(
    handles: &NodeHandles,
    timeout_ms: u64,
    request: ClusterRequest,
) -> Result<Answer, Failure> {
    execute_unchecked(handles, Duration::from_millis(timeout_ms), request).await
}

async fn execute_checked(
    handles: &NodeHandles,
    timeout: Duration,
    request: ClusterRequest,
) -> Result<Answer, Failure> {
    if let Some(joining) = &handles.joining {
        joining.wait_after_start().await;
        if joining.is_etcd_member()
            && matches!(request, ClusterRequest::Init | ClusterRequest::InitAbove { .. })
        {
            let message = "an etcd member founds a cluster only at its first start, or its clients \
                           could get a second one: see `quorate doctor`";
            return Err(Failure::refused(message));
        }
        // A node that is still joining may found a cluster only if no seed can have one.
        let is_blocked = match request {
            ClusterRequest::Init | ClusterRequest::InitAbove { .. } => !joining.may_found_cluster(),
            _ => joining.is_alone(),
        };
        if is_blocked && let Some(progress) = joining.progress() {
            let message = format!("this node has not finished joining. It is {progress}");
            return Err(Failure::unreachable(message));
        }
    }
    if let ClusterRequest::Get { read, .. } = request {
        check_replayed(handles, read).await?;
    }
    match request
        .properties()
        .registry_changes
        .into_iter()
        .find(|(key, change)| is_internal_change(&key.0, *change))
    {
        Some((own, _)) => Err(refused(own)),
        None => execute_unchecked(handles, timeout, request).await,
    }
}

#[allow(clippy::too_many_lines, reason = "one short match arm for each of many requests")]
async fn execute_unchecked(
    handles: &NodeHandles,
    timeout: Duration,
    operation: ClusterRequest,
) -> Result<Answer, Failure> {
    let cluster = handles.node.cluster().with_timeout(timeout);
    let me = handles.node.id();
    external::admit(&cluster, &operation)?;
    let (subject, fence) = (subject(&operation), fence(&operation).cloned());
    let failed = |error: ClusterError| {
        external::explain(&cluster, failure(me, &subject, fence.as_ref(), &error))
    };
    let submit =
        |request| async { to_answer(&subject, cluster.request(request).await.map_err(failed)?) };
    let change = |command| submit(Request::Change(command));
    match operation {
        ClusterRequest::Init => {
            let cluster = cluster.init().await.map_err(failed)?;
            Ok(Answer::Made { cluster: cluster.to_string() })
        }
        ClusterRequest::Add { node, seat } => {
            let node = resolve_target(&handles.node, &node).await?;
            is_member(&handles.node, node).await?;
            cluster.add(node, seat.into()).await.map_err(|error| match error {
                ClusterError::Refused(Error::WrongSeat(node)) => upgrade::too_old(node),
                error => failed(error),
            })?;
            Ok(Answer::Seated { node: node.to_string(), seat })
        }
        ClusterRequest::Remove { node } => {
            let node = resolve_strictly(&handles.node, &node).await?;
            match cluster.remove(node).await {
                // Removing the node from the mesh has already removed it from the cluster.
                Err(ClusterError::Refused(Error::NotAMember(_)))
                    if was_removed(handles, node).await => {}
                Err(ClusterError::Refused(Error::Unavailable(reach)))
                    if let Some(failure) = needed_for_quorum(me, node, &reach) =>
                {
                    return Err(failure);
                }
                removed => removed.map_err(failed)?,
            }
            Ok(Answer::Unseated { node: node.to_string() })
        }
        ClusterRequest::Recover { without } => recover(handles, &cluster, &without).await,
        ClusterRequest::Dissolve => {
            cluster.dissolve().await.map_err(failed)?;
            Ok(Answer::Dissolved)
        }
        ClusterRequest::Promote { node } => {
            let node = resolve_target(&handles.node, &node).await?;
            cluster.promote(node).await.map_err(failed)?;
            Ok(Answer::Seated { node: node.to_string(), seat: MemberRole::Voter.into() })
        }
        ClusterRequest::TransferLeader { to } => {
            leadership::transfer(handles, timeout, to.as_deref()).await
        }
        ClusterRequest::Status => {
            Ok(Answer::Standing(Box::new(status(handles).await.map_err(failed)?)))
        }
        ClusterRequest::Cas { key, expected, value, lease, fence } => {
            let key = Bytes::from(key.0);
            let expected_value = Subject::Value(expected.0.into());
            let txn = Command::Txn {
                compare: vec![Compare {
                    key: key.clone(),
                    subject: expected_value,
                    relation: Relation::Equal,
                }],
                then: vec![Op::Put { key: key.clone(), value: value.0.into(), lease }],
                otherwise: vec![Op::Get { key: key.clone() }],
                fence: fence.map(Into::into),
            };
            let reply = cluster.request(Request::Change(txn)).await.map_err(failed)?;
            cas_answer(&key, reply)
        }
        ClusterRequest::StepDown { name, to } => {
            let to = match to {
                Some(to) => Some(resolve_target(&handles.node, &to).await?),
                None => None,
            };
            // `timeout` limits only the wait for the holder. Use the default request timeout, so
            // that a lost quorum is reported as quickly as usual.
            let cluster = handles.node.cluster();
            let done = cluster.step_down(name.0, to, timeout).await.map_err(failed)?;
            Ok(Answer::SteppedDown { token: done.token, next: done.next.map(Into::into) })
        }
        ClusterRequest::WaitLeader { name } => {
            let holder = cluster.wait_for_leader(name.0, timeout).await.map_err(failed)?;
            Ok(Answer::Leader(holder.into()))
        }
        ClusterRequest::Txn(txn) if txn.is_nested() => nested::execute(&cluster, me, txn).await,
        ClusterRequest::Compact { revision } => {
            ranges::execute(&cluster, me, kv::Command::Compact(revision)).await
        }
        ClusterRequest::GrantId { lease, ttl_ms } => {
            ranges::execute(&cluster, me, kv::Command::Grant { lease, ttl_ms, node: me }).await?;
            Ok(Answer::Granted { lease, ttl_ms })
        }
        ClusterRequest::MarkImport { import, step } => {
            incomplete::advance(&cluster, (import, step), failed).await
        }
        ClusterRequest::Import { items, deleted, import } => {
            if let Some(import) = import {
                incomplete::advance(&cluster, (import, ImportStep::Write), failed).await?;
            }
            let items = items.into_iter().map(Item::from).collect();
            let deleted = deleted.into_iter().map(|key| key.0.into()).collect();
            ranges::execute(&cluster, me, kv::Command::Import { items, deleted }).await
        }
        ClusterRequest::RequireLogins { password_hash } => {
            logins::require(&cluster, password_hash, failed).await
        }
        ClusterRequest::RevokeChosen => ranges::revoke_chosen(&cluster).await.map_err(failed),
        ClusterRequest::Limits(limits) => ranges::limits(&cluster, me, limits, &handles.etcd).await,
        ClusterRequest::InitAbove { revision, import } => {
            ranges::init_above(&cluster, me, revision, import).await
        }
        ClusterRequest::Get { key, read } => {
            let query = Query::Get { key: key.0.into() };
            submit(Request::Query { query, read: read.into() }).await
        }
        ClusterRequest::Name { name } => {
            let query = Query::Name { name: name.0.into() };
            submit(Request::Query { query, read: Read::Linearizable }).await
        }
        ClusterRequest::KeepAlive { lease } => submit(Request::KeepAlive { lease }).await,
        ClusterRequest::Put { key: Blob(key), value: Blob(value), lease, given } => {
            change(Command::Put {
                key: key.into(),
                value: value.into(),
                lease,
                previous: given.previous,
                fence: given.fence.map(Into::into),
            })
            .await
        }
        ClusterRequest::Delete { key, given: GivenDoc { previous, fence } } => {
            let fence = fence.map(Into::into);
            change(Command::Delete { key: key.0.into(), previous, fence }).await
        }
        ClusterRequest::Txn(TxnDoc { compare, then, otherwise, fence }) => {
            let compare = compare.into_iter().map(Into::into).collect();
            let then = then.into_iter().map(Into::into).collect();
            let otherwise = otherwise.into_iter().map(Into::into).collect();
            change(Command::Txn { compare, then, otherwise, fence: fence.map(Into::into) }).await
        }
        // The node replaces this placeholder with its own id as the lease's owner.
        ClusterRequest::Grant { ttl_ms } => {
            change(Command::Grant { ttl_ms, node: NodeId([0; 32]) }).await
        }
        ClusterRequest::Revoke { lease } => change(Command::Revoke { lease }).await,
        ClusterRequest::Campaign { name, lease, priority, value } => {
            let name = name.0.into();
            change(Command::Campaign { name, lease, priority, value: value.0.into() }).await
        }
        ClusterRequest::Release { name, token } => {
            change(Command::Release { name: name.0.into(), token }).await
        }
        ClusterRequest::Withdraw { name, lease } => {
            change(Command::Withdraw { name: name.0.into(), lease }).await
        }
        ClusterRequest::List { .. }
        | ClusterRequest::Watch { .. }
        | ClusterRequest::Range { .. }
        | ClusterRequest::DeleteRange { .. }
        | ClusterRequest::WatchRange { .. } => {
            Err(Failure::usage("this request has several replies"))
        }
    }
}

async fn status(handles: &NodeHandles) -> Result<ClusterDoc, ClusterError> {
    let cluster = handles.node.cluster();
    let (status, cut_off) = (cluster.status().await?, cluster.cut_off().await?);
    let (levels, halted) = (cluster.levels().await?, cluster.halted().await?);
    let mut doc = ClusterDoc::of(handles.node.id().to_string(), &status, &cut_off, &levels, halted);
    for (member, seated) in status.members.iter().zip(&mut doc.members) {
        seated.revoked = seated.cut_off && !was_removed(handles, member.node).await;
        bug!(revoked_voter_is_called_removed => seated.revoked = false);
    }
    if status.leader.is_none() {
        doc.local = cluster.local_state().await?.map(Into::into);
    }
    doc.foreign_peers =
        cluster.foreign_peers().await?.iter().map(|peer| peer.node.to_string()).collect();
    doc.split = split::describe(handles).await;
    doc.usage = cluster.usage().await?.map(Into::into);
    if status.cluster.is_some() && !cluster.is_external() {
        condition::annotate(&mut doc, &cluster.condition().await?);
        condition::add_leaders_view(&mut doc, handles).await;
    }
    doc.etcd = handles.etcd.report();
    doc.external = cluster.external().map(external::describe);
    Ok(doc)
}

/// Converts a registry reply into a control answer.
fn to_answer(subject: &str, reply: registry::Reply) -> Result<Answer, Failure> {
    use registry::Reply as R;
    Ok(match reply {
        R::Done { revision } => Answer::Done { revision },
        R::Written { revision, version } => Answer::Written { revision, version },
        R::Deleted { existed: false, .. } | R::Value { item: None, .. } => {
            return Err(Failure::not_found(format!("key `{subject}` not found")));
        }
        R::Deleted { revision, .. } => Answer::Deleted { revision },
        R::Value { item: Some(item), .. } => Answer::Item(item.into()),
        R::Txn { revision, held, outcomes } => {
            let outcomes = outcomes.into_iter().map(Into::into).collect();
            Answer::Txn { revision, held, outcomes }
        }
        R::Granted { lease, ttl_ms } => Answer::Granted { lease, ttl_ms },
        R::Renewed { ttl_ms, stepping_down, .. } => Answer::Renewed { ttl_ms, stepping_down },
        R::Held { token } => Answer::Held { token },
        R::Queued { revision, before, token } => Answer::Queued { revision, before, token },
        R::Name { revision, name } => Answer::Name {
            revision,
            holder: name.holder.map(Into::into),
            waiting: name.queue.len() as u64,
        },
        R::SteppingDown { .. }
        | R::Items { .. }
        | R::Lease { .. }
        | R::Leases { .. }
        | R::Names { .. } => return Err(unexpected_reply()),
    })
}

/// Converts the transaction reply of a compare-and-set into an answer, or into a failure that
/// reports the current value.
fn cas_answer(key: &Bytes, reply: registry::Reply) -> Result<Answer, Failure> {
    let registry::Reply::Txn { revision, held, mut outcomes } = reply else {
        return Err(unexpected_reply());
    };
    let key = String::from_utf8_lossy(key);
    match (held, outcomes.pop()) {
        (true, Some(Outcome::Put { version })) => Ok(Answer::Written { revision, version }),
        (false, Some(Outcome::Got(Some(item)))) => {
            let value: String =
                String::from_utf8_lossy(&item.value).chars().take(MAX_QUOTED_CHARS).collect();
            let current = item.mod_revision;
            let message = format!(
                "`{key}` has a different value: `{}`, revision {current}",
                value.escape_debug()
            );
            Err(Failure::new(Code::Stale, message).with("current", current))
        }
        (false, _) => {
            let message = format!("`{key}` does not exist");
            Err(Failure::new(Code::Stale, message).with("current", 0))
        }
        (true, _) => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> Failure {
    Failure::failed(ClusterError::BadReply.to_string())
}

/// The context of a cluster request that streams several replies.
struct Stream<'a> {
    cluster: Cluster,
    me: NodeId,
    replies: &'a Replies,
}

impl Stream<'_> {
    async fn send(&self, answer: Answer) -> Result<(), Failure> {
        send(self.replies, Reply::Cluster(answer)).await
    }

    fn failed(&self, error: &ClusterError) -> Failure {
        external::explain(&self.cluster, failure(self.me, "", None, error))
    }

    /// Sends at most `left` keys, and returns the revision of the first page.
    async fn keys(
        &self,
        mut list: List,
        mut left: u64,
        read: Read,
        to_answer: impl Fn(KeyDoc) -> Answer,
    ) -> Result<u64, Failure> {
        let mut first = None;
        loop {
            list.limit = u32::try_from(left).unwrap_or(u32::MAX).min(PAGE);
            let page = self.cluster.list(list.clone(), read).await;
            let page = page.map_err(|error| self.failed(&error))?;
            let revision = *first.get_or_insert(page.revision);
            list.after = page.items.last().map(|item| item.key.clone());
            for item in page.items.into_iter().filter(|item| is_shown(&item.key, &list.prefix)) {
                left = left.saturating_sub(1);
                self.send(to_answer(item.into())).await?;
            }
            if !page.more || left == 0 || list.after.is_none() {
                return Ok(revision);
            }
        }
    }

    /// Sends the current state of the watched target, then each change. If `from` is given, sends
    /// only the changes from that revision on.
    async fn watch(&self, target: TargetDoc, from: Option<u64>) -> Result<(), Failure> {
        let from = match from {
            Some(from) => {
                self.check_revision_exists(from).await?;
                Some(from)
            }
            None => self.send_current(&target).await?.map(|revision| revision + 1),
        };
        let prefix = match &target {
            TargetDoc::Prefix(prefix) => Some(prefix.0.clone()),
            _ => None,
        };
        let is_wanted = |change: &Happened| match (change, &prefix) {
            (Happened::Put(Item { key, .. }) | Happened::Deleted { key }, Some(prefix)) => {
                is_shown(key, prefix)
            }
            _ => true,
        };
        let result = self.cluster.watch(target.into(), from).await;
        let mut watch = result.map_err(|error| self.failed(&error))?;
        loop {
            match watch.next().await.map_err(|error| self.failed(&error))? {
                WatchUpdate::Began { from } => {
                    self.send(Answer::Change(ChangeDoc::Live { from })).await?;
                }
                WatchUpdate::Changed { revision, changes } => {
                    for change in changes.into_iter().filter(is_wanted) {
                        self.send(Answer::Change(ChangeDoc::at(revision, change))).await?;
                    }
                }
                WatchUpdate::Compacted { oldest } => {
                    let message = format!(
                        "the history before revision {oldest} is no longer available: it was \
                         compacted, or the cluster was recovered or restored, which may have \
                         undone changes that you saw. List again, then watch"
                    );
                    return Err(Failure::new(Code::Stale, message).with("oldest", oldest));
                }
                WatchUpdate::Ended(WatchEnd::NoData) => {
                    let message = "this node stores no cluster data, so it cannot serve watches";
                    return Err(Failure::refused(message));
                }
                WatchUpdate::Ended(WatchEnd::TooMany) => {
                    let message = "this node has reached its limit of concurrent watches";
                    return Err(Failure::refused(message));
                }
            }
        }
    }

    /// Fails if `from` is later than the next revision. A watch from such a revision would stay
    /// silent indefinitely.
    async fn check_revision_exists(&self, from: u64) -> Result<(), Failure> {
        let applied = self.cluster.status().await.map_err(|error| self.failed(&error))?.applied;
        if from <= applied + 1 {
            return Ok(());
        }
        // This node may be behind, so confirm with a linearizable read.
        let read = self.cluster.get("any", Read::Linearizable).await;
        let (last, _) = read.map_err(|error| self.failed(&error))?;
        if from <= last + 1 {
            return Ok(());
        }
        let message = format!("revision {from} does not exist yet: the latest is {last}");
        Err(Failure::not_found(message).with("current", last))
    }

    /// Sends the current state of the watched target, and returns the revision at which it was
    /// read. Changes made after the first page are also delivered by the watch.
    async fn send_current(&self, target: &TargetDoc) -> Result<Option<u64>, Failure> {
        let now = |item: KeyDoc| Answer::Change(ChangeDoc::Now(item));
        match target {
            TargetDoc::Key(key) => {
                let read = self.cluster.get(key.0.clone(), Read::Linearizable).await;
                let (revision, item) = read.map_err(|error| self.failed(&error))?;
                if let Some(item) = item {
                    self.send(now(item.into())).await?;
                }
                Ok(Some(revision))
            }
            TargetDoc::Prefix(prefix) => {
                let list = List { prefix: prefix.0.clone().into(), ..List::default() };
                self.keys(list, u64::MAX, Read::Linearizable, now).await.map(Some)
            }
            TargetDoc::Name(name) => {
                let query = Query::Name { name: name.0.clone().into() };
                let request = Request::Query { query, read: Read::Linearizable };
                match self.cluster.request(request).await {
                    Ok(registry::Reply::Name { revision, name: view }) => {
                        let (name, holder) = (name.clone(), view.holder.map(Into::into));
                        let change = ChangeDoc::Name { revision, name, holder };
                        self.send(Answer::Change(change)).await?;
                        Ok(Some(revision))
                    }
                    Ok(_) => Err(unexpected_reply()),
                    // The lock has no holder and no candidates. The watch reports any later change.
                    Err(ClusterError::Refused(Error::Refused(Refusal::UnknownName))) => Ok(None),
                    Err(error) => Err(self.failed(&error)),
                }
            }
            TargetDoc::Names(_) => Ok(None),
        }
    }
}

/// Returns whether only Quorate itself may make this change to `key`. Clients may still delete
/// reserved keys that Quorate does not use, which earlier versions allowed them to write.
fn is_internal_change(key: &[u8], change: KeyChange) -> bool {
    let is_known = |own: &str| key.starts_with(own.as_bytes());
    [APPS, NODES, PLACER, SERVICES, LEASES].into_iter().any(is_known)
        || (change == KeyChange::Set && is_reserved(key))
}

fn refused(key: &Blob) -> Failure {
    let key = String::from_utf8_lossy(&key.0);
    let message = format!(
        "`{key}` is reserved, like all keys and lock names that begin with `.quorate/`: use \
         `quorate app`, `quorate node` or `quorate service` to change them"
    );
    Failure::refused(message)
}

/// Returns whether a list or watch of `prefix` includes `key`. Reserved keys are included only if
/// the prefix itself is reserved.
fn is_shown(key: &[u8], prefix: &[u8]) -> bool {
    !is_reserved(key) || is_reserved(prefix)
}

/// Returns the key or lock name that a request refers to, for error messages.
fn subject(request: &ClusterRequest) -> String {
    let text = |blob: &Blob| String::from_utf8_lossy(&blob.0).into_owned();
    match request {
        ClusterRequest::Get { key, .. }
        | ClusterRequest::Put { key, .. }
        | ClusterRequest::Cas { key, .. }
        | ClusterRequest::Delete { key, .. } => text(key),
        ClusterRequest::Campaign { name, .. }
        | ClusterRequest::Release { name, .. }
        | ClusterRequest::Withdraw { name, .. }
        | ClusterRequest::StepDown { name, .. }
        | ClusterRequest::Name { name }
        | ClusterRequest::WaitLeader { name } => text(name),
        _ => String::new(),
    }
}

/// Returns the fencing condition of a write, if it has one.
fn fence(request: &ClusterRequest) -> Option<&FenceDoc> {
    match request {
        ClusterRequest::Put { given: GivenDoc { fence, .. }, .. }
        | ClusterRequest::Delete { given: GivenDoc { fence, .. }, .. }
        | ClusterRequest::Cas { fence, .. }
        | ClusterRequest::Txn(TxnDoc { fence, .. }) => fence.as_ref(),
        _ => None,
    }
}

/// Returns whether the node has been removed from the mesh.
async fn was_removed(handles: &NodeHandles, node: NodeId) -> bool {
    matches!(handles.node.standing(node).await, Ok(Some(State::Removed)))
}

/// Recovers the cluster on this node after permanent loss of quorum. If `without` does not list
/// every voter that would be dropped, fails with a message that names them and explains the
/// consequences.
async fn recover(
    handles: &NodeHandles,
    cluster: &Cluster,
    without: &[String],
) -> Result<Answer, Failure> {
    let me = handles.node.id();
    let mut given_up = Vec::new();
    for node in without {
        given_up.push(resolve_strictly(&handles.node, node).await?);
    }
    let failed = |error: ClusterError| failure(me, "", None, &error);
    match cluster.recover(given_up).await {
        Ok(cluster_id) => {
            let revision = cluster.status().await.map_err(failed)?.applied;
            Ok(Answer::Recovered { cluster: cluster_id.to_string(), revision })
        }
        Err(ClusterError::Refused(Error::GivesUp(voters))) => {
            let status = cluster.status().await.map_err(failed)?;
            Err(recovery_warning(&voters, status.last))
        }
        Err(error) => Err(failed(error)),
    }
}
