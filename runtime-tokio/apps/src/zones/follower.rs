//! The task for one application that several zones share. It either announces this zone as the
//! primary, or replicates the primary zone's databases. Once this zone is promoted, it releases the
//! standby replicas to the program.

use std::io;
use std::path::PathBuf;

use quorate_core::apps::record::{Key, encode};
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::proof::Basis;
use quorate_core::apps::zone::{Claim, Followed, Gate, Zone};
use quorate_core::replication::Position;
use quorate_runtime_tokio::clock::Clock;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Duration, Instant, sleep, timeout};
use tracing::{info, warn};

use super::copies::{StandbyReplicas, release};
use super::file::StandbyFile;
use super::owner::{ReplicationSource, exchange_claims, find_source, until_unreachable};
use super::protocol::{RequestKind, ZoneRequest, ZoneResponse, send_request};
use super::{HEARTBEAT_INTERVAL, ZoneAppState, ZoneContext, ZoneRole};
use crate::RETRY;
use crate::databases::pages;
use crate::follow::is_no_cluster;

/// Minimum delay between two polls of the primary zone's databases.
const MIN_POLL_DELAY: Duration = Duration::from_millis(100);
/// A node that was paused for this many milliseconds may have missed the promotion of another zone.
const SUSPEND_THRESHOLD_MS: u64 = 5_000;
/// Timeout for fetching a database's pages from the primary zone.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Runs until the application is removed or the node shuts down.
pub(super) async fn run(
    context: ZoneContext,
    name: Name,
    mut state_rx: watch::Receiver<ZoneAppState>,
) {
    let (clock, mut copies, mut was_away) = (Clock::start(), None, true);
    loop {
        if std::mem::take(&mut was_away) {
            let app = state_rx.borrow().app.clone();
            context.confirm_primary(&name, &app).await;
        }
        let now = state_rx.borrow_and_update().clone();
        let owns = now.app.zone.as_ref().is_none_or(Zone::owns);
        let done = match now.role {
            ZoneRole::Follows { .. } => {
                follow(&context, &name, &now, &mut copies, &mut state_rx).await
            }
            _ if owns && context.standby_apps.borrow().contains(&name) => {
                adopt(&context, &name, &now, copies.take()).await
            }
            ZoneRole::Speaks => announce(&context, &name, &now).await,
            ZoneRole::Nothing => Ok(()),
        };
        if let ZoneRole::Speaks | ZoneRole::Nothing = now.role {
            // Other nodes replicate now. The files on this node are left as they are.
            copies = None;
            context
                .notes
                .set(Key::Followed(name.clone(), context.node_context.node.id()).text(), None);
        }
        if let Err(why) = &done {
            tracing::debug!(app = %name, why, "an exchange with another zone failed");
        }
        let pause = match now.role {
            ZoneRole::Follows { .. } if done.is_ok() => Duration::ZERO,
            _ => HEARTBEAT_INTERVAL,
        };
        let rests_at = clock.now();
        let is_closed = match pause.is_zero() {
            true => state_rx.has_changed().is_err(),
            false => matches!(timeout(pause, state_rx.changed()).await, Ok(Err(_))),
        };
        if is_closed {
            break;
        }
        // A long pause means that the machine or this process was suspended.
        was_away = clock.now() > rests_at.after_ms(SUSPEND_THRESHOLD_MS);
    }
    context.confirmed.send_if_modified(|confirmed| confirmed.remove(&name));
    let last = state_rx.borrow().clone();
    context.notes.set(Key::Followed(name.clone(), context.node_context.node.id()).text(), None);
    drop(copies);
    // The channel also closes when the node shuts down. In that case the files must stay marked as
    // standby replicas.
    let is_held = context.standby_apps.borrow().contains(&name);
    if is_held
        && is_removed(&context, &name).await
        && let Err(why) = release(&context, &name, &last.app, None).await
    {
        warn!(app = %name, why, "cannot release the standby replica of another zone's database");
    }
}

/// Returns whether a quorum confirms that the application was removed, or this node has left the
/// cluster.
async fn is_removed(context: &ZoneContext, name: &Name) -> bool {
    loop {
        match context.registry().app(name).await {
            Ok((_, revision, _)) => return revision == 0,
            Err(ClusterError::Stopped) => return false,
            Err(error) if is_no_cluster(&error) => return true,
            Err(_) => sleep(RETRY).await,
        }
    }
}

