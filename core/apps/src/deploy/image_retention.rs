//! When a node gives up an image, and which of its names it then removes.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::definition::{ARTIFACT_TIMEOUT_MS, Definition};
use crate::deploy::retained;
use crate::image::{digest, pinned_id, reference, short};
use crate::record::View;

/// How long an image is kept for a definition that has not reached the registry, in milliseconds. The
/// other nodes may take that long to fetch it.
pub const PENDING_MS: u64 = 2 * ARTIFACT_TIMEOUT_MS;

/// Returns the digests of the images that run, or that a rollback can reach. Returns `None` if this
/// version cannot read an application, which may need any image.
#[must_use]
pub fn needed(view: &View) -> Option<BTreeSet<&str>> {
    let versions = view.apps().flat_map(|(name, _)| retained(view, name));
    let digests = versions.flat_map(Definition::images).filter_map(|it| digest(it));
    view.unread().next().is_none().then(|| digests.collect())
}

/// Returns the names to remove from the pinned `image`, in order. It has these `tags`, of which the node
/// has added `own` and has `pulled` some. An engine deletes an image with its last name, and refuses that
/// while a container uses it.
#[must_use]
pub fn names_to_remove(
    image: &str,
    tags: &[String],
    own: &str,
    pulled: &BTreeSet<String>,
) -> Vec<String> {
    let is_pulled = |tag: &&String| pulled.iter().any(|it| short(&reference(it)) == short(tag));
    let mut names: Vec<String> = tags.iter().filter(is_pulled).cloned().collect();
    let is_users = tags.iter().any(|tag| tag != own && !is_pulled(&tag));
    if !is_users && pinned_id(image).is_none() {
        names.push(reference(image));
    }
    names.push(own.into());
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_own_names_are_removed() {
        let tags = ["own:1".into(), "docker.io/library/shop:latest".into()];
        let pulled = BTreeSet::from(["shop".into()]);
        let remove = |image, pulled| names_to_remove(image, &tags, "own:1", pulled);
        assert_eq!(remove("shop@sha256:1", &pulled), [&tags[1], "shop@sha256:1", "own:1"]);
        let none = BTreeSet::new();
        assert_eq!(remove("shop@sha256:1", &none), ["own:1"]);
        assert_eq!(names_to_remove("shop@id:1", &tags[..1], "own:1", &none), ["own:1"]);
    }
}
