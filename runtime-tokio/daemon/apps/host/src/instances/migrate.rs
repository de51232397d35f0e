//! `quorate app migrate`: a command on the databases of a stopped application, under that application's lock.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::artifact::{expand, expand_value};
use quorate_core::apps::record::Key;
use quorate_core::procedures::restore::offline::become_only_replica;
use quorate_programs::command::{self, Group};
use quorate_replica_host::databases::migration::{Migrating, MigrationError};
use quorate_replica_host::databases::variables;
use quorate_runtime_tokio::node::leadership::{Campaign, Guard};
use quorate_runtime_tokio::task;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::mpsc;

use super::exec::{Execution, Output, PIECE_BYTES};
use super::{Instances, Refusal};
use crate::Apps;
use crate::provision::ProvisionError;
use crate::registry::Registry;

/// The exit status if the migration fails for another reason than its command.
const FAILED: i32 = 1;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Database(#[from] MigrationError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error("the command has not run to its end: {0}")]
    Command(#[from] io::Error),
    #[error("the application was started or changed meanwhile, or this node has lost its lock")]
    Overtaken,
}

impl Instances {
    /// Starts a migration on this node, which must be in sync. It waits up to `timeout` for a program that is
    /// still stopping. Dropping the result kills the command, and undoes the migration.
    pub async fn migrate(
        &self,
        definition: Definition,
        run: Vec<String>,
        timeout: Duration,
    ) -> Result<Execution, Refusal> {
        let apps = self.apps.clone().ok_or(Refusal::NotReady)?;
        let key = Key::App(definition.name.clone()).text();
        let campaign = Campaign { priority: u8::MAX, ..Campaign::new(key) };
        let lock = async {
            self.node.cluster().campaign(campaign).await?.wait_for_leadership(timeout).await
        };
        let guard =
            lock.await.map_err(|error| Refusal::Failed(format!("its lock is taken ({error})")))?;
        Ok(self.execute(|input, output| {
            // This task outlasts the execution, in order to put the databases back.
            let migration = task::spawn(async move {
                let status = migrate(&apps, &definition, &guard, (run, input), &output).await;
                // If this fails, the lock is released when its lease expires.
                let _ = guard.release().await;
                output.send(Output::Exited(status)).await.map_err(io::Error::other)
            });
            task::boxed(async { migration.await? })
        }))
    }
}

/// Returns the command's exit status, unless something else has failed.
async fn migrate(
    apps: &Apps,
    definition: &Definition,
    guard: &Guard,
    (run, input): (Vec<String>, mpsc::Receiver<Vec<u8>>),
    output: &mpsc::Sender<Output>,
) -> i32 {
    let mut begun = Vec::new();
    let attempt = async {
        let command = prepare(apps, definition, &run).await?;
        for (name, _) in definition.own_databases() {
            let database = apps.database(definition, name).expect("the definition has it");
            begun.push(Migrating::begin(database).await?);
        }
        let status = forward(command, input, output).await?;
        if status == 0 {
            for database in &begun {
                database.check().await?;
            }
            // Another node would start without the result, which only this one has.
            let view = Registry::new(apps.node.cluster()).view().await.ok();
            let app = view.as_ref().and_then(|it| it.app(&definition.name));
            if guard.check().is_err()
                || !app.is_some_and(|it| it.stopped && it.definition == *definition)
            {
                return Err(Error::Overtaken);
            }
        }
        Ok(status)
    };
    let result: Result<i32, Error> = attempt.await;
    apps.local.provisions.remove_secret_files(&definition.name);
    let mut lines = Vec::from_iter(result.as_ref().err().map(ToString::to_string));
    let mut status = result.unwrap_or(FAILED);
    let has_succeeded = status == 0;
    let mut has_ended = true;
    for database in begun {
        if let Err(error) = database.end(has_succeeded).await {
            lines.push(format!("{error}. The next start asks you to choose between its states"));
            has_ended = false;
            status = FAILED;
        }
    }
    let name = &definition.name;
    let registry = Registry::new(apps.node.cluster());
    for (database, _) in definition.own_databases().filter(|_| has_succeeded && has_ended) {
        if let Err(error) = become_only_replica(&registry, name, database, guard.fence()).await {
            lines.push(format!("another node may start `{name}` without the migration: {error}"));
            status = FAILED;
        }
    }
    lines.extend(has_ended.then(|| match has_succeeded {
        true => format!(
            "`{name}` is migrated. Only this node has the result until `quorate app start {name}`"
        ),
        false => format!("the databases of `{name}` are as they were before"),
    }));
    for line in lines {
        // The caller may have gone.
        let _ = output.send(Output::Stderr(format!("quorate: {line}\n").into())).await;
    }
    status
}

/// Returns the command with the program's user, directory and variables. It runs on the host, so it does not
/// get a container's.
async fn prepare(apps: &Apps, definition: &Definition, run: &[String]) -> Result<Command, Error> {
    let provisions = &apps.local.provisions;
    let mut located = provisions.locate(definition);
    let mut env = BTreeMap::from_iter(variables(&apps.node_context.folder, definition));
    if definition.image.is_none() {
        provisions.prepare(definition).await?;
        provisions.write_secret_files(&mut located)?;
        env.extend(provisions.variables(definition));
        for (name, value) in provisions.defined_variables(definition) {
            env.insert(name, expand_value(&value, &env));
        }
    }
    let words = expand(run, &env);
    located.env = env;
    let mut command = Command::from(command::prepare(&apps.node_context.binary, &located, &words));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

/// Runs the command with the caller's streams, and returns its exit status. Nothing of it is left afterwards.
async fn forward(
    mut command: Command,
    mut input: mpsc::Receiver<Vec<u8>>,
    output: &mpsc::Sender<Output>,
) -> io::Result<i32> {
    let mut child = command.spawn()?;
    let group = Group(child.id());
    let mut stdin = child.stdin.take();
    let stdout = copy(child.stdout.take().expect("it is a pipe"), Output::Stdout, output);
    let stderr = copy(child.stderr.take().expect("it is a pipe"), Output::Stderr, output);
    let feed = async {
        // Only an empty piece ends the input. Half a script must not pass for all of it.
        while let (Some(piece), Some(pipe)) = (input.recv().await, &mut stdin) {
            if piece.is_empty() || pipe.write_all(&piece).await.is_err() {
                stdin = None;
            }
        }
        output.closed().await;
    };
    let wait = async {
        let has_exited = tokio::select! {
            status = child.wait() => status.map(|_| true)?,
            () = feed => false,
            () = output.closed() => false,
        };
        drop(group);
        let code = child.wait().await?.code().filter(|_| has_exited);
        code.ok_or_else(|| io::Error::other("it was killed"))
    };
    tokio::join!(wait, stdout, stderr).0
}

async fn copy(
    mut pipe: impl AsyncRead + Unpin,
    wrap: fn(Vec<u8>) -> Output,
    output: &mpsc::Sender<Output>,
) {
    let mut piece = vec![0; PIECE_BYTES];
    while let Ok(length @ 1..) = pipe.read(&mut piece).await
        && output.send(wrap(piece[..length].to_vec())).await.is_ok()
    {}
}