/// Returns whether this zone is the application's primary, according to a linearizable read. This
/// node's own view may be several promotions old.
async fn is_owner(context: &ZoneContext, name: &Name) -> Result<bool, String> {
    let (app, ..) = context.registry().app(name).await.map_err(|error| error.to_string())?;
    Ok(app.ok_or("the application was removed")?.zone.is_none_or(|zone| zone.owns()))
}

/// Releases the standby replicas to this zone's own programs, if this zone is still the primary.
async fn adopt(
    context: &ZoneContext,
    name: &Name,
    now: &ZoneAppState,
    copies: Option<StandbyReplicas>,
) -> Result<(), String> {
    match is_owner(context, name).await? {
        true => release(context, name, &now.app, copies).await,
        false => Err("another zone is now the application's primary".to_owned()),
    }
}

/// Exchanges claims about the application's primary zone with every other zone.
async fn announce(context: &ZoneContext, name: &Name, now: &ZoneAppState) -> Result<(), String> {
    let Some(zone) = &now.app.zone else { return Ok(()) };
    let gates = context.gates(&now.up).await;
    for (_, others) in zone.gates.iter().filter(|(other, _)| **other != zone.own) {
        for gate in others {
            if let Some(announcement) =
                exchange_claims(&context.streams, name, zone, gate, gates.clone()).await
            {
                context.record_announcement(name, zone, &announcement).await?;
                break;
            }
        }
    }
    Ok(())
}

/// Opens the database files as standby replicas.
async fn open(
    context: &ZoneContext,
    name: &Name,
    now: &ZoneAppState,
    zone: &Zone,
) -> Result<StandbyReplicas, String> {
    // Check first, because the first opening discards the log of this zone's own replica.
    if !context.folder(name).is_dir() && is_owner(context, name).await? {
        return Err("this zone is now the application's primary".to_owned());
    }
    StandbyReplicas::open(context, name, &now.app, zone).await
}

/// Polls the primary zone once, fetches its new changes, and publishes the report.
async fn follow(
    context: &ZoneContext,
    name: &Name,
    now: &ZoneAppState,
    copies: &mut Option<StandbyReplicas>,
    state_rx: &mut watch::Receiver<ZoneAppState>,
) -> Result<(), String> {
    let Some(zone) = &now.app.zone else { return Ok(()) };
    copies.take_if(|copies| !copies.match_definition(&now.app));
    let copies = match copies {
        Some(copies) => copies,
        None => {
            let opened = open(context, name, now, zone).await;
            if let Err(why) = &opened {
                let report =
                    Followed { why: why.clone(), checks_proof: true, ..Followed::default() };
                let key = Key::Followed(name.clone(), context.node_context.node.id()).text();
                context.notes.set(key, Some(encode(&report)));
            }
            let copies = copies.insert(opened?);
            copies.publish(context, name);
            copies
        }
    };
    let looked = poll_primary(context, name, now, zone, copies, state_rx).await;
    // After a write failure, the files are reopened before anything is reported about them.
    if !copies.match_definition(&now.app) {
        return looked
            .inspect_err(|why| warn!(app = %name, why, "cannot write to a standby replica"));
    }
    if let Err(why) = &looked {
        let files = copies.states();
        copies.standby.failed(why.clone(), zone, &files, context.leases.now(), wall().0);
    }
    copies.publish(context, name);
    looked
}

