//! `quorate backup restore` for the location of a cluster's backups. The node reads that, with this
//! command's key and credentials.

use std::path::Path;

use quorate_backup::{Location, Passphrase, Repository};
use quorate_control::backup::failure;
use quorate_control::backup::setting::{KeyText, Setting, cluster_place};
use quorate_control::client::prompt::require_confirmation;
use quorate_control::operations::backup::{RestoreCluster, RestoreClusterReply};
use quorate_control::protocol::Failure;
use quorate_control::protocol::backup::{ProgressDoc, RestoredDoc};
use quorate_control::protocol::restore::QuestionDoc;
use quorate_control::session::{Session, ended};

use crate::cli::backup::progress::Progress;
use crate::cli::output::note;

/// Returns whether to restore from the cluster's backups at `location`. It may also have some of
/// `backup create`, one of which `id` then names in full.
pub(super) async fn applies(location: &Location, id: Option<&str>) -> Result<bool, Failure> {
    if !is_layout(location).await? {
        return Ok(false);
    }
    let others = ids(location).await?;
    if let (Some(last), None) = (others.last(), id) {
        note(&format!(
            "using the cluster's continuous backups. For the latest of the single ones there, pass `--id {last}`"
        ));
    }
    Ok(others.iter().all(|other| Some(other.as_str()) != id))
}

/// Returns whether `location` has a cluster's backups.
pub(in crate::cli) async fn is_layout(location: &Location) -> Result<bool, Failure> {
    Ok(!matches!(location, Location::File(_)) && !ids(&cluster_place(location)).await?.is_empty())
}

async fn ids(location: &Location) -> Result<Vec<String>, Failure> {
    Repository::open(location, None).await.map_err(failure)?.ids().await.map_err(failure)
}

/// Returns what gives the node access to `location`.
pub(super) fn access(location: &Location, key: Option<&Passphrase>) -> Result<Setting, Failure> {
    let key = key.and_then(|it| str::from_utf8(it.expose()).ok());
    let key = key.ok_or_else(|| {
        Failure::usage("a cluster's backups need its recovery key: pass --passphrase-file FILE")
    })?;
    Setting::from_environment(location, KeyText(key.to_owned()))
}

/// Has the node restore, and puts its questions to the user.
pub(super) async fn run(
    data: &Path,
    mut request: RestoreCluster,
    is_json: bool,
) -> Result<RestoredDoc, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    loop {
        session.ask(request.clone()).await?;
        let (mut progress, mut last) = (Progress::new(is_json), None);
        while let Some(reply) = session.next().await? {
            match reply.take() {
                Some(RestoreClusterReply::Progress(ProgressDoc { label, done, total })) => {
                    progress.show(&label, done, Some(total));
                }
                other => last = other.or(last),
            }
        }
        drop(progress);

        let QuestionDoc { what, overwrites } = match last {
            Some(RestoreClusterReply::Restored(restored)) => return Ok(restored),
            Some(RestoreClusterReply::Question(question)) => question,
            _ => return Err(ended()),
        };
        let asked = tokio::task::spawn_blocking(move || require_confirmation(&what)).await;
        asked.map_err(|error| Failure::failed(error.to_string()))??;
        request.options.overwrite |= overwrites;
        request.selection.is_confirmed |= !overwrites;
    }
}
