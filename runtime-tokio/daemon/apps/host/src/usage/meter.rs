//! Finds and measures a program's processes, in the way that its backend allows.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::backend::Backend;
use quorate_core::machine::NodeId;
use quorate_programs::backend::errors::{ContainerError, UnitError};
use quorate_programs::backend::meter::{Totals, container_process, container_totals, unit_group};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tracing::warn;

use super::processes;
use crate::program::Program;

/// How long systemd or the container engine may take to answer.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What a program uses. A stack has an entry for each container, under its service and its first
/// process. Any other program has one, under `None`.
pub(super) type Readings = BTreeMap<Option<(String, i32)>, Totals>;

#[derive(Debug, thiserror::Error)]
enum MeterError {
    #[error(transparent)]
    Unit(#[from] UnitError),
    #[error(transparent)]
    Container(#[from] ContainerError),
    #[error(
        "the container engine reports no processor time or memory: enable those controllers of cgroups"
    )]
    NoFigures,
    #[error("systemd or the container engine does not answer")]
    Timeout(#[from] Elapsed),
    #[error(transparent)]
    Thread(#[from] JoinError),
}

/// Where the figures come from.
enum Source {
    /// The main process of a plain program.
    Program(i32),
    Stack(Program),
    /// A unit, and its cgroup once that is known.
    Unit(String, Option<PathBuf>),
    /// A container, and its first process once that is visible.
    Container(Option<i32>),
}

/// Measures one run of a program.
pub(crate) struct Meter {
    definition: Definition,
    source: Source,
    has_warned: bool,
}

impl Meter {
    /// Returns `None` for a custom backend, whose processes are unknown.
    pub(crate) fn new(definition: &Definition, program: &Program, me: NodeId) -> Option<Meter> {
        let source = match definition.backend() {
            _ if definition.stack.is_some() => Source::Stack(program.clone()),
            Backend::Unit(name) => Source::Unit(name.to_owned(), None),
            Backend::Container(_) => Source::Container(None),
            Backend::Process(_) if definition.run.is_empty() => return None,
            Backend::Process(_) => Source::Program(program.process()?),
        };
        let mut definition = definition.clone();
        // The node's ID is part of its containers' names.
        definition.env.insert("QUORATE_NODE".to_owned(), me.to_string());
        Some(Meter { definition, source, has_warned: false })
    }

    /// Returns nothing if the program cannot be measured now.
    pub(super) async fn read(&mut self) -> Readings {
        let read = async { timeout(TIMEOUT, self.source.read(&self.definition)).await? }.await;
        if let Some(error) = read.as_ref().err().filter(|_| !self.has_warned) {
            warn!(app = %self.definition.name, %error, "cannot measure what the program uses");
        }
        self.has_warned = read.is_err();
        read.unwrap_or_default()
    }
}

impl Source {
    async fn read(&mut self, definition: &Definition) -> Result<Readings, MeterError> {
        let whole = match self {
            Source::Stack(program) => return read_stack(program).await,
            &mut Source::Program(main) => {
                spawn_blocking(move || processes::of_program(main)).await?
            }
            Source::Unit(name, group) => {
                if group.is_none() {
                    *group = unit_group(name, definition).await?;
                }
                let group = group.clone();
                spawn_blocking(move || processes::of_group(&group?)).await?
            }
            Source::Container(first) => {
                if first.is_none() {
                    *first = container_process(definition).await?;
                }
                match *first {
                    Some(first) => spawn_blocking(move || processes::of_container(first)).await?,
                    None => Some(container_totals(definition).await?.ok_or(MeterError::NoFigures)?),
                }
            }
        };
        Ok(whole.map(|used| (None, used)).into_iter().collect())
    }
}

async fn read_stack(program: &Program) -> Result<Readings, MeterError> {
    let containers = program.containers();
    let read = move || {
        let all = containers.running.values().filter_map(|it| {
            Some((Some((it.service.clone(), it.process)), processes::of_container(it.process)?))
        });
        all.collect()
    };
    Ok(spawn_blocking(read).await?)
}
