//! What a node does about one application that several zones know: it speaks to the others, or copies the owner's databases. Once
//! the application is this zone's, it lets the copies go, and the program gets them.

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

use super::copies::{Copies, release};
use super::file::CopiedFile;
use super::owner::{Source, exchange_claims, find_source, until_unreachable};
use super::speech::{Answer, Question, What, ask};
use super::{Desk, Known, Part, SPEAK};
use crate::RETRY;
use crate::databases::pages;
use crate::follow::is_outside;

/// Between two looks at the owner's databases is at least so much time.
const REST: Duration = Duration::from_millis(100);
/// A node that has not looked for so long may have missed that another zone was promoted.
const AWAY_MS: u64 = 5_000;
/// Bringing what the owner has may take so long.
const FETCH: Duration = Duration::from_secs(3_600);

/// Goes on as long as the application is known.
pub(super) async fn keep(desk: Desk, name: Name, mut known: watch::Receiver<Known>) {
    let (clock, mut copies, mut was_away) = (Clock::start(), None, true);
    loop {
        if std::mem::take(&mut was_away) {
            let app = known.borrow().app.clone();
            desk.make_sure(&name, &app).await;
        }
        let now = known.borrow_and_update().clone();
        let owns = now.app.zone.as_ref().is_none_or(Zone::owns);
        let done = match now.part {
            Part::Follows { .. } => follow(&desk, &name, &now, &mut copies, &mut known).await,
            _ if owns && desk.held.borrow().contains(&name) => {
                adopt(&desk, &name, &now, copies.take()).await
            }
            Part::Speaks => speak(&desk, &name, &now).await,
            Part::Nothing => Ok(()),
        };
        if let Part::Speaks | Part::Nothing = now.part {
            // Others follow now; what is here stays as it is.
            copies = None;
            desk.notes.set(Key::Followed(name.clone(), desk.house.node.id()).text(), None);
        }
        if let Err(why) = &done {
            tracing::debug!(app = %name, why, "of another zone");
        }
        let pause = match now.part {
            Part::Follows { .. } if done.is_ok() => Duration::ZERO,
            _ => SPEAK,
        };
        let rests_at = clock.now();
        let gone = match pause.is_zero() {
            true => known.has_changed().is_err(),
            false => matches!(timeout(pause, known.changed()).await, Ok(Err(_))),
        };
        if gone {
            break;
        }
        // The machine was suspended, or this process was.
        was_away = clock.now() > rests_at.after_ms(AWAY_MS);
    }
    desk.sure.send_if_modified(|sure| sure.remove(&name));
    let last = known.borrow().clone();
    desk.notes.set(Key::Followed(name.clone(), desk.house.node.id()).text(), None);
    drop(copies);
    // The channel also closes when the node shuts down. The files must stay marked as copies then.
    let is_held = desk.held.borrow().contains(&name);
    if is_held
        && is_removed(&desk, &name).await
        && let Err(why) = release(&desk, &name, &last.app, None).await
    {
        warn!(app = %name, why, "cannot release the copy of another zone's database");
    }
}

/// Whether a majority confirms that the application is gone, or this node has left the cluster.
async fn is_removed(desk: &Desk, name: &Name) -> bool {
    loop {
        match desk.registry().app(name).await {
            Ok((_, revision, _)) => return revision == 0,
            Err(ClusterError::Stopped) => return false,
            Err(error) if is_outside(&error) => return true,
            Err(_) => sleep(RETRY).await,
        }
    }
}

/// Whether this zone owns the application, according to its majority. This node's own view may be several promotions old.
async fn is_owner(desk: &Desk, name: &Name) -> Result<bool, String> {
    let (app, ..) = desk.registry().app(name).await.map_err(|error| error.to_string())?;
    Ok(app.ok_or("the application was removed")?.zone.is_none_or(|zone| zone.owns()))
}

/// Gives the copies to this zone's own programs.
async fn adopt(
    desk: &Desk,
    name: &Name,
    now: &Known,
    copies: Option<Copies>,
) -> Result<(), String> {
    match is_owner(desk, name).await? {
        true => release(desk, name, &now.app, copies).await,
        false => Err("another zone owns the application by now".to_owned()),
    }
}

/// Tells each other zone whose the application is, and hears it from them.
async fn speak(desk: &Desk, name: &Name, now: &Known) -> Result<(), String> {
    let Some(zone) = &now.app.zone else { return Ok(()) };
    let gates = desk.gates(&now.up).await;
    for (_, others) in zone.gates.iter().filter(|(other, _)| **other != zone.own) {
        for gate in others {
            if let Some(said) =
                exchange_claims(&desk.streams, name, zone, gate, gates.clone()).await
            {
                desk.hear(name, zone, &said).await?;
                break;
            }
        }
    }
    Ok(())
}

/// Opens the files for copying.
async fn open(desk: &Desk, name: &Name, now: &Known, zone: &Zone) -> Result<Copies, String> {
    // The first opening discards the log of this zone's own replica.
    if !desk.folder(name).is_dir() && is_owner(desk, name).await? {
        return Err("this zone owns the application by now".to_owned());
    }
    Copies::open(desk, name, &now.app, zone).await
}

