//! The images that no registry has. They exist only in the nodes' engines, so a backup must hold them.
//!
//! An engine gives out only whole images. One that the location has already is not read again, and of
//! a new one only the changed [layers](super::layers) are stored.

use std::collections::BTreeMap;

use quorate_app_host::images::{ImageError, Images, Marks};
use quorate_app_host::instances::Instances;
use quorate_backup::{Contents, Part, SavedImage};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::image::choice::Details;
use quorate_core::apps::image::{Presence, is_pinned, pin_to_id, pinned_id, unpinned};
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use super::layers::Layers;
use super::support::{Source, failure, send_bytes};
use super::wanted::Wanted;
use crate::handles::{NodeHandles, Replies};
use crate::protocol::Failure;
use crate::protocol::backup::{BoundaryDoc, ExportReply, PartEndDoc, PartStartDoc, ReusedDoc};

/// One image of the definitions.
struct ImageExport<'a> {
    instances: &'a Instances,
    me: NodeId,
    /// As the definitions spell it.
    name: &'a str,
    apps: Vec<String>,
    wanted: &'a Wanted,
    replies: &'a Replies<ExportReply>,
}

/// Exports the built images of `definitions`. Returns descriptions of those that it cannot get.
pub(super) async fn export(
    handles: &NodeHandles,
    view: &View,
    definitions: &[&Definition],
    wanted: &Wanted,
    replies: &Replies<ExportReply>,
) -> Result<Vec<String>, Failure> {
    let mut users = BTreeMap::<&str, Vec<String>>::new();
    for definition in definitions {
        // A registry has an image that is pinned to its digest.
        for name in definition.images().filter(|it| pinned_id(it).is_some() || !is_pinned(it)) {
            users.entry(name).or_default().push(definition.name.to_string());
        }
    }
    let mut view = view.clone();
    view.count_idle_nodes_as_up();
    let nodes: Vec<NodeId> = view.nodes().into_iter().filter(|it| view.is_up(*it)).collect();

    let mut gaps = Vec::new();
    for (name, mut apps) in users {
        apps.dedup();
        let what = format!("the image `{}` of `{}`", unpinned(name), apps.join("`, `"));
        let Some(instances) = &handles.instances else {
            gaps.push(format!("{what}: this node cannot reach the nodes that run applications"));
            continue;
        };
        let export = ImageExport { instances, me: handles.node.id(), name, apps, wanted, replies };
        gaps.extend(export.run(&nodes).await?.map(|why| format!("{what}: {why}")));
    }
    Ok(gaps)
}

impl ImageExport<'_> {
    /// Returns why the backup lacks the image, if it does.
    async fn run(&self, nodes: &[NodeId]) -> Result<Option<String>, Failure> {
        let is_pinned = is_pinned(self.name);
        if is_pinned && self.reuse(|_| true).await? {
            return Ok(None);
        }
        let mut by_machine = BTreeMap::<String, Vec<(NodeId, Details)>>::new();
        for (node, details) in self.holders(nodes).await {
            by_machine.entry(details.machine.clone()).or_default().push((node, details));
        }
        if is_pinned && by_machine.is_empty() {
            let why =
                "no node that is up has it: start one that does, or build it and deploy again";
            return Ok(Some(why.to_owned()));
        }

        // A name that is not pinned can have a build for each kind of processor.
        let mut gap = None;
        for holders in by_machine.into_values() {
            gap = gap.or(self.copy_from_any(&holders).await?);
        }
        Ok(gap)
    }

    /// Returns the nodes that have a build of the image, with this one first.
    async fn holders(&self, nodes: &[NodeId]) -> Vec<(NodeId, Details)> {
        let mut answers = JoinSet::new();
        for &node in nodes {
            let instances = self.instances.clone();
            let name = self.name.to_owned();
            answers.spawn(task::boxed(async move {
                let found = instances.find_image(node, &name, false).await.ok()?;
                let is_built = is_pinned(&name) || found.presence == Presence::Built;
                found.details.filter(|_| is_built).map(|details| (node, details))
            }));
        }

        let mut holders: Vec<_> = answers.join_all().await.into_iter().flatten().collect();
        holders.sort_by_key(|(node, _)| (*node != self.me, *node));
        holders
    }

    /// Has the receiver take over its own copy of the image, if it has one that `fits`.
    async fn reuse(&self, fits: impl Fn(&SavedImage) -> bool) -> Result<bool, Failure> {
        let known = self.wanted.known.iter().find_map(|contents| match contents {
            Contents::Image { image, .. } if image.name == self.name && fits(image) => Some(image),
            _ => None,
        });
        let Some(image) = known.cloned() else { return Ok(false) };
        let contents = Contents::Image { apps: self.apps.clone(), image };
        self.replies.send(ReusedDoc { contents }).await?;
        Ok(true)
    }

    /// Returns why no holder has delivered the image, if none has.
    async fn copy_from_any(
        &self,
        holders: &[(NodeId, Details)],
    ) -> Result<Option<String>, Failure> {
        let mut reasons = Vec::new();
        for (node, details) in holders {
            let id = details.id.clone();
            if self.reuse(move |known| known.id == id).await? {
                return Ok(None);
            }
            match self.copy(*node, details).await? {
                None => return Ok(None),
                Some(why) => reasons.push(format!("node {}: {why}", node.short())),
            }
        }
        Ok(Some(reasons.join("; ")))
    }

    /// Sends one node's archive as a part, which the next one discards if it breaks off. Returns why
    /// it has. An error is the receiver's.
    async fn copy(&self, node: NodeId, details: &Details) -> Result<Option<String>, Failure> {
        let ImageExport { instances, name, replies, .. } = *self;
        let label = format!("image `{}`", unpinned(name));
        replies.send(PartStartDoc { label, bytes: None }).await?;
        let pin = if is_pinned(name) { name.to_owned() } else { pin_to_id(name, &details.id) };
        let mut archive = match instances.read_image(node, &pin, &details.machine).await {
            Ok(archive) => archive,
            Err(why) => return Ok(Some(why.to_string())),
        };

        let mut layers = Layers::default();
        loop {
            let mut piece = match archive.next().await {
                Ok(Some(piece)) => piece,
                Ok(None) => break,
                Err(why) => return Ok(Some(why.to_string())),
            };
            while let Some(offset) = layers.next_boundary(&piece) {
                send_bytes(replies, piece.split_to(offset)).await?;
                replies.send(BoundaryDoc {}).await?;
            }
            send_bytes(replies, piece).await?;
        }

        let Marks { id, fingerprint } = archive.marks;
        let machine = details.machine.clone();
        let image = SavedImage { name: name.to_owned(), id, fingerprint, machine };
        let contents = Contents::Image { apps: self.apps.clone(), image };
        replies.send(PartEndDoc { contents, keys: 0 }).await?;
        Ok(None)
    }
}

