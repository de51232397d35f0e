//! Runs a cluster's applications on this node.
//!
//! The decisions are made by a state machine, the [supervisor](quorate_core::supervisor). This crate
//! is its host (`runner`), and performs the steps that start and stop an instance (`steps`).
//! Replicated databases, which a program's commits wait for, are in
//! [`databases`](self), and virtual IPs are in `address`. Each program runs under a watchdog
//! ([`guard`]): a small process of this same binary that stops the program before its lease
//! expires, even if the node has died.
//!
//! [`output`] stores the output of programs, and [`logs`] serves it to other nodes. [`events`]
//! implements publish/subscribe between programs. [`zones`] communicates with the other clusters that
//! share an application.
//!
//! [`instances`] reaches a program from any node. [`secrets`], [`artifact`] and [`jobs`] are what their
//! settings name.
//!
//! `backend` implements the ways to run a program: as a process, a systemd unit, a container or a
//! Compose project, or through custom commands.
//!
//! ```text
//! DATA/apps/.images                   the container images that this node keeps, and later deletes
//! DATA/apps/NAME/output, output.1     the program's output; output.1 is the older part
//! DATA/apps/NAME/lock                 locked by the watchdog, so only one instance runs on this node
//! DATA/apps/NAME/notify               socket on which the program reports readiness
//! DATA/apps/NAME/ring                 socket on which a ring's program receives its partitions
//! DATA/apps/NAME/group                the program's cgroup, if the node may create one
//! DATA/apps/NAME/outside              the unit or container that may be running, for cleanup
//! DATA/apps/NAME/files.memo           the replicated directories as the program last had them here
//! DATA/apps/NAME/quarantine/          files from those directories that were never replicated
//! DATA/apps/NAME/artifacts/DIGEST/    an extracted artifact
//! DATA/apps/NAME/secrets/SECRET       a secret's file, while the program runs
//! DATA/apps/NAME/jobs/JOB/output      a job's output
//! DATA/apps/NAME/zone                 marks the databases as standby replicas of another zone's
//! DATA/apps/NAME/address-IP           records that the virtual IP was assigned to this node
//! ```
#![forbid(unsafe_code)]
#![deny(missing_docs)]

// The simulated operator runs this package on simulated sockets, threads and processes.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as hyper_util;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

#[cfg(target_os = "linux")]
mod address;
#[cfg(not(target_os = "linux"))]
#[path = "address/unsupported.rs"]
mod address;
pub mod artifact;
mod backend;
mod checks;
mod command;
mod databases;
mod environment;
pub mod events;
mod executable;
mod follow;
mod framing;
pub mod guard;
mod handle;
#[doc(hidden)]
pub mod host_name;
mod images;
mod inspection;
pub mod instances;
pub mod jobs;
mod libraries;
mod local_state;
pub mod logs;
mod move_traces;
pub mod output;
mod partitions;
mod peers;
#[doc(hidden)]
pub mod planted;
mod presence;
mod private;
mod probe;
mod program;
mod provision;
#[doc(hidden)]
pub mod quoted;
mod redaction;
#[doc(hidden)]
pub mod relay;
mod ring;
mod runner;
mod sandbox;
mod scrub;
pub mod secrets;
pub mod services;
mod serving;
mod standby_files;
mod steps;
mod support;
pub mod terminal;
pub mod timeline;
mod tokens;
pub mod usage;
pub mod zones;

pub mod registry {
    //! Registry operations for the commands that manage applications.

    /// Access to the application and node records in a cluster's registry.
    pub type Registry =
        quorate_core::procedures::Registry<quorate_runtime_tokio::node::cluster::Cluster>;
}

