//! What a node does about one application that several zones know: it speaks to the others, or copies the owner's databases. Once
//! the application is this zone's, it lets the copies go, and the program gets them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

use quorate_core::apps::agent::Command;
use quorate_core::apps::record::{Key, encode};
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::{Claim, Followed, Gate, Said, Wish, Zone};
use quorate_core::replication::Position;
use quorate_runtime_tokio::clock::Clock;
use quorate_runtime_tokio::host::wall;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Duration, Instant, sleep, timeout};
use tracing::{info, warn};

use super::file::CopiedFile;
use super::speech::{Answer, Question, Rests, Stands, What, ask};
use super::{Desk, Known, Part, SPEAK};
use crate::databases::{pages, path_of, until_closed};

/// How far a copy is, is said this often, while commits come.
const REPORT: Duration = Duration::from_secs(5);
/// Between two looks at the owner's databases is at least so much time.
const REST: Duration = Duration::from_millis(100);
/// An owner that has not answered for so long is silent.
const SILENT: Duration = Duration::from_secs(5);
/// A node that has not looked for so long may have missed that another zone was promoted.
const AWAY_MS: u64 = 5_000;
/// Bringing what the owner has may take so long.
const FETCH: Duration = Duration::from_secs(3_600);
/// What was said of the copies last, for the next start of this node.
const FOLLOWED: &str = "followed.json";

/// The copies that this node has, and what it says of them.
struct Copies {
    files: BTreeMap<Name, CopiedFile>,
    followed: Followed,
    /// What was said last, and when.
    told: Option<(Followed, Instant)>,
    /// When the owner has answered last.
    heard: Instant,
    /// It has said that it stops, when all that it has was here.
    left_ms: Option<u64>,
    /// Who has answered.
    gate: Option<Gate>,
}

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
                let_go(&desk, &name, &now, copies.take()).await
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
    // Somebody has removed the application.
    let last = known.borrow().clone();
    desk.notes.set(Key::Followed(name.clone(), desk.house.node.id()).text(), None);
    if desk.held.borrow().contains(&name)
        && let Err(why) = let_go(&desk, &name, &last, copies).await
    {
        warn!(app = %name, why, "the copy of another zone's database is not let go");
    }
}

/// Tells each other zone whose the application is, and hears it from them.
async fn speak(desk: &Desk, name: &Name, now: &Known) -> Result<(), String> {
    let Some(zone) = &now.app.zone else { return Ok(()) };
    let gates = desk.gates(&now.up).await;
    for (_, others) in zone.gates.iter().filter(|(other, _)| **other != zone.own) {
        for gate in others {
            let said = zone.says(gates.clone());
            if let Ok(Answer::Said { said, .. }) = say_to(desk, name, zone, gate, said, None).await
            {
                desk.hear(name, zone, &said).await?;
                break;
            }
        }
    }
    Ok(())
}

pub(super) async fn say_to(
    desk: &Desk,
    name: &Name,
    zone: &Zone,
    gate: &Gate,
    said: Said,
    has: Option<Stands>,
) -> io::Result<Answer> {
    let what = What::Said(Box::new(said), has);
    let question = Question { app: name.clone(), secret: zone.secret.clone(), what };
    ask(&desk.streams, gate, &question).await.map(|(answer, _)| answer)
}

/// Gives the databases to this zone's own programs.
async fn let_go(
    desk: &Desk,
    name: &Name,
    now: &Known,
    copies: Option<Copies>,
) -> Result<(), String> {
    // A change that was being applied when the node died is applied whole first.
    let copies = match copies {
        Some(copies) => copies,
        None => open(desk, name, now).await?,
    };
    let folder = desk.folder(name);
    let done = spawn_blocking(move || {
        // Their locks go.
        drop(copies);
        fs::remove_dir_all(&folder)
    });
    done.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    info!(app = %name, "the copies of its databases are this zone's own now");
    desk.held.send_if_modified(|held| held.remove(name));
    // Who runs programs looks again.
    let _ = desk.tell.send(Command::Changed(Vec::new())).await;
    Ok(())
}

