//! What can be asked about applications while the node runs: what it does itself, whatever the cluster says.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{Report, View};
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::promotion::Owner;
use quorate_core::apps::zone::{Gate, Zone};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::streams::Streams;
use tokio::sync::watch;

use crate::databases::{Database, House};
use crate::zones::{self, Met, Pass, Vigils};

/// The applications of a node that runs. Clones are the same.
#[derive(Clone, Debug)]
pub struct Apps {
    pub(crate) node: Node,
    pub(crate) streams: Streams,
    pub(crate) here: watch::Receiver<BTreeMap<Name, Report>>,
    pub(crate) databases: watch::Receiver<BTreeMap<Name, Vec<Database>>>,
    pub(crate) house: House,
    pub(crate) vigils: Vigils,
}

impl Apps {
    /// How applications stand on this node, as it knows by itself.
    #[must_use]
    pub fn here(&self) -> BTreeMap<Name, Report> {
        self.here.borrow().clone()
    }

    /// The databases of an application of which this node has copies.
    #[must_use]
    pub fn databases(&self, app: &Name) -> Vec<Database> {
        self.databases.borrow().get(app).cloned().unwrap_or_default()
    }

    /// This node's replica of one database, also while the application is stopped or is not placed here. `None` if the
    /// definition has no database of this name.
    #[must_use]
    pub fn database(&self, definition: &Definition, name: &Name) -> Option<Database> {
        Database::find(&self.house, self.databases(&definition.name), definition, name)
    }

    /// Where another zone reaches the nodes of this one that run applications.
    pub async fn gates(&self, view: &View) -> Vec<Gate> {
        let up = view.nodes().into_iter().filter(|node| view.is_up(*node)).collect();
        zones::gates(&self.node, &up).await
    }

    /// How long an application with a witness may run here if nothing more is heard; nothing where it needs no lease.
    #[must_use]
    pub fn lease(&self, app: &Name) -> Option<Duration> {
        self.vigils.left(app)
    }

    /// Asks the zone that owns an application whether it can hand the application over now.
    pub async fn probe_owner(&self, name: &Name, zone: &Zone) -> Owner {
        zones::probe_owner(&self.streams, name, zone).await
    }

    /// Asks another zone about an application.
    ///
    /// # Errors
    ///
    /// Why it does not answer.
    pub async fn meet(&self, pass: &Pass) -> Result<Met, String> {
        pass.meet(&self.streams).await
    }
}
