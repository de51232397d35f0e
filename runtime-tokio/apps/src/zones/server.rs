//! Serves other zones' requests about an application's primary zone and its databases.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_core::apps::record::{App, Key, Synced, View, encode};
use quorate_core::apps::words::{Id, Name};
use quorate_core::apps::zone::proof::{Attestation, InSyncSet, MajorityRead, Positions};
use quorate_core::apps::zone::{Zone, ZoneAnnouncement};
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, List, Read};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::ZoneContext;
use super::protocol::{
    IdleReason, MAX_MESSAGE_BYTES, Met, Ownership, REQUEST_TIMEOUT, ROOM, RequestKind, Trailer,
    VOID_TICKET, ZoneRequest, ZoneResponse,
};
use crate::databases::Database;
use crate::framing::{read_message, write_messages};

/// Maximum number of requests served concurrently. Further requests are rejected.
const MAX_CONCURRENT_REQUESTS: usize = 64;
/// Maximum time that an up-to-date follower's long poll waits for a new change.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks for a new change during a long poll.
const CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a quorum read. After it the node refuses the request, so that the requester tries
/// another node.
const QUORUM_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for sending a database's pages to another zone.
const PAGES_TIMEOUT: Duration = Duration::from_secs(3_600);

type OpenDatabases = watch::Receiver<BTreeMap<Name, Vec<Database>>>;

/// Serves requests until the node stops.
pub(super) async fn serve(context: ZoneContext, databases: OpenDatabases) {
    let mut incoming = context.streams.listen(ROOM);
    let asking = std::sync::Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    while let Some((peer, stream)) = incoming.next().await {
        let Ok(permit) = std::sync::Arc::clone(&asking).try_acquire_owned() else { continue };
        let (context, databases) = (context.clone(), databases.clone());
        tokio::spawn(async move {
            if let Err(error) = answer(&context, &databases, peer, stream).await {
                debug!(peer = %peer.short(), %error, "cannot answer a node of another zone");
            }
            drop(permit);
        });
    }
}

async fn answer(
    context: &ZoneContext,
    databases: &OpenDatabases,
    peer: NodeId,
    mut stream: Stream,
) -> io::Result<()> {
    let question: ZoneRequest =
        timeout(REQUEST_TIMEOUT, read_message(&mut stream, MAX_MESSAGE_BYTES)).await??;
    let name = &question.app;
    let (app, zone) = match authorized_app(context, &question).await {
        Ok(found) => found,
        Err(_) if is_unknown(context, &question).await => {
            return write_messages(&mut stream, &[ZoneResponse::Unknown]).await;
        }
        Err(why) => return write_messages(&mut stream, &[ZoneResponse::Refused(why)]).await,
    };
    let answer = match question.what {
        RequestKind::Meet => ZoneResponse::Met(Met::new(zone.says(Vec::new()), &app.definition)),
        RequestKind::Said(announcement, has) => {
            if has.is_some() {
                context.handover.record_poll(name, peer, false);
            }
            let poll = IncomingPoll {
                desk: context,
                databases,
                name,
                announcement: &announcement,
                follower_positions: has.as_ref(),
            };
            match poll.answer(app, &zone).await {
                Ok((answer, trailer)) => {
                    let sent = write_messages(&mut stream, &[(&answer, trailer)]).await;
                    if let ZoneResponse::Said { rests: Some(IdleReason::Leaves), stands, .. } =
                        answer
                        && has.is_some()
                    {
                        context.handover.record_poll(name, peer, stands == has);
                    }
                    return sent;
                }
                Err(why) => ZoneResponse::Refused(why),
            }
        }
        RequestKind::Vote(announcement, request, _) => {
            context.vote(name, &announcement, &request).await.unwrap_or_else(ZoneResponse::Refused)
        }
        RequestKind::Pages(database) => {
            let here = databases.borrow().get(name).cloned().unwrap_or_default();
            let Some(database) = here.into_iter().find(|here| *here.name() == database) else {
                return write_messages(
                    &mut stream,
                    &[ZoneResponse::Refused("this node has no replica of the database".to_owned())],
                )
                .await;
            };
            write_messages(&mut stream, &[ZoneResponse::Pages]).await?;
            return timeout(PAGES_TIMEOUT, database.send_pages(stream)).await?;
        }
    };
    write_messages(&mut stream, &[answer]).await
}