#[doc(hidden)]
pub use backend::stack::commands::RESTART as RESTART_SERVICE;
#[doc(hidden)]
pub use backend::stack::takeover::Original;
#[doc(hidden)]
pub use backend::stack::{StackError, output_name};
pub use databases::Database;
pub use databases::damage::Damage;
#[doc(hidden)]
pub use databases::errors::{DatabaseError, VolumeError};
pub use databases::ownership::apply_ownership;
pub use databases::pending_restore::{PreparedRestore, ReplaceError, Source, StagedRestore};
pub use databases::restore::RestoreError;
pub use databases::snapshot::{Baseline, SnapshotFile};
#[doc(hidden)]
pub use databases::volume::{Export, Import};
pub use handle::{Apps, promote_zone};
#[doc(hidden)]
pub use provision::remove_leftover_secrets;
pub use quorate_database::{Pages, find_corruption};
pub use scrub::Scrubbed;
pub use support::check_platform;
pub use tokens::APP_TOKEN_PREFIX;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_platform::is_portable;
use quorate_platform::process::own_executable;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::rooms::Rooms;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::net::tls::TlsError;
use quorate_runtime_tokio::task;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use databases::NodeContext;
use runner::Runner;

/// Name of the applications directory inside a node's data directory.
pub const DIR: &str = "apps";

/// Delay before a failed operation is retried.
const RETRY: Duration = Duration::from_millis(200);

/// The parameters for running applications on a node.
#[derive(Debug)]
pub struct Host<'a> {
    /// The node whose cluster decides which applications run.
    pub node: Node,
    /// The node's data directory.
    pub data: &'a Path,
    /// Unused: the keys are those of `node`.
    pub seed: [u8; 32],
    /// The endpoints behind the node's listener.
    pub rooms: Rooms<TcpStream>,
    /// The watchdog executable: a binary whose `main` starts with [`guard::run_if_asked`]. From
    /// within that binary, use [`guard::OWN`].
    pub guard: PathBuf,
}

/// Handle to the task that runs this node's applications.
#[derive(Debug)]
pub struct RunningApps {
    stop: CancellationToken,
    task: JoinHandle<()>,
    apps: Apps,
}

impl Host<'_> {
    /// Starts the task that runs the applications placed on this node, now or later.
    ///
    /// # Errors
    ///
    /// Fails if no TLS identity can be derived from the node's key.
    pub fn start(self) -> Result<RunningApps, TlsError> {
        self.start_with_url(async { None })
    }

    /// Like [`start`](Self::start), but first waits for the URL of the node's HTTP API, which
    /// programs receive in `QUORATE_URL`.
    ///
    /// # Errors
    ///
    /// As for `start`.
    pub fn start_with_url(
        self,
        url: impl Future<Output = Option<String>> + Send + 'static,
    ) -> Result<RunningApps, TlsError> {
        let Host { node, data, rooms, guard, .. } = self;
        let stop = CancellationToken::new();
        let is_own = guard == Path::new(guard::OWN);
        let guard = if is_own { own_executable().to_owned() } else { guard };
        if !is_portable() {
            address::remove_stale_addresses(&data.join(DIR));
        }
        let (identity, folder) = (node.tls_identity(), data.join(DIR));
        let streams = Streams::new(identity.clone(), rooms.clone());
        let (paused, damage) = Default::default();
        let node_context = NodeContext {
            images: images::Images::new(node.clone(), streams.clone(), &folder),
            node: node.clone(),
            identity,
            rooms,
            folder,
            binary: guard.clone(),
            paused,
            damage,
            restore_points: <_>::default(),
            closed_history_pass: std::sync::Arc::default(),
            closed_pass: std::sync::Arc::default(),
            extracted_pass: std::sync::Arc::default(),
        };
        let runner = Runner::new(node_context, streams, guard);
        let apps = runner.apps();
        let task = task::spawn(runner.serve(url, stop.clone()));
        Ok(RunningApps { stop, task, apps })
    }
}

impl RunningApps {
    /// Returns a handle for querying the applications.
    #[must_use]
    pub fn handle(&self) -> Apps {
        self.apps.clone()
    }

    /// Stops all programs gracefully, so that other nodes take over immediately. Call this while
    /// the node is still running.
    pub async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::warn!(%error, "the applications did not stop cleanly: their watchdogs will stop them");
        }
    }
}

/// The former name of [`RestoreError`].
#[deprecated(note = "renamed to `RestoreError`")]
pub use self::RestoreError as Lacking;
