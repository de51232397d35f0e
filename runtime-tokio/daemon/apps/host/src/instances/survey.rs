//! Asks any node what it has that matters to a stack's next version.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_core::apps::definition::{ARTIFACT_TIMEOUT_MS, Definition};
use quorate_core::apps::record::encode;
use quorate_core::apps::stack::VOLUME;
use quorate_core::apps::stack::plan::{Found, Plan, Question};
use quorate_core::machine::NodeId;
use quorate_programs::backend::stack::{StackError, blocking, survey};
use quorate_replica_host::databases::volume::host_path;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::Stream;
use quorate_secrets::Value;
use quorate_stack::delivery::Due;
use quorate_stack::{OWN_DIRECTORY, Project};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Instances, MAX_MESSAGE_BYTES, Refusal, Request, send_verdict};
use crate::Apps;
use crate::provision::{ProvisionError, Purpose};

/// Time that a node gets to ask its engine, and to look at its paths.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of files that a question has. The next attempt asks about any that its answer leaves open.
const MAX_FILES: usize = 500;

#[derive(Serialize, Deserialize)]
enum Inquiry {
    ImageVolumes(Vec<String>),
    Data(Box<Plan>),
    /// Compare the files of this version, which has this project, with those in the volume.
    Files(Box<Definition>, Value),
}

impl Instances {
    /// Returns the `VOLUME` paths of those of `images` that `node` has.
    pub async fn image_volumes(
        &self,
        node: NodeId,
        images: Vec<String>,
    ) -> Result<BTreeMap<String, Vec<String>>, Refusal> {
        self.inquire(node, Inquiry::ImageVolumes(images), SURVEY_TIMEOUT).await
    }

    /// Returns what `node` has of the data in `plan`.
    pub async fn survey(&self, node: NodeId, plan: Plan) -> Result<Found, Refusal> {
        self.inquire(node, Inquiry::Data(Box::new(plan)), SURVEY_TIMEOUT).await
    }

    /// Returns the questions about a version's files, if `node` runs the stack.
    pub async fn compare_files(
        &self,
        node: NodeId,
        definition: Definition,
        project: Value,
    ) -> Result<Vec<Question>, Refusal> {
        let within = Duration::from_millis(ARTIFACT_TIMEOUT_MS);
        self.inquire(node, Inquiry::Files(Box::new(definition), project), within).await
    }

    async fn inquire<T: DeserializeOwned>(
        &self,
        node: NodeId,
        inquiry: Inquiry,
        within: Duration,
    ) -> Result<T, Refusal> {
        let exchange = async {
            if node == self.node.id() {
                return answer(self.apps.as_ref().ok_or(Refusal::NotReady)?, inquiry).await;
            }
            let mut stream = self.request(node, Request::Survey(encode(&inquiry)), within).await?;
            Ok(read_message::<Vec<u8>>(&mut stream, MAX_MESSAGE_BYTES).await?)
        };
        let answer = timeout(within, exchange).await.map_err(io::Error::from)??;
        Ok(serde_json::from_slice(&answer).map_err(io::Error::from)?)
    }
}

pub(super) async fn serve(apps: &Apps, inquiry: &[u8], mut stream: Stream) -> io::Result<()> {
    let answer = answer(apps, serde_json::from_slice(inquiry)?).await;
    send_verdict(&mut stream, answer.as_ref().map(drop)).await?;
    write_messages(&mut stream, answer.ok().as_slice()).await
}

async fn answer(apps: &Apps, inquiry: Inquiry) -> Result<Vec<u8>, Refusal> {
    let answer = async {
        Ok::<_, ProvisionError>(match inquiry {
            Inquiry::ImageVolumes(images) => {
                let node = apps.local.provisions.node.id().to_string();
                encode(&survey::image_volumes(&images, &node).await?)
            }
            Inquiry::Data(plan) => encode(&survey::data(&plan).await?),
            Inquiry::Files(definition, project) => {
                encode(&compare(apps, &definition, &project).await?)
            }
        })
    };
    answer.await.map_err(|error| Refusal::Failed(error.to_string()))
}

async fn compare(
    apps: &Apps,
    definition: &Definition,
    project: &Value,
) -> Result<Vec<Question>, ProvisionError> {
    let provisions = &apps.local.provisions;
    let project = Project::decode(project.expose()).map_err(StackError::from)?;
    if definition.stack.is_none() || definition.check().is_err() {
        return Err(StackError::from(quorate_stack::Error::Unreadable).into());
    }
    provisions.stage(definition, Purpose::Deploy).await?;

    let artifact = provisions.directory(definition);
    let volume =
        host_path(&provisions.folder, definition, &VOLUME.parse().expect("it is a valid name"));
    let compare = move || {
        let due = Due::find(&project, artifact.as_deref(), &volume, true)?;
        let due = due.filter(|_| volume.join(OWN_DIRECTORY).exists());
        let (_, mut questions) = due.map(|it| it.compare()).transpose()?.unwrap_or_default();
        questions.iter_mut().for_each(|it| it.subjects.truncate(MAX_FILES));
        Ok(questions)
    };
    Ok(blocking(compare).await?)
}
