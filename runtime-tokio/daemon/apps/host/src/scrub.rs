//! Verifies the applications' files on this node, one bounded part at a time.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::data::replicas::may_extract;
use quorate_core::apps::record::{App, State};
use quorate_core::apps::values::Name;
use quorate_replica_host::databases::damage::{Damage, DamageReporter};
use quorate_replica_host::databases::scrub::{ClosedReplica, DatabasePart, Progress};
use quorate_replica_host::databases::{directories, path_of};
use quorate_replica_host::zones::StandbyScrubber;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use crate::handle::Apps;
use crate::provision::scrub::ArtifactPart;
use crate::registry::Registry;
use crate::standby_files::Extracted;

/// A replica that does not answer in this time is skipped.
const TIMEOUT: Duration = Duration::from_secs(10);
/// So is one that is not open after this time.
const OPEN_PATIENCE: Duration = Duration::from_secs(3);

/// The result of one call to [`Apps::scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scrubbed {
    /// The number of bytes that were verified.
    pub bytes: u64,
    /// The cursor for the next call, or `None` at the end of a pass.
    pub next: Option<(String, u64)>,
    /// The damaged files, each with its defect. Their repair has begun.
    pub damaged: Vec<(PathBuf, String)>,
    /// Whether the rest of a replica or directory could not be read.
    pub is_skipped: bool,
}

/// Files that are verified in sequence.
enum Part {
    Artifact(ArtifactPart),
    Database(DatabasePart),
    Extracted(Extracted),
    Standby(StandbyScrubber),
}

impl Part {
    fn damage(&self) -> DamageReporter {
        match self {
            Part::Artifact(it) => it.damage.clone(),
            Part::Database(it) => it.damage(),
            Part::Extracted(it) => it.damage.clone(),
            Part::Standby(it) => it.damage.clone(),
        }
    }

    /// Gives a replica time to open. A failure because of damage, found after `last_id`, is a result.
    async fn scrub_patiently(&self, index: u64, last_id: u64) -> Progress {
        let deadline = Instant::now() + OPEN_PATIENCE;
        loop {
            match timeout(TIMEOUT, self.scrub(index))
                .await
                .unwrap_or_else(|late| Err(io::Error::other(late).into()))
            {
                Err(_) if !self.damage().since(last_id).is_empty() => return Ok((0, None)),
                Err(_) if Instant::now() < deadline => sleep(OPEN_PATIENCE / 20).await,
                scrubbed => return scrubbed,
            }
        }
    }

    async fn scrub(&self, index: u64) -> Progress {
        match self {
            Part::Artifact(it) => it.scrub(index).await,
            Part::Database(it) => it.scrub(index).await,
            Part::Extracted(it) => it.scrub(index).await,
            Part::Standby(it) => it.scrub(index).await,
        }
    }
}

impl Apps {
    /// Verifies about a megabyte of this node's replicas, histories and directories, and starts the
    /// repair of any damage. A pass starts with the cursor `(String::new(), 0)`.
    pub async fn scrub(&self, (name, index): (String, u64)) -> Scrubbed {
        let mut parts = self.parts().await.into_iter().skip_while(|(it, _)| *it < name);
        let Some((current, part)) = parts.next() else { return Scrubbed::default() };
        let following = parts.next().map(|(name, _)| (name, 0));
        drop(parts);
        let index = if current == name { index } else { 0 };
        let damage = part.damage();
        let last_id = damage.last_id();
        let is_under_repair = !damage.unrepaired().is_empty();
        let scrubbed = match is_under_repair && index == 0 {
            true => Ok((0, None)),
            false => part.scrub_patiently(index, last_id).await,
        };
        drop(part);
        let mut is_skipped = false;
        if let Err(why) = &scrubbed
            && self.parts().await.iter().any(|(name, _)| *name == current)
        {
            warn!(
                part = current,
                why = why.to_string(),
                "cannot scrub this part of an application"
            );
            is_skipped = true;
        }
        let (bytes, next) = scrubbed.unwrap_or_default();
        Scrubbed {
            bytes,
            is_skipped,
            next: next.map(|index| (current, index)).or(following),
            damaged: damage.since(last_id).into_iter().map(|it| (it.file, it.what)).collect(),
        }
    }

