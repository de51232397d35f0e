//! `quorate secret set`

use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};

use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use quorate_app_host::secrets::{self, Secrets};
use quorate_core::apps::definition::sealed_env;
use quorate_core::apps::program::secrets::{SecretName, users};
use quorate_core::apps::record::{Key, View, encode};
use quorate_core::apps::stack::is_secret_of;
use quorate_core::apps::values::Name;
use quorate_platform::sys::{self, IsTerminal};
use quorate_runtime_tokio::node::cluster::{Compare, Op, Relation, Subject, Txn};
use quorate_secrets::{MAX_VALUE_BYTES, Value};

use super::changed::{SecretChangedDoc, SecretOutcome, list};
use crate::app::{Apps, MAX_ATTEMPTS};
use crate::client::input;
use crate::declaration::prelude::*;
use crate::protocol::Code;

pub(super) const DECLARATION: Declaration = declare::<SetSecret>()
    .commands(&[runs::<SetArgs>("secret set", EXAMPLES)])
    .routes(&[put("/v1/secrets/{name}", "setSecret", Permission::Owner)
        .summary("Set a secret to the body, and restart its users")
        .sends(|it| Ok(SetSecret { name: it.segment()?, value: it.body.to_vec().into() }.into()))
        .takes_bytes()]);

const EXAMPLES: &[&str] = &[
    "# Type the value at a prompt",
    "quorate secret set SMTP_PASSWORD",
    "quorate secret set SHOP_CERTIFICATE --file chain-and-key.pem",
];

/// Sets a secret, and restarts the programs that receive it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetSecret {
    name: SecretName,
    value: Value,
}

impl Operation for SetSecret {
    const FAMILY: Family = Family::App;
    const NAME: &str = "set_secret";
    type Reply = SecretChangedDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("set secret", self.name.as_str())
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<SecretChangedDoc>,
    ) -> Result<(), Failure> {
        let (done, note) = set(&Apps::new(context), &self.name, &self.value).await?;
        replies.send(SecretChangedDoc { name: self.name.to_string(), done, note }).await
    }
}

/// Returns the outcome, and a note for the user.
async fn set(
    apps: &Apps<'_>,
    name: &SecretName,
    value: &Value,
) -> Result<(SecretOutcome, Option<String>), Failure> {
    if value.as_variable() == Some("") || value.expose().len() > MAX_VALUE_BYTES {
        let message = format!("the value of {name} must have 1 to {MAX_VALUE_BYTES} bytes");
        return Err(Failure::usage(message));
    }
    check_own_secret(&apps.view().await?, name.as_str())?;

    for _ in 0..MAX_ATTEMPTS {
        let known = apps.load_secrets().await?;
        let identity = apps.handles.node.identity();
        if known.get(name.as_str()).and_then(|it| it.open(name.as_str(), &identity)).as_ref()
            == Some(value)
        {
            return Ok((SecretOutcome::Unchanged, None));
        }

        let sealed = Secrets::new(&apps.handles.node).seal(name.as_str(), value, &known).await;
        let sealed = sealed.map_err(|error| Failure::refused(error.to_string()))?;
        let view = apps.view().await?;
        let (mut txn, restarted) = restart_users(apps, &view, name, value).await?;
        txn.then.push(Op::Put {
            key: secrets::key(name.as_str()).into(),
            value: sealed.encode().into(),
            lease: None,
        });
        let done = apps.registry.cluster().txn(txn).await;
        if done.map_err(|error| apps.failed(name.as_str(), &error))?.held {
            apps.await_sharing(&view, name).await?;
            let note = (!restarted.is_empty()).then(|| format!("restarting {}", list(&restarted)));
            return Ok((SecretOutcome::Set, note));
        }
    }
    Err(Failure::new(
        Code::Stale,
        format!("the applications that use {name} keep changing: try again"),
    ))
}