/// One look at what the owner has, and all that it has more.
async fn follow(
    desk: &Desk,
    name: &Name,
    now: &Known,
    copies: &mut Option<Copies>,
    known: &mut watch::Receiver<Known>,
) -> Result<(), String> {
    let Some(zone) = &now.app.zone else { return Ok(()) };
    copies.take_if(|copies| !copies.are_of(&now.app));
    let copies = match copies {
        Some(copies) => copies,
        None => {
            let opened = open(desk, name, now, zone).await;
            if let Err(why) = &opened {
                let report =
                    Followed { why: why.clone(), checks_proof: true, ..Followed::default() };
                let key = Key::Followed(name.clone(), desk.house.node.id()).text();
                desk.notes.set(key, Some(encode(&report)));
            }
            let copies = copies.insert(opened?);
            copies.publish(desk, name);
            copies
        }
    };
    let looked = look(desk, name, now, zone, copies, known).await;
    // After a failure to write, the files are reopened before anything is said about them.
    if !copies.are_of(&now.app) {
        return looked.inspect_err(|why| warn!(app = %name, why, "cannot write a copied database"));
    }
    if let Err(why) = &looked {
        let files = copies.states();
        copies.standby.failed(why.clone(), zone, &files, desk.vigils.now(), wall().0);
    }
    copies.publish(desk, name);
    looked
}

async fn look(
    desk: &Desk,
    name: &Name,
    now: &Known,
    zone: &Zone,
    copies: &mut Copies,
    known: &mut watch::Receiver<Known>,
) -> Result<(), String> {
    let gates = match now.part {
        Part::Follows { first: true } => desk.gates(&now.up).await,
        _ => Vec::new(),
    };
    let last = copies.gate.take();
    let Source { gate, statement, ownership, asked, zone } = tokio::select! {
        source = find_source(desk, name, zone, gates, last, &mut copies.standby) => source?,
        // Each node of an owner that is lost takes seconds not to answer.
        () = until_anothers(known, zone.claim) => return Ok(()),
    };
    let begun = Instant::now();
    copies.standby.begin(&statement, desk.vigils.now());
    for (database, (_, checksum)) in &statement.positions {
        let Some(file) = copies.files.get(database) else { continue };
        if file.state().changes.is_some() && file.checksum() == *checksum {
            continue;
        }
        let to = tokio::select! {
            fetched = fetch(desk, name, &zone, &gate, database, file) => {
                fetched.map_err(|error| format!("{database}: {error}"))?
            }
            () = until_unreachable(&desk.streams, name, &zone, &gate) => {
                return Err(format!("{database}: {} stopped answering", gate.address));
            }
            () = until_anothers(known, zone.claim) => return Ok(()),
        };
        let file = copies.files.remove(database).expect("it was there");
        let (zone, which) = (zone.clone(), database.clone());
        let applied = spawn_blocking(move || apply(file, &zone, &which, to));
        let (file, aside) = applied.await.map_err(|error| error.to_string())??;
        copies.files.insert(database.clone(), file);
        if let Some(aside) = aside {
            copies.standby.set_aside(aside.display().to_string());
        }
    }
    copies.gate = Some(gate);
    copies.apply_ownership(desk, name, ownership);
    let files = copies.states();
    if copies.standby.copied(&statement, &files) {
        desk.vigils.with(name, |vigil, _| vigil.copied(zone.claim, asked));
    }
    if zone.may_complete_handover(copies.standby.report()) {
        return complete_handover(desk, name, copies.standby.report()).await;
    }
    // So the line is free half of the time, and so is the owner's disk. A node that shuts down cannot wait for that.
    let is_urgent = statement.basis == Basis::Shutdown;
    sleep(if is_urgent { REST } else { begun.elapsed().max(REST) }).await;
    Ok(())
}

/// Waits until somebody else has the application.
async fn until_anothers(known: &mut watch::Receiver<Known>, claim: Claim) {
    let _ = known.wait_for(|now| now.app.zone.as_ref().is_none_or(|it| it.claim != claim)).await;
}

/// Brings what a database lacks. Where that leads.
async fn fetch(
    desk: &Desk,
    name: &Name,
    zone: &Zone,
    gate: &Gate,
    database: &Name,
    file: &CopiedFile,
) -> io::Result<Position> {
    let (app, secret) = (name.clone(), zone.secret.clone());
    let question = Question { app, secret, what: What::Pages(database.clone()) };
    let (Answer::Pages, stream) = ask(&desk.streams, gate, &question).await? else {
        return Err(io::Error::other("the owner does not send it"));
    };
    let fetched = pages::fetch(stream, file.pages(), file.place(), |_| {});
    let (change, _) = timeout(FETCH, fetched).await??;
    Ok(change.stand.position)
}

/// Applies what was brought. What this zone alone had is kept as a file.
fn apply(
    mut file: CopiedFile,
    zone: &Zone,
    database: &Name,
    to: Position,
) -> Result<(CopiedFile, Option<PathBuf>), String> {
    let lost = file.is_own && zone.is_lost(database, file.checksum(), to.checksum);
    let aside = lost.then(|| file.set_aside()).transpose()?;
    file.apply(to)?;
    Ok((file, aside))
}

/// The owner has ended its program, and `copy` has its final state: this zone takes the application.
async fn complete_handover(desk: &Desk, name: &Name, copy: &Followed) -> Result<(), String> {
    let failed = |error: ClusterError| error.to_string();
    let (Some(mut app), previous, _) = desk.registry().app(name).await.map_err(failed)? else {
        return Ok(());
    };
    let Some(zone) = app.zone.as_mut() else { return Ok(()) };
    if !zone.complete_handover(copy) {
        return Ok(());
    }
    let Claim { epoch, .. } = zone.claim;
    // A person wants it to run here, whoever has stopped it before.
    app.stopped = false;
    desk.registry().take(&app, previous, desk.house.node.id()).await.map_err(failed)?;
    info!(app = %name, epoch, "this zone goes on with it: the other one has given it");
    Ok(())
}
