//! The node's side of a restore: verify the backup, check the target, and only then write.

mod arrivals;
mod contents;
mod everything;
pub(crate) mod layout;
mod nodes;
mod running;
mod shipped;
mod stores;

use quorate_backup::{Contents, Manifest, Origin, Part, Repository};
use quorate_core::apps::restore::consent::{Destination, Method, Refusal};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;

use super::marker::Marker;
use super::registry::{SavedRegistry, lacking};
use super::support::{Source, backups, failure, has_user_keys, refused};
use super::{app, audit, half_restored, stage, store};
use crate::boxed::boxed;
use crate::date::utc;
use crate::failures::node_failure;
use crate::handles::{NodeHandles, Replies};
use crate::protocol::backup::{BackupDoc, ProgressDoc, RestoreOptions, RestoreScope, RestoredDoc};
use crate::protocol::{Code, Failure};
use arrivals::Arrivals;

/// Checks that the node can accept a restore. Returns a description of the data that the restore
/// would overwrite, if any.
pub(crate) async fn check(
    handles: &NodeHandles,
    scope: &RestoreScope,
    origin: &Origin,
) -> Result<Option<String>, Failure> {
    let (marker, mut used) = (Marker::read(&handles.data)?.map(|marker| marker.origin), None);
    let destination = match (scope, &marker) {
        (_, Some(unfinished)) => Destination::Unfinished {
            is_repeated: matches!(scope, RestoreScope::All) && unfinished == origin,
        },
        (RestoreScope::All, None) => {
            let in_cluster = handles.node.quick_status().await.map_err(node_failure)?.in_cluster;
            if in_cluster && !handles.node.cluster().is_external() {
                return running::check(handles, origin, None).await.map(|_| None);
            }
            used = store::with_keys(handles).await?;
            Destination::Node { in_cluster, has_keys: used.is_some() }
        }
        (RestoreScope::Store { into, .. }, None) => match store::find(handles, into) {
            Some(target) => Destination::Part { has_data: has_user_keys(&target.node).await? },
            None => Destination::Part { has_data: false },
        },
        (RestoreScope::App { name }, None) => {
            Destination::Part { has_data: app::exists(handles, &app_name(name)?).await? }
        }
    };
    let when = utc(marker.as_ref().unwrap_or(origin).created_ms);
    let advice = "Restore on a new node with an empty data directory, or choose one part with --store or --app";
    match (destination.admit(false), scope) {
        (Ok(_), _) => Ok(None),
        (Err(Refusal::NeedsConsent), RestoreScope::Store { into, .. }) => Ok(Some(format!(
            "Store `{into}` will be reset to {when} on all members: later keys are deleted, and later values replaced."
        ))),
        (Err(Refusal::NeedsConsent), RestoreScope::App { name }) => Ok(Some(format!(
            "`{name}` will be stopped, and its definition and databases reset to {when}."
        ))),
        (Err(Refusal::Unfinished), _) => Err(refused(format!(
            "the restore of the backup from {when} is unfinished: repeat that restore (`quorate \
             backup list` shows its --id), or start with an empty data directory"
        ))),
        (Err(Refusal::InCluster), _) => Err(running::external_registry()),
        (Err(_), _) => {
            let name = used.unwrap_or_default();
            Err(refused(format!("store `{name}` of this node is not empty. {advice}")))
        }
    }
}

fn app_name(name: &str) -> Result<Name, Failure> {
    name.parse::<Name>().map_err(|wrong| Failure::new(Code::Usage, wrong.to_string()))
}

pub(crate) async fn restore(
    handles: &NodeHandles,
    file: &str,
    options: &RestoreOptions,
    replies: &Replies<ProgressDoc>,
) -> Result<RestoredDoc, Failure> {
    let staged = backups(handles)?.held().take(&handles.data, file)?;
    let busy = backups(handles)?.busy().try_lock();
    let _busy = busy.map_err(|_| {
        refused("a restore or a scheduled backup is running: wait for it to finish")
    })?;
    let repository = Repository::from_file(staged, "the uploaded file").await;
    let repository = repository.map_err(|error| Failure::usage(error.to_string()))?;
    let id = repository.ids().await.map_err(failure)?.pop().unwrap_or_default();
    let manifest = repository.manifest(&id).await.map_err(failure)?;
    let mut source = Source { repository, manifest, replies };
    stage::check_complete(&source.manifest, options)?;
    stage::verify(&source, |_| true).await?;
    let saved = read_registry(&mut source, options).await?;
    if let Some(what) = check(handles, &options.scope, &source.manifest.origin).await?
        && !options.overwrite
    {
        return Err(refused(format!("{what} Confirm to continue")));
    }
    let mut arrived = None;
    let mut todo = match &options.scope {
        RestoreScope::All if has_own_cluster(handles).await? => {
            let saved = saved.unwrap_or_default();
            let arrivals = Arrivals::new(handles, &source, saved, None, options);
            let (todo, doc) = boxed(|| running::restore(arrivals)).await?;
            arrived = Some(doc);
            todo
        }
        RestoreScope::All => {
            audit::restore(handles, &source).await?;
            everything::restore(handles, &source, saved, options).await?
        }
        RestoreScope::Store { name, into } => {
            one_store(handles, &source, (name, into), options.overwrite).await?
        }
        RestoreScope::App { name } => {
            let name = app_name(name)?;
            boxed(|| app::restore(handles, &source, None, &name, options)).await?
        }
    };
    todo.extend(source.manifest.parts.iter().filter_map(|part| conflicts(part, &options.scope)));
    let notes = source.manifest.notes.iter();
    todo.extend(notes.map(|note| format!("check what was noted when the backup was made: {note}")));
    let left_out = left_out(&source.manifest, &options.scope);
    Ok(RestoredDoc { todo, left_out, arrived })
}