/// Loads the backup's images of `app`, or of all applications, into this node's engine. The other nodes
/// copy them from there. It skips those that the engine has, and returns what is left to do.
pub(super) async fn load(
    handles: &NodeHandles,
    source: &Source<'_>,
    app: Option<&Name>,
) -> Result<Vec<String>, Failure> {
    let engine = handles.instances.as_ref().and_then(Instances::images);
    let mut todo = Vec::new();
    for part in &source.manifest.parts {
        let Contents::Image { apps, image } = &part.contents else { continue };
        let is_wanted = |user: &&String| app.is_none_or(|app| app.as_str() == *user);
        let Some(user) = apps.iter().find(is_wanted) else { continue };
        let name = unpinned(&image.name);

        let obstacle = match engine {
            None => Some("this node does not run applications".to_owned()),
            Some(_) if !Images::runs(&image.machine) => {
                Some(format!("it was built for {}", image.machine))
            }
            Some(engine) => load_part(engine, source, part, image).await?,
        };
        match obstacle {
            Some(why) => todo.push(format!(
                "the image `{name}` was not loaded, because {why}: run `quorate backup restore \
                 LOCATION --app {user}` on a node that can run it"
            )),
            None if !is_pinned(&image.name) => todo.push(format!(
                "only this node has got the image `{name}`, which is not pinned: deploy `{user}` again"
            )),
            None => {}
        }
    }
    Ok(todo)
}

/// Returns why this node can have no image at all, if that is so.
async fn load_part(
    engine: &Images,
    source: &Source<'_>,
    part: &Part,
    image: &SavedImage,
) -> Result<Option<String>, Failure> {
    let name = unpinned(&image.name);
    let failed = |why: String| {
        Failure::failed(format!("cannot load the image `{name}`: {why}. Run the restore again"))
    };
    let loader = match engine.load(&image.name).await {
        Ok(Some(loader)) => loader,
        Ok(None) => return Ok(None),
        Err(ImageError::NoEngine(why)) => {
            return Ok(Some(format!("this node has no container engine ({why})")));
        }
        Err(why) => return Err(failed(why.to_string())),
    };

    let label = format!("loading image `{name}`");
    let mut reader = source.repository.read(part);
    let mut done = 0;
    while let Some(chunk) = reader.next().await.map_err(failure)? {
        done += chunk.len() as u64;
        if !loader.write(chunk).await.map_err(|why| failed(why.to_string()))? {
            break;
        }
        source.progress(&label, done, part.bytes).await?;
    }

    let marks = Marks { id: image.id.clone(), fingerprint: image.fingerprint.clone() };
    loader.finish(&marks).await.map(|()| None).map_err(|why| failed(why.to_string()))
}
