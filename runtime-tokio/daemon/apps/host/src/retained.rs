//! Removes the containers that this node has [kept](quorate_programs::backend::retained), once they must not or
//! will not run again.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::apps::program::backend::retention::{has_run_elsewhere, keeps_containers};
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_programs::backend::remove_kept;
use quorate_programs::backend::retained::{self, Kept, Record};
use quorate_runtime_tokio::{Node, task};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info};

use crate::registry::Registry;

/// The interval between two searches for containers that are no longer needed.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time for one removal, for which a start would have to wait.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The containers of this node's applications.
#[derive(Debug)]
pub(crate) struct KeptContainers {
    me: NodeId,
    /// The directory of all applications.
    folder: PathBuf,
    /// The fencing token under which each application's containers last ran here.
    tokens: SortedMap<Name, u64>,
    _sweeper: Option<AbortOnDropHandle<()>>,
}

fn records(folder: &Path) -> Vec<(Name, Kept)> {
    let apps = fs::read_dir(folder).into_iter().flatten().flatten();
    let read = |app: fs::DirEntry| {
        Some((app.file_name().to_str()?.parse().ok()?, retained::read(&app.path())?))
    };
    apps.filter_map(read).collect()
}

impl KeptContainers {
    pub(crate) fn new(node: &Node, folder: &Path) -> KeptContainers {
        // A simulation has no container engine.
        let found = if cfg!(madsim) { Vec::new() } else { records(folder) };
        let sweep =
            || AbortOnDropHandle::new(task::spawn(keep_sweeping(node.clone(), folder.to_owned())));
        KeptContainers {
            me: node.id(),
            folder: folder.to_owned(),
            tokens: found.into_iter().filter_map(|(app, it)| Some((app, it.token?))).collect(),
            _sweeper: (!cfg!(madsim)).then(sweep),
        }
    }

    pub(crate) fn on_start(&mut self, app: &Name, token: u64) {
        self.tokens.insert(app.clone(), token);
    }

    /// Must see each view, because this node's own takeover replaces the records of another's run.
    pub(crate) fn observe(&mut self, view: &View) {
        self.tokens.retain(|app, token| {
            let is_outdated = has_run_elsewhere(view, app, self.me, *token);
            if is_outdated {
                retained::discard(&self.folder.join(app.as_str()));
            }
            !is_outdated
        });
    }
}

async fn keep_sweeping(node: Node, folder: PathBuf) {
    loop {
        sleep(INTERVAL).await;
        for (app, _) in records(&folder) {
            match timeout(REMOVAL_TIMEOUT, sweep(&node, &app, &folder.join(app.as_str()))).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => debug!(%app, %error, "cannot remove its containers yet"),
                Err(_) => debug!(%app, "cannot remove its containers in time"),
            }
        }
    }
}

/// Removes the containers of the application in `folder`, unless they run or are to be kept.
async fn sweep(
    node: &Node,
    app: &Name,
    folder: &Path,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let Ok(record) = Record::try_lock(folder) else { return Ok(()) };
    if let Some(token) = retained::read(folder).and_then(|it| it.token) {
        let registry = Registry::new(node.cluster());
        let keeps = |view: View| keeps_containers(&view, app, node.id(), token);
        // This node's replica of the registry may be behind.
        if keeps(registry.heard().await?) || keeps(registry.view().await?) {
            return Ok(());
        }
    }
    remove_kept(&record, app, &node.id().to_string()).await?;
    info!(%app, "removed its stopped containers");
    Ok(())
}
