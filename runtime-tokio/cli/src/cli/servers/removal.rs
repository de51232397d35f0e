//! Takes a server out of its cluster, whether or not it still works.

use std::io;
use std::time::Duration;

use quorate_control::client::prompt::require_confirmation;
use quorate_control::operations::deploy::LimitCopies;
use quorate_control::protocol::Failure;
use quorate_control::protocol::app::DoneDoc;
use quorate_control::session::Session;
use quorate_core::apps::values::Name;

use super::cluster::Cluster;
use super::machine::{Machine, retry};
use crate::cli::output::note;
use crate::cli::remote::contexts::{Context, Contexts, SERVER_DATA, Server, Target};
use crate::cli::remote::link;
use crate::cli::remote::ssh::Destination;

/// Stops the node for good, and sets its data aside, so that the machine can be set up again.
const RETIRE: &str = r#"set -e; systemctl disable --quiet --now quorate-apps.service
kept=$1.removed-$(date +%Y%m%d-%H%M%S); mv "$1" "$kept"; echo "$kept""#;
/// Time that the others get to notice that the node has stopped, and to elect a leader.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn find<'a>(
    name: &Name,
    context: &'a Context,
    wanted: &Destination,
) -> Result<&'a Server, Failure> {
    context.server(wanted).ok_or_else(|| {
        Failure::not_found(format!(
            "the context `{name}` has no server {wanted}: see `quorate context list`"
        ))
    })
}

pub(super) fn retire(ssh: &Destination) -> Result<(), Failure> {
    let kept = ssh.run(RETIRE, &[SERVER_DATA], &mut io::empty())?;
    note(&format!(
        "{ssh}: its node is stopped. Delete {} there once you no longer need it",
        kept.trim()
    ));
    Ok(())
}

/// A server that is about to be removed, with the user's consent.
pub(super) struct Removal {
    name: Name,
    ssh: Destination,
    /// `None` if it has no node that the cluster knows.
    node: Option<String>,
    /// Its machine, if that answers and still has the node.
    found: Option<Machine>,
    /// Whether a successor keeps the number of servers as it is.
    is_replaced: bool,
}

impl Removal {
    /// Checks that a server can be removed, and asks. `successor` is the server that replaces it.
    pub(super) fn plan(
        name: &Name,
        wanted: &Destination,
        successor: Option<&Destination>,
        yes: bool,
    ) -> Result<Removal, Failure> {
        let contexts = Contexts::load()?;
        let context = contexts.get(name)?;
        let Server { ssh, node } = find(name, context, wanted)?;
        let (cluster, machines) = Cluster::of_context(name, context)?;
        let has_node =
            |it: &Machine| it.node().is_some() && (node.is_none() || it.node() == node.as_deref());
        let found = machines.into_iter().find(|it| it.ssh == *ssh && has_node(it));
        let node = match node.as_deref().or(found.as_ref().and_then(Machine::node)) {
            Some(node) => Some(node.to_owned()),
            None => infer_node(&cluster, context, ssh)?,
        };
        let removal = Removal {
            name: name.clone(),
            ssh: ssh.clone(),
            node,
            found,
            is_replaced: successor.is_some(),
        };
        if !successor.is_some_and(|it| removal.follows(it)) {
            removal.check_quorum(&cluster)?;
        }
        let mut question = format!("{ssh} will be removed from the cluster `{name}` for good.");
        if removal.found.is_none() {
            question += " Its node does not answer, and data that only it has is lost.";
        }
        if removal.staying(&cluster).count() == 1 && !removal.is_replaced {
            question +=
                " One server stays, so the applications continue with one copy of their data.";
        }
        if !yes {
            require_confirmation(&question)?;
        }
        Ok(removal)
    }

    /// Returns whether the successor joins first, so that the cluster never has fewer working servers.
    pub(super) fn follows(&self, successor: &Destination) -> bool {
        *successor != self.ssh && self.found.as_ref().is_some_and(Machine::is_running)
    }

