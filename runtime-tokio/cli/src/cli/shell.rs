//! `quorate shell`: runs commands interactively, with history and completion.

use std::ffi::OsString;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{Context, Editor, Helper};

use super::args::{self, Cli, Command, usage};
use super::global::Global;
use super::help;
use super::output::{print_failure, print_line};
use super::quoting::split;
use quorate_control::protocol::Failure;
use quorate_platform::sys::{self, IsTerminal};

const HISTORY_FILE: &str = "shell_history";

/// The function that runs one parsed command.
pub(super) type Run = fn(Cli) -> Pin<Box<dyn Future<Output = Result<ExitCode, Failure>>>>;

/// Reads lines and runs each with `run`, until end of input, `exit` or `quit`.
pub(super) async fn shell(data: &Path, global: &Global, run: Run) -> Result<ExitCode, Failure> {
    let broken =
        |error: ReadlineError| Failure::failed(format!("cannot read from the terminal: {error}"));
    let mut editor = Editor::<CommandCompleter, FileHistory>::new().map_err(broken)?;
    editor.set_helper(Some(CommandCompleter::new()));
    let history = data.join(HISTORY_FILE);
    // The history file does not exist on first use.
    let _ = editor.load_history(&history);
    let interactive = sys::stdin().is_terminal();
    if interactive {
        print_line(
            "Enter commands without the leading `quorate`. `help` lists them, and Ctrl-D exits.",
        )?;
    }
    let mut last = Ok(ExitCode::SUCCESS);
    loop {
        let (line, back) = tokio::task::spawn_blocking(move || {
            let line = editor.readline("quorate> ");
            (line, editor)
        })
        .await
        .map_err(|error| Failure::failed(error.to_string()))?;
        editor = back;
        let line = match line {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(broken(error)),
        };
        if line.trim().is_empty() {
            continue;
        }
        let _ = editor.add_history_entry(&line);
        if let "exit" | "quit" = line.trim() {
            break;
        }
        last = run_line(&line, data, global, run).await;
        if let Err(failure) = &last {
            print_failure("", failure, global.json);
        }
    }
    if let Err(error) = editor.save_history(&history) {
        tracing::debug!(%error, "cannot save the shell history");
    }
    // A script exits with the code of its last command, whose error is already printed. An
    // interactive session always succeeds.
    match last {
        Err(failure) if !interactive => Ok(ExitCode::from(failure.code as u8)),
        Ok(code) if !interactive => Ok(code),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Parses and runs one line. Ctrl-C cancels the command.
async fn run_line(line: &str, data: &Path, global: &Global, run: Run) -> Result<ExitCode, Failure> {
    let words = std::iter::once("quorate".to_owned()).chain(split(line)?);
    let args: Vec<OsString> = words.map(OsString::from).collect();
    // Ignore `QUORATE_DATA`, so that commands default to the shell's own data directory.
    let command = || args::command().mut_arg("data", |data| data.env(None::<&'static str>));
    let mut cli = match help::parse(command, &args) {
        Ok(cli) => cli,
        Err(error) => {
            let failed = error.use_stderr();
            if failed && global.json {
                return Err(usage(&error));
            }
            // clap chooses between stdout and stderr.
            let _ = error.print();
            return match failed {
                true => Err(Failure::usage("invalid command")),
                false => Ok(ExitCode::SUCCESS),
            };
        }
    };
    if let Command::Shell | Command::Up(_) | Command::Etcd { .. } | Command::Mount(_) = cli.command
    {
        let message = "this command is not available in the shell: run it in another terminal";
        return Err(Failure::usage(message));
    }
    cli.global.data.get_or_insert_with(|| data.to_owned());
    cli.global.json |= global.json;
    cli.global.store = cli.global.store.or_else(|| global.store.clone());
    cli.global.in_shell = true;
    if let Command::Leader(_) | Command::Lock(_) | Command::Sim { .. } = cli.command {
        // These handle Ctrl-C themselves, to release their lock or report their results.
        return run(cli).await;
    }
    tokio::select! {
        biased;
        done = run(cli) => done,
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::SUCCESS),
    }
}

/// Tab completion of command names.
struct CommandCompleter {
    names: Vec<(String, Vec<String>)>,
}

impl CommandCompleter {
    fn new() -> CommandCompleter {
        let command = args::command();
        let below = |command: &clap::Command| {
            command.get_subcommands().map(|sub| sub.get_name().to_owned()).collect()
        };
        let names = command.get_subcommands().map(|sub| (sub.get_name().to_owned(), below(sub)));
        CommandCompleter { names: names.collect() }
    }

    fn matching(&self, line: &str) -> (usize, Vec<String>) {
        let start = line.rfind(char::is_whitespace).map_or(0, |at| at + 1);
        let (before, word) = (line[..start].split_whitespace().collect::<Vec<_>>(), &line[start..]);
        let candidates: Vec<&str> = match before[..] {
            [] => self.names.iter().map(|(name, _)| &name[..]).collect(),
            [command] => {
                let found = self.names.iter().find(|(name, _)| name == command);
                found
                    .into_iter()
                    .flat_map(|(_, below)| below.iter().map(|name| &name[..]))
                    .collect()
            }
            _ => Vec::new(),
        };
        let fits = candidates.into_iter().filter(|name| name.starts_with(word));
        (start, fits.map(|name| format!("{name} ")).collect())
    }
}

impl Completer for CommandCompleter {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.matching(&line[..position]))
    }
}

impl Hinter for CommandCompleter {
    type Hint = String;
}

impl Highlighter for CommandCompleter {}
impl Validator for CommandCompleter {}
impl Helper for CommandCompleter {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_command_names_are_completed() {
        let names = CommandCompleter::new();
        assert_eq!(names.matching("sta"), (0, vec!["status ".into()]));
        assert_eq!(names.matching("counter a"), (8, vec!["add ".into()]));
        assert_eq!(names.matching("get a"), (4, vec![]));
    }
}
