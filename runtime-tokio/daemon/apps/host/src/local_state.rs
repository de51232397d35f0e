//! What the runner shares with the handles to this node's applications.

use std::collections::BTreeMap;

use quorate_core::apps::record::Report;
use quorate_core::apps::values::Name;
use quorate_core::machine::Time;
use quorate_core::machine::sorted::SortedMap;
use quorate_replica_host::databases::Database;
use quorate_replica_host::zones::StandbyScrubber;
use quorate_runtime_tokio::clock::Clock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::move_traces::Activations;
use crate::provision::Provisions;
use crate::serving::Serving;
use crate::tokens::Tokens;

/// The local state that [`Apps`](crate::Apps) reads.
#[derive(Clone, Debug)]
pub(crate) struct LocalState {
    pub(crate) clock: Clock,
    /// The status of each application, available even if it cannot be written to the registry.
    pub(crate) reports: watch::Sender<BTreeMap<Name, Report>>,
    /// The end of each lease from a zone witness, by `clock`.
    pub(crate) zone_leases: watch::Sender<SortedMap<Name, Time>>,
    pub(crate) databases: watch::Receiver<SortedMap<Name, Vec<Database>>>,
    pub(crate) standbys: watch::Receiver<SortedMap<Name, StandbyScrubber>>,
    pub(crate) tokens: Tokens,
    pub(crate) provisions: Provisions,
    pub(crate) serving: Serving,
    /// Cancelled to shut down without waiting for the programs or their data.
    pub(crate) force: CancellationToken,
    /// Empty if tracing is off.
    pub(crate) activations: watch::Sender<Activations>,
}
