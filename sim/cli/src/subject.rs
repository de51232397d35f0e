//! Selects the run to replay or shrink: a seed of a scenario, or a capsule.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_sim::capsule::CAPSULE_BYTES_MAX;
use quorate_sim::trial::{Named, Refused, Start, subject};

use crate::Program;
use crate::failure::{Code, Failure};
use crate::recording::{OpenRecording, Recording};

/// Arguments that select a run: a scenario and a seed, or a capsule file.
#[derive(Args, Clone, Debug)]
pub(crate) struct SubjectArgs {
    /// A capsule: a saved run; `replay` also accepts a recording from production
    #[arg(required_unless_present = "scenario", conflicts_with_all = ["scenario", "seed"])]
    pub(crate) capsule: Option<PathBuf>,
    /// The scenario
    #[arg(long, value_name = "NAME", requires = "seed")]
    scenario: Option<String>,
    /// The seed
    #[arg(long, requires = "scenario")]
    seed: Option<u64>,
}

/// The run that [`SubjectArgs`] selects.
pub(crate) struct Subject {
    pub(crate) scenario: Named,
    pub(crate) seed: u64,
    pub(crate) start: Start,
    /// The command that replays the run.
    pub(crate) replay: String,
    /// Path of the capsule, if the run comes from one.
    file: Option<PathBuf>,
}

impl SubjectArgs {
    /// Returns the capsule's path and how to open it, if it is a recording of a production run.
    fn recorded(&self, program: &Program) -> Option<(&Path, OpenRecording)> {
        let (path, format) = (self.capsule.as_deref()?, program.recordings?);
        // A pipe can be read only once.
        let mut file = path.is_file().then(|| File::open(path).ok())??;
        let mut start = vec![0; format.magic.len()];
        file.read_exact(&mut start).ok()?;
        (start == format.magic).then_some((path, format.open))
    }

    /// Opens the capsule if it is a recording of a production run. Also returns the command that
    /// replays it.
    #[allow(clippy::type_complexity, reason = "a recording and its name")]
    pub(crate) fn recording(
        &self,
        program: &Program,
    ) -> Result<Option<(Box<dyn Recording>, String)>, Failure> {
        let Some((path, open)) = self.recorded(program) else { return Ok(None) };
        let failure = |code, why: String| Failure::new(code, format!("{}: {why}", path.display()));
        let bytes = std::fs::read(path).map_err(|error| failure(Code::Failed, error.to_string()));
        let recording = open(bytes?).map_err(|why| failure(Code::Usage, why))?;
        Ok(Some((recording, program.command(&format!("replay {}", path.display())))))
    }

    pub(crate) fn find(&self, program: &Program) -> Result<Subject, Failure> {
        if let Some((path, _)) = self.recorded(program) {
            let text =
                format!("{}: a recording from production can only be replayed", path.display());
            return Err(Failure::new(Code::Usage, text));
        }
        if let Some(path) = &self.capsule {
            let text = read(path)?;
            let unread = |error| refused(Some(path), &Refused::Broken(error));
            let (name, seed) = subject(&text).map_err(unread)?;
            let (scenario, start) = (program.scenario(&name)?, Start::Capsule(text));
            let replay = program.command(&format!("replay {}", path.display()));
            return Ok(Subject { scenario, seed, start, replay, file: Some(path.clone()) });
        }
        let (Some(name), Some(seed)) = (&self.scenario, self.seed) else {
            let text = "specify a capsule, or a scenario and a seed";
            return Err(Failure::new(Code::Usage, text));
        };
        let (scenario, start) = (program.scenario(name)?, Start::Seed(seed));
        let replay = program.replay_command(name, seed);
        Ok(Subject { scenario, seed, start, replay, file: None })
    }
}

impl Subject {
    /// Converts a refusal to run the subject into a command error.
    pub(crate) fn map_refusal<T>(&self, answer: Result<T, Refused>) -> Result<T, Failure> {
        answer.map_err(|why| refused(self.file.as_deref(), &why))
    }
}

/// Chooses the exit code for a refusal. An invalid or incompatible capsule is a usage error; a run
/// that does not fail as expected is not.
fn refused(file: Option<&Path>, why: &Refused) -> Failure {
    let code = match why {
        Refused::Broken(_) | Refused::Unfit(_) => Code::Usage,
        Refused::Holds(_) | Refused::Stale(_) => Code::Failed,
    };
    let file = file.map_or_else(String::new, |file| format!("{}: ", file.display()));
    Failure::new(code, format!("{file}{why}"))
}

fn read(path: &Path) -> Result<String, Failure> {
    let broken = |error: std::io::Error| {
        let (code, why) = match error.kind() {
            ErrorKind::NotFound => (Code::NotFound, "there is no such file".to_owned()),
            ErrorKind::InvalidData => {
                (Code::Usage, "not a capsule: the file is not UTF-8 text".to_owned())
            }
            _ => (Code::Failed, error.to_string()),
        };
        Failure::new(code, format!("{}: {why}", path.display()))
    };
    let mut text = String::new();
    let most = CAPSULE_BYTES_MAX as u64 + 1;
    File::open(path).map_err(broken)?.take(most).read_to_string(&mut text).map_err(broken)?;
    Ok(text)
}
