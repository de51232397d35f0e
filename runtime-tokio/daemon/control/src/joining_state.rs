//! The settings and the progress of unattended joining, shared by a node's tasks.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_core::bootstrap::{Credential, Joiner, Refusal, SeedState, Stage};
use quorate_core::machine::{NodeId, Time};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::protocol::Failure;
use crate::protocol::joining::JoinRole;

/// The prefix of every join token.
pub(crate) const TOKEN_PREFIX: &str = "qjt_";
/// Minimum length of a shared secret, in bytes.
const MIN_SECRET_BYTES: usize = 16;
/// Requests that arrive this soon after the start wait for the node to join.
const STARTUP: Duration = Duration::from_secs(15);
/// Maximum wait of one such request. It is shorter than the default timeout of cluster requests.
const MAX_WAIT: Duration = Duration::from_secs(4);
/// An objection counts for this long. It is repeated while it applies.
const OBJECTION_LIFETIME: Duration = Duration::from_secs(3);
/// The remedy after an objection.
pub(crate) const REPLACE_MEMBER: &str = "Check that the data directory is mounted. If its data is \
    lost, run `etcdctl member remove` and `member add` on that cluster, and start with the flags \
    that it prints and an empty directory. To abandon that cluster, stop its members first";

/// How a node joins. The default is not at all.
#[derive(Clone, Debug, Default)]
pub struct JoinConfig {
    /// The seed addresses.
    pub seeds: Vec<String>,
    /// Whether the seeds found a mesh and a cluster if there is none.
    pub bootstrap: bool,
    pub secret: Option<Secret>,
    /// Why there is no secret although `--secret-file` is set. Only a node that has yet to join needs one.
    pub missing_secret: Option<String>,
    /// The name that the node takes when it joins.
    pub name: Option<String>,
    /// Further rules for who may join.
    pub policy: Option<Arc<dyn JoinPolicy>>,
}

/// The rules by which etcd's members find each other, in addition to the secret. An attestation is
/// what a node states about itself to one other node.
#[doc(hidden)]
pub trait JoinPolicy: std::fmt::Debug + Send + Sync {
    /// Creates the cluster, in one durable step.
    fn found<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<(), Failure>>;

    /// Returns this node's attestation.
    fn attest(&self, me: NodeId, to: NodeId) -> Result<String, Failure>;

    /// Verifies an attestation. `dialled` is the address at which this node has reached its author.
    fn verify(
        &self,
        attestation: &str,
        from: NodeId,
        me: NodeId,
        dialled: Option<&str>,
    ) -> Result<(), Failure>;

    /// Checks that the author of a verified attestation would found the same cluster as this node.
    fn compare_founding(&self, attestation: &str) -> Result<(), Failure>;

    /// Returns the addresses of the members that were added, and have not started.
    fn awaited<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, Result<Vec<String>, Failure>>;

    /// Admits the author of a verified attestation, and returns its role. It can be repeated.
    fn admit<'a>(
        &'a self,
        node: &'a Node,
        peer: NodeId,
        attestation: &'a str,
    ) -> BoxFuture<'a, Result<JoinRole, Failure>>;
}

impl JoinConfig {
    /// Returns the flag that lists the seeds.
    pub(crate) fn flag(&self) -> &'static str {
        if self.policy.is_some() { "--initial-cluster" } else { "--join" }
    }
}

/// The contents of `--secret-file`.
#[derive(Clone, Debug)]
pub struct Secret {
    pub(crate) credential: Credential,
    /// A node admits others with its shared secret, but not with its join token, which may have
    /// been revoked.
    pub is_token: bool,
}

impl Secret {
    /// Reads a secret or a join token. Surrounding whitespace and a byte order mark are ignored.
    pub fn parse(bytes: &[u8]) -> Result<Secret, String> {
        if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
            return Err("the file is UTF-16: save it as UTF-8".into());
        }
        let secret = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes).trim_ascii();
        if secret.len() < MIN_SECRET_BYTES {
            return Err(format!(
                "a secret needs at least {MIN_SECRET_BYTES} random characters: create one with \
                 `openssl rand -hex 32`"
            ));
        }
        let is_token = secret.starts_with(TOKEN_PREFIX.as_bytes());
        Ok(Secret { credential: Credential::new(secret), is_token })
    }
}

/// A running node's part in unattended joining. Clones share it.
#[derive(Clone, Debug)]
pub struct Joining(Arc<JoiningState>);

#[derive(Debug)]
struct JoiningState {
    config: JoinConfig,
    streams: Streams,
    started: Instant,
    joiner: Mutex<Joiner<String>>,
    /// The seeds that are not members of this node's mesh.
    foreign_seeds: watch::Sender<Vec<String>>,
    /// When another cluster last objected to this node's address.
    objected: watch::Sender<Option<Instant>>,
    /// Notified when the joiner has changed.
    changed: watch::Sender<()>,
}

impl Joining {
    pub(crate) fn new(me: NodeId, config: JoinConfig, stage: Stage, streams: Streams) -> Joining {
        let mut joiner = Joiner::new(me, &config.seeds, config.bootstrap, stage, Time::ZERO);
        // No other machine can have been a member with etcd's default URL.
        if config.policy.is_some() && config.seeds != ["localhost:2380"] {
            joiner.await_objections();
        }
        let (started, changed) = (Instant::now(), watch::Sender::new(()));
        Joining(Arc::new(JoiningState {
            config,
            streams,
            started,
            joiner: Mutex::new(joiner),
            foreign_seeds: watch::Sender::default(),
            objected: watch::Sender::default(),
            changed,
        }))
    }

    pub(crate) fn config(&self) -> &JoinConfig {
        &self.0.config
    }

    pub(crate) fn streams(&self) -> &Streams {
        &self.0.streams
    }

