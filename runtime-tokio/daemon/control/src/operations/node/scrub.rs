//! One pass of `quorate scrub`.

use std::io::{self, Write};

use crate::client::text::size;
use crate::declaration::prelude::*;
use crate::protocol::Code;
use crate::protocol::scrub::ScrubReportDoc;
use crate::stores::check_all_disks;

pub(super) const DECLARATION: Declaration =
    declare::<Scrub>().routes(&[post("/v1/scrub", "scrub", Permission::Owner)
        .summary("Verify and repair all of the node's files now")
        .sends(|_| Ok(Scrub { since_ms: None }.into()))
        .cli(&["scrub"])]);

/// Verifies and repairs all files now.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scrub {
    /// From when on repairs are reported; by default, from the start of the pass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
}

impl Operation for Scrub {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "scrub";
    type Reply = ScrubReportDoc;

    fn properties(&self) -> Properties<'_> {
        read().online().audited("scrub", "")
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ScrubReportDoc>,
    ) -> Result<(), Failure> {
        let Some(scrubber) = &context.handles.scrubber else {
            let message = "scrubbing covers the whole node: ask its main store while it is running";
            return Err(Failure::usage(message));
        };
        check_all_disks(context.handles).await?;

        let stopped =
            || Failure::new(Code::Unreachable, "the node stopped before the pass was complete");
        replies.send(scrubber.run_pass(self.since_ms).await.ok_or_else(stopped)?).await
    }
}

impl Document for ScrubReportDoc {
    const TAGS: Tags<'static> = Tags::reply("scrub");
}

impl Show for ScrubReportDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        for damage in &self.damage {
            writeln!(output, "{:<11}{}", damage.state.as_str(), damage.describe())?;
        }
        let result = match self.damage.len() {
            0 if self.pass.skipped > 0 => "the pass is incomplete".to_owned(),
            0 => "no damage".to_owned(),
            1 => "1 damaged file".to_owned(),
            count => format!("{count} damaged files"),
        };
        writeln!(output, "verified {}: {result}", size(self.pass.bytes))
    }
}
