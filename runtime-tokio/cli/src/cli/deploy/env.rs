//! `quorate env`: the variables that the cluster stores for a stack. A change is a deploy of its stored project.

use std::io::Write;
use std::path::Path;

use clap::{Args, Subcommand};
use quorate_control::operations::deploy::DeployStack;
use quorate_control::operations::secret::prompt_for_value;
use quorate_control::protocol::Failure;
use quorate_control::protocol::deploy::StackUpload;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::Origin;
use quorate_core::apps::values::Name;
use quorate_platform::sys::{self, IsTerminal};
use quorate_secrets::{MAX_VALUE_BYTES, Value};
use quorate_stack::{Project, Stored};
use serde_json::json;

use super::stack::{failure, recall};
use crate::cli::input;
use crate::cli::output::{Output, check_written, note};
use crate::cli::remote::link;
use crate::cli::text::plain;

/// A shorter value is often part of another by chance.
const MIN_DISTINCT_BYTES: usize = 8;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum EnvCommand {
    /// List the variables and their files, without the values
    List(Scope),
    /// Print the value of a variable
    Get {
        #[command(flatten)]
        scope: Scope,
        /// The variable's name
        #[arg(value_name = "NAME")]
        variable: String,
    },
    /// Set variables, and replace the services that use them
    Set {
        #[command(flatten)]
        scope: Scope,
        /// The variables. The value of one without `=` comes from a prompt or from standard input
        #[arg(value_name = "NAME[=VALUE]", required = true)]
        variables: Vec<String>,
    },
    /// Remove variables, and replace the services that use them
    #[command(aliases = ["rm", "delete", "unset"])]
    Remove {
        #[command(flatten)]
        scope: Scope,
        /// The variables' names
        #[arg(value_name = "NAME", required = true)]
        variables: Vec<String>,
    },
}

#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct Scope {
    /// The stack's name
    #[arg(value_name = "APP")]
    name: Name,
    /// Only the variables of this file of the project, such as an `env_file`
    #[arg(long, value_name = "FILE")]
    file: Option<String>,
}

/// A stack as the cluster has it.
struct Current {
    definition: Definition,
    project: Project,
    /// Whether the user has stopped it.
    is_stopped: bool,
}

pub(in crate::cli) async fn run(
    data: &Path,
    command: EnvCommand,
    out: &mut Output,
) -> Result<(), Failure> {
    match command {
        EnvCommand::List(scope) => {
            let current = load(data, &scope.name).await?;
            for Stored { name, file, .. } in scope.select(&current.project) {
                if out.is_json() {
                    print(&json!({ "name": name, "file": file }).to_string(), out)?;
                } else {
                    let rest = format!(" {}", plain(file.unwrap_or("(no file)")));
                    check_written(out.row(&[(name, 32)], &rest))?;
                }
            }
            out.finish()
        }
        EnvCommand::Get { scope, variable } => {
            let current = load(data, &scope.name).await?;
            let value = scope.value(&current.project, &variable)?;
            let line = json!({ "name": variable, "value": value }).to_string();
            print(if out.is_json() { &line } else { value }, out)
        }
        EnvCommand::Set { scope, variables } => {
            let changes = variables.iter().map(|it| assignment(it)).collect::<Result<_, _>>()?;
            change(data, &scope, changes, out).await
        }
        EnvCommand::Remove { scope, variables } => {
            change(data, &scope, variables.into_iter().map(|it| (it, None)).collect(), out).await
        }
    }
}

fn print(line: &str, out: &mut Output) -> Result<(), Failure> {
    writeln!(out, "{line}").map_err(|error| Failure::failed(format!("cannot print: {error}")))
}

impl Scope {
    fn select<'a>(&self, project: &'a Project) -> Vec<Stored<'a>> {
        let mut all = project.variables().unwrap_or_default();
        all.retain(|it| {
            self.file.as_ref().is_none_or(|file| it.file == Some(file.trim_start_matches("./")))
        });
        all.sort_by_key(|it| (it.name, it.file));
        all
    }

    /// The value from a command's environment hides those in files.
    fn value<'a>(&self, project: &'a Project, name: &str) -> Result<&'a str, Failure> {
        let mut all = self.select(project);
        all.retain(|it| it.name == name);
        match &all[..] {
            [] => Err(Failure::not_found(format!(
                "there is no variable {name}: see `quorate env list {}`",
                self.name
            ))),
            [first, rest @ ..]
                if first.file.is_none() || rest.iter().all(|it| it.value == first.value) =>
            {
                Ok(first.value)
            }
            _ => Err(Failure::usage(format!(
                "{name} has different values in several files: add `--file`"
            ))),
        }
    }
}