    pub(crate) fn joiner(&self) -> MutexGuard<'_, Joiner<String>> {
        self.0.joiner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the joiner, and wakes the tasks that wait for it.
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut Joiner<String>, Time) -> R) -> R {
        let result = change(&mut self.joiner(), self.now());
        self.0.changed.send_replace(());
        result
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    pub(crate) fn now(&self) -> Time {
        Time(self.0.started.elapsed().as_micros() as u64)
    }

    pub(crate) fn instant(&self, time: Time) -> Instant {
        self.0.started + Duration::from_micros(time.0)
    }

    /// Whether the node has yet to join its mesh. A write would make that impossible.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.joiner().stage() == Stage::Alone
    }

    /// Whether the node was started with `--bootstrap` or etcd's flags, and has finished joining, so that it belongs
    /// in a cluster.
    #[must_use]
    pub fn expects_cluster(&self) -> bool {
        (self.0.config.bootstrap || self.is_etcd_member()) && self.joiner().stage() == Stage::Done
    }

    /// Whether the node was started with etcd's flags.
    pub(crate) fn is_etcd_member(&self) -> bool {
        self.0.config.policy.is_some()
    }

    /// Whether `quorate cluster init` cannot create a second cluster beside that of a seed.
    pub(crate) fn may_found_cluster(&self) -> bool {
        let joiner = self.joiner();
        let has_none =
            |(_, state): (_, &SeedState)| matches!(state, SeedState::Myself | SeedState::NoCluster);
        match joiner.stage() {
            Stage::Alone => false,
            Stage::Enrolling => joiner.seeds().all(has_none),
            Stage::Done => true,
        }
    }

    /// Waits briefly for a node that has just started to finish joining.
    pub(crate) async fn wait_after_start(&self) {
        if self.joiner().stage() == Stage::Done {
            return;
        }
        let until = (self.0.started + STARTUP).min(Instant::now() + MAX_WAIT);
        let is_done = |(): &()| self.joiner().stage() == Stage::Done;
        let _ = timeout_at(until, self.changes().wait_for(is_done)).await.map(drop);
    }

    /// Records the seeds that are not members. Returns whether they have changed.
    pub(crate) fn set_foreign_seeds(&self, seeds: Vec<String>) -> bool {
        self.0.foreign_seeds.send_replace(seeds.clone()) != seeds
    }

    /// Handles another cluster's statement that one of its members has this node's address.
    pub(crate) fn on_objection(&self) {
        self.update(Joiner::on_objection);
        if self.expects_cluster()
            && self.0.objected.send_replace(Some(Instant::now())).is_none()
            && let Some(warning) = self.warning()
        {
            tracing::warn!("{warning}");
        }
    }

    /// A problem of a node that has joined.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        if self.0.objected.borrow().is_some_and(|at| at.elapsed() < OBJECTION_LIFETIME) {
            let why = Refusal::AddressTaken;
            return Some(format!("this node is in a second cluster: {why}. {REPLACE_MEMBER}"));
        }
        let foreign = self.0.foreign_seeds.borrow().join(", ");
        if !foreign.is_empty() {
            let flag = self.0.config.flag();
            return Some(format!(
                "these hosts of {flag} are not members of this node's mesh: {foreign}. Meshes are \
                 never merged. If those hosts have lost their disks, this node may have the only copy of \
                 the data: keep it, run `quorate cluster recover` here if no quorum is left, and add \
                 them again. Otherwise correct {flag}, or empty the side whose data you do not need"
            ));
        }
        let why = self.0.config.missing_secret.as_ref().filter(|_| self.0.config.bootstrap)?;
        Some(format!("{why}, so this node cannot admit hosts that use the shared secret"))
    }

    /// What the node is waiting for, unless it has finished joining.
    #[must_use]
    pub fn progress(&self) -> Option<String> {
        let joiner = self.joiner();
        let flag = self.0.config.flag();
        let goal = match joiner.stage() {
            Stage::Done => return None,
            Stage::Alone if self.0.config.bootstrap => {
                &format!("waiting for all hosts of {flag} to start, or for one that is in the mesh")
            }
            Stage::Alone => &format!("waiting for a host of {flag} to admit this node"),
            Stage::Enrolling => {
                "in the mesh, waiting to be added to the cluster (if that has lost its quorum for \
                 good, run `quorate cluster recover` on a surviving member)"
            }
        };
        let seeds = joiner.seeds().map(|(address, state)| match state {
            SeedState::Myself => format!("{address} is this node"),
            SeedState::Unjoined(node) => format!("{address} is waiting too ({})", node.short()),
            SeedState::OtherList if self.0.config.policy.is_some() => {
                format!("{address} was started with another {flag} or {flag}-state")
            }
            SeedState::OtherList => {
                format!("{address} was started with another --bootstrap or --join")
            }
            SeedState::NoCluster => format!("{address} is in no cluster"),
            SeedState::Unavailable(why) => format!("{address} is unavailable: {why}"),
            SeedState::Refused(why, _) => format!("{address} refuses: {why}"),
            _ => format!("{address} has not answered yet"),
        });
        Some(format!("{goal}: {}", seeds.collect::<Vec<_>>().join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_the_same_however_the_file_was_saved() {
        let id = |text: &str| Secret::parse(text.as_bytes()).unwrap().credential.verifier().id();
        for saved in ["0123456789abcdef\n", "\u{feff}0123456789abcdef\r\n", " 0123456789abcdef "] {
            assert_eq!(id(saved), id("0123456789abcdef"));
        }
        assert!(Secret::parse(b"short\n").unwrap_err().contains("openssl rand"));
        assert!(Secret::parse(b"\xff\xfe0\x001\x00").unwrap_err().contains("UTF-16"));
    }
}
