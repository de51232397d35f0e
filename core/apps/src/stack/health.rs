//! What the states of a stack's containers mean: whether it may serve, and whether a new version works.
//!
//! After a failover only the web service counts, so that a broken worker does not keep the site down. A
//! deploy is judged by the containers that it has created, so that it can repair one service while another
//! is failing.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

/// Number of restarts after which a container counts as broken.
const MAX_RESTARTS: u32 = 3;
/// The same while other new services are starting, since many programs exit until their database is up.
const MAX_PATIENT_RESTARTS: u32 = 10;
/// Maximum number of containers that are watched in one stack.
pub const MAX_CONTAINERS: usize = 256;

/// The state of a container. A service has that of its worst one, which is the last in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "StackServiceState"))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// It has exited with code 0, and is not restarted.
    Completed,
    /// It runs, and passes its health check if it has one.
    Running,
    /// It has not started, or has not passed its health check yet.
    Starting,
    /// It runs, and fails its health check.
    Unhealthy,
    /// It was stopped through the engine, as by a backup service, and stays so until it is started there.
    Stopped,
    /// It has exited, and will be restarted.
    Restarting,
    /// It has exited with another code than 0, and is not restarted.
    Failed,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            State::Completed => "completed",
            State::Running => "running",
            State::Starting => "starting",
            State::Unhealthy => "unhealthy",
            State::Stopped => "stopped",
            State::Restarting => "restarting",
            State::Failed => "failed",
        })
    }
}

/// The status of a service, or of one of its containers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The service's name.
    pub service: String,
    /// Its state.
    pub state: State,
    /// How often it was restarted after an exit.
    pub restarts: u32,
    /// The code of its last exit.
    pub code: i32,
}

impl Status {
    /// Creates the status.
    #[must_use]
    pub fn new(service: String, state: State, restarts: u32, code: i32) -> Status {
        Status { service, state, restarts, code }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state == State::Stopped
    }

    /// Describes what is wrong with it, unless it is working or only starting.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let Status { service, code, .. } = self;
        let what = match self.state {
            State::Completed | State::Running | State::Starting => return None,
            State::Unhealthy => "fails its health check".into(),
            State::Stopped => format!(
                "was stopped through the engine: `quorate app restart` with `--service {service}` starts it"
            ),
            State::Restarting => format!("has exited with code {code}, and is being restarted"),
            State::Failed => format!("has exited with code {code}"),
        };
        Some(format!("the service `{service}` {what}"))
    }
}

/// One container of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Container {
    /// The engine's ID for it.
    pub id: String,
    /// The ID of its image.
    pub image: String,
    /// Its status.
    pub status: Status,
}

impl Container {
    /// Creates the description.
    #[must_use]
    pub fn new(id: String, image: String, status: Status) -> Container {
        Container { id, image, status }
    }
}

/// Returns the status of each service that has a container, in the order of their names.
pub fn services<'a>(containers: impl IntoIterator<Item = &'a Container>) -> Vec<Status> {
    let mut all: Vec<Status> = containers.into_iter().map(|it| it.status.clone()).collect();
    all.sort_by(|a, b| a.service.cmp(&b.service).then(b.state.cmp(&a.state)));
    all.dedup_by(|other, worst| {
        let is_same = other.service == worst.service;
        worst.restarts = worst.restarts.saturating_add(if is_same { other.restarts } else { 0 });
        is_same
    });
    all
}

/// The result of looking at a stack's containers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// Those that count are working.
    Working,
    /// One is not, for this reason, but it may recover.
    Pending(String),
    /// One is broken, for this reason.
    Broken(String),
}

/// Judges the containers of one start or deploy.
#[derive(Clone, Debug)]
pub struct Judge {
    web: Option<String>,
    /// During a deploy, the containers from before it.
    earlier: Option<BTreeSet<String>>,
    /// The restarts when the stack became ready, and when it was last judged.
    restarts: Option<(u32, u32)>,
}