async fn load(data: &Path, name: &Name) -> Result<Current, Failure> {
    let (earlier, is_stopped) = recall(data, name).await?;
    let definition = earlier.definition.filter(|_| !earlier.is_removed).ok_or_else(|| {
        Failure::not_found(format!("there is no application `{name}`: see `quorate app status`"))
    })?;
    if definition.stack.is_none() {
        return Err(Failure::refused(format!(
            "`{name}` was not deployed from a Compose file: use `env` in its definition, or `quorate secret`"
        )));
    }
    let project = earlier.project.filter(|it| it.variables().is_some()).ok_or_else(|| {
        Failure::refused(format!(
            "the cluster does not have the variables of `{name}`: run `quorate deploy` once in a directory with its `.env`"
        ))
    })?;
    Ok(Current { definition, project, is_stopped: is_stopped && earlier.has_worked })
}

/// Reads `NAME=VALUE`, or `NAME` and then its value.
fn assignment(argument: &str) -> Result<(String, Option<String>), Failure> {
    let (name, value) =
        argument.split_once('=').map_or((argument, None), |(name, it)| (name, Some(it)));
    if name.is_empty() || !name.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it)) {
        // It may be a password.
        return Err(Failure::usage(
            "write each variable as NAME=VALUE, with letters, digits and `_` in its name",
        ));
    }
    let value: Value = match value {
        Some(value) => return Ok((name.to_owned(), Some(value.to_owned()))),
        None if sys::stdin().is_terminal() => prompt_for_value(name)
            .map_err(|error| input::unreadable(Path::new("the terminal"), &error))?
            .into(),
        None => input::read_secret(Path::new("-"), MAX_VALUE_BYTES as u64)?.into(),
    };
    let value = value.as_variable().filter(|it| !it.is_empty()).ok_or_else(|| {
        Failure::usage(format!(
            "{name} needs a value in UTF-8, without NUL bytes. For an empty one, write `{name}=`"
        ))
    })?;
    Ok((name.to_owned(), Some(value.to_owned())))
}

async fn change(
    data: &Path,
    scope: &Scope,
    changes: Vec<(String, Option<String>)>,
    out: &mut Output,
) -> Result<(), Failure> {
    let name = &scope.name;
    let expected = Some(super::latest_number(data, name).await?);
    let Current { mut definition, mut project, is_stopped } = load(data, name).await?;
    if is_stopped {
        return Err(Failure::refused(format!(
            "`{name}` is stopped, and a change would start it: run `quorate app start {name}` first"
        )));
    }

    let before = project.clone();
    let stack = definition.stack.as_mut().expect("it was checked");
    for (variable, value) in &changes {
        project
            .set_variable(stack, (variable, scope.file.as_deref()), value.as_deref())
            .map_err(failure)?;
    }
    // A file may make one variable from another, and only the results are stored.
    for (variable, _) in &changes {
        let old = scope.value(&before, variable).ok().filter(|it| it.len() >= MIN_DISTINCT_BYTES);
        let all = project.variables().unwrap_or_default();
        for other in all
            .iter()
            .filter(|it| it.name != variable && old.is_some_and(|old| it.value.contains(old)))
        {
            note(&format!(
                "note: {} still has the previous value of {variable} in it",
                plain(other.name)
            ));
        }
    }

    let upload = StackUpload::new(project.encode(MAX_VALUE_BYTES).map_err(failure)?.into());
    let mut origin = Origin::default();
    origin.author = link::person();
    let definition = Box::new(definition);
    let request = DeployStack { definition, upload, origin, expected, dry_run: false };
    match super::submit(data, request, out).await? {
        Some(number) => super::follow(data, name, Some(number), out).await,
        None => Ok(()),
    }
}
