//! `quorate cluster status`

use std::io;

use quorate_core::machine::bug;
use quorate_runtime_tokio::node::cluster::ClusterError;

use super::print;
use crate::cluster::{Call, condition, external, split, was_removed};
use crate::declaration::prelude::*;
use crate::handles::NodeHandles;
use crate::protocol::cluster::ClusterDoc;

pub(super) const DECLARATION: Declaration = declare::<Status>()
    .commands(&[sends::<Status>("cluster status", &["quorate cluster status"])])
    .routes(&[get("/v1/cluster", "clusterStatus", Permission::ReadAll)
        .summary("Get the cluster's members, leader and health")
        .sends(|_| Ok(Status.into()))]);

/// Show this node's view of the cluster; works without a quorum
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[command(aliases = ["members", "list"])]
pub struct Status;

impl Operation for Status {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "status";
    type Reply = ClusterDoc;

    fn properties(&self) -> Properties<'_> {
        read().pipelined().on_any_registry().with_ids()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<ClusterDoc>) -> Result<(), Failure> {
        let status = status(context.handles).await;
        replies.send(status.map_err(|error| Call::new(context).failed(&error))?).await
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

impl Document for ClusterDoc {
    const TAGS: Tags<'static> = Tags::answer("cluster", "standing");
}

impl Show for ClusterDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match &self.external {
            Some(external) => print::table(out, &print::external_rows(self, external)),
            None => print::print_status(out, self),
        }
    }
}