impl Judge {
    /// `earlier` is set for a deploy, and has the IDs of the containers from before it.
    #[must_use]
    pub fn new(web: Option<String>, earlier: Option<BTreeSet<String>>) -> Judge {
        Judge { web, earlier, restarts: None }
    }

    /// Returns the judge of a start. A deploy, which `has_trial`, answers for every container that it has
    /// created. After a failover only the web service counts, because there is no better version to return to.
    #[must_use]
    pub fn of_start(web: Option<String>, has_trial: bool, earlier: BTreeSet<String>) -> Judge {
        Judge::new(web, has_trial.then_some(earlier))
    }

    fn counted<'a>(&self, all: &'a [Container]) -> Vec<&'a Container> {
        let counts = |it: &&Container| match &self.earlier {
            Some(earlier) => !earlier.contains(&it.id),
            None => Some(&it.status.service) == self.web.as_ref(),
        };
        all.iter().filter(counts).collect()
    }

    /// Returns whether the stack may begin to serve.
    pub fn at_start(&mut self, all: &[Container]) -> Verdict {
        let counted = self.counted(all);
        for container in &counted {
            let Status { service, state, restarts, code } = &container.status;
            let may_need = |other: &&Container| {
                other.image != container.image
                    && [State::Running, State::Starting].contains(&other.status.state)
            };
            // After a failover all services are starting, whether or not they count.
            let is_patient = self.earlier.is_none() || counted.iter().any(may_need);
            let most = if is_patient { MAX_PATIENT_RESTARTS } else { MAX_RESTARTS };
            // Starting the stack again would also begin a database's recovery again.
            let may_recover = self.earlier.is_none() && all.iter().any(is_alive_beside(container));
            if *state == State::Restarting && *restarts >= most && !may_recover {
                let why = format!("the service `{service}` keeps exiting, last with code {code}");
                return Verdict::Broken(why);
            }
        }
        let verdict = worst(&counted, State::Starting);
        let restarts = sum_restarts(&counted);
        self.restarts = Some((restarts, restarts));
        verdict
    }

    /// Returns whether a version that serves still passes its trial. A restart is reported once, so that
    /// the trial begins again.
    pub fn on_trial(&mut self, all: &[Container]) -> Verdict {
        let counted = self.counted(all);
        let now = sum_restarts(&counted);
        let (at_start, last) = self.restarts.unwrap_or_default();
        self.restarts = Some((at_start, now));
        let most_restarted = counted.iter().map(|it| &it.status).max_by_key(|it| it.restarts);
        let Some(Status { service, code, .. }) = most_restarted else { return Verdict::Working };
        match worst(&counted, State::Unhealthy) {
            _ if now >= at_start.saturating_add(MAX_RESTARTS) => Verdict::Broken(format!(
                "the service `{service}` keeps exiting, last with code {code}"
            )),
            Verdict::Working if now > last => {
                Verdict::Pending(format!("the service `{service}` has exited with code {code}"))
            }
            verdict => verdict,
        }
    }
}

fn is_alive_beside(container: &Container) -> impl Fn(&Container) -> bool {
    |other| {
        other.status.service != container.status.service
            && [State::Running, State::Starting, State::Unhealthy].contains(&other.status.state)
    }
}

fn sum_restarts(containers: &[&Container]) -> u32 {
    containers.iter().fold(0, |sum, it| sum.saturating_add(it.status.restarts))
}

/// Judges by the worst container. States before `first_bad` count as working.
fn worst(containers: &[&Container], first_bad: State) -> Verdict {
    let worst = containers.iter().map(|it| &it.status).max_by_key(|it| it.state);
    let Some(status) = worst.filter(|it| it.state >= first_bad) else { return Verdict::Working };
    let starting = || format!("the service `{}` has not passed its health check", status.service);
    let why = status.problem().unwrap_or_else(starting);
    if status.state == State::Failed { Verdict::Broken(why) } else { Verdict::Pending(why) }
}
