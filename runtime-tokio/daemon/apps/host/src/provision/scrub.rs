//! Scrubs an extracted artifact. A damaged one is extracted again, once no program runs from it.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::apps::definition::Definition;
use quorate_programs::artifact::checksums::is_gone;
use quorate_replica_host::databases::damage::DamageReporter;
use quorate_replica_host::databases::scrub::Progress;

use super::{Provisions, Purpose, blocking, lock};

/// An application's current artifact, as a part of a scrub.
pub(crate) struct ArtifactPart {
    pub(crate) provisions: Provisions,
    pub(crate) definition: Box<Definition>,
    pub(crate) directory: PathBuf,
    pub(crate) damage: DamageReporter,
    /// Whether the program is neither running nor about to.
    pub(crate) is_idle: bool,
}

impl ArtifactPart {
    pub(crate) async fn scrub(&self, index: u64) -> Progress {
        let ArtifactPart { provisions, definition, directory, damage, .. } = self;
        let shared = lock(&provisions.artifacts).get(&definition.name).cloned();
        // Without checksums, the files are extracted again before they are used.
        let Some(shared) = shared else { return Ok((0, None)) };
        let mut extracted = shared.extracted.lock().await;
        let known = definition.artifact_digest().and_then(|it| extracted.censuses.get(it));
        let Some((_, checksums)) = known else { return Ok((0, None)) };
        let checksums = Arc::clone(checksums);
        let repaired = extracted.lost.clone();
        let root = directory.clone();
        let step =
            blocking(move || Ok(checksums.verify(&root, index, repaired.as_deref()))).await?;
        if let Some(file) = &step.damaged {
            damage.found(file, "it is missing, or differs from the artifact's");
            extracted.lost = Some(file.clone()).filter(|it| is_gone(it));
            let entry = (directory.clone(), damage.clone());
            provisions.damaged.send_modify(|all| drop(all.insert(definition.name.clone(), entry)));
            drop(extracted);
            if self.is_idle {
                provisions
                    .stage(definition, Purpose::Standby)
                    .await
                    .map_err(std::io::Error::other)?;
            }
        }
        Ok((step.bytes, step.next))
    }
}

impl Provisions {
    /// Returns once the artifact in `directory` is known to be damaged.
    pub(crate) async fn until_damaged(&self, directory: Option<PathBuf>) {
        let mut damaged = self.damaged.subscribe();
        let found =
            damaged.wait_for(|all| all.values().any(|(it, _)| Some(it) == directory.as_ref()));
        drop(found.await.expect("this value owns the sender"));
    }
}
