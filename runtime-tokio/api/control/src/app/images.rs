//! Has the nodes pull a container's image before its definition is applied.

use quorate_app_host::instances::Refusal;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::image::{self, Presence, Source};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use super::artifacts::eligible_nodes;
use super::{Apps, node_names};
use crate::protocol::Failure;

type Answers = Vec<(NodeId, Result<Presence, Refusal>)>;

impl Apps<'_> {
    /// Pins the definition's image to a digest. Returns a note for the operator.
    pub(super) async fn pin(&self, definition: &mut Definition) -> Result<Option<String>, Failure> {
        self.pull(definition).await
    }

    /// Pins the definition's image to a digest, and pulls that on the eligible nodes. If that fails,
    /// a running version keeps its image. Returns a note for the operator.
    pub(super) async fn pull(
        &self,
        definition: &mut Definition,
    ) -> Result<Option<String>, Failure> {
        let Some(name) = definition.image.clone() else { return Ok(None) };
        let view = self.view().await?;
        let running = view.app(&definition.name).filter(|app| app.runs());
        let is_running = running.is_some();
        let current = view.app(&definition.name).and_then(|app| app.definition.image.clone());
        let answers = self.ask_for_image(&eligible_nodes(view, definition), &name, false).await?;
        // `app status` reports a node without an engine.
        let (nodes, found): (Vec<NodeId>, Vec<Presence>) =
            answers.into_iter().filter_map(|(node, it)| Some((node, it.ok()?))).unzip();
        let source = image::source(&name, current.as_deref(), &found);
        let pinned = match source {
            Source::Definition => Ok(name.clone()),
            Source::Node(digest) => Ok(format!("{name}@{digest}")),
            Source::Registry => self.resolve(nodes[0], &name).await,
            _ => {
                // Nodes that do not answer must not turn an unchanged file into a new version.
                let kept = current.filter(|it| found.is_empty() && image::is_pin_of(it, &name));
                definition.image = kept.or(Some(name));
                return Ok(None);
            }
        };
        let (node, why) = match pinned {
            Ok(pinned) => match first_failure(self.ask_for_image(&nodes, &pinned, true).await?) {
                Some(failure) => failure,
                None => {
                    definition.image = Some(pinned);
                    return Ok(None);
                }
            },
            Err(why) => (nodes[0], why),
        };
        let node = node_names(self.hosted).await?.node(node);
        let kept = current.filter(|it| *it == name || image::is_pin_of(it, &name));
        if kept.is_none() && is_running && !matches!(source, Source::Node(_)) {
            let app = &definition.name;
            let message =
                format!("`{app}` was not changed, because it cannot run on {node}: {why}");
            return Err(Failure::refused(message));
        }
        definition.image = kept.or(Some(name));
        Ok(Some(format!("{node}: {why}")))
    }

    /// Has `node` pull a tag, and returns it with its digest.
    async fn resolve(&self, node: NodeId, name: &str) -> Result<String, Refusal> {
        let instances = self.hosted.instances.as_ref().ok_or(Refusal::NotReady)?;
        match instances.image(node, name, true).await? {
            Presence::Pulled(digest) => Ok(format!("{name}@{digest}")),
            _ => Err(Refusal::Failed(format!(
                "the engine reports no digest for `{name}`: include the registry in the name"
            ))),
        }
    }

    async fn ask_for_image(
        &self,
        nodes: &[NodeId],
        image: &str,
        pulls: bool,
    ) -> Result<Answers, Failure> {
        let mut all = JoinSet::new();
        for &node in nodes {
            let instances = self.instances()?.clone();
            let image = image.to_owned();
            all.spawn(task::boxed(
                async move { (node, instances.image(node, &image, pulls).await) },
            ));
        }
        let mut answers = all.join_all().await;
        answers.sort_by_key(|(node, _)| *node);
        Ok(answers)
    }
}

/// A node that has just failed pulls the image when it returns.
fn first_failure(answers: Answers) -> Option<(NodeId, Refusal)> {
    let mut failures = answers.into_iter().filter_map(|(node, it)| Some((node, it.err()?)));
    failures.find(|(_, why)| matches!(why, Refusal::Failed(_)))
}
