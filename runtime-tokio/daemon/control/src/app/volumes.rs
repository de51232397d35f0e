//! `quorate app volume`: copies plain files into and out of a volume.

use std::path::{Component, Path, PathBuf};

use quorate_app_host::{Export, Import, Source};
use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::{App, View};
use quorate_core::apps::values::Name;
use quorate_stack::locate;

use super::restore::{lock_timeout, restore_point};
use super::{Apps, missing, node_names};
use crate::date::utc;
use crate::protocol::{Code, Failure};

/// Returns the image's name, and the requested volume or else the only one.
fn select<'a>(app: &'a App, requested: Option<&str>) -> Result<(&'a Name, Name), Failure> {
    let name = &app.definition.name;
    if app.zone.as_ref().is_some_and(|zone| !zone.owns()) {
        return Err(Failure::refused(format!(
            "`{name}` runs in another zone: run the command there"
        )));
    }
    let all: Vec<&Name> = app.definition.volume.keys().collect();
    let listed = || all.iter().map(|it| format!("`{it}`")).collect::<Vec<_>>().join(", ");
    let Some(image) = app.definition.volume_image() else {
        return Err(Failure::refused(format!(
            "`{name}` has no volume: add one to its definition, as in volume.data = {{ path = \"data\" }}"
        )));
    };
    match (requested, &all[..]) {
        (None, [only]) => Ok((image, (*only).clone())),
        (None, _) => Err(Failure::usage(format!(
            "`{name}` has several volumes: add `--volume` with one of {}",
            listed()
        ))),
        (Some(volume), _) if let Some(known) = all.iter().find(|it| it.as_str() == volume) => {
            Ok((image, (*known).clone()))
        }
        (Some(_), _) if app.definition.stack.is_some() => Err(Failure::usage(format!(
            "the volumes of `{name}` are imported together: omit `--volume`, and give a directory with the layout \
             that `quorate app volume export {name}` writes"
        ))),
        (Some(volume), _) => Err(Failure::not_found(format!(
            "`{name}` has no volume `{volume}`; its volumes are: {}. To reach the files of one that was removed, define it again",
            listed()
        ))),
    }
}

/// Returns the image's name, the volume, and the path in it. A stack's volumes are directories of a single one.
fn select_files<'a>(
    app: &'a App,
    volume: Option<&str>,
    path: &str,
) -> Result<(&'a Name, Name, PathBuf), Failure> {
    let (volume, path) = match &app.definition.stack {
        Some(stack) => {
            (None, locate(stack, volume, path).map_err(|why| Failure::usage(why.to_string()))?)
        }
        None => (volume, path.to_owned()),
    };
    let (image, volume) = select(app, volume)?;
    let relative = inside(app, &volume, &path)?;
    Ok((image, volume, relative))
}

pub(super) fn absolute(path: String) -> Result<PathBuf, Failure> {
    match path.starts_with('/') {
        true => Ok(path.into()),
        false => Err(Failure::usage(format!("`{}` is not an absolute path", path.escape_debug()))),
    }
}

/// Returns a path relative to the volume. It may be given as the program sees it.
fn inside(app: &App, volume: &Name, path: &str) -> Result<PathBuf, Failure> {
    let settings = &app.definition.volume[volume];
    let top = app.definition.container_path(settings).unwrap_or(&settings.path);
    let path = Path::new(path);
    let relative = path.strip_prefix(top).ok().filter(|_| path.is_absolute()).unwrap_or(path);
    let parts = relative.components().filter(|part| *part != Component::CurDir);
    let plain = parts.map(|part| matches!(part, Component::Normal(_)).then_some(part));
    plain.collect::<Option<PathBuf>>().ok_or_else(|| {
        let path = path.display();
        Failure::usage(format!(
            "`{path}` is not in the volume: give a path relative to it, such as uploads/a.png"
        ))
    })
}

impl Apps<'_> {
    pub(super) async fn import_volume(
        &self,
        name: &Name,
        volume: Option<Name>,
        from: Option<String>,
        overwrite: bool,
    ) -> Result<(), Failure> {
        let view = self.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        let (image, volume) = select(app, volume.as_ref().map(Name::as_str))?;
        let replica = self.replica(app, image)?;
        if !app.stopped && view.reports(name).any(|(_, report)| report.token.is_some()) {
            return Err(Failure::refused(format!(
                "`{name}` is running: run `quorate app stop {name}` first"
            )));
        }
        let from = from.map(absolute).transpose()?;
        if from.is_none() {
            self.check_has_own_files(&view, app, &volume).await?;
        }
        self.check_sole_replica(&view, name, image).await?;
        let mut import = Import::new(app.definition.clone(), volume, from);
        import.overwrite = overwrite;
        replica.import_volume(import, lock_timeout(&view, app)).await.map_err(Failure::refused)?;
        let note = self.start_from_here(app).await?;
        self.done(name, "imported", note).await
    }

    /// Checks that the files at a volume's own path are the current ones. After a change from `files`, only
    /// the last primary has those.
    async fn check_has_own_files(
        &self,
        view: &View,
        app: &App,
        volume: &Name,
    ) -> Result<(), Failure> {
        let name = &app.definition.name;
        if app.definition.is_inside_container(&app.definition.volume[volume]) {
            let why =
                format!("the path of `{volume}` is inside the container: add `--from DIRECTORY`");
            return Err(Failure::usage(why));
        }
        let archive =
            quorate_core::apps::definition::files::ARCHIVE.parse().expect("it is a valid name");
        let last = Replicas::of(view, name, &archive).primary();
        let Some(node) = last.filter(|node| *node != self.handles.node.id()) else { return Ok(()) };
        Err(Failure::refused(format!(
            "`{name}` last had its `files` on {}, and this node's may be outdated: run the command there, \
             or choose a directory with `--from`",
            node_names(self.handles).await?.node(node)
        )))
    }

    pub(super) async fn export_volume(
        &self,
        name: &Name,
        volume: Option<String>,
        to: String,
        path: Option<String>,
        at_ms: Option<u64>,
    ) -> Result<(), Failure> {
        let taken_ms = self.copy_out(name, volume, to, path, at_ms).await?;
        self.done(name, "exported", taken_ms.map(|ms| format!("the files are as of {}", utc(ms))))
            .await
    }

    /// Returns when a past state was recorded.
    pub(super) async fn copy_out(
        &self,
        name: &Name,
        volume: Option<String>,
        to: String,
        path: Option<String>,
        at_ms: Option<u64>,
    ) -> Result<Option<u64>, Failure> {
        let view = self.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        let (image, volume, relative) =
            select_files(app, volume.as_deref(), path.as_deref().unwrap_or_default())?;
        let replica = self.replica(app, image)?;
        let to = absolute(to)?;
        if to.symlink_metadata().is_ok() {
            return Err(Failure::refused(format!(
                "{} already exists: choose a new name",
                to.display()
            )));
        }
        if !to.parent().is_some_and(Path::is_dir) {
            return Err(Failure::not_found(format!(
                "the directory of {} does not exist: create it",
                to.display()
            )));
        }
        if let Some(at_ms) = at_ms {
            // Called for its error, which explains why the history does not cover this time.
            restore_point(name, &replica, &Source::Time(at_ms), &[]).await?;
        }
        let mut export = Export::new(volume, to);
        export.path = relative;
        export.at_ms = at_ms;
        let exported = replica.export_volume(export).await;
        exported.map_err(|error| Failure::new(Code::Failed, error.to_string()))
    }
}