async fn poll_primary(
    context: &ZoneContext,
    name: &Name,
    now: &ZoneAppState,
    zone: &Zone,
    copies: &mut StandbyReplicas,
    state_rx: &mut watch::Receiver<ZoneAppState>,
) -> Result<(), String> {
    let gates = match now.role {
        ZoneRole::Follows { first: true } => context.gates(&now.up).await,
        _ => Vec::new(),
    };
    let last = copies.gate.take();
    let ReplicationSource { gate, statement, ownership, asked, zone } = tokio::select! {
        source = find_source(context, name, zone, gates, last, &mut copies.standby) => source?,
        // Stop early on a promotion: each node of a lost primary zone takes seconds to time out.
        () = until_claim_changes(state_rx, zone.claim) => return Ok(()),
    };
    let started_at = Instant::now();
    copies.standby.begin(&statement, context.leases.now());
    for (database, (_, checksum)) in &statement.positions {
        let Some(file) = copies.files.get(database) else { continue };
        if file.state().changes.is_some() && file.checksum() == *checksum {
            continue;
        }
        let to = tokio::select! {
            fetched = fetch(context, name, &zone, &gate, database, file) => {
                fetched.map_err(|error| format!("{database}: {error}"))?
            }
            () = until_unreachable(&context.streams, name, &zone, &gate) => {
                return Err(format!("{database}: {} stopped responding", gate.address));
            }
            () = until_claim_changes(state_rx, zone.claim) => return Ok(()),
        };
        let file = copies.files.remove(database).expect("it was there");
        let (zone, db_name) = (zone.clone(), database.clone());
        let applied = spawn_blocking(move || apply(file, &zone, &db_name, to));
        let (file, quarantined) = applied.await.map_err(|error| error.to_string())??;
        copies.files.insert(database.clone(), file);
        if let Some(quarantined) = quarantined {
            copies.standby.set_aside(quarantined.display().to_string());
        }
    }
    copies.gate = Some(gate);
    copies.apply_ownership(context, name, ownership);
    let files = copies.states();
    if copies.standby.copied(&statement, &files) {
        context.leases.with(name, |lease, _| lease.copied(zone.claim, asked));
    }
    if zone.may_complete_handover(copies.standby.report()) {
        return complete_handover(context, name, copies.standby.report()).await;
    }
    // Pause for as long as the transfer took, so that the link and the primary's disk are idle half
    // of the time. A node that is shutting down cannot wait that long.
    let is_urgent = statement.basis == Basis::Shutdown;
    sleep(if is_urgent { MIN_POLL_DELAY } else { started_at.elapsed().max(MIN_POLL_DELAY) }).await;
    Ok(())
}

/// Waits until the application's primary zone is no longer the one of `claim`.
async fn until_claim_changes(state_rx: &mut watch::Receiver<ZoneAppState>, claim: Claim) {
    let _ = state_rx.wait_for(|now| now.app.zone.as_ref().is_none_or(|it| it.claim != claim)).await;
}

/// Fetches the pages in which a database differs from the primary's, and returns the position that
/// they lead to.
async fn fetch(
    context: &ZoneContext,
    name: &Name,
    zone: &Zone,
    gate: &Gate,
    database: &Name,
    file: &StandbyFile,
) -> io::Result<Position> {
    let (app, secret) = (name.clone(), zone.secret.clone());
    let question = ZoneRequest { app, secret, what: RequestKind::Pages(database.clone()) };
    let (ZoneResponse::Pages, stream) = send_request(&context.streams, gate, &question).await?
    else {
        return Err(io::Error::other("the primary zone did not send the database"));
    };
    let fetched = pages::fetch(stream, file.pages(), file.paths(), |_| {});
    let (change, _) = timeout(FETCH_TIMEOUT, fetched).await??;
    Ok(change.stand.position)
}

/// Applies the fetched pages. First quarantines the file if it has commits that only this zone has.
fn apply(
    mut file: StandbyFile,
    zone: &Zone,
    database: &Name,
    to: Position,
) -> Result<(StandbyFile, Option<PathBuf>), String> {
    let lost = file.is_own() && zone.is_lost(database, file.checksum(), to.checksum);
    let quarantined = lost.then(|| file.quarantine()).transpose()?;
    file.apply(to)?;
    Ok((file, quarantined))
}

/// Completes a switchover by making this zone the primary. The old primary zone has stopped its
/// program, and `copy` has its final state.
async fn complete_handover(
    context: &ZoneContext,
    name: &Name,
    copy: &Followed,
) -> Result<(), String> {
    let failed = |error: ClusterError| error.to_string();
    let (Some(mut app), previous, _) = context.registry().app(name).await.map_err(failed)? else {
        return Ok(());
    };
    let Some(zone) = app.zone.as_mut() else { return Ok(()) };
    if !zone.complete_handover(copy) {
        return Ok(());
    }
    let Claim { epoch, .. } = zone.claim;
    // The operator wants the application to run here, even if it was stopped earlier.
    app.stopped = false;
    context
        .registry()
        .take(&app, previous, context.node_context.node.id())
        .await
        .map_err(failed)?;
    info!(app = %name, epoch, "switchover complete: this zone is now the application's primary");
    Ok(())
}
