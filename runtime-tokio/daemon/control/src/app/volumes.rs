//! Selects a volume, and copies plain files out of it.

use std::path::{Component, Path, PathBuf};

use quorate_app_host::{Export, Source};
use quorate_core::apps::record::App;
use quorate_core::apps::values::Name;
use quorate_stack::locate;

use super::restore::restore_point;
use super::{Apps, missing};
use crate::protocol::{Code, Failure};

/// Returns the image's name, and the requested volume or else the only one.
pub(crate) fn select<'a>(
    app: &'a App,
    requested: Option<&str>,
) -> Result<(&'a Name, Name), Failure> {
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

pub(crate) fn absolute(path: String) -> Result<PathBuf, Failure> {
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
    /// Returns when a past state was recorded.
    pub(crate) async fn copy_out(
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
