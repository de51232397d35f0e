//! Looks up, fetches or reads an image on any node.

use std::io;
use std::time::Duration;

use quorate_core::apps::definition::ARTIFACT_TIMEOUT_MS;
use quorate_core::apps::image::choice::{Details, Found};
use quorate_core::apps::image::{Presence, is_pinned};
use quorate_core::machine::NodeId;
use quorate_programs::backend::images::{self as engine, Image, ImageError};
use quorate_programs::images::{Archive, Images, Need, ReadError};
use quorate_runtime_tokio::net::messages::{Trailing, read_with_trailer, write_messages};
use quorate_runtime_tokio::net::streams::Stream;
use tokio::time::timeout;
use tracing::debug;

use super::{Instances, MAX_MESSAGE_BYTES, Refusal, Request, TIMEOUT, send_verdict};
use crate::Apps;

/// How long a registry may take to confirm a digest whose layers the node has.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

impl Instances {
    /// Returns what `node` has under the name `image`. With `fetches` it first pulls a tag, or gets a
    /// pinned image that it is missing.
    pub async fn find_image(
        &self,
        node: NodeId,
        image: &str,
        fetches: bool,
    ) -> Result<Found, Refusal> {
        let (presence, details) = if node == self.node.id() {
            find(self.apps.as_ref().ok_or(Refusal::NotReady)?, image, fetches).await?
        } else {
            let within =
                if fetches { Duration::from_millis(ARTIFACT_TIMEOUT_MS) } else { 3 * TIMEOUT };
            let request = Request::Image(image.into(), fetches);
            let mut stream = self.request(node, request, within).await?;
            let found = timeout(TIMEOUT, read_with_trailer(&mut stream, MAX_MESSAGE_BYTES)).await;
            found.map_err(io::Error::from)??
        };
        Ok(Found::new(node, presence, details))
    }

    /// Begins to read the archive of a pinned image from `node`, whose processor is `machine`.
    pub async fn read_image(
        &self,
        node: NodeId,
        image: &str,
        machine: &str,
    ) -> Result<Archive, ReadError> {
        Archive::open((&self.node, &self.streams), node, image, machine).await
    }

    /// Returns this node's images, if it runs applications.
    #[must_use]
    pub fn images(&self) -> Option<&Images> {
        self.apps.as_ref().map(|apps| &apps.local.provisions.images)
    }

    /// Returns whether `node` can pull a pinned image that it already has.
    pub async fn is_in_registry(&self, node: NodeId, image: &str) -> bool {
        let confirmed = if node == self.node.id() {
            confirm(image).await
        } else {
            let request = Request::ConfirmImage(image.into());
            self.request(node, request, CONFIRM_TIMEOUT + TIMEOUT).await.map(drop)
        };
        confirmed.inspect_err(|why| debug!(image, %why, "no registry confirms an image")).is_ok()
    }
}

pub(super) fn refusal(error: ImageError) -> Refusal {
    match error {
        ImageError::NoEngine(why) => Refusal::NoEngine(why.to_string()),
        error => Refusal::Failed(error.to_string()),
    }
}

pub(super) async fn confirm(image: &str) -> Result<(), Refusal> {
    let pulled = timeout(CONFIRM_TIMEOUT, engine::pull(image)).await;
    pulled.map_err(|late| refusal(late.into()))?.map_err(refusal)
}

async fn find(
    apps: &Apps,
    image: &str,
    fetches: bool,
) -> Result<(Presence, Option<Details>), Refusal> {
    // A simulation has no container engine.
    if cfg!(madsim) {
        return Ok((Presence::Built, None));
    }
    let images = &apps.local.provisions.images;
    match (fetches, is_pinned(image)) {
        (true, true) => images.provide(image, Need::Pending).await.map_err(refusal)?,
        (true, false) => images.pull_tag(image).await.map_err(refusal)?,
        (false, _) => {}
    }
    let found = images.find(image).await.map_err(refusal)?;
    let origin = |it: &Image| it.registry_digest(image).map_or(Presence::Built, Presence::Pulled);
    Ok((found.as_ref().map_or(Presence::Missing, origin), found.and_then(|it| it.details())))
}

pub(super) async fn serve(
    apps: &Apps,
    image: &str,
    fetches: bool,
    mut stream: Stream,
) -> io::Result<()> {
    let found = find(apps, image, fetches).await;
    send_verdict(&mut stream, found.as_ref().map(drop)).await?;
    let found = found.ok().map(|(presence, details)| (presence, Trailing(details)));
    write_messages(&mut stream, found.as_slice()).await
}
