//! `quorate setup` and `quorate server`, which install, remove and upgrade the nodes of a context over SSH.
//!
//! Each looks at the servers and does what is left, so it can be run again after an interruption.
//! They run each server's own `quorate`, which suits its node whatever the version.

mod binary;
mod checks;
mod cluster;
mod host_names;
mod machine;
mod release;
mod removal;
mod setup;
mod signature;
mod upgrade;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate_control::protocol::Failure;
use quorate_core::apps::values::Name;

use super::app::parse_point_in_time;
use super::backup::restore::Restore;
use super::backup::{self, BackupCommand};
use super::global::Global;
use super::output::{Output, note};
use super::remote::contexts::{Contexts, SERVERS_VARIABLE, Target};
use super::remote::link;
use super::remote::ssh::Destination;
use binary::{Binary, Source};
use removal::Removal;
use setup::Setup;

/// The name of a context for which none is given.
const DEFAULT_CONTEXT: &str = "default";

#[derive(Args, Clone, Debug)]
pub(super) struct SetupArgs {
    /// The servers, as `ssh` takes them; the user must be root, or may run `sudo` without a password
    #[arg(value_name = "DESTINATION", required = true)]
    destinations: Vec<Destination>,
    /// Then restore everything from the backups at this location, as `quorate backup restore` does
    #[arg(long, value_name = "LOCATION")]
    restore: Option<OsString>,
    /// The file with their recovery key or passphrase [default: QUORATE_BACKUP_PASSPHRASE, or a prompt]
    #[arg(long, value_name = "FILE", requires = "restore")]
    passphrase_file: Option<PathBuf>,
    /// Restore the state at "2026-12-21 14:30" or "14:30:05" (UTC), or at an age such as 10m [default: the latest]
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time, requires = "restore")]
    at: Option<u64>,
    #[command(flatten)]
    options: Options,
}

#[derive(Args, Clone, Debug)]
pub(super) struct Options {
    #[command(flatten)]
    source: Source,
    /// Do not require a container engine and Compose
    #[arg(long)]
    no_containers: bool,
    /// Install missing packages, remove a replaced server, and accept the choice of a backup, without asking
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ServerCommand {
    /// Move the applications off a server if it still works, and remove it from the cluster for good
    Remove {
        /// The server, as the context lists it
        #[arg(value_name = "DESTINATION")]
        destination: Destination,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Remove a server, such as a dead one, and set up another in its place
    Replace {
        /// The server, as the context lists it
        old: Destination,
        /// Its successor, which may be the same machine after a reinstallation
        new: Destination,
        #[command(flatten)]
        options: Options,
    },
    /// Install this version on each server in turn, and stop if one does not come back healthy
    Upgrade {
        #[command(flatten)]
        source: Source,
    },
}

impl Options {
    fn for_context(&self, name: Name) -> Result<Setup, Failure> {
        let binary = Binary::open(&self.source)?;
        Ok(Setup { name, binary, needs_containers: !self.no_containers, yes: self.yes })
    }
}

/// Returns the chosen context. Anything else that selects where commands run would be ignored here, and the
/// command would change another cluster than the user has in mind.
fn chosen(global: &Global) -> Result<Option<Name>, Failure> {
    let has_variable = std::env::var_os(SERVERS_VARIABLE).is_some_and(|it| !it.is_empty());
    if global.server.is_some()
        || global.context.is_none() && (has_variable || global.data.is_some())
    {
        return Err(Failure::usage(format!(
            "this command is for all servers of a context, which `--server`, `--data` and {SERVERS_VARIABLE} do not \
             select: name it with `--context`"
        )));
    }
    Contexts::load()?.chosen(global.context.as_ref())
}

pub(super) async fn setup(
    data: &Path,
    global: &Global,
    args: SetupArgs,
    output: &mut Output,
) -> Result<(), Failure> {
    let name =
        chosen(global)?.unwrap_or_else(|| DEFAULT_CONTEXT.parse().expect("it is a valid name"));
    note(&format!("cluster: {name}"));
    let setup = args.options.for_context(name)?;
    let mut restore = None;
    if let Some(location) = args.restore {
        let source = (location, args.passphrase_file);
        let checked = Restore::checked(data, source, args.at, setup.yes).await;
        let untouched = |why| format!("{why}. No server was changed");
        restore = Some(checked.map_err(|it| Failure { message: untouched(it.message), ..it })?);
    }

    let plan = setup.check(&args.destinations, None)?;
    setup.perform(plan).await?;
    let name = &setup.name;
    let is_chosen = Contexts::load()?.chosen(None)?.as_ref() == Some(name);
    note(&match (is_chosen, &restore) {
        (true, None) => {
            "commands now use it. Next: `quorate deploy --host NAME` in your project".to_owned()
        }
        (true, Some(_)) => "commands now use it".to_owned(),
        (false, _) => {
            format!("to use it, pass `--context {name}`, or run `quorate context use {name}`")
        }
    });
    let Some(restore) = restore else {
        note("to back up its data: `quorate backup enable s3://BUCKET/PREFIX`");
        return Ok(());
    };

    super::wording::use_servers();
    let target = Target { name: name.to_string(), context: Contexts::load()?.get(name)?.clone() };
    let data = link::open(target, true)?;
    Box::pin(backup::run(&data, None, BackupCommand::Restore(restore), output)).await
}

pub(super) async fn run(global: &Global, command: ServerCommand) -> Result<(), Failure> {
    let name = chosen(global)?.ok_or_else(|| {
        Failure::usage("no context is chosen: see `quorate context list`, and pass `--context`")
    })?;
    let context = Contexts::load()?.get(&name)?.clone();
    note(&format!("cluster: {name}"));
    match command {
        ServerCommand::Remove { destination, yes } => {
            note(&Removal::plan(&name, &destination, None, yes)?.perform().await?);
            host_names::report(&name);
            Ok(())
        }
        ServerCommand::Replace { old, new, options } => {
            let leaving = &removal::find(&name, &context, &old)?.ssh;
            let new = context.server(&new).map_or(&new, |listed| &listed.ssh);
            replace(&options.for_context(name)?, leaving, new).await
        }
        ServerCommand::Upgrade { source } => {
            upgrade::upgrade(&name, &context, &Binary::open(&source)?).await
        }
    }
}

async fn replace(setup: &Setup, old: &Destination, new: &Destination) -> Result<(), Failure> {
    // Nothing is removed unless its successor is fit.
    let plan = setup.check(std::slice::from_ref(new), Some(old))?;
    if !plan.adds_a_server() {
        return Err(Failure::refused(format!(
            "{new} is a member already: `quorate server remove {old}` removes a server without a successor"
        )));
    }
    let removal = Removal::plan(&setup.name, old, Some(new), setup.yes)?;
    let redundancy = if removal.follows(new) {
        setup.join(plan).await?;
        removal.perform().await?
    } else {
        removal.perform().await?;
        setup.join(plan.without(old)).await?.redundancy(&setup.name)
    };
    note(&redundancy);
    host_names::report(&setup.name);
    Ok(())
}
