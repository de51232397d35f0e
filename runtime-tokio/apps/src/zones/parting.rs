//! A node that stops in order tells those who follow its databases, once they have all of them. To them it is not lost then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::apps::words::Name;
use quorate_core::machine::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Nobody waits longer for them.
const PARTING: Duration = Duration::from_secs(2);
/// Who has not asked for so long does not follow this node.
const ASKS: Duration = Duration::from_secs(3);
/// The most that are waited for.
const MAX_FOLLOWERS: usize = 64;

/// Who follows this node, and what it leaves. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(super) struct Parting {
    left: watch::Sender<BTreeSet<Name>>,
    /// When they asked last, and whether they were told.
    followers: watch::Sender<BTreeMap<(Name, NodeId), (Instant, bool)>>,
}

impl Parting {
    /// Tells all who follow these applications, and waits until they have what is here.
    pub(super) async fn leave(&self, apps: BTreeSet<Name>) {
        let mut followers = self.followers.subscribe();
        self.left.send_replace(apps.clone());
        let told = |all: &BTreeMap<(Name, NodeId), (Instant, bool)>| {
            let mut all = all.iter().filter(|((app, _), _)| apps.contains(app));
            all.all(|(_, (asked, told))| *told || asked.elapsed() > ASKS)
        };
        // Who was not told takes this node for silent.
        let _ = timeout(PARTING, followers.wait_for(told)).await;
    }

    /// Whether this node leaves an application.
    pub(super) fn leaves(&self, app: &Name) -> bool {
        self.left.borrow().contains(app)
    }

    /// Waits until this node leaves an application.
    pub(super) async fn until_leaves(&self, app: &Name) {
        let _ = self.left.subscribe().wait_for(|left| left.contains(app)).await;
    }

    /// A node of another zone has asked for more, or was told that there is no more.
    pub(super) fn follows(&self, app: &Name, node: NodeId, told: bool) {
        self.followers.send_modify(|all| {
            all.retain(|_, (asked, _)| asked.elapsed() <= ASKS);
            if all.len() < MAX_FOLLOWERS {
                all.insert((app.clone(), node), (Instant::now(), told));
            }
        });
    }
}