/// Returns whether the node is in a cluster that no interrupted restore has founded.
async fn has_own_cluster(handles: &NodeHandles) -> Result<bool, Failure> {
    let in_cluster = handles.node.quick_status().await.map_err(node_failure)?.in_cluster;
    Ok(in_cluster && Marker::read(&handles.data)?.is_none())
}

/// Reads the registry for a full restore. One that is not whole makes the backup incomplete, which
/// earlier versions did not record.
async fn read_registry(
    source: &mut Source<'_>,
    options: &RestoreOptions,
) -> Result<Option<SavedRegistry>, Failure> {
    if options.scope != RestoreScope::All {
        return Ok(None);
    }
    let saved = SavedRegistry::read(source).await?;
    let gap = saved.as_ref().and_then(|saved| saved.incomplete).map(lacking);
    let missing = &mut source.manifest.missing;
    missing.extend(gap.filter(|gap| !missing.contains(gap)));
    stage::check_complete(&source.manifest, options)?;
    Ok(saved)
}

/// Lists what the backup lacks, and what a restore of `scope` does not take from it.
fn left_out(manifest: &Manifest, scope: &RestoreScope) -> Vec<String> {
    let BackupDoc { mut missing, left_out, registry_keys, .. } = manifest.into();
    match scope {
        RestoreScope::All => {
            missing.extend(left_out);
            let maintenance = "the old cluster's membership, cordons, drains and links to zones";
            missing.extend(registry_keys.map(|_| maintenance.to_owned()));
        }
        RestoreScope::Store { name, .. } => missing.push(format!(
            "everything outside store `{name}`; its history and authorship; its access tokens and \
             artifacts, unless the restore has created it under the same name"
        )),
        RestoreScope::App { name } => missing.push(format!(
            "everything that does not belong to `{name}`, such as the keys of the stores and the registry"
        )),
    }
    missing
}

/// Reports that the restore has resolved the conflicts in `part`, if it holds any.
fn conflicts(part: &Part, scope: &RestoreScope) -> Option<String> {
    let Contents::Conflicts { store } = &part.contents else { return None };
    let is_restored = match scope {
        RestoreScope::All => true,
        RestoreScope::Store { name, .. } => name == store,
        RestoreScope::App { .. } => false,
    };
    is_restored.then(|| {
        format!(
            "store `{store}` had {} conflicting writes. Each key now has the value that reads \
             returned when the backup was made",
            part.keys
        )
    })
}

async fn one_store(
    handles: &NodeHandles,
    source: &Source<'_>,
    (name, into): (&str, &str),
    has_consent: bool,
) -> Result<Vec<String>, Failure> {
    let Contents::Store { only_for, .. } = &store::part(source, name)?.contents else {
        unreachable!("`store::part` returns only store parts")
    };
    let members = handles.node.quick_status().await.map_err(node_failure)?.members;
    let only_for = only_for.as_ref().map(|ids| {
        let members = members.iter().map(|member| member.node);
        members.filter(|node: &NodeId| ids.contains(&node.to_string())).collect()
    });
    let is_new = store::find(handles, into).is_none();
    let target = store::open(handles, into, only_for).await?;
    let destination = Destination::Part { has_data: has_user_keys(&target.node).await? };
    let written = |_| refused(format!("store `{into}` is no longer empty: run the restore again"));
    let method = destination.admit(has_consent).map_err(written)?;
    store::begin(source, name, &target).await?;
    match method {
        Method::Replace => store::replace(source, name, &target).await?,
        Method::Fill => store::fill(source, name, &target, is_new && name == into).await?,
    }
    half_restored::unmark(&target).await?;
    Ok(Vec::new())
}
