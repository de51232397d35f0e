//! What a failover can lose by design. It follows from the settings alone, so it is no warning.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::definition::Definition;
use crate::definition::volumes::SyncReplies;
use crate::record::{App, View};
use crate::values::{Name, Span};

/// One kind of acknowledged data that a failover can lose. Its text completes "a failover can lose".
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// Every commit waits for another node, and there is no other replicated data.
    Nothing,
    /// No data is replicated.
    Everything,
    /// Each partition's directory is on one node.
    Partitions,
    /// Commits are acknowledged this long before the replicas must have them.
    Lag(Span),
    /// Commits to this database continue without another replica.
    OneCopy(Name),
    /// The same for the file archive.
    OneCopyOfFiles,
    /// Only an fsync, a commit and these replies wait for the directories.
    UnsyncedFiles(SyncReplies),
    /// Writes to the volumes continue without another replica.
    OneCopyOfVolumes,
    /// Only an fsync, and these replies, wait for the volumes.
    UnsyncedVolumes(SyncReplies),
    /// Replication between zones is asynchronous.
    Zone,
    /// A stack uses this of its machine.
    Local(String),
    /// A stack's containers are created anew.
    Containers,
}

/// What a failover can lose: `nothing`, `everything`, or else the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum LossKind {
    Nothing,
    Everything,
    MaxLag,
    Copies,
    Files,
    Volume,
    PartitionData,
    Local,
    Containers,
    Zone,
}

impl Loss {
    /// Returns a stable name for scripts.
    #[must_use]
    pub fn kind(&self) -> LossKind {
        match self {
            Loss::Nothing => LossKind::Nothing,
            Loss::Everything => LossKind::Everything,
            Loss::Partitions => LossKind::PartitionData,
            Loss::Lag(_) => LossKind::MaxLag,
            Loss::OneCopy(_) | Loss::OneCopyOfFiles | Loss::OneCopyOfVolumes => LossKind::Copies,
            Loss::UnsyncedVolumes(_) => LossKind::Volume,
            Loss::UnsyncedFiles(_) => LossKind::Files,
            Loss::Zone => LossKind::Zone,
            Loss::Local(_) => LossKind::Local,
            Loss::Containers => LossKind::Containers,
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const ALONE: &str = "that only the primary has, if its disk is lost (`copies = 1`, or a cluster of one node)";
        match self {
            Loss::Nothing => f.write_str("no acknowledged commit"),
            Loss::Everything => f.write_str(
                "all that the program keeps on its node, since it has no `volume`, `database` or `files`",
            ),
            Loss::Partitions => f.write_str(
                "the data of a node's partitions, if that node does not return (`partition_data`)",
            ),
            Loss::Lag(lag) => write!(f, "the last {lag} of acknowledged commits (`max_lag`)"),
            Loss::OneCopy(database) => write!(f, "the commits to `{database}` {ALONE}"),
            Loss::OneCopyOfFiles => write!(f, "the files {ALONE}"),
            Loss::UnsyncedFiles(replies) => {
                f.write_str("changes to `files` that were neither fsynced, nor closed before an fsync or a commit")?;
                waiting(*replies).map_or(Ok(()), |it| write!(f, ", nor made before {it}"))
            }
            Loss::OneCopyOfVolumes => write!(f, "the writes to its volumes {ALONE}"),
            Loss::UnsyncedVolumes(replies) => {
                f.write_str("about the last second of writes to its volumes, but none that preceded an fsync")?;
                waiting(*replies).map_or(Ok(()), |it| write!(f, " or {it}"))
            }
            Loss::Local(what) => f.write_str(what),
            Loss::Containers => f.write_str(
                "what a container writes outside its volumes and mounts, as `docker compose down` does",
            ),
            Loss::Zone => f.write_str("the commits that another zone lacks, if that zone takes over"),
        }
    }
}

/// Describes the replies that wait for the replicas, if any do.
fn waiting(replies: SyncReplies) -> Option<&'static str> {
    match replies {
        SyncReplies::Writes => Some("a reply through Quorate (except to GET, HEAD and OPTIONS)"),
        SyncReplies::All => Some("a reply through Quorate"),
        SyncReplies::Off => None,
    }
}