/// Takes the files, which no program has any more.
async fn open(desk: &Desk, name: &Name, now: &Known) -> Result<Copies, String> {
    let above = desk.folder(name);
    let mut files = BTreeMap::new();
    for (database, definition) in &now.app.definition.database {
        let path = path_of(&desk.house.folder, name, &definition.path);
        let (folder, own) = (above.join(database.as_str()), desk.house.folder.join(name.as_str()));
        let own = own.join("database").join(database.as_str());
        // What this zone's own copies had written down means nothing any more.
        until_closed(&own).await?;
        let file = spawn_blocking(move || {
            if own.exists() {
                fs::remove_dir_all(&own).map_err(|error| error.to_string())?;
            }
            CopiedFile::open(folder, &path)
        });
        files.insert(database.clone(), file.await.map_err(|error| error.to_string())??);
    }
    fs::create_dir_all(&above).map_err(|error| error.to_string())?;
    let followed = fs::read(above.join(FOLLOWED)).ok();
    let followed = followed.and_then(|text| serde_json::from_slice::<Followed>(&text).ok());
    let mut copies = Copies {
        files,
        followed: followed.unwrap_or_default(),
        told: None,
        heard: Instant::now(),
        left_ms: None,
        gate: None,
    };
    copies.left_ms = copies.followed.left_ms;
    copies.followed.given = None;
    copies.stand();
    Ok(copies)
}

impl Copies {
    /// Takes up how far the files are.
    fn stand(&mut self) {
        let stands =
            self.files.iter().filter_map(|(name, file)| Some((name.clone(), file.stand()?)));
        self.followed.stands = stands.collect();
        if self.followed.stands.len() < self.files.len() {
            self.followed.claim = None;
        }
    }

    /// Says how the copies stand, where that is news.
    fn tell(&mut self, desk: &Desk, name: &Name) {
        let now = &self.followed;
        let is_due = match &self.told {
            None => true,
            Some((told, _)) if told == now => false,
            Some((told, at)) => {
                let same =
                    Followed { stands: told.stands.clone(), at_ms: told.at_ms, ..now.clone() };
                same != *told || at.elapsed() >= REPORT
            }
        };
        if !is_due {
            return;
        }
        self.told = Some((now.clone(), Instant::now()));
        let text = encode(now);
        let file = desk.folder(name).join(FOLLOWED);
        // Who does not find it says less after the next start.
        let _ = fs::write(&file, &text);
        let key = Key::Followed(name.clone(), desk.house.node.id()).text();
        desk.notes.set(key, Some(text));
    }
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
    let copies = match copies {
        Some(copies) => copies,
        None => {
            let opened = open(desk, name, now).await;
            if let Err(why) = &opened {
                let followed = Followed { why: why.clone(), ..Followed::default() };
                let key = Key::Followed(name.clone(), desk.house.node.id()).text();
                desk.notes.set(key, Some(encode(&followed)));
            }
            copies.insert(opened?)
        }
    };
    let looked = look(desk, name, now, zone, copies, known).await;
    match &looked {
        Ok(()) => {
            copies.heard = Instant::now();
            let followed = &mut copies.followed;
            (followed.silent_ms, followed.left_ms, followed.why) = (None, None, String::new());
        }
        Err(why) => {
            copies.gate = None;
            if copies.heard.elapsed() >= SILENT && copies.followed.silent_ms.is_none() {
                let ago = copies.heard.elapsed().as_millis() as u64;
                copies.followed.silent_ms = Some(wall().0.saturating_sub(ago));
                copies.followed.left_ms = copies.left_ms;
            }
            copies.followed.why.clone_from(why);
        }
    }
    copies.tell(desk, name);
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
    let asked = desk.vigils.now();
    let Owner { gate, said, stands, given, leaves } = tokio::select! {
        owner = owner(desk, name, zone, gates, copies) => owner?,
        // Each node of an owner that is lost takes seconds not to answer.
        () = until_anothers(known, zone.claim) => return Ok(()),
    };
    let zone = desk.hear(name, zone, &said).await?;
    if zone.claim != said.claim || zone.owns() {
        return Ok(());
    }
    let (claim, begun) = (zone.claim, Instant::now());
    for (database, (_, sum)) in &stands {
        let Some(file) = copies.files.get(database) else { continue };
        if file.stand().is_some_and(|(_, own)| own == *sum) {
            continue;
        }
        let fetch = fetch(desk, name, &zone, &gate, database, file);
        let to = tokio::select! {
            fetched = fetch => fetched.map_err(|error| format!("{database}: {error}"))?,
            () = until_anothers(known, claim) => return Ok(()),
        };
        let file = copies.files.remove(database).expect("it was there");
        let (zone, database) = (zone.clone(), database.clone());
        let applied =
            spawn_blocking(move || apply(file, &zone, &database, to).map(|done| (database, done)));
        let applied = applied.await.map_err(|error| error.to_string())?;
        let (database, (file, aside)) = applied?;
        copies.files.insert(database, file);
        if let Some(aside) = aside {
            copies.followed.aside = aside.display().to_string();
        }
    }
    copies.stand();
    let followed = &mut copies.followed;
    if followed.stands.len() == copies.files.len() {
        (followed.claim, followed.at_ms) = (Some(claim), wall().0);
        desk.vigils.with(name, |vigil, _| vigil.copied(claim, asked));
        let has_all = followed.sums() == sums(&stands);
        followed.given = given.filter(|_| has_all);
        copies.left_ms = (leaves && has_all).then(|| wall().0);
    }
    if followed.given.is_some() && followed.given == zone.wish() {
        return claims(desk, name, followed.given, copies).await;
    }
    // So the line is free half of the time, and so is the owner's disk.
    sleep(begun.elapsed().max(REST)).await;
    Ok(())
}

