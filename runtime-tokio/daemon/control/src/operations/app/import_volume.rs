//! Copies plain files into a volume, for `quorate app volume import`.

use quorate_app_host::Import;
use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::{App, View};
use quorate_core::apps::values::Name;

use crate::app::restore::lock_timeout;
use crate::app::volumes::{absolute, select};
use crate::app::{Apps, missing, node_names};
use crate::declaration::Route;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<ImportVolume>().routes(&[ROUTE]);

const ROUTE: Route = post("/v1/apps/{name}/volume/import", "importVolume", Permission::Owner)
    .summary("Copy a directory on the node into a volume of a stopped application")
    .sends(from_body)
    .accepts(of::<VolumeImport>)
    .cli(&["app volume import"]);

/// Copies a directory on this machine into a volume of a stopped application.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportVolume {
    pub name: Name,
    /// Required if the application has several.
    pub volume: Option<Name>,
    /// An absolute path. By default it is the volume's own.
    pub from: Option<String>,
    /// Whether the volume's present files may be deleted.
    pub overwrite: bool,
}

impl Operation for ImportVolume {
    const FAMILY: Family = Family::App;
    const NAME: &str = "import_volume";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("import volume of", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let ImportVolume { ref name, volume, from, overwrite } = self;
        let apps = Apps::new(context);
        let view = apps.view().await?;
        let app = view.app(name).ok_or_else(|| missing(name))?;
        let (image, volume) = select(app, volume.as_ref().map(Name::as_str))?;
        let replica = apps.replica(app, image)?;

        if !app.stopped && view.reports(name).any(|(_, report)| report.token.is_some()) {
            return Err(Failure::refused(format!(
                "`{name}` is running: run `quorate app stop {name}` first"
            )));
        }
        let from = from.map(absolute).transpose()?;
        if from.is_none() {
            check_has_own_files(&apps, &view, app, &volume).await?;
        }
        apps.check_sole_replica(&view, name, image).await?;

        let mut import = Import::new(app.definition.clone(), volume, from);
        import.overwrite = overwrite;
        replica.import_volume(import, lock_timeout(&view, app)).await.map_err(Failure::refused)?;
        let note = apps.start_from_here(app).await?;
        replies.send(DoneDoc::new(name, Outcome::Imported, note)).await
    }
}

/// Checks that the files at a volume's own path are the current ones. After a change from `files`, only
/// the last primary has those.
async fn check_has_own_files(
    apps: &Apps<'_>,
    view: &View,
    app: &App,
    volume: &Name,
) -> Result<(), Failure> {
    let name = &app.definition.name;
    if app.definition.is_inside_container(&app.definition.volume[volume]) {
        let why = format!("the path of `{volume}` is inside the container: add `--from DIRECTORY`");
        return Err(Failure::usage(why));
    }

    let archive =
        quorate_core::apps::definition::files::ARCHIVE.parse().expect("it is a valid name");
    let last = Replicas::of(view, name, &archive).primary();
    let Some(node) = last.filter(|node| *node != apps.handles.node.id()) else { return Ok(()) };
    Err(Failure::refused(format!(
        "`{name}` last had its `files` on {}, and this node's may be outdated: run the command there, \
         or choose a directory with `--from`",
        node_names(apps.handles).await?.node(node)
    )))
}

/// A directory to copy into a volume.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct VolumeImport {
    /// Required if the application has several.
    volume: Option<Name>,
    /// An absolute path on the node. By default it is the volume's own.
    from: Option<String>,
    /// Whether the volume's present files may be deleted.
    #[serde(default)]
    overwrite: bool,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let VolumeImport { volume, from, overwrite } = input.body()?;
    Ok(ImportVolume { name: input.segment()?, volume, from, overwrite }.into())
}
