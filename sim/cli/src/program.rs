//! A program's name and its table of scenarios.

use std::hash::Hasher;

use quorate_sim::Origin;
use quorate_sim::trace::TraceHasher;
use quorate_sim::trial::{Configuration, Named};

use crate::failure::{Code, Failure};
use crate::recording::RecordingFormat;

/// A program that runs scenarios.
#[derive(Clone, Debug)]
pub struct Program {
    /// The program's name, with which the commands that it prints begin.
    name: String,
    origin: Option<Origin>,
    scenarios: Vec<Named>,
    small: &'static [Configuration],
    pub(crate) recordings: Option<RecordingFormat>,
}

impl Program {
    /// Creates a program with these scenarios, named after the first command-line argument.
    #[must_use]
    pub fn new(scenarios: impl IntoIterator<Item = Named>) -> Program {
        let name = std::env::args().next().unwrap_or_default();
        let scenarios = scenarios.into_iter().collect();
        Program { name, origin: None, scenarios, small: &[], recordings: None }
    }

    /// Adds small configurations for `explore --exhaustive`.
    #[must_use]
    pub fn with_small(self, small: &'static [Configuration]) -> Program {
        Program { small, ..self }
    }

    /// Lets `replay` open recordings of production runs.
    #[must_use]
    pub fn with_recordings(self, format: RecordingFormat) -> Program {
        Program { recordings: Some(format), ..self }
    }

    /// Sets the name with which the printed commands begin.
    #[must_use]
    pub fn called(self, name: &str) -> Program {
        Program { name: name.to_owned(), ..self }
    }

    /// Sets the code version that is recorded in capsules. The default is a hash of the executable,
    /// which changes with the compiler and the build profile.
    #[must_use]
    pub fn built_from(self, origin: Origin) -> Program {
        Program { origin: Some(origin), ..self }
    }

    pub(crate) fn scenarios(&self) -> &[Named] {
        &self.scenarios
    }

    pub(crate) fn small(&self) -> &'static [Configuration] {
        self.small
    }

    pub(crate) fn scenario(&self, name: &str) -> Result<Named, Failure> {
        let found = self.scenarios.iter().find(|scenario| scenario.name == name);
        found.copied().ok_or_else(|| {
            let text = if self.small.iter().any(|small| small.name == name) {
                let command = self.exhaustive_command(name);
                format!("`{name}` is a small configuration: use it with `{command}`")
            } else {
                format!("there is no scenario `{name}`: run `{} list` to list them", self.name)
            };
            Failure::new(Code::NotFound, text)
        })
    }

    /// Returns the version of the running code.
    pub(crate) fn origin(&self) -> Origin {
        self.origin.clone().unwrap_or_else(|| {
            let file = std::env::current_exe().ok();
            let name = file.as_ref().and_then(|file| file.file_stem()?.to_str());
            let mut hasher = TraceHasher::new(0);
            hasher.write(
                &file.as_ref().and_then(|file| std::fs::read(file).ok()).unwrap_or_default(),
            );
            let machine = format!("{:016x}", hasher.finish());
            Origin { program: name.unwrap_or_default().to_owned(), machine }
        })
    }

    /// Returns the length of the longest scenario or configuration name.
    pub(crate) fn name_width(&self) -> usize {
        let small = self.small.iter().map(|small| small.name.len());
        self.scenarios.iter().map(|scenario| scenario.name.len()).chain(small).max().unwrap_or(0)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the command line that runs this program with the arguments `rest`.
    pub(crate) fn command(&self, rest: &str) -> String {
        format!("{} {rest}", self.name)
    }

    pub(crate) fn replay_command(&self, name: &str, seed: u64) -> String {
        self.command(&format!("replay --scenario {name} --seed {seed}"))
    }

    /// Returns the command that checks every state of a small configuration.
    pub(crate) fn exhaustive_command(&self, name: &str) -> String {
        self.command(&format!("explore --exhaustive --scenario {name}"))
    }

    pub(crate) fn shrink_command(&self, name: &str, seed: u64) -> String {
        self.command(&format!("shrink --scenario {name} --seed {seed}"))
    }
}
