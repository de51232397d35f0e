//! Runs a cluster's applications on this node.
//!
//! The decisions are made by a state machine, the [supervisor](quorate_core::supervisor). This crate
//! is its host (`runner`), and performs the steps that start and stop an instance (`steps`).
//! `quorate-programs` runs each program, under a watchdog ([`guard`]) that stops it before its lease
//! expires, even if the node has died. `quorate-replica-host` has the [`Database`]s that its commits wait
//! for, and the links to other [`zones`]. [`events`] is publish/subscribe, and [`services`] is discovery.
//!
//! [`instances`] reaches a program from any node, and [`logs`] serves its [`output`] to other nodes.
//! [`secrets`], [`artifact`] and [`jobs`] are what their settings name.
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
extern crate quorate_madsim_tokio as tokio;
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio_util;

pub mod events;
mod handle;
mod inspection;
pub mod instances;
pub mod jobs;
mod local_state;
pub mod logs;
mod move_traces;
mod partitions;
#[doc(hidden)]
pub mod planted;
mod program;
mod provision;
mod retained;
mod ring;
mod runner;
mod scrub;
pub mod secrets;
pub mod services;
mod serving;
mod standby_files;
mod steps;
mod support;
pub mod timeline;
mod tokens;
mod undo;
pub mod usage;

pub mod artifact {
    //! Packs and extracts an application's artifact.
    pub use quorate_programs::artifact::{
        MAX_BYTES, MAX_ENTRIES, Select, is_occupied, link_above, pack, pack_parts, pack_selected,
    };
}

pub mod guard {
    //! The watchdog, which stops a program before its lease expires.
    pub use quorate_programs::guard::{OWN, run_if_asked};
}

pub mod images {
    //! Reads and loads container images for backups.
    pub use quorate_programs::backend::images::ImageError;
    pub use quorate_programs::images::{Images, Marks};
}

pub mod output {
    //! The stored output of programs.
    pub use quorate_programs::output::{MAX_BYTES, ProgramOutput, last_lines};
}

pub mod zones {
    //! Links to the other clusters that share an application.
    pub use quorate_replica_host::zones::{
        Met, STOPPED_THERE, VOID_TICKET, ZoneTicket, is_reachable,
    };
}

pub mod registry {
    //! Registry operations for the commands that manage applications.

    /// Access to the application and node records in a cluster's registry.
    pub type Registry =
        quorate_core::procedures::Registry<quorate_runtime_tokio::node::cluster::Cluster>;
}

pub use handle::{Apps, promote_zone};
#[doc(hidden)]
pub use provision::remove_leftover_secrets;
pub use quorate_database::{Pages, find_corruption};
#[doc(hidden)]
pub use quorate_programs::backend::stack::commands::RESTART as RESTART_SERVICE;
#[doc(hidden)]
pub use quorate_programs::backend::stack::takeover::Original;
#[doc(hidden)]
pub use quorate_programs::backend::stack::{StackError, output_name};
#[doc(hidden)]
pub use quorate_programs::{host_name, own_user, quoted, relay, terminal};
pub use quorate_replica_host::databases::Database;
pub use quorate_replica_host::databases::damage::Damage;
#[doc(hidden)]
pub use quorate_replica_host::databases::errors::{DatabaseError, VolumeError};
pub use quorate_replica_host::databases::ownership::apply_ownership;
pub use quorate_replica_host::databases::pending_restore::{
    PreparedRestore, ReplaceError, Source, StagedRestore,
};
pub use quorate_replica_host::databases::restore::RestoreError;
pub use quorate_replica_host::databases::snapshot::{Baseline, SnapshotFile};
#[doc(hidden)]
pub use quorate_replica_host::databases::volume::{Export, Import};
pub use scrub::Scrubbed;
pub use support::check_platform;
pub use tokens::APP_TOKEN_PREFIX;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_platform::is_portable;
use quorate_platform::process::own_executable;
use quorate_programs::address;
use quorate_replica_host::databases::{NodeContext, Timelines};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::shared_listener::Rooms;
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::net::tls::TlsError;
use quorate_runtime_tokio::task;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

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
            timelines: Timelines::new(folder.clone()),
            node: node.clone(),
            identity,
            rooms,
            folder,
            binary: guard.clone(),
            paused,
            damage,
            ledger: <_>::default(),
            probes: <_>::default(),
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
