//! `quorate get`, for the contents of a blob.

use quorate_app_host::secrets::artifacts::Artifact;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::content::Reference;
use quorate_runtime_tokio::node::read::{Item, Value};

use crate::artifacts;
use crate::declaration::prelude::*;
use crate::failures::node_failure;

pub(super) const DECLARATION: Declaration = declare::<GetLong>();

/// Reads the byte range `from..to` of the blob that `reference` refers to, in pieces. If `reference` names an
/// artifact, the node decrypts all of that.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetLong {
    pub reference: Blob,
    pub from: u64,
    pub to: Option<u64>,
}

impl Operation for GetLong {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "get_long";
    type Reply = Nothing;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<Nothing>) -> Result<(), Failure> {
        let GetLong { reference, from, to } = self;
        if let Some(artifact) = Artifact::at(&reference.0).filter(|_| (from, to) == (0, None)) {
            return Box::pin(artifacts::read(context.handles, &artifact, replies)).await;
        }
        if Reference::read(&reference.0).is_none() {
            return Err(Failure::usage("this is not a blob reference"));
        }

        let value = Value::Register(reference.0.into());
        let item = Item { key: Vec::new(), value, conflict: false };
        let download = context.handles.node.download(&item, from..to.unwrap_or(u64::MAX));
        let Some(mut download) = download else { return Ok(()) };

        let failed = |error| node_failure(NodeError::from(error));
        while let Some(piece) = download.next().await.map_err(failed)? {
            replies.send_piece(piece).await?;
        }
        Ok(())
    }
}
