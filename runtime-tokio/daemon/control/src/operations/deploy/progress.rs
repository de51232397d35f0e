//! The reports of what a deploy is waiting for.

use std::io::{self, Write};

use quorate_core::apps::deploy::progress::Step;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::{Output, Show};
use crate::client::text::plain;
use crate::handles::Replies;
use crate::protocol::{Document, Failure, Tags};

/// What a deploy is now waiting for.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployProgress")]
pub struct ProgressDoc {
    pub number: u64,
    pub step: Step,
    pub text: String,
}

impl Document for ProgressDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "progress");
}

impl Show for ProgressDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "==> {}", plain(&self.text))
    }

    fn messages(&mut self) -> Vec<&mut String> {
        vec![&mut self.text]
    }
}

/// Reports a step that precedes the deploy's record.
pub(super) async fn announce(progress: &Replies<ProgressDoc>, text: String) -> Result<(), Failure> {
    progress.send(ProgressDoc { number: 0, step: Step::Fetch, text }).await
}
