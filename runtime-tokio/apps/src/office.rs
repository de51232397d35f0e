//! Campaigning for a singleton's name, and holding it until the program has ended; and the same for the placer's.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_core::apps::agent::{Command, Office as News};
use quorate_core::apps::record::{Key, PLACER};
use quorate_core::apps::words::Name;
use quorate_core::apps::zone::Zone;
use quorate_core::hooks::PARTING_PERCENT;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError};
use quorate_runtime_tokio::node::leadership::{Campaign, FOREVER, Guard};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use crate::RETRY;
use crate::databases::{Database, until_open};
use crate::guard::boot_ns;
use crate::presence;
use crate::registry::Registry;
use crate::zones::Desk;

/// So often in a lease's time it is looked whether it was renewed.
const LOOKS: u32 = 30;
/// Two readings of one time differ by less, in nanoseconds.
const SAME_NS: u64 = 1_000_000;
/// Giving a name back takes no longer: after that it ends with its lease.
const PARTING: Duration = Duration::from_secs(1);

/// A program is told to end when so much is left of what its zone's witness has granted, and begins with more.
const ZONE_PARTING: Duration = Duration::from_millis(1_500);

/// A candidacy, or a name that is held.
#[derive(Debug)]
pub(crate) struct Office {
    leave: CancellationToken,
    /// Until when it is held if nothing more is heard, as [`boot_ns`] counts; nothing as long as it is not.
    pub(crate) until: watch::Receiver<Option<u64>>,
    /// The lease with which it is held, once it is.
    pub(crate) lease: Arc<OnceLock<u64>>,
}

impl Office {
    /// Campaigns for `name`, on behalf of `app`, until told to [leave](Self::leave).
    pub(crate) fn campaign(
        cluster: Cluster,
        (app, name): (Name, &Key),
        (priority, ttl): (u8, Duration),
        tell: mpsc::Sender<Command>,
        before: Before,
    ) -> Office {
        let (leave, (note, until)) = (CancellationToken::new(), watch::channel(None));
        let campaign = Campaign { priority, ttl, ..Campaign::new(name.text()) };
        let (left, lease) = (leave.clone(), Arc::default());
        let voice = Voice { app, tell, lease: Arc::clone(&lease) };
        tokio::spawn(async move {
            hold(&cluster, &campaign, &left, &note, &voice, before).await;
            voice.say(News::Left).await;
        });
        Office { leave, until, lease }
    }

    /// Gives the name back, or the place in the queue.
    pub(crate) fn leave(&self) {
        self.leave.cancel();
    }
}

/// What has to be so before a name is asked for.
pub(crate) struct Before {
    /// The databases that are open here, if the program has any.
    pub(crate) databases: Option<watch::Receiver<BTreeMap<Name, Vec<Database>>>>,
    pub(crate) zones: Desk,
}

impl Before {
    /// The program's databases. They are waited for: without them here it would run, and nobody would copy what it commits.
    async fn databases(&mut self, voice: &Voice) -> Vec<Database> {
        let Some(shown) = &mut self.databases else { return Vec::new() };
        if !shown.borrow().contains_key(&voice.app) {
            voice.say(News::Behind).await;
        }
        until_open(shown, &voice.app).await
    }

    /// Waits until these are no longer the application's databases, as after a change of `path`. Their successors cannot open
    /// while anybody holds on to them.
    async fn until_replaced(&mut self, app: &Name, databases: &[Database]) {
        let is_replaced = |shown: &BTreeMap<Name, Vec<Database>>| {
            shown.get(app).is_none_or(|now| now != databases)
        };
        if let Some(shown) = &mut self.databases
            && shown.wait_for(is_replaced).await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }
}

/// Who tells the machine of a name.
struct Voice {
    app: Name,
    tell: mpsc::Sender<Command>,
    lease: Arc<OnceLock<u64>>,
}

impl Voice {
    async fn say(&self, news: News) {
        // A machine that has stopped need not know.
        let _ = self.tell.send(Command::Office { app: self.app.clone(), news }).await;
    }
}

