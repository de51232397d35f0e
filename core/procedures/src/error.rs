//! Why a procedure has failed.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::values::Name;
use quorate_cluster::client::ClusterError;
use quorate_machine::NodeId;

/// Why a procedure has failed. `E` is the error of its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error<E> {
    /// A request to the registry has failed.
    Registry(ClusterError),
    /// It is not safe, or not possible.
    Refused(Refusal),
    /// A step of the host has failed.
    Host(E),
    /// A restore has failed halfway, so the application does not start until another one completes.
    Unfinished(Box<Error<E>>),
}

impl<E> From<ClusterError> for Error<E> {
    fn from(error: ClusterError) -> Error<E> {
        Error::Registry(error)
    }
}

impl<E> From<Refusal> for Error<E> {
    fn from(refusal: Refusal) -> Error<E> {
        Error::Refused(refusal)
    }
}

/// Why a procedure does not begin. [`describe`](Self::describe) explains each.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Refusal {
    Missing,
    TooNew,
    OnlyWitness,
    RestoreIsUnfinished,
    Held(String),
    CannotStopOtherZone,

    NoData,
    WhichDatabase(Vec<Name>),
    NoSuchDatabase(Name, Vec<Name>),
    PartsBelongTogether,
    RunsInOtherZone,
    RunsOn(NodeId),
    WaitsForDependency,
    NotStopped,
    ExactStateIsOn(NodeId),
    JustRestored { at_ms: u64 },
    NotEligible { reason: String },
    LacksDatabase(Name, NodeId),
    LockLost,
    WasNotRestored,
    ContinuesOn(NodeId),

    HasOwnData,

    HasArtifact,
    NotSingleton,
    OwnTicket,
    ZoneIsTooNew,
    InvalidDefinition(String),
    Unsupported(String),
    OtherName(Name),
    DataDiffers { setting: &'static str, part: &'static str },
    AlreadyDefined,
    NoOtherZones,
    HandoverInProgress,
    NotPrimaryZone,
}

/// Who can resolve a [`Refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The request is wrong.
    Usage,
    /// What it names does not exist.
    NotFound,
    /// The state of the cluster forbids it.
    State,
}

/// How a front end shows nodes and times.
pub trait Naming {
    /// Returns a node's alias.
    fn node(&self, node: NodeId) -> String {
        node.short().to_string()
    }

    /// Formats milliseconds since the Unix epoch.
    fn time(&self, at_ms: u64) -> String {
        format!("Unix time {}", at_ms / 1_000)
    }
}

/// The naming for a host that knows no aliases.
#[derive(Clone, Copy, Debug)]
pub struct ShortIds;

impl Naming for ShortIds {}

/// Says why the application `name` does not start after an unfinished restore, and what to do.
#[must_use]
pub fn explain_unfinished_restore(name: &str) -> String {
    format!(
        "a restore is unfinished, so its databases may be from different times. If it was \
         interrupted, run `quorate app restore {name} --at TIME` or `quorate backup restore LOCATION --app {name}` again"
    )
}

fn list(names: &[Name]) -> String {
    Vec::from_iter(names.iter().map(|name| format!("`{name}`"))).join(", ")
}

impl Refusal {
    /// Returns who can resolve it.
    #[must_use]
    pub fn kind(&self) -> RefusalKind {
        match self {
            Refusal::Missing | Refusal::NoSuchDatabase(..) => RefusalKind::NotFound,
            Refusal::WhichDatabase(_)
            | Refusal::PartsBelongTogether
            | Refusal::InvalidDefinition(_)
            | Refusal::OtherName(_)
            | Refusal::DataDiffers { .. } => RefusalKind::Usage,
            _ => RefusalKind::State,
        }
    }

