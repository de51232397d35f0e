//! `quorate backup restore` for the location of a cluster's backups. The node reads that itself, so that
//! the data does not pass through the caller's machine.

use std::io::{self, Write};

use crate::backup::restore::layout::{self, Answer};
use crate::backup::setting::Setting;
use crate::boxed::boxed;
use crate::declaration::prelude::*;
use crate::protocol::backup::{ProgressDoc, RestoreOptions, RestoreScope, RestoredDoc};
use crate::protocol::restore::{QuestionDoc, Selection};

pub(super) const DECLARATION: Declaration = declare::<RestoreCluster>();

/// Restores everything or one application from the location that `from` gives access to.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreCluster {
    pub from: Setting,
    pub selection: Selection,
    pub options: RestoreOptions,
}

impl Operation for RestoreCluster {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "restore_cluster";
    type Reply = RestoreClusterReply;

    fn properties(&self) -> Properties<'_> {
        let subject = match &self.options.scope {
            RestoreScope::App { name } => format!("application {name}"),
            _ => String::new(),
        };
        change().audited("restore backup", &subject)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<RestoreClusterReply>,
    ) -> Result<(), Failure> {
        let RestoreCluster { from, selection, options } = &self;
        let progress = replies.narrow::<ProgressDoc>();
        let restore = || layout::restore(context.handles, from, selection, options, &progress);
        match boxed(restore).await? {
            Answer::Asks(question) => replies.send(question).await,
            Answer::Restored(restored) => replies.send(*restored).await,
        }
    }
}

one_of! {
    pub enum RestoreClusterReply {
        Progress(ProgressDoc),
        Question(QuestionDoc),
        Restored(RestoredDoc),
    }
}

impl Show for QuestionDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.what)
    }
}
