//! `quorate app export`

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use quorate_core::apps::values::Name;
use quorate_stack::{ExportedFile, OWN_DIRECTORY};
use tokio::task::spawn_blocking;

use crate::app::Apps;
use crate::app::stacks::stack_of;
use crate::boxed::boxed;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<ExportStack>().routes(&[post(
    "/v1/apps/{name}/stack/export",
    "exportStack",
    Permission::Owner,
)
.summary("Write a Compose stack and its data to a directory on the node, for plain Compose")
.sends(from_body)
.accepts(of::<StackExport>)
.cli(&["app export"])]);

/// Writes a stack and its data to the new directory `to` on this machine, for plain Compose.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportStack {
    pub name: Name,
    pub to: String,
}

impl Operation for ExportStack {
    const FAMILY: Family = Family::App;
    const NAME: &str = "export_stack";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        // It creates files on the node.
        change().audited("export volume of", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let ExportStack { name, to } = self;
        let apps = &Apps::new(context);
        replies.send(boxed(|| export(apps, &name, to)).await?).await
    }
}

async fn export(apps: &Apps<'_>, name: &Name, to: String) -> Result<DoneDoc, Failure> {
    let view = apps.view().await?;
    let stack = stack_of(&view, name)?.clone();
    let project = apps.open_project(&stack).await?;
    apps.copy_out(name, None, to.clone(), None, None).await?;

    let directory = PathBuf::from(&to);
    let written =
        spawn_blocking(move || complete_export(&directory, &project.export(&stack, &directory)))
            .await;
    written.map_err(io::Error::other).flatten().map_err(|error| {
        Failure::storage(format!(
            "{to} has the data, but its Compose file cannot be written: {error}"
        ))
    })?;

    let note = view.app(name).filter(|app| !app.stopped).map(|_| {
        format!(
            "the stack is still running, and the copy lacks its later writes: to move out, run `quorate app \
             stop {name}` before the export"
        )
    });
    Ok(DoneDoc::new(name, Outcome::WrittenOut, note))
}

/// Adds `files` to the copy of a stack's volume.
fn complete_export(directory: &Path, files: &[ExportedFile]) -> io::Result<()> {
    for ExportedFile { path, contents, .. } in files {
        let path = directory.join(path);
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(directory))?;
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(contents)?;
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        file.sync_all()?;
    }
    match fs::remove_dir_all(directory.join(OWN_DIRECTORY)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(directory)?.sync_all(),
    }
}

/// Where to write a stack.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StackExport {
    /// The absolute path of a directory on the node. It must not exist.
    to: String,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let StackExport { to } = input.body()?;
    Ok(ExportStack { name: input.segment()?, to }.into())
}