/// Refuses to change a secret that only `quorate deploy` writes.
fn check_own_secret(view: &View, secret: &str) -> Result<(), Failure> {
    if let Some((name, _)) = view.apps().find(|(name, _)| sealed_env::belongs_to(secret, name)) {
        return Err(Failure::refused(format!(
            "{secret} has the variables from the `env_file` of `{name}`: change that file, and deploy again"
        )));
    }
    match view
        .apps()
        .find(|(name, app)| app.definition.stack.is_some() && is_secret_of(name, secret))
    {
        Some((name, _)) => Err(Failure::refused(format!(
            "{secret} is the Compose project of `{name}`: change it with `quorate env` or `quorate deploy`"
        ))),
        None => Ok(()),
    }
}

/// Returns the transaction that restarts the programs that receive a secret, and their names.
async fn restart_users(
    apps: &Apps<'_>,
    view: &View,
    secret: &SecretName,
    value: &Value,
) -> Result<(Txn, Vec<Name>), Failure> {
    let mut txn = Txn::default();
    let mut restarted = Vec::new();
    for name in users(view, secret) {
        let read = apps.registry.app(name).await;
        let (app, previous, revision) = read.map_err(|error| apps.failed(name.as_str(), &error))?;
        let Some(mut app) =
            app.filter(|app| app.definition.program_secrets().any(|it| it == secret))
        else {
            continue;
        };
        if app.definition.secrets.contains(secret) && value.as_variable().is_none() {
            let message = format!(
                "`{name}` receives {secret} as a variable, so it must be UTF-8 text without NUL bytes"
            );
            return Err(Failure::usage(message));
        }
        app.build = revision;
        let key = Key::App(name.clone()).text();
        let subject = Subject::ModRevision(previous);
        txn.compare.push(Compare { key: key.clone().into(), subject, relation: Relation::Equal });
        txn.then.push(Op::Put { key: key.into(), value: encode(&app).into(), lease: None });
        restarted.extend(app.runs().then(|| name.clone()));
    }
    Ok((txn, restarted))
}

/// Set a secret from standard input or a prompt, and restart the applications that receive it
#[derive(Args)]
struct SetArgs {
    /// The secret's name, which is also that of its environment variable
    name: String,
    /// Read the value from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Accepted only so that the error does not repeat it
    #[arg(hide = true)]
    value: Option<OsString>,
}

impl Command for SetArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        if self.value.is_some() {
            let message = "other users can see a command's arguments: give the value at the prompt, on standard input, or with --file";
            return Err(Failure::usage(message));
        }

        let name =
            self.name.parse::<SecretName>().map_err(|wrong| Failure::usage(wrong.to_string()))?;
        let value = match self.file {
            None if sys::stdin().is_terminal() => prompt_for_value(name.as_str())
                .map_err(|error| input::unreadable(Path::new("the terminal"), &error))?,
            file => {
                input::read_secret(&file.unwrap_or_else(|| "-".into()), MAX_VALUE_BYTES as u64)?
            }
        };
        client.ask(SetSecret { name, value: value.into() }).await
    }
}

/// Reads a line from the terminal without showing it.
pub fn prompt_for_value(name: &str) -> io::Result<Vec<u8>> {
    #[expect(clippy::disallowed_methods, reason = "a simulated process has no terminal")]
    let terminal = io::stdin();
    let usual = tcgetattr(&terminal)?;
    let mut hidden = usual.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    hidden.local_flags.insert(LocalFlags::ECHONL);
    tcsetattr(&terminal, SetArg::TCSANOW, &hidden)?;
    let mut line = Vec::new();
    let read = write!(sys::stderr(), "Value of {name}: ")
        .and_then(|()| terminal.lock().read_until(b'\n', &mut line));
    // Further pasted lines must not reach the shell.
    tcsetattr(&terminal, SetArg::TCSAFLUSH, &usual)?;
    read?;
    line.pop_if(|byte| *byte == b'\n');
    if line.starts_with(b"-----BEGIN") {
        return Err(io::Error::other("the prompt reads one line: use --file"));
    }
    Ok(line)
}
