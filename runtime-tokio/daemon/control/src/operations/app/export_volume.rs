//! Copies plain files out of a volume, for `quorate app volume export`.

use quorate_core::apps::values::Name;

use crate::app::Apps;
use crate::client::text::utc;
use crate::declaration::Route;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<ExportVolume>().routes(&[ROUTE]);

const ROUTE: Route = post("/v1/apps/{name}/volume/export", "exportVolume", Permission::Owner)
    .summary("Copy files out of a volume, or out of a past state of it, to the node")
    .sends(from_body)
    .accepts(of::<VolumeExport>)
    .cli(&["app volume export"]);

/// Copies files out of a volume, to this machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportVolume {
    pub name: Name,
    /// Required if the application has several. A stack's have their names from its Compose file.
    pub volume: Option<String>,
    /// The absolute path of the copy, which must not exist.
    pub to: String,
    /// A file or directory in the volume. By default it is all of it.
    pub path: Option<String>,
    /// A past time, in milliseconds since the Unix epoch.
    pub at_ms: Option<u64>,
}

impl Operation for ExportVolume {
    const FAMILY: Family = Family::App;
    const NAME: &str = "export_volume";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        // It creates files on the node.
        change().audited("export volume of", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let ExportVolume { name, volume, to, path, at_ms } = self;
        let taken_ms = Apps::new(context).copy_out(&name, volume, to, path, at_ms).await?;
        let note = taken_ms.map(|ms| format!("the files are as of {}", utc(ms)));
        replies.send(DoneDoc::new(&name, Outcome::Exported, note)).await
    }
}

/// Files to copy out of a volume.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct VolumeExport {
    /// Required if the application has several. A stack's have their names from its Compose file.
    volume: Option<String>,
    /// The absolute path of the copy on the node. It must not exist.
    to: String,
    /// A file or directory in the volume. By default it is all of it.
    path: Option<String>,
    /// A past time, in milliseconds since the Unix epoch.
    at_ms: Option<u64>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let VolumeExport { volume, to, path, at_ms } = input.body()?;
    Ok(ExportVolume { name: input.segment()?, volume, to, path, at_ms }.into())
}
