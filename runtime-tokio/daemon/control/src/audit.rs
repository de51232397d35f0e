//! The audit log. Each administrative change is a line in the node's log, and a record that all
//! members keep. Lock and key changes are too frequent for that, and only get the line.
//!
//! The records have random ids and form a set, which members reconcile by day. So recording needs
//! no quorum, and a restored disk causes no conflict. The registry would record nothing during an
//! outage, and in a store each automatic write could fork a chain after a rollback. The cost is
//! that records are not signed.

mod events;
pub(crate) mod files;
mod replication;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::hash::Hash;
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::data_dir::home_of;
use quorate_runtime_tokio::task;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{info, warn};

use super::date::now_ms;
use super::handles::NodeHandles;
use super::protocol::audit::AuditRecord;
use super::protocol::properties::Audit;
use super::protocol::{CheckDoc, Failure};
use files::Files;
pub use replication::serve;

/// Maximum number of lock and key changes that are audited individually per second. Programs can
/// make thousands, so the rest are only counted.
const MAX_FREQUENT_PER_SECOND: u32 = 20;
/// Maximum length of a word from a caller. An id has this length, and every token and ticket is
/// longer.
const MAX_WORD_BYTES: usize = 64;
/// Minimum length of a word that is abbreviated in a failed request, as a possible bootstrap secret.
const MIN_SECRET_CHARS: usize = 32;
/// Number of such a word's characters that are kept, as of an abbreviated id.
const ABBREVIATED_CHARS: usize = 10;
/// Each token's denials of one operation get one record in this interval.
const DENIAL_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of denials that get a record in that interval.
const MAX_DENIALS: usize = 50;
/// Maximum length of a field, in characters.
const MAX_FIELD_CHARS: usize = 512;

/// Time for which a running node delays a request until its record is durable.
const WRITE_PATIENCE: Duration = Duration::from_secs(2);
/// Maximum number of records that wait longer. Each occupies a thread.
const MAX_OVERDUE: usize = 64;

/// Has one permit less for each such record.
static OVERDUE: Semaphore = Semaphore::const_new(MAX_OVERDUE);

tokio::task_local! {
    static INITIATOR: Option<Arc<Initiator>>;
}

/// Who has sent a request, and from where.
#[derive(Clone, Debug)]
pub struct Initiator {
    actor: String,
    source: String,
    request_id: String,
}

impl Initiator {
    /// A command of the system user `uid`.
    #[must_use]
    pub fn command(uid: Option<u32>) -> Initiator {
        let actor = uid.map_or_else(|| "owner".to_owned(), |uid| format!("uid {uid}"));
        Initiator { actor, source: "command".into(), request_id: random_id() }
    }

    /// A command that `person` has run on another machine.
    pub(crate) fn ssh(person: String) -> Initiator {
        Initiator { actor: person, source: "ssh".into(), request_id: random_id() }
    }

    /// An HTTP request of the node's owner, with the id that its client has given it.
    #[must_use]
    pub fn http(peer: SocketAddr, request_id: Option<&str>) -> Initiator {
        let request_id = request_id.map_or_else(random_id, redact);
        Initiator { actor: "owner".into(), source: format!("http {peer}"), request_id }
    }

    /// A call on the listener for etcd clients.
    #[must_use]
    pub fn etcd(peer: SocketAddr) -> Initiator {
        Initiator {
            actor: "client".into(),
            source: format!("etcd {peer}"),
            request_id: random_id(),
        }
    }

    /// Returns this request with another sender than the node's owner.
    #[must_use]
    pub fn by(self, actor: String) -> Initiator {
        Initiator { actor, ..self }
    }

    fn cluster() -> Initiator {
        Initiator { actor: "cluster".into(), source: "node".into(), request_id: random_id() }
    }

    /// Returns the id that correlates the request with its records.
    #[must_use]
    pub fn request_id(&self) -> &str {
        &self.request_id
    }

    /// Attributes the requests that `work` makes to this initiator.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        INITIATOR.scope(Some(Arc::new(self)), work)
    }

    fn current() -> Option<Arc<Initiator>> {
        INITIATOR.try_with(Clone::clone).ok().flatten()
    }
}

/// Attributes `work` to the current initiator, in whichever task it runs.
pub(super) fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    INITIATOR.scope(Initiator::current(), work)
}

fn random_id() -> String {
    Hash(secret()).to_string()[..16].to_owned()
}