async fn hold(
    cluster: &Cluster,
    campaign: &Campaign,
    leave: &CancellationToken,
    note: &watch::Sender<Option<u64>>,
    voice: &Voice,
    mut before: Before,
) {
    let granted = async {
        loop {
            let databases = &before.databases(voice).await;
            tokio::select! {
                biased;
                () = before.until_replaced(&voice.app, databases) => continue,
                () = are_fit(databases, voice) => {}
            }
            let stood = tokio::select! {
                biased;
                stood = stand(cluster, campaign, Some(voice)) => stood,
                // Without all commits it must not go on: others have their turn.
                () = any_unfit(databases) => continue,
                () = before.until_replaced(&voice.app, databases) => continue,
            };
            match stood {
                Ok(guard) if may_run(cluster, &voice.app, &guard, &before.zones).await => {
                    return Some(guard);
                }
                // This node is about to hear so, too.
                Ok(guard) => drop(guard.release().await),
                Err(ClusterError::Stopped) => return None,
                Err(error) => debug!(%error, "no campaign for an application"),
            }
            sleep(RETRY).await;
        }
    };
    let Some(Some(guard)) = leave.run_until_cancelled(granted).await else {
        // A place in the queue is given up in the background.
        return leave.cancelled().await;
    };
    let vigils = &before.zones.vigils;
    let left = || {
        let own = guard.valid_until().saturating_duration_since(Instant::now());
        vigils.left(&voice.app).map_or(own, |zones| zones.min(own))
    };
    note.send_replace(Some(until(left)));
    let _ = voice.lease.set(guard.lease());
    voice.say(News::Won { token: guard.token() }).await;
    let parting = campaign.ttl * PARTING_PERCENT / 100;
    let keep = async {
        loop {
            tokio::select! {
                biased;
                () = guard.ending(parting) => break,
                // The guard of the program and its address know until when they may be here.
                () = sleep((campaign.ttl / LOOKS).min(ZONE_PARTING / 4)) => drop(note.send_if_modified(|known| {
                    let now = until(left);
                    let is_news = known.is_none_or(|known| known.abs_diff(now) > SAME_NS);
                    if is_news {
                        *known = Some(now);
                    }
                    is_news
                })),
            }
            if vigils.left(&voice.app).is_some_and(|left| left <= ZONE_PARTING) {
                warn!(app = %voice.app, "neither its witness nor the other zones renew its lease: it ends here");
                break;
            }
        }
        let within_ms = u64::try_from(left().as_millis()).unwrap_or(u64::MAX);
        voice.say(News::Ending { within_ms }).await;
    };
    leave.run_until_cancelled(keep).await;
    leave.cancelled().await;
    match timeout(PARTING, guard.release()).await {
        Ok(Ok(())) => {}
        _ => debug!("the name ends with its lease"),
    }
}

/// Whether the program may begin, as it stands now that the name is held. Another zone may have been given the application since this
/// node heard of it last; then it has seen that nobody held the name.
async fn may_run(cluster: &Cluster, name: &Name, guard: &Guard, zones: &Desk) -> bool {
    let registry = Registry::new(cluster.clone());
    let mut is_sure = false;
    let read = async {
        loop {
            match registry.app(name).await {
                Ok((Some(app), ..)) if app.zone.is_some() && !is_sure => {
                    zones.until_sure(name).await;
                    is_sure = true;
                }
                Ok((Some(app), ..))
                    if app.runs() && app.zone.as_ref().and_then(Zone::witnessed).is_some() =>
                {
                    if zones.vigils.lasts(name, 2 * ZONE_PARTING).await {
                        return true;
                    }
                }
                Ok((app, ..)) => return app.is_none_or(|app| app.runs()),
                Err(_) => sleep(RETRY).await,
            }
        }
    };
    tokio::select! {
        may = read => may,
        _ = guard.lost() => false,
    }
}

/// Waits until this node's copies of all databases may go on, and says if that takes time.
async fn are_fit(databases: &[Database], voice: &Voice) {
    let mut told = false;
    for database in databases {
        tokio::select! {
            biased;
            () = database.until_fit(true) => continue,
            () = std::future::ready(()), if !told => {}
        }
        told = true;
        voice.say(News::Behind).await;
        database.until_fit(true).await;
    }
}

async fn any_unfit(databases: &[Database]) {
    let mut all = JoinSet::new();
    for database in databases {
        let database = database.clone();
        all.spawn(async move { database.until_fit(false).await });
    }
    if all.join_next().await.is_none() {
        std::future::pending::<()>().await;
    }
}

async fn stand(
    cluster: &Cluster,
    campaign: &Campaign,
    voice: Option<&Voice>,
) -> Result<Guard, ClusterError> {
    let candidacy = cluster.campaign(campaign.clone()).await?;
    if let Some(voice) = voice.filter(|_| !candidacy.is_held()) {
        voice.say(News::Queued).await;
    }
    candidacy.wait_for_leadership(FOREVER).await
}

/// When what is `left` is over. The clock is read first: what passes in between only shortens it.
fn until(left: impl Fn() -> Duration) -> u64 {
    let now = boot_ns();
    now.saturating_add(u64::try_from(left().as_nanos()).unwrap_or(u64::MAX))
}

/// Campaigns for the name whose holder says what runs where, as long as the handle is kept. Notes the token.
pub(crate) fn placer(cluster: Cluster, noted: watch::Sender<Option<u64>>) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let campaign = Campaign { ttl: presence::TTL, ..Campaign::new(PLACER) };
        loop {
            match stand(&cluster, &campaign, None).await {
                Ok(guard) => {
                    noted.send_replace(Some(guard.token()));
                    guard.lost().await;
                    noted.send_replace(None);
                }
                Err(ClusterError::Stopped) => return,
                Err(error) => debug!(%error, "no campaign for saying what runs where"),
            }
            sleep(RETRY).await;
        }
    }))
}
