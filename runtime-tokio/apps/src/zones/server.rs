//! Answering other zones: whose an application is, and what its databases have.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_core::apps::record::{App, Key};
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::{Said, Zone};
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{ClusterError, Read};
use quorate_runtime_tokio::streams::Stream;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::Desk;
use super::speech::{
    Answer, MAX_WORD_BYTES, Met, PATIENCE, Question, ROOM, Rests, Stands, VOID_TICKET, What,
};
use crate::databases::Database;
use crate::spoken::{hear, say};

/// So many are answered at once; who comes then is turned away.
const MAX_ASKING: usize = 64;
/// Who has everything is told so after so long, if nothing new comes before,
const NEWS: Duration = Duration::from_secs(1);
/// which is looked at this often.
const LOOK: Duration = Duration::from_millis(50);
/// Sending what another zone lacks may take so long.
const PAGES: Duration = Duration::from_secs(3_600);

type Databases = watch::Receiver<BTreeMap<Name, Vec<Database>>>;

/// Answers until the node stops.
pub(super) async fn serve(desk: Desk, databases: Databases) {
    let mut incoming = desk.streams.listen(ROOM);
    let asking = std::sync::Arc::new(Semaphore::new(MAX_ASKING));
    while let Some((peer, stream)) = incoming.next().await {
        let Ok(place) = std::sync::Arc::clone(&asking).try_acquire_owned() else { continue };
        let (desk, databases) = (desk.clone(), databases.clone());
        tokio::spawn(async move {
            if let Err(error) = answer(&desk, &databases, peer, stream).await {
                debug!(peer = %peer.short(), %error, "a node of another zone was not answered");
            }
            drop(place);
        });
    }
}

async fn answer(
    desk: &Desk,
    databases: &Databases,
    peer: NodeId,
    mut stream: Stream,
) -> io::Result<()> {
    let question: Question = timeout(PATIENCE, hear(&mut stream, MAX_WORD_BYTES)).await??;
    let name = &question.app;
    let (app, zone) = match found(desk, &question).await {
        Ok(found) => found,
        Err(_) if is_unknown(desk, &question).await => {
            return say(&mut stream, &[Answer::Unknown]).await;
        }
        Err(why) => return say(&mut stream, &[Answer::Refused(why)]).await,
    };
    let answer = match question.what {
        What::Meet => Answer::Met(Met::new(zone.says(Vec::new()), &app.definition)),
        What::Said(said, has) => {
            let follows = has.is_some();
            if follows {
                desk.parting.follows(name, peer, false);
            }
            let answered = answered(desk, databases, name, (&zone, &said), has.clone()).await;
            if let Ok(Answer::Said { rests: Some(Rests::Leaves), stands, .. }) = &answered
                && follows
            {
                desk.parting.follows(name, peer, *stands == has);
            }
            answered.unwrap_or_else(Answer::Refused)
        }
        What::Vote(said, ask, _) => {
            desk.vote(name, &said, &ask).await.unwrap_or_else(Answer::Refused)
        }
        What::Pages(database) => {
            let here = databases.borrow().get(name).cloned().unwrap_or_default();
            let Some(database) = here.into_iter().find(|here| *here.name() == database) else {
                return say(&mut stream, &[Answer::Refused("it is not here".to_owned())]).await;
            };
            say(&mut stream, &[Answer::Pages]).await?;
            return timeout(PAGES, database.send_pages(stream)).await?;
        }
    };
    say(&mut stream, &[answer]).await
}

/// The application that is asked about, if whoever asks knows its secret.
async fn found(desk: &Desk, question: &Question) -> Result<(App, Zone), String> {
    let read = desk.registry().heard_app(&question.app).await;
    let app = read.map_err(|error| error.to_string())?;
    let zone = app.as_ref().and_then(|app| app.zone.clone());
    match (app, zone.filter(|zone| knows(zone, question))) {
        (Some(app), Some(zone)) => Ok((app, zone)),
        _ => Err(VOID_TICKET.to_owned()),
    }
}

/// Hashes are compared, so that the time it takes tells nothing.
fn knows(zone: &Zone, question: &Question) -> bool {
    Hash::of(zone.secret.as_bytes()) == Hash::of(question.secret.as_bytes())
}

/// Whether this is the zone that is asked for its vote, and a majority of it says that it has no part in the application.
async fn is_unknown(desk: &Desk, question: &Question) -> bool {
    let What::Vote(.., asked) = &question.what else { return false };
    let status = desk.house.node.cluster().status().await;
    if !status.is_ok_and(|status| status.cluster.is_some_and(|own| own.0 == asked.0)) {
        return false;
    }
    match desk.registry().app(&question.app).await {
        Ok((Some(app), ..)) => app.zone.is_none_or(|zone| !knows(&zone, question)),
        // What is there and cannot be read is a later version's.
        Ok((None, written, _)) => written == 0,
        Err(_) => false,
    }
}

async fn answered(
    desk: &Desk,
    databases: &Databases,
    name: &Name,
    (zone, said): (&Zone, &Said),
    has: Option<Stands>,
) -> Result<Answer, String> {
    let mut zone = desk.hear(name, zone, said).await?;
    let until = Instant::now() + NEWS;
    loop {
        // First of all: what stands there afterwards is all that the program did.
        let given = match zone.gives {
            Some(_) => {
                zone.has_given(has_ended(desk, name).await.map_err(|error| error.to_string())?)
            }
            None => None,
        };
        // What another one is given is nothing to whoever asks.
        let given = given.filter(|wish| wish.claim.zone == said.zone);
        let stands = match zone.owns() {
            true => stands(databases, name).await,
            false => None,
        };
        let leaves = desk.parting.leaves(name);
        let waits = zone.owns() && has.is_some() && (stands == has || stands.is_none()) && !leaves;
        if !waits || given.is_some() || Instant::now() >= until {
            let said = Box::new(zone.says(Vec::new()));
            let rests = match leaves {
                true => Some(Rests::Leaves),
                // Without a majority it could not be given either.
                false if zone.owns() && stands.is_none() && has.is_some() => {
                    let read = desk.registry().app(name).await;
                    let (app, ..) = read.map_err(|error| error.to_string())?;
                    app.filter(|app| app.stopped).map(|_| Rests::Stopped)
                }
                false => None,
            };
            return Ok(Answer::Said { said, stands, given, rests });
        }
        sleep(LOOK).await;
        let read = desk.registry().heard_app(name).await.map_err(|error| error.to_string())?;
        if let Some(now) = read.and_then(|app| app.zone) {
            zone = now;
        }
    }
}

/// Whether nothing of the program is left on any node, and none may begin: whoever wins its name from now on reads that it must
/// not.
async fn has_ended(desk: &Desk, name: &Name) -> Result<bool, ClusterError> {
    let view = desk.registry().view().await?;
    if view.app(name).is_none_or(App::runs) || view.reports(name).any(|(_, it)| it.is_at_work()) {
        return Ok(false);
    }
    let held =
        desk.house.node.cluster().name(Key::App(name.clone()).text(), Read::Linearizable).await?;
    Ok(held.is_none_or(|name| name.holder.is_none()))
}

/// How far the databases here are, if this node has every commit that the program was told of.
async fn stands(databases: &Databases, name: &Name) -> Option<Stands> {
    let all = databases.borrow().get(name).cloned()?;
    let mut stands = Stands::new();
    for database in all {
        stands.insert(database.name().clone(), database.stands().await?);
    }
    Some(stands)
}
