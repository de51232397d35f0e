//! Restores the data of an application, for `quorate app restore`.

use std::io::{self, Write};

use quorate_app_host::Source;
use quorate_core::apps::values::Name;
use quorate_core::procedures::Error;
use quorate_units::format_millis;

use crate::app::remote_restore::TimedRestore;
use crate::app::restore::{Answer, source};
use crate::app::{Apps, node_names};
use crate::client::text::{plain, utc};
use crate::declaration::Route;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, RestoreDoc};
use crate::protocol::properties::Confirmation;
use crate::refusals::procedure_failure;

pub(super) const DECLARATION: Declaration = declare::<Restore>().routes(&[ROUTE]);

const ROUTE: Route = post("/v1/apps/{name}/restore", "restoreApp", Permission::Owner)
    .summary("Restore a database; unless confirmed, fail with a preview")
    .sends(from_body)
    .confirmed()
    .accepts(of::<RestoreBody>)
    .returns(of::<DoneDoc>)
    .cli(&["app restore"]);

/// Restores an application's database to a point in time or from a file. While the application
/// is running, this must be sent to its node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    pub name: Name,
    /// The database that a file replaces, if the application has several. A time applies to all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<Name>,
    /// The time to restore to, in milliseconds since the Unix epoch. Excludes `from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// The absolute path of a file on this machine to restore from. Excludes `at_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Whether to perform the restore. If false, the reply only describes what it would do.
    #[serde(default)]
    pub yes: bool,
}

impl Operation for Restore {
    const FAMILY: Family = Family::App;
    const NAME: &str = "restore";
    type Reply = RestoreReply;

    fn properties(&self) -> Properties<'_> {
        match self.yes {
            true => change().audited("restore database of", self.name.as_str()),
            false => read().confirmed(Confirmation::Preview),
        }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<RestoreReply>,
    ) -> Result<(), Failure> {
        let Restore { name, database, at_ms, from, yes } = self;
        let source = source(at_ms, from)?;
        match restore(&Apps::new(context), &name, database.as_ref(), source, yes).await? {
            Answer::Restores(preview) => replies.send(preview).await,
            Answer::Done(done) => replies.send(done).await,
        }
    }

    fn accept_preview(&mut self, preview: RestoreReply) -> Option<String> {
        let RestoreReply::Preview(preview) = preview else { return None };
        self.yes = true;
        Some(describe(&preview))
    }
}

/// Restores on this node, or forwards a restore to a time that only another node can perform.
async fn restore(
    apps: &Apps<'_>,
    name: &Name,
    database: Option<&Name>,
    source: Source,
    yes: bool,
) -> Result<Answer, Failure> {
    let me = apps.handles.node.id();
    let names = node_names(apps.handles).await?;
    let error = match apps.plan_restore(name, database, &source, &names).await {
        Ok(plan) => return apps.perform_restore(plan, source, yes, &names).await,
        Err(error) => error,
    };

    if let (Source::Time(at_ms), Error::Refused(_) | Error::Host(_)) = (source, &error) {
        let timed = TimedRestore { name: name.clone(), database: database.cloned(), at_ms, yes };
        if let Some(node) = timed.site(&apps.view().await?, me, &error) {
            return timed.forward(apps.handles, node, &names.node(node)).await;
        }
    }
    Err(procedure_failure(me, name, error, &names))
}

one_of! {
    pub enum RestoreReply {
        Preview(RestoreDoc),
        Done(DoneDoc),
    }
}

impl Show for RestoreDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", describe(self))
    }
}

/// Describes the effect of a database restore, including the data that would be lost.
fn describe(doc: &RestoreDoc) -> String {
    let RestoreDoc { name, database, at_ms, ago_ms, from } = doc;
    let (what, lost) = match (from, at_ms) {
        (Some(from), _) => {
            (format!("the contents of {}", plain(from)), "Its current data".to_owned())
        }
        (None, at_ms) => {
            let (at, ago) = (utc(at_ms.unwrap_or(0)), format_millis(ago_ms.unwrap_or(0)));
            (format!("its state {ago} ago, at {at}"), "Everything committed since then".to_owned())
        }
    };
    if database == quorate_core::apps::definition::volumes::IMAGE {
        return format!(
            "{name} will be restarted with its volumes restored to {what}. {lost} will no longer be \
             visible to the program; the current state stays in the history for as long as `keep` says."
        );
    }
    if database.contains(" and ") {
        return format!(
            "{name} will be restarted with all of its data restored to {what}. {lost} will no longer be \
             visible to the program; the current databases are quarantined as files."
        );
    }
    format!(
        "{name} will be restarted with its database {database} restored to {what}. {lost} will no \
         longer be visible to the program; the current database is quarantined as a file."
    )
}

/// The state to which a database is restored: a time or a file.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "Restore")]
struct RestoreBody {
    database: Option<Name>,
    /// A Unix time in milliseconds.
    at_ms: Option<u64>,
    /// The absolute path of an SQLite file on the node.
    from: Option<String>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let RestoreBody { database, at_ms, from } = input.body()?;
    if at_ms.is_some() == from.is_some() {
        return Err(Failure::usage("give either `at_ms` or `from`"));
    }
    Ok(Restore { name: input.segment()?, database, at_ms, from, yes: input.yes }.into())
}
