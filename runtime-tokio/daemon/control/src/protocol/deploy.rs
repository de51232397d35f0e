//! Replies about deploys and secrets, and about an application's ingress, jobs and use of resources.

use std::collections::BTreeMap;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::jobs::Run;
use quorate_core::apps::deploy::progress::Step;
use quorate_core::apps::deploy::{Kind, Phase};
use quorate_core::apps::stack::health::State;
use quorate_core::apps::stack::plan::{Answers, Question};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Document, Failure, Tags};

/// What a deploy of a Compose project has besides its definition.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StackUpload {
    /// The encoded project, which becomes a secret.
    pub project: quorate_secrets::Value,
    /// The answers to the plan's questions.
    pub answers: Answers,
    /// Whether the user has chosen the stack's name, and so knows of any data under it.
    #[serde(default)]
    pub is_named: bool,
    /// The directory of the plain Compose project on this machine whose data it begins with.
    pub takes_over: Option<String>,
}

impl StackUpload {
    /// Creates an upload without options.
    #[must_use]
    pub fn new(project: quorate_secrets::Value) -> StackUpload {
        StackUpload { project, answers: Answers::default(), is_named: false, takes_over: None }
    }
}

impl Failure {
    /// Returns the refusal of a deploy that needs answers.
    #[must_use]
    pub fn of_questions(all: &[Question]) -> Failure {
        let message = format!("nothing was deployed, because {}", Question::refusal(all));
        Failure::refused(message).with("questions", serde_json::json!(all))
    }

    /// Returns the questions behind such a refusal.
    #[must_use]
    pub fn questions(&self) -> Vec<Question> {
        self.detail
            .get("questions")
            .and_then(|it| serde_json::from_value(it.clone()).ok())
            .unwrap_or_default()
    }
}

/// A stack's project, with the values of its variables.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ProjectDoc {
    /// The encoded project, unless a restore has left it out.
    #[schemars(with = "Option<Vec<u8>>")]
    pub project: Option<quorate_secrets::Value>,
    /// Whether its version has worked.
    pub has_worked: bool,
    /// Whether the stack is stopped.
    pub is_stopped: bool,
    /// The stack's last definition, if it was removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<Box<Definition>>,
}

/// A request about one service of a stack.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum StackServiceRequest {
    /// Returns the last lines of its output, from `node` if given.
    Logs { lines: u64, node: Option<String>, follow: bool },
    /// Runs a command in its container, or a shell if `run` is empty.
    Exec { run: Vec<String> },
    /// Restarts its containers.
    Restart,
    /// Returns its processor time and memory.
    Usage,
}

/// One service of a stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StackServiceDoc {
    pub name: String,
    /// Its image, with the digest.
    pub image: String,
    /// The state of its worst container, or `None` if it has none.
    pub state: Option<State>,
    /// How often its containers were restarted after an exit.
    pub restarts: u32,
    /// Whether the ingress sends it the HTTP requests.
    pub is_web: bool,
    /// The ports that it publishes on its machine.
    pub ports: Vec<String>,
}

/// One change of an application's definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DeployDoc {
    /// The application's name.
    pub name: String,
    pub number: u64,
    pub kind: Kind,
    pub phase: Phase,
    /// What it is waiting for, until it has ended.
    pub step: Option<Step>,
    /// Who requested it, or empty.
    pub author: String,
    /// The git commit that it came from, or empty.
    pub commit: String,
    /// The digest of its artifact.
    pub artifact: Option<String>,
    /// Its image, with the digest.
    pub image: Option<String>,
    /// The number of the deploy that it follows, or 0.
    pub replaces: u64,
    /// When it was requested, in milliseconds since the Unix epoch.
    pub requested_ms: u64,
    /// When it ended.
    pub ended_ms: Option<u64>,
    /// Whether its definition is the application's.
    pub current: bool,
    /// Whether a rollback can return to it.
    pub can_roll_back: bool,
    /// Whether its release command has run.
    pub migrated: bool,
    /// Why it has failed.
    pub failure: Option<CauseDoc>,
    /// Why the previous version was not ready again afterwards, if it was not.
    pub rollback_failure: Option<CauseDoc>,
    /// The application's addresses, in the last report of a deploy that is being followed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
}

