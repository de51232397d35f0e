//! Asks another member what only it can see, such as its disk or, on the leader, the other members' state.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_core::node::Contact;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::time::timeout;

use crate::handles::NodeHandles;
use crate::lines;
use crate::protocol::CheckDoc;
use crate::protocol::health::ResourcesDoc;

pub(crate) const ROOM: &str = "health";
const MAX_ANSWER_BYTES: u64 = 16 << 10;
/// The time that a follower waits for the leader's report, in addition to a few round trips.
const LEADER_PATIENCE: Duration = Duration::from_millis(500);

/// The members that are connected but do not follow the leader, by id, each with the reason.
pub(crate) type StrandedMembers = BTreeMap<String, String>;

/// A member's answer. Each field is one line, and earlier versions end sooner.
pub(crate) struct Report {
    pub(crate) failures: Vec<CheckDoc>,
    pub(crate) resources: Option<ResourcesDoc>,
    pub(crate) stranded: StrandedMembers,
}

/// Returns `None` if the member does not answer `within` that time, which other checks report.
pub(crate) async fn ask(
    handles: &NodeHandles,
    member: &Contact,
    within: Duration,
) -> Option<Report> {
    // The simulated operator judges each node by its own checks.
    let streams = handles.joining.as_ref().filter(|_| !cfg!(madsim))?.streams();
    let ask = async {
        let stream = streams.open(&format!("{}/{ROOM}", member.address), member.node).await?;
        let mut answer = BufReader::new(stream.take(MAX_ANSWER_BYTES));
        io::Result::Ok(Report {
            failures: lines::read(&mut answer).await?.unwrap_or_default(),
            resources: lines::read(&mut answer).await?,
            stranded: lines::read(&mut answer).await?.unwrap_or_default(),
        })
    };
    timeout(within, ask).await.ok()?.ok()
}

/// Returns the stranded members according to the leader, if that is another node.
pub(crate) async fn ask_leader(handles: &NodeHandles) -> Option<StrandedMembers> {
    let cluster = handles.node.cluster();
    let leader = cluster.status().await.ok()?.leader.filter(|it| *it != handles.node.id())?;
    let round_trip =
        Duration::from_micros(cluster.condition().await.ok()?.round_trip_us.unwrap_or(0));
    let contacts = handles.node.contacts().await.ok()?;
    let contact = contacts.iter().find(|it| it.node == leader)?;
    let within = LEADER_PATIENCE + 3 * round_trip.min(LEADER_PATIENCE);
    Some(ask(handles, contact, within).await?.stranded)
}
