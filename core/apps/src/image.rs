//! Which version of a container image a definition uses.
//!
//! A tag can name different images on different nodes, so a definition's `image` is *pinned*: a digest is
//! appended to it, and nodes run only that. It is the registry's digest, as in `shop:7@sha256:…`, or
//! for an image that no registry has, its ID, as in `shop:7@id:…`.

pub mod choice;

use alloc::format;
use alloc::string::String;

use serde::{Deserialize, Serialize};

/// The start of a digest that is an image's ID.
const ID: &str = "id:";

/// What a node's container engine has under a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Presence {
    /// No image.
    Missing,
    /// An image that no registry is known to have.
    Built,
    /// The registry's image with this digest.
    Pulled(String),
}

/// How the digest of an image is found if it cannot be copied between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source<'a> {
    /// The definition has it.
    Definition,
    /// A node pulls the tag.
    Registry,
    /// Some nodes have the image with this digest, and the others get the same.
    Node(&'a str),
    /// The image is not pinned.
    Nowhere,
}

/// `current` is the `image` of the running definition, and `found` has what the eligible nodes answered.
#[must_use]
pub fn source<'a>(image: &str, current: Option<&str>, found: &'a [Presence]) -> Source<'a> {
    if is_pinned(image) {
        return Source::Definition;
    }
    let is_missing = |it: &Presence| *it == Presence::Missing;
    // A registry's image with the name of a locally built one may be a stranger's.
    if found.is_empty() || found.contains(&Presence::Built) {
        return Source::Nowhere;
    }
    if found.iter().all(is_missing) || current.is_some_and(|it| is_pin_of(it, image)) {
        return Source::Registry;
    }
    match found.iter().find(|it| !is_missing(it)) {
        Some(Presence::Pulled(digest)) if found.iter().any(is_missing) => Source::Node(digest),
        _ => Source::Nowhere,
    }
}

/// Returns whether `image` has a digest.
#[must_use]
pub fn is_pinned(image: &str) -> bool {
    image.contains('@')
}

/// Returns the digest that `image` is pinned to.
#[must_use]
pub fn digest(image: &str) -> Option<&str> {
    image.split_once('@').map(|(_, digest)| digest)
}

/// Returns `image` without its digest.
#[must_use]
pub fn unpinned(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}

/// Returns the ID that `image` is pinned to, in hexadecimal.
#[must_use]
pub fn pinned_id(image: &str) -> Option<&str> {
    digest(image)?.strip_prefix(ID)
}

/// Pins `name` to an image's ID.
#[must_use]
pub fn pin_to_id(name: &str, id: &str) -> String {
    format!("{name}@{ID}{id}")
}

/// Returns the tag with which the node with this ID keeps a pinned image. Nodes may share an engine, so
/// each has its own. No registry is asked for `localhost`.
#[must_use]
pub fn own_tag(image: &str, node: &str) -> String {
    let digest = digest(image).unwrap_or_default().replace(':', "-");
    format!("localhost/quorate-{node:.10}:{digest:.128}")
}

/// Returns `name` without the default registry and namespace, which only some engines show.
#[must_use]
pub fn short(name: &str) -> &str {
    let defaults = ["docker.io/", "library/"];
    defaults.iter().fold(name, |name, part| name.strip_prefix(part).unwrap_or(name))
}

/// Returns whether `pinned` is `image` with a digest.
#[must_use]
pub fn is_pin_of(pinned: &str, image: &str) -> bool {
    pinned.split_once('@').is_some_and(|(name, _)| name == image)
}

/// Returns `image` without its tag and digest.
#[must_use]
pub fn repository(image: &str) -> &str {
    let name = unpinned(image);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// Returns the name for an engine, which has either a tag or a digest. Some engines refuse both, and
/// they pull every tag of a name that has neither.
#[must_use]
pub fn reference(image: &str) -> String {
    if let Some(id) = pinned_id(image) {
        return format!("sha256:{id}");
    }
    match image.split_once('@') {
        Some((_, digest)) => format!("{}@{digest}", repository(image)),
        None if repository(image) == image => format!("{image}:latest"),
        None => image.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{Built, Missing, Pulled};
    use super::*;

    #[test]
    fn only_an_image_that_a_node_lacks_or_that_was_pinned_is_pulled() {
        let pulled = || Pulled("sha256:1".into());
        assert_eq!(source("a:1", None, &[Missing, Missing]), Source::Registry);
        assert_eq!(source("a:1", None, &[Missing, pulled()]), Source::Node("sha256:1"));
        assert_eq!(source("a:1", None, &[pulled(), pulled()]), Source::Nowhere);
        assert_eq!(source("a:1", None, &[Missing, Built]), Source::Nowhere);
        assert_eq!(source("a:1", Some("a:1@sha256:1"), &[pulled()]), Source::Registry);
        assert_eq!(source("a:1@sha256:2", None, &[Missing]), Source::Definition);
    }

    #[test]
    fn a_port_is_not_a_tag() {
        assert_eq!(reference("host:5000/a"), "host:5000/a:latest");
        assert_eq!(reference("host:5000/a:1@sha256:2"), "host:5000/a@sha256:2");
        assert_eq!(reference("host:5000/a:1@id:2"), "sha256:2");
    }
}