/// Waits until somebody else has the application.
async fn until_anothers(known: &mut watch::Receiver<Known>, claim: Claim) {
    let _ = known.wait_for(|now| now.app.zone.as_ref().is_none_or(|it| it.claim != claim)).await;
}

fn sums(stands: &Stands) -> BTreeMap<Name, u64> {
    stands.iter().map(|(name, (_, sum))| (name.clone(), *sum)).collect()
}

/// A node of the owner that has all of it, and what it says.
struct Owner {
    gate: Gate,
    said: Said,
    stands: Stands,
    given: Option<Wish>,
    /// It is being stopped.
    leaves: bool,
}

/// The first node of the owner that has all of it.
async fn owner(
    desk: &Desk,
    name: &Name,
    zone: &Zone,
    gates: Vec<Gate>,
    copies: &mut Copies,
) -> Result<Owner, String> {
    let all = zone.gates.get(&zone.claim.zone).into_iter().flatten();
    let all: Vec<Gate> = copies.gate.iter().chain(all).cloned().collect();
    let mut why = "nobody knows where the owner is".to_owned();
    for gate in all {
        let (said, has) = (zone.says(gates.clone()), Some(copies.followed.stands.clone()));
        match say_to(desk, name, zone, &gate, said, has).await {
            Ok(Answer::Said { said, stands: Some(stands), given, rests }) => {
                copies.gate = Some(gate.clone());
                let leaves = rests == Some(Rests::Leaves);
                return Ok(Owner { gate, said: *said, stands, given, leaves });
            }
            Ok(Answer::Said { said, stands: None, rests, .. }) => {
                let heard = desk.hear(name, zone, &said).await?;
                if heard.claim != zone.claim {
                    return Err("the application has another owner".to_owned());
                }
                if rests == Some(Rests::Stopped) {
                    // It is there, and can give it.
                    copies.heard = Instant::now();
                    (copies.followed.silent_ms, copies.followed.left_ms) = (None, None);
                    return Err("somebody has stopped it there".to_owned());
                }
                why = "no node of the owner has the whole database open".to_owned();
            }
            Ok(Answer::Refused(refused)) => why = refused,
            Ok(_) => why = "it answers something else than it was asked".to_owned(),
            Err(error) => why = format!("{}: {error}", gate.address),
        }
    }
    Err(why)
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

/// The owner has given the application, and all of it is here.
async fn claims(
    desk: &Desk,
    name: &Name,
    given: Option<Wish>,
    copies: &Copies,
) -> Result<(), String> {
    let failed = |error: quorate_runtime_tokio::node::cluster::ClusterError| error.to_string();
    let (Some(mut app), previous, _) = desk.registry().app(name).await.map_err(failed)? else {
        return Ok(());
    };
    let Some(zone) = app.zone.as_mut().filter(|zone| zone.wish() == given) else { return Ok(()) };
    zone.receive(copies.followed.sums());
    let Claim { epoch, .. } = zone.claim;
    // A person wants it to run here, whoever has stopped it before.
    app.stopped = false;
    desk.registry().take(&app, previous, desk.house.node.id()).await.map_err(failed)?;
    info!(app = %name, epoch, "this zone goes on with it: the other one has given it");
    Ok(())
}