/// Returns the requested application and its zone record, if the request has the right secret.
async fn authorized_app(
    context: &ZoneContext,
    question: &ZoneRequest,
) -> Result<(App, Zone), String> {
    let read = context.registry().heard_app(&question.app).await;
    let app = read.map_err(|error| error.to_string())?;
    let zone = app.as_ref().and_then(|app| app.zone.clone());
    match (app, zone.filter(|zone| has_secret(zone, question))) {
        (Some(app), Some(zone)) => Ok((app, zone)),
        _ => Err(VOID_TICKET.to_owned()),
    }
}

/// Checks the request's secret. Compares hashes, so that the timing reveals nothing.
fn has_secret(zone: &Zone, question: &ZoneRequest) -> bool {
    Hash::of(zone.secret.as_bytes()) == Hash::of(question.secret.as_bytes())
}

/// Returns whether a vote request is addressed to this zone and a quorum confirms that this zone
/// does not share the application.
async fn is_unknown(context: &ZoneContext, question: &ZoneRequest) -> bool {
    let RequestKind::Vote(.., owner) = &question.what else { return false };
    let status = context.node_context.node.cluster().status().await;
    if !status.is_ok_and(|status| status.cluster.is_some_and(|own| own.0 == owner.0)) {
        return false;
    }
    match context.registry().app(&question.app).await {
        Ok((Some(app), ..)) => app.zone.is_none_or(|zone| !has_secret(&zone, question)),
        // A record that exists but cannot be parsed was written by a later version.
        Ok((None, written, _)) => written == 0,
        Err(_) => false,
    }
}

/// A query about this zone's state and its databases.
struct IncomingPoll<'a> {
    desk: &'a ZoneContext,
    databases: &'a OpenDatabases,
    name: &'a Name,
    announcement: &'a ZoneAnnouncement,
    /// The requester's database positions, if it replicates the databases.
    follower_positions: Option<&'a Positions>,
}

