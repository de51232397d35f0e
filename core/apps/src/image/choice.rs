//! Which image a name stands for when a definition is applied.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::{Presence, Source, digest, is_pin_of, is_pinned, pinned_id, source};

/// What an engine knows of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Details {
    /// The image's ID, in hexadecimal.
    pub id: String,
    /// When it was built, in microseconds since 1970.
    pub created_us: i64,
    /// The processor architecture of the node that has it.
    pub machine: String,
}

impl Details {
    /// Creates the details.
    #[must_use]
    pub fn new(id: String, created_us: i64, machine: String) -> Details {
        Details { id, created_us, machine }
    }
}

/// What one node has under a name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found {
    /// The node.
    pub node: NodeId,
    /// Where the image came from.
    pub presence: Presence,
    /// Earlier versions do not report them.
    pub details: Option<Details>,
}

impl Found {
    /// Creates a node's answer.
    #[must_use]
    pub fn new(node: NodeId, presence: Presence, details: Option<Details>) -> Found {
        Found { node, presence, details }
    }
}

/// What becomes of a definition's `image`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Choice<'a> {
    /// It stays as it is written.
    Written,
    /// It keeps the pin of the current definition.
    Current,
    /// A node pulls the tag: this one, if it is given.
    Registry(Option<NodeId>),
    /// It is pinned to the registry's digest of this node's image.
    Digest(NodeId, &'a str),
    /// It is pinned to the ID of this node's image.
    Id(NodeId, &'a str),
    /// This node must first ask the registry for this digest. Some engines report one for local builds
    /// too, which a pull of the tag would replace.
    Confirm(NodeId, &'a str),
    /// It cannot be pinned, because each kind of processor has a build of its own.
    PerMachine,
}

/// What the nodes have under the name in a definition's `image`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Survey<'a> {
    /// The definition's `image`.
    pub name: &'a str,
    /// The node on which the command runs.
    pub me: NodeId,
    /// The answers of the nodes that have an engine.
    pub found: &'a [Found],
    /// The `image` of the current definition.
    pub current: Option<&'a str>,
    /// The image that `current` pins, if a node has it.
    pub running: Option<&'a Details>,
    /// Whether every node that may run the application can get an image from another.
    pub can_transfer: bool,
    /// The registry's answer to [`Choice::Confirm`].
    pub is_in_registry: Option<bool>,
}

impl<'a> Survey<'a> {
    /// Creates the survey for a new application, whose nodes cannot transfer images.
    #[must_use]
    pub fn new(name: &'a str, me: NodeId, found: &'a [Found]) -> Survey<'a> {
        Survey {
            name,
            me,
            found,
            current: None,
            running: None,
            can_transfer: false,
            is_in_registry: None,
        }
    }

    /// Returns the current definition's `image`, if it pins the same name.
    #[must_use]
    pub fn current_pin(&self) -> Option<&'a str> {
        self.current.filter(|it| is_pin_of(it, self.name))
    }

    /// Returns the nodes that have an image under the name.
    pub fn holders(&self) -> impl Iterator<Item = &'a Found> + use<'a> {
        self.found.iter().filter(|it| it.presence != Presence::Missing)
    }

    /// Returns the nodes that have another image under the name than `node` has.
    pub fn differing(&self, node: NodeId) -> impl Iterator<Item = NodeId> + use<'a> {
        let id = |found: &'a Found| found.details.as_ref().map(|it| &it.id);
        let own = self.holders().find(|it| it.node == node).and_then(id);
        self.holders().filter(move |it| id(it) != own).map(|it| it.node)
    }

    /// Returns whether a node has the current definition's image under the name.
    #[must_use]
    pub fn names_running(&self) -> bool {
        self.holders().filter_map(|it| it.details.as_ref()).any(|it| self.is_running(it))
    }

    /// Decides which image the name stands for.
    #[must_use]
    pub fn choose(&self) -> Choice<'a> {
        let current = self.current_pin();
        if is_pinned(self.name) {
            return Choice::Written;
        }
        if self.found.is_empty() {
            // Nodes that do not answer must not turn an unchanged file into a new version.
            return current.map_or(Choice::Written, |_| Choice::Current);
        }
        if !self.can_transfer || self.holders().any(|it| it.details.is_none()) {
            return self.choose_without_transfers();
        }
        let described = self.holders().filter_map(|it| Some((it, it.details.as_ref()?)));
        let preferred = described.max_by_key(|(it, details)| {
            (it.node == self.me, details.created_us, self.is_running(details), Reverse(it.node))
        });
        match preferred {
            Some((found, details)) => self.choose_by(found, details),
            // A registry's image with the name of a locally built one may be a stranger's.
            None if current.and_then(pinned_id).is_some() => Choice::Current,
            None => Choice::Registry(None),
        }
    }

    fn choose_by(&self, found: &'a Found, details: &'a Details) -> Choice<'a> {
        let node = found.node;
        let current = self.current_pin();
        let age = self.running.map(|it| details.created_us.cmp(&it.created_us));
        if let Presence::Pulled(pulled) = &found.presence {
            let has_build = self.holders().any(|it| it.presence == Presence::Built);
            let is_known = current.and_then(digest) == Some(pulled);
            let was_pulled = current.is_some_and(|it| pinned_id(it).is_none());
            // Only one node pulls the tag, so an older image under it elsewhere means nothing.
            if was_pulled && !has_build && (is_known || age.is_some_and(|it| it.is_le())) {
                return Choice::Registry(Some(node));
            }
            match self.is_in_registry {
                None => return Choice::Confirm(node, pulled),
                Some(true) if current.is_some() => return Choice::Registry(Some(node)),
                Some(true) => return Choice::Digest(node, pulled),
                Some(false) => {}
            }
        }
        let is_foreign =
            |other: &Details| other.machine != details.machine && other.id != details.id;
        if self.holders().filter_map(|it| it.details.as_ref()).any(is_foreign) {
            return Choice::PerMachine;
        }
        // The node that built the running image may be down.
        let is_outdated = node != self.me && age.is_some_and(|it| it.is_lt());
        match current.is_some() && (is_outdated || self.is_running(details)) {
            true => Choice::Current,
            false => Choice::Id(node, &details.id),
        }
    }

    fn choose_without_transfers(&self) -> Choice<'a> {
        let all: Vec<Presence> = self.found.iter().map(|it| it.presence.clone()).collect();
        match (source(self.name, self.current, &all), self.holders().next()) {
            (Source::Registry, _) => Choice::Registry(None),
            (Source::Node(_), Some(Found { node, presence: Presence::Pulled(pulled), .. })) => {
                Choice::Digest(*node, pulled)
            }
            _ => Choice::Written,
        }
    }

    /// Returns whether the current definition pins this image.
    #[must_use]
    pub fn is_running(&self, image: &Details) -> bool {
        self.current_pin().and_then(pinned_id) == Some(&image.id)
            || self.running.is_some_and(|it| it.id == image.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);
    const C: NodeId = NodeId([3; 32]);

    fn details(id: &str, created_us: i64) -> Details {
        Details::new(id.into(), created_us, "x86_64".into())
    }

    fn built(node: NodeId, id: &str, created_us: i64) -> Found {
        Found::new(node, Presence::Built, Some(details(id, created_us)))
    }

    fn pulled(node: NodeId, id: &str, created_us: i64) -> Found {
        let presence = Presence::Pulled(alloc::format!("sha256:{id}"));
        Found { presence, ..built(node, id, created_us) }
    }

    fn survey(me: NodeId, found: &[Found]) -> Survey<'_> {
        Survey { can_transfer: true, ..Survey::new("shop", me, found) }
    }

    #[test]
    fn the_commands_own_node_wins_and_otherwise_the_newest_image() {
        let found = [built(A, "1", 1), built(B, "2", 2), Found::new(C, Presence::Missing, None)];
        assert_eq!(survey(A, &found).choose(), Choice::Id(A, "1"));
        assert_eq!(survey(C, &found).choose(), Choice::Id(B, "2"));
        assert_eq!(Survey::new("shop", A, &found).choose(), Choice::Written);
    }

    #[test]
    fn a_local_build_stays_while_the_node_that_named_it_is_down() {
        let running = details("2", 2);
        let found = [Found::new(C, Presence::Missing, None), built(A, "1", 1)];
        let choose = |me, found| {
            Survey { current: Some("shop@id:2"), running: Some(&running), ..survey(me, found) }
                .choose()
        };
        assert_eq!(choose(C, &found), Choice::Current);
        assert_eq!(choose(C, &found[..1]), Choice::Current);
        assert_eq!(choose(A, &found), Choice::Id(A, "1"));
    }

    #[test]
    fn images_of_the_same_age_do_not_take_turns() {
        let found = [built(A, "1", 0), built(B, "2", 0)];
        for current in ["shop@id:1", "shop@id:2"] {
            let survey = Survey { current: Some(current), ..survey(C, &found) };
            assert_eq!(survey.choose(), Choice::Current);
        }
    }

    #[test]
    fn a_digest_counts_only_if_the_registry_has_it() {
        let found = [pulled(A, "1", 1)];
        let choose = |is_in_registry| Survey { is_in_registry, ..survey(A, &found) }.choose();
        assert_eq!(choose(None), Choice::Confirm(A, "sha256:1"));
        assert_eq!(choose(Some(true)), Choice::Digest(A, "sha256:1"));
        assert_eq!(choose(Some(false)), Choice::Id(A, "1"));
    }

    #[test]
    fn a_stale_tag_does_not_replace_a_later_pull() {
        let running = details("2", 2);
        let found = [pulled(A, "1", 1)];
        let current = Some("shop@sha256:2");
        let survey = Survey { current, running: Some(&running), ..survey(A, &found) };
        assert_eq!(survey.choose(), Choice::Registry(Some(A)));
    }

    #[test]
    fn builds_for_different_processors_are_not_pinned() {
        let other = Details::new("2".into(), 2, "aarch64".into());
        let found = [built(A, "1", 1), Found::new(B, Presence::Built, Some(other))];
        assert_eq!(survey(A, &found).choose(), Choice::PerMachine);
    }
}