    /// Says what is wrong with the application `name`, and what to do.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each refusal")]
    pub fn describe(&self, name: &Name, naming: &impl Naming) -> String {
        match self {
            Refusal::Missing => format!(
                "there is no application `{name}`: `quorate app list` shows all applications, and \
                 `quorate app apply FILE` defines one"
            ),
            Refusal::TooNew => format!(
                "`{name}` was defined by a newer version of Quorate: upgrade this node, or use an upgraded node"
            ),
            Refusal::OnlyWitness => format!(
                "this zone is only the witness for `{name}` and has no replica of it: run the command in another zone"
            ),
            Refusal::RestoreIsUnfinished => {
                format!("cannot start or change `{name}`: {}", explain_unfinished_restore(name.as_str()))
            }
            Refusal::Held(reason) => format!("`{name}` was not started, because its data may be outdated: {reason}"),
            Refusal::CannotStopOtherZone => format!(
                "`{name}` runs in another zone: stop it there, or stop replicating it to this \
                 zone with `quorate app remove {name}`"
            ),
            Refusal::NoData => format!("`{name}` has no replicated `volume` or `database`"),
            Refusal::WhichDatabase(all) => {
                format!("`{name}` has several databases: add `--database` with one of {}", list(all))
            }
            Refusal::NoSuchDatabase(requested, all) => {
                format!("`{name}` has no database `{requested}`; its databases are: {}", list(all))
            }
            Refusal::PartsBelongTogether => format!(
                "the databases and the files of `{name}` go back in time together, so that no row refers to a \
                 missing file: leave out `--database`"
            ),
            Refusal::RunsInOtherZone => {
                format!("`{name}` runs in another zone: run the command there")
            }
            Refusal::RunsOn(node) => format!(
                "`{name}` runs on {}, which has the primary database: run the command there, or \
                 run `quorate app stop {name}` first",
                naming.node(*node)
            ),
            Refusal::WaitsForDependency => format!(
                "`{name}` is waiting for another application: run `quorate app stop {name}`, \
                 restore, and start it again"
            ),
            Refusal::NotStopped => format!(
                "`{name}` could start with only a part of its data restored: run `quorate app stop {name}` first"
            ),
            Refusal::ExactStateIsOn(node) => format!(
                "only {} has the exact state from before the release, and this node may lack its last \
                 ten seconds: run `quorate app stop {name}`, the restore there, and `quorate app start \
                 {name}`. To restore here anyway, give an earlier time with `--at`",
                naming.node(*node)
            ),
            Refusal::JustRestored { at_ms } => format!(
                "that is seconds after the restore of {}, so this node's history may have the data \
                 that it undid: repeat that restore with `--at`, or use the node that ran the release",
                naming.time(*at_ms)
            ),
            Refusal::NotEligible { reason } => format!(
                "this node is not eligible to run `{name}` ({reason}): run the command on an eligible node"
            ),
            Refusal::LacksDatabase(other, node) => format!(
                "this node does not have the database `{other}`, which `{name}` also needs: \
                 run the command on {}",
                naming.node(*node)
            ),
            Refusal::LockLost => format!("this node has lost the lock of `{name}`: try again"),
            Refusal::WasNotRestored => format!(
                "the cluster has another application `{name}`, which was left as it is: to replace it, run \
                 `quorate backup restore LOCATION --app {name}`"
            ),
            Refusal::ContinuesOn(node) => format!(
                "the restore of `{name}` has begun on {}: run the command there, or remove that node if it is lost",
                naming.node(*node)
            ),
            Refusal::HasOwnData => format!(
                "`{name}` already has data of its own, which `--take-over` would replace: deploy without that \
                 option, or choose another `--name`"
            ),
            Refusal::HasArtifact => {
                "an `artifact` is not copied to other zones: install the program on the nodes".into()
            }
            Refusal::NotSingleton => {
                "only a singleton can be replicated across zones: each zone runs its own pools and rings".into()
            }
            Refusal::OwnTicket => {
                "this ticket was issued by this cluster: use it on another cluster".into()
            }
            Refusal::ZoneIsTooNew => {
                "the other zone's definition was written by a newer version of Quorate: upgrade \
                 this node, or supply your own definition"
                    .into()
            }
            Refusal::InvalidDefinition(why) | Refusal::Unsupported(why) => why.clone(),
            Refusal::OtherName(other) => {
                format!("the definition is for `{other}`, but the ticket is for `{name}`")
            }
            Refusal::DataDiffers { setting, part } => format!(
                "the definition's {setting} differ from those in the other zone: their {part} must match"
            ),
            Refusal::AlreadyDefined => format!(
                "this cluster already has an application `{name}`, either its own or from another \
                 ticket: run `quorate app remove {name}` first"
            ),
            Refusal::NoOtherZones => format!(
                "`{name}` is not replicated to any other zone: add a standby zone with `quorate zone invite {name}`"
            ),
            Refusal::HandoverInProgress => format!(
                "`{name}` is being handed over to another zone, which may have started it: wait \
                 for the handover to finish, or take it back first with `quorate zone promote {name}`"
            ),
            Refusal::NotPrimaryZone => format!(
                "this is not the primary zone of `{name}`: run `quorate app remove {name}` to stop replicating it"
            ),
        }
    }
}