impl IncomingPoll<'_> {
    /// Answers as soon as there is a new change to replicate, or when the long poll times out.
    async fn answer(&self, mut app: App, zone: &Zone) -> Result<(ZoneResponse, Trailer), String> {
        let IncomingPoll { desk, name, .. } = *self;
        let mut zone = desk.record_announcement(name, zone, self.announcement).await?;
        let until = Instant::now() + LONG_POLL_TIMEOUT;
        loop {
            let local = self.positions(&app).await.filter(|_| zone.owns());
            if desk.handover.is_leaving(name) {
                return Ok(unconfirmed(&zone, local, Some(IdleReason::Leaves)));
            }
            let has_news = self.follower_positions.is_none()
                || (local.is_some() && local.as_ref() != self.follower_positions);
            let is_due = has_news || !zone.owns() || Instant::now() >= until;
            if is_due || (zone.gives.is_some() && local.is_some()) {
                let confirmed = tokio::select! {
                    confirmed = self.confirm(&zone) => confirmed,
                    // The last node to shut down has no quorum, and little time to hand over its
                    // changes.
                    () = desk.handover.until_leaving(name) => continue,
                };
                match confirmed {
                    Ok((ZoneResponse::Said { stands: Some(_), given: None, .. }, _)) if !is_due => {
                    }
                    Ok(answer) => return Ok(answer),
                    // A higher claim is valid even without a quorum's confirmation.
                    Err(_) if zone.claim > self.announcement.claim => {
                        return Ok(unconfirmed(&zone, None, None));
                    }
                    Err(why) => return Err(why),
                }
            }
            sleep(CHANGE_POLL_INTERVAL).await;
            let read = desk.registry().heard_app(name).await.map_err(|error| error.to_string())?;
            app = read.unwrap_or(app);
            zone = app.zone.clone().unwrap_or(zone);
        }
    }

    /// Builds an answer in the order that [`quorate_core::apps::zone::proof`] requires.
    async fn confirm(&self, cached: &Zone) -> Result<(ZoneResponse, Trailer), String> {
        let IncomingPoll { desk, name, .. } = *self;
        let cluster = desk.node_context.node.cluster().with_timeout(QUORUM_READ_TIMEOUT);
        let no_majority = |error| format!("this node of the zone has no quorum ({error})");
        let mut unlocked = None;
        if cached.gives.is_some() {
            let lock = cluster.name(Key::App(name.clone()).text(), Read::Linearizable).await;
            let is_free = lock.map_err(no_majority)?.is_none_or(|lock| lock.holder.is_none());
            unlocked = cached.gives.filter(|_| is_free);
        }
        let view = read_app(&cluster, name).await.map_err(no_majority)?;
        let app = view.app(name).ok_or(VOID_TICKET)?;
        let zone = app.zone.clone().filter(|zone| zone.secret == cached.secret);
        let in_sync = |database: &Name| {
            let Synced { primary, members, .. } = view.synced(name, database)?.clone();
            let primary_is_open = view.copies(name, database).any(|(node, _)| node == primary.0);
            Some(InSyncSet { primary, members, primary_is_open })
        };
        let read = MajorityRead {
            zone: zone.ok_or(VOID_TICKET)?,
            databases: app.definition.database.keys().map(|it| (it.clone(), in_sync(it))).collect(),
            is_at_work: view.reports(name).any(|(_, report)| report.is_at_work()),
        };
        let local = self.positions(app).await;
        let Attestation { positions, given, in_sync, is_handing_over } =
            read.attest(Id(desk.node_context.node.id()), self.announcement.zone, unlocked, local);
        let idle_reason =
            (positions.is_none() && app.rests() && read.zone.owns()).then_some(IdleReason::Stopped);
        let announcement = Box::new(read.zone.says(Vec::new()));
        let reported = |database: &Name| {
            let mut owners = view.copies(name, database).map(|(_, report)| &report.ownership);
            Some((database.clone(), owners.find(|owners| !owners.is_empty())?.clone()))
        };
        let ownership: Ownership = app.definition.database.keys().filter_map(reported).collect();
        let trailer =
            Trailer { is_confirmed: true, in_sync, is_handing_over, ownership: encode(&ownership) };
        Ok((
            ZoneResponse::Said { said: announcement, stands: positions, given, rests: idle_reason },
            trailer,
        ))
    }

    /// Returns the positions of this node's replicas, if it believes all of them to be in sync.
    async fn positions(&self, app: &App) -> Option<Positions> {
        let mut positions = Positions::new();
        if !app.definition.database.is_empty() {
            let all = self.databases.borrow().get(self.name).cloned()?;
            for database in all {
                positions.insert(database.name().clone(), database.in_sync_position().await?);
            }
        }
        Some(positions)
    }
}

fn unconfirmed(
    zone: &Zone,
    positions: Option<Positions>,
    idle_reason: Option<IdleReason>,
) -> (ZoneResponse, Trailer) {
    let announcement = Box::new(zone.says(Vec::new()));
    (
        ZoneResponse::Said {
            said: announcement,
            stands: positions,
            given: None,
            rests: idle_reason,
        },
        Trailer::default(),
    )
}

/// Reads the keys of one application linearizably.
async fn read_app(cluster: &Cluster, name: &Name) -> Result<View, ClusterError> {
    let mut list = List { prefix: Key::App(name.clone()).text().into(), ..List::default() };
    let mut view = View::default();
    loop {
        let page = cluster.list(list.clone(), Read::Linearizable).await?;
        page.items.iter().for_each(|item| view.take(&item.key, Some(&item.value[..])));
        list.after = page.items.last().map(|item| item.key.clone());
        if !page.more || list.after.is_none() {
            return Ok(view);
        }
    }
}