/// Removes whatever could be a token or a ticket that was typed in the wrong place.
fn redact(text: &str) -> String {
    let is_secret =
        |word: &str| word.trim_matches(|it: char| it.is_ascii_punctuation()).len() > MAX_WORD_BYTES;
    let words = text.split(' ').map(|word| if is_secret(word) { "[redacted]" } else { word });
    words.collect::<Vec<_>>().join(" ").chars().take(MAX_FIELD_CHARS).collect()
}

/// Like [`redact`], for the text of a request that has not succeeded. Nothing shows that its words
/// are the ids and names for which they were typed.
fn abbreviate(text: &str) -> String {
    let shorten = |word: &str| match word.chars().count() >= MIN_SECRET_CHARS {
        true => word.chars().take(ABBREVIATED_CHARS).chain(['…']).collect(),
        false => word.to_owned(),
    };
    redact(text).split(' ').map(shorten).collect::<Vec<_>>().join(" ")
}

/// Adds the store's name if `data` is the directory of a secondary store.
fn with_store(data: &Path, subject: String) -> String {
    // The directory is named by the store's id, and a link to it by the store's name.
    let name = || {
        let directory = home_of(data).and(data.canonicalize().ok())?;
        let mut siblings = directory.parent()?.read_dir().ok()?.flatten().map(|it| it.path());
        let is_link = |path: &PathBuf| path.read_link().is_ok_and(|to| directory.ends_with(to));
        Some(siblings.find(is_link)?.file_name()?.to_owned())
    };
    match name() {
        Some(store) => format!("{subject} in store {}", store.display()).trim_start().to_owned(),
        None => subject,
    }
}

/// A record whose outcome is not known yet. Dropping it records that it stays unknown.
struct Pending {
    data: PathBuf,
    record: Option<AuditRecord>,
}

impl Pending {
    fn new(handles: &NodeHandles, audit: &Audit) -> Pending {
        let Initiator { actor, source, request_id } = match Initiator::current() {
            Some(initiator) => Initiator::clone(&initiator),
            None if handles.running => Initiator::cluster(),
            None => Initiator::command(None),
        };
        let record = AuditRecord {
            id: random_id(),
            at_ms: now_ms(),
            node: handles.node.id().to_string(),
            actor,
            source,
            request_id,
            action: audit.action.to_owned(),
            subject: with_store(&handles.data, redact(&audit.subject)),
            outcome: "unknown".into(),
            error: None,
            other: serde_json::Map::new(),
        };
        Pending { data: handles.data.clone(), record: Some(record) }
    }

    async fn finish(mut self, failure: Option<&Failure>, is_running: bool) {
        if let Some(record) = &mut self.record {
            record.error = failure.map(|it| it.code);
            match failure {
                None => record.outcome = "succeeded".into(),
                Some(it) if it.unanswered || it.detail.contains_key("outcome") => {}
                Some(_) => record.outcome = "failed".into(),
            }
        }
        if OVERDUE.available_permits() == 0 {
            return;
        }
        // The write logs its own errors.
        let mut written = spawn_blocking(move || self.write());
        if !is_running {
            drop(written.await);
        } else if timeout(WRITE_PATIENCE, &mut written).await.is_err() {
            warn!("an audit record is delayed, because its disk hangs or is overloaded");
            let overdue = OVERDUE.try_acquire();
            task::spawn(async move { drop((written.await, overdue)) });
        }
    }