    /// Returns the latest damage that this node has found in its applications' files, oldest first.
    #[must_use]
    pub fn damage(&self) -> Vec<Damage> {
        self.node_context.damage.all()
    }

    /// Returns the directories in which the applications on this node, or `only` one, have their data.
    pub async fn data_directories(&self, only: Option<&Name>) -> Vec<PathBuf> {
        let view = Registry::new(self.node.cluster()).heard().await.unwrap_or_default();
        let folder = &self.node_context.folder;
        let mut all = Vec::new();
        let apps = view.apps().filter(|(name, _)| only.is_none_or(|only| only == *name));
        for (name, app) in apps.filter(|(name, _)| folder.join(name.as_str()).exists()) {
            let databases =
                app.definition.database.values().map(|it| path_of(folder, name, &it.path));
            all.extend(databases.filter_map(|it| Some(it.parent()?.to_owned())));
            all.extend(app.definition.files.iter().map(|it| path_of(folder, name, it)));
            all.extend(["database", "past"].map(|it| folder.join(name.as_str()).join(it)));
        }
        all
    }

    /// Returns the application's directories, if it is stopped or this node is one of its standbys.
    fn extracted(&self, App { definition, stopped, .. }: &App) -> Option<Extracted> {
        let is_stopped = *stopped && self.databases(&definition.name).is_empty();
        let state = self.local.reports.borrow().get(&definition.name).map(|it| it.state);
        if !is_stopped && state != Some(State::StandingBy) {
            return None;
        }
        let config = directories(&self.node_context.folder, self.node.id(), definition)?;
        let damage = self.node_context.damage.reporter(&definition.name, &config.state);
        Some(Extracted {
            config,
            pass: self.node_context.extracted_pass.clone(),
            damage,
            is_stopped,
        })
    }

    fn artifact(&self, App { definition, .. }: &App) -> Option<ArtifactPart> {
        let directory = self.local.provisions.directory(definition)?;
        let state = self.local.reports.borrow().get(&definition.name).map(|it| it.state);
        Some(ArtifactPart {
            provisions: self.local.provisions.clone(),
            definition: Box::new(definition.clone()),
            damage: self.node_context.damage.reporter(&definition.name, directory.parent()?),
            directory,
            is_idle: state.is_none_or(|it| it == State::StandingBy),
        })
    }

    /// Returns the parts, sorted by their names in a cursor.
    async fn parts(&self) -> Vec<(String, Part)> {
        let mut parts = Vec::new();
        // A node without a cluster has no applications.
        let view = Registry::new(self.node.cluster()).heard().await.unwrap_or_default();
        for (_, app) in view.apps().filter(|(name, _)| self.databases(name).is_empty()) {
            let closed = ClosedReplica::parts(&self.node_context, &view, app);
            parts.extend(closed.into_iter().map(|(name, it)| (name, Part::Database(it))));
        }
        for (name, app) in view
            .apps()
            .filter(|(name, app)| app.stopped || may_extract(&view, name, self.node.id()))
        {
            let extracted = self.extracted(app);
            parts.extend(extracted.map(|it| (format!("{name}/extracted"), Part::Extracted(it))));
        }
        for (name, app) in view.apps() {
            parts.extend(
                self.artifact(app).map(|it| (format!("{name}/artifact"), Part::Artifact(it))),
            );
        }
        for database in self.local.databases.borrow().values().flatten() {
            parts.extend(database.parts().into_iter().map(|(name, it)| (name, Part::Database(it))));
        }
        for (app, standby) in self.local.standbys.borrow().iter() {
            parts.push((format!("{app}/zone"), Part::Standby(standby.clone())));
        }
        parts.sort_by(|(left, _), (right, _)| left.cmp(right));
        parts
    }
}