impl App {
    /// Returns what a failover can lose while the application has no warning. It is never empty.
    #[must_use]
    pub fn failover_losses(&self, view: &View) -> Vec<Loss> {
        let mut definition = self.definition.clone();
        for (name, database) in &mut definition.database {
            database.copies = view.required_copies(&self.definition.name, name);
        }
        losses(&definition, self.zone.is_some())
    }
}

fn losses(definition: &Definition, has_zones: bool) -> Vec<Loss> {
    if definition.partition_data.is_some() {
        return vec![Loss::Partitions];
    }
    if definition.database.is_empty() {
        return vec![Loss::Everything];
    }
    // The archive never lags.
    let can_lag = definition.own_databases().next().is_some();
    let mut losses = Vec::from_iter(definition.max_lag.filter(|_| can_lag).map(Loss::Lag));
    for (name, _) in definition.database.iter().filter(|(_, it)| it.copies < 2) {
        losses.push(match name {
            _ if definition.is_archive(name) => Loss::OneCopyOfFiles,
            _ if definition.is_image(name) => Loss::OneCopyOfVolumes,
            _ => Loss::OneCopy(name.clone()),
        });
    }
    let has_ingress = definition.http.is_some() || !definition.tcp.is_empty();
    let replies =
        if has_ingress { definition.sync_replies.unwrap_or_default() } else { SyncReplies::Off };
    losses.extend(definition.volume_image().map(|_| Loss::UnsyncedVolumes(replies)));
    losses.extend(definition.archive().map(|_| Loss::UnsyncedFiles(replies)));
    if let Some(stack) = &definition.stack {
        losses.extend(stack.local.iter().map(|it| Loss::Local(it.what.clone())));
        losses.push(Loss::Containers);
    }
    losses.extend(has_zones.then_some(Loss::Zone));
    if losses.is_empty() { vec![Loss::Nothing] } else { losses }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;

    use super::*;

    fn of(settings: &str, has_zones: bool) -> Vec<Loss> {
        let text = format!(r#"{{"name":"wiki","run":["/bin/wiki"]{settings}}}"#);
        losses(&serde_json::from_str(&text).unwrap(), has_zones)
    }

    #[test]
    fn each_setting_that_gives_up_data_is_stated() {
        use Loss::*;
        let pages = || OneCopy("pages".parse().unwrap());
        let safe = r#","database":{"pages":{"path":"p.db"}}"#;
        let single = r#","database":{"pages":{"path":"p.db","copies":1}}"#;
        let files = r#","files":["media"]"#;
        let volume = r#","volume":{"data":{"path":"data"}}"#;
        let lag = r#","max_lag":"250ms""#;
        for (settings, expected) in [
            (&[][..], vec![Everything]),
            (&[safe], vec![Nothing]),
            (&[safe, lag], vec![Lag(Span(250))]),
            (&[single, lag], vec![Lag(Span(250)), pages()]),
            (&[files], vec![UnsyncedFiles(SyncReplies::Off)]),
            (&[files, r#","tcp":[{"listen":1,"port":2}]"#], vec![UnsyncedFiles(SyncReplies::All)]),
            (&[volume], vec![UnsyncedVolumes(SyncReplies::Off)]),
            (
                &[volume, r#","tcp":[{"listen":1,"port":2}]"#],
                vec![UnsyncedVolumes(SyncReplies::All)],
            ),
            (&[files, lag], vec![UnsyncedFiles(SyncReplies::Off)]),
            (&[single, files], vec![OneCopyOfFiles, pages(), UnsyncedFiles(SyncReplies::Off)]),
            (&[r#","mode":"ring","partition_data":{"path":"parts"}"#], vec![Partitions]),
        ] {
            assert_eq!(of(&settings.concat(), false), expected, "{settings:?}");
        }
        assert_eq!(of(safe, true), [Zone]);
        assert_eq!(
            Lag(Span(250)).to_string(),
            "the last 250ms of acknowledged commits (`max_lag`)"
        );
    }
}