    fn write(&mut self) {
        if let Some(record) = self.record.as_mut().filter(|it| it.outcome != "succeeded") {
            record.subject = abbreviate(&record.subject);
        }
        if let Err(error) = Files::of(&self.data).append(self.record.take().as_slice()) {
            warn!(%error, "cannot write to the audit log");
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if OVERDUE.available_permits() == MAX_OVERDUE {
            self.write();
        } else if let Some(AuditRecord { action, .. }) = &self.record {
            warn!(action, "an audit record is lost, because its disk hangs");
        }
    }
}

/// Runs a request, and audits it if it has a description. A request that is cancelled, because its
/// client has gone, is recorded too.
pub(super) async fn around<T>(
    handles: &NodeHandles,
    audit: Option<Audit>,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let kept = audit.as_ref().filter(|audit| !audit.frequent);
    let pending = kept.map(|audit| Box::new(Pending::new(handles, audit)));
    let done = work.await;
    audit.into_iter().for_each(|audit| line(audit, done.as_ref().err()));
    if let Some(pending) = pending {
        Box::pin(pending.finish(done.as_ref().err(), handles.running)).await;
    }
    done
}

/// Performs a change that a listener implements itself, and audits it. The listener keeps the result.
pub async fn change(
    handles: &NodeHandles,
    from: Initiator,
    audit: Audit,
    work: futures_util::future::BoxFuture<'_, Result<(), Failure>>,
) {
    drop(from.scope(around(handles, Some(audit), work)).await);
}

/// Audits something that has already happened.
pub(super) async fn log(handles: &NodeHandles, audit: Audit) {
    let _ = around(handles, Some(audit), async { Ok(()) }).await;
}

/// Audits a request that the permissions of a valid token do not cover. `operation` is its id in
/// the OpenAPI document.
pub async fn denied(handles: &NodeHandles, initiator: Initiator, operation: &'static str) {
    type Denials = (Instant, BTreeSet<(String, &'static str)>);
    static RECENT: Mutex<Option<Denials>> = Mutex::new(None);
    let is_new = {
        let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        recent.take_if(|(since, _)| since.elapsed() >= DENIAL_INTERVAL);
        let (_, recorded) = recent.get_or_insert_with(|| (Instant::now(), BTreeSet::new()));
        recorded.len() < MAX_DENIALS && recorded.insert((initiator.actor.clone(), operation))
    };
    let failure = Failure::refused(format!("{} lacks permission", initiator.actor));
    let audit = Audit { action: "access", subject: operation.to_owned(), frequent: !is_new };
    let _ = initiator.scope(around::<()>(handles, Some(audit), async { Err(failure) })).await;
}

/// Audits a write made with an access token, recording the HTTP method and the key's path.
pub fn written(method: &str, path: &str) {
    line(Audit { action: "write", subject: format!("{method} {path}"), frequent: true }, None);
}

/// Writes the log line of a change, without a record.
pub fn line(Audit { action, subject, frequent }: Audit, failure: Option<&Failure>) {
    if frequent && !within_rate_limit("") {
        return;
    }
    // Fields are quoted, so that a caller's text cannot forge a line.
    let subject = match failure {
        _ if frequent => subject,
        Some(_) => abbreviate(&subject),
        None => redact(&subject),
    };
    let target = (!subject.is_empty()).then_some(subject.as_str());
    let initiator = Initiator::current();
    let request_id = initiator.as_ref().map(|it| it.request_id());
    let actor = initiator.as_ref().map(|it| it.actor.as_str());
    match failure {
        None => info!(change = action, whom = target, request_id, actor, "audit: done"),
        Some(why) => info!(
            change = action,
            whom = target,
            request_id,
            actor,
            why = abbreviate(&why.message),
            "audit: failed"
        ),
    }
}

/// Returns the size of this node's copy of the audit log, in bytes.
#[must_use]
pub fn bytes(handles: &NodeHandles) -> u64 {
    Files::of(&handles.data).sizes().unwrap_or_default().values().sum()
}

/// Warns if records cannot be stored.
pub(super) fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let why = Files::of(&handles.data).check(now_ms()).err()?;
    Some(CheckDoc::warn("audit", format!("changes are missing from the audit log: {why}")))
}

/// Start of the current one-second rate limit window for lock and key changes, and the number of
/// changes that each actor has made in it.
static RATE_WINDOW: Mutex<Option<(Instant, BTreeMap<String, u32>)>> = Mutex::new(None);

/// Counts a lock or key change, and returns whether it is within the rate limit and gets its own
/// audit line. Each actor has its own limit, so that a busy one does not hide the others.
pub(super) fn within_rate_limit(actor: &str) -> bool {
    let mut window = RATE_WINDOW.lock().unwrap_or_else(PoisonError::into_inner);
    let ended = window.take_if(|(began, _)| began.elapsed() >= Duration::from_secs(1));
    for (actor, count) in ended.into_iter().flat_map(|(_, counts)| counts) {
        let untold = count.saturating_sub(MAX_FREQUENT_PER_SECOND);
        if untold > 0 {
            let actor = Some(actor).filter(|it| !it.is_empty());
            info!(
                untold,
                actor, "audit: further lock and key changes were not logged individually"
            );
        }
    }
    let (_, counts) = window.get_or_insert_with(|| (Instant::now(), BTreeMap::new()));
    let count = counts.entry(actor.to_owned()).or_default();
    *count += 1;
    *count <= MAX_FREQUENT_PER_SECOND
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_kept_and_tokens_are_not() {
        let (id, token) = ("a".repeat(64), format!("qrt_0123abcd_{}", "5".repeat(64)));
        assert_eq!(redact(&format!("{id}, {id} {token}")), format!("{id}, {id} [redacted]"));
        assert_eq!(abbreviate(&format!("shop {id} {token}")), "shop aaaaaaaaaa… [redacted]");
    }
}