impl DeployDoc {
    /// Returns its phase, in words.
    #[must_use]
    pub fn outcome(&self) -> &'static str {
        match self.phase {
            Phase::Fetching => "fetching",
            Phase::Starting => "starting",
            Phase::RollingBack => "rolling back",
            Phase::Ready => "ready",
            Phase::Failed => "failed",
            _ => "replaced",
        }
    }
}

impl Document for DeployDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "deploy");
}

/// Why a version has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CauseDoc {
    pub why: String,
    /// The node on which it happened.
    pub node: Option<String>,
}

/// What a deploy changes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PlanDoc {
    /// The application's name.
    pub name: String,
    pub changes: Vec<SettingDoc>,
    pub method: MethodDoc,
    /// A stack's services whose settings or images change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<String>,
    /// Warnings about the change.
    pub notes: Vec<String>,
}

impl Document for PlanDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "plan");
}

/// How a version takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DeployMethod")]
pub enum MethodDoc {
    /// No version is running.
    Start,
    /// It starts beside the previous version.
    Overlap,
    /// The instances restart in turn.
    Rolling,
    /// The previous version stops first.
    Restart,
    /// A stack's changed services are replaced, and the others keep running.
    Replace,
    /// The program keeps running.
    Keep,
    /// It is running already.
    None,
}

/// A setting that a deploy adds, changes or removes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SettingDoc {
    /// Its key, as in `env.PORT`.
    pub key: String,
    pub old: Option<serde_json::Value>,
    pub new: Option<serde_json::Value>,
}

/// A secret, without its value.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SecretDoc {
    pub name: String,
    /// When it was set, in milliseconds since the Unix epoch.
    pub set_ms: u64,
    /// The applications that use it.
    pub apps: Vec<String>,
    /// The nodes that can decrypt it.
    pub nodes: Vec<String>,
}

/// How clients reach an application, and what runs beside it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct DeploymentDoc {
    /// The URLs at which the ingress serves it.
    pub urls: Vec<String>,
    /// The TCP ports that the ingress forwards to it.
    pub tcp_ports: Vec<u16>,
    pub certificates: Vec<CertificateDoc>,
    pub jobs: Vec<JobDoc>,
    /// When its latest release command began, or a stack's latest deploy, in milliseconds since the Unix epoch.
    pub release_ms: Option<u64>,
    /// When an earlier attempt began that has failed or was rolled back, unless a restore has undone it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_release_ms: Option<u64>,
    /// The deploy to whose version a rollback without a number returns, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_to: Option<u64>,
    /// Its latest deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploy: Option<DeployDoc>,
    /// The nodes to which it would follow the applications in its `place.beside`, in place of standbys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follows_to: Vec<String>,
    /// The services of a stack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<StackServiceDoc>,
}

impl DeploymentDoc {
    pub(crate) fn is_empty(&self) -> bool {
        *self == DeploymentDoc::default()
    }
}

/// A host name's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CertificateDoc {
    pub host: String,
    /// When it expires, in milliseconds since the Unix epoch, or `None` if there is none yet.
    pub expires_ms: Option<u64>,
}

/// A scheduled job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct JobDoc {
    pub name: String,
    pub schedule: String,
    pub time_zone: String,
    /// The latest runs, oldest first.
    pub runs: Vec<Run>,
}

/// The samples of each service of a stack.
// openapi-python-client drops a whole union if one of its variants has this map without a name.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServiceSamples(pub(crate) BTreeMap<String, Vec<UsageDoc>>);

impl ServiceSamples {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns each service's name and samples.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Vec<UsageDoc>)> {
        self.0.iter()
    }
}

/// What a program and its descendants used at one time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct UsageDoc {
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The processor time since the previous sample, in thousandths of a core.
    pub millicores: u64,
    /// The resident memory.
    pub memory_bytes: u64,
}