    fn staying<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = &'a serde_json::Value> {
        let is_other = |it: &&serde_json::Value| it["node"].as_str() != self.node.as_deref();
        cluster.seats().iter().filter(is_other).filter(|it| it["seat"] != "learner")
    }

    /// The cluster would refuse too, but only after the applications have been moved.
    fn check_quorum(&self, cluster: &Cluster) -> Result<(), Failure> {
        let Removal { name, ssh, .. } = self;
        let voters = self.staying(cluster).count();
        let up = self.staying(cluster).filter(|it| it["reachable"] == true).count();
        let why = match voters {
            0 => format!(
                "it is the only server of `{name}`. `quorate context remove {name}` forgets a cluster"
            ),
            _ if 2 * up <= voters => {
                format!(
                    "only {up} of the {voters} other servers are up, which is no quorum: see `quorate status`"
                )
            }
            _ => return Ok(()),
        };
        Err(Failure::refused(format!("{ssh} was not removed, because {why}")))
    }

    /// Returns what the cluster survives afterwards.
    pub(super) async fn perform(&self) -> Result<String, Failure> {
        let Removal { name, ssh, .. } = self;
        let mut context = Contexts::load()?.get(name)?.clone();
        context.servers.retain(|it| it.ssh != *ssh);
        let (cluster, _) = Cluster::of_context(name, &context)?;
        let first = &cluster.witness;
        if let Some(node) = self.node.as_deref().filter(|it| cluster.has_seat(it)) {
            self.drain(first, node)?;
            if !self.is_replaced {
                let servers =
                    u32::try_from(self.staying(&cluster).count()).expect("a cluster is small");
                limit_copies(Target { name: name.to_string(), context }, servers).await?;
            }
            let unseat = || match Cluster::of(&[Machine::probe(&first.ssh)?]) {
                Some(now) if !now.has_seat(node) => Ok(()),
                _ => first.quorate(&["cluster", "remove", node]).map(drop),
            };
            retry(REMOVAL_TIMEOUT, unseat).await.map_err(|it| Failure {
                message: format!(
                    "{it}. Run this command again, or `quorate node uncordon {node}` to keep {ssh}"
                ),
                ..it
            })?;
        }
        if self.found.as_ref().is_some_and(|it| it.has("installed")) {
            retire(ssh)?;
        }
        if let Some(node) = &self.node {
            // Only a member that is nearer to the founder may remove it, unless none is connected.
            let remove = |from: &Machine| from.quorate(&["remove", node]);
            let by_any = || {
                cluster.members.iter().fold(remove(first), |done, it| done.or_else(|_| remove(it)))
            };
            retry(REMOVAL_TIMEOUT, by_any).await?;
        }
        Contexts::update(|all| {
            all.context
                .get_mut(name)
                .into_iter()
                .for_each(|it| it.servers.retain(|it| it.ssh != *ssh));
        })?;
        note(&format!("{ssh}: it is no longer in the cluster `{name}`"));
        Ok(Cluster::of(&[Machine::probe(&first.ssh)?]).unwrap_or(cluster).redundancy(name))
    }

    fn drain(&self, through: &Machine, node: &str) -> Result<(), Failure> {
        if !self.found.as_ref().is_some_and(Machine::is_running) {
            return Ok(());
        }
        note(&format!("{}: moving its applications away", self.ssh));
        // The applications must be able to fail over to a server that stays after all.
        let keep = |failure| through.quorate(&["node", "uncordon", node]).and(Err(failure));
        through.quorate(&["node", "drain", node]).map(drop).or_else(keep)
    }
}

/// Returns the member of a server that does not answer, and whose node the context has never learned.
fn infer_node(
    cluster: &Cluster,
    context: &Context,
    ssh: &Destination,
) -> Result<Option<String>, Failure> {
    let mut unclaimed = cluster.unfound();
    unclaimed.retain(|node| context.servers.iter().all(|it| it.node.as_deref() != Some(node)));
    let is_down = |node: &str| {
        cluster.seats().iter().any(|it| it["node"] == node && it["reachable"] == false)
    };
    let is_silent = |it: &&Server| {
        it.node.is_none() && cluster.members.iter().all(|member| member.ssh != it.ssh)
    };
    match unclaimed[..] {
        [] => Ok(None),
        [node] if is_down(node) && context.servers.iter().filter(is_silent).count() == 1 => {
            note(&format!(
                "{ssh}: it is taken for {}, the only member that is down",
                cluster.describe(node)
            ));
            Ok(Some(node.to_owned()))
        }
        _ => Err(Failure::refused(format!(
            "the node of {ssh} is unknown: remove it with `quorate cluster remove` and `quorate remove`, and run \
             this command again"
        ))),
    }
}

/// Keeps writes from waiting for more copies than there will be `servers`.
async fn limit_copies(target: Target, servers: u32) -> Result<(), Failure> {
    let data = link::open(target, true)?;
    let mut session = Session::open(&data, true).await?;
    for DoneDoc { name, .. } in session.all(LimitCopies { nodes: servers }).await? {
        note(&format!("`{name}` continues with `copies = {servers}` until another server joins"));
    }
    session.close().await
}
