//! `quorate doctor`. The checks are in [`crate::doctor`].

use std::io::{self, Write};

use super::status::version_mismatch;
use crate::declaration::prelude::*;
use crate::doctor::peers::Resources;
use crate::doctor::{checks, stopped};
use crate::protocol::properties::Confirmation;
use crate::protocol::{CheckDoc, Code};

pub(super) const DECLARATION: Declaration = declare::<Doctor>()
    .commands(&[runs::<DoctorArgs>("doctor", EXAMPLES).store(StoreOption::Selects)])
    .routes(&[
        get("/v1/doctor", "doctor", Permission::ReadAll)
            .summary("Run the health checks")
            .lists(|_| Ok(Doctor { trust_disk: false }.into())),
        post("/v1/doctor/trust-disk", "trustDisk", Permission::Owner)
            .summary("Lift the write fence of a restored data directory")
            .lists(|_| Ok(Doctor { trust_disk: true }.into()))
            .confirmed(),
    ]);

const EXAMPLES: &[&str] = &[
    "quorate doctor",
    "# For monitoring: also exit with 1 on warnings",
    "quorate doctor --strict --json",
];

/// Runs all checks. If every check passes but the node is no longer running, it fails for that reason.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Doctor {
    /// Whether to first accept the data directory as current, which lifts the write fence.
    pub trust_disk: bool,
}

impl Operation for Doctor {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "doctor";
    type Reply = CheckDoc;

    fn properties(&self) -> Properties<'_> {
        let question =
            "Resume writing from the data on this disk? Anything missing from it will be lost.";
        match self.trust_disk {
            true => change().audited("trust disk", "").confirmed(Confirmation::Question(question)),
            false => read(),
        }
    }

    async fn run(self, context: Context<'_>, replies: &Replies<CheckDoc>) -> Result<(), Failure> {
        let checks = checks(context.handles, self.trust_disk, &mut Resources::default()).await?;
        let is_well = checks.iter().all(|check| check.ok);
        for check in checks {
            replies.send(check).await?;
        }

        // With `--trust-disk` the operator is about to start the node, so a stopped node is no error.
        match stopped(context.handles).filter(|_| !self.trust_disk) {
            Some(check) if is_well => Err(Failure::new(Code::Unreachable, check.finding)),
            Some(check) => replies.send(check).await,
            None => Ok(()),
        }
    }
}

impl Document for CheckDoc {
    const TAGS: Tags<'static> = Tags::reply("check");
}

impl Show for CheckDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let mark = match (self.ok, self.warning) {
            (false, _) => "!!",
            (true, true) => "??",
            (true, false) => "ok",
        };
        writeln!(output, "{mark}  {:<12}{}", self.check, self.finding)
    }

    fn messages(&mut self) -> Vec<&mut String> {
        vec![&mut self.finding]
    }

    fn judge(&self, output: &mut Output) {
        if !self.ok || (output.is_strict() && self.warning) {
            output.add_problem();
        }
    }
}

/// Run health checks on the node and suggest fixes
#[derive(Args)]
#[command(after_help = "A check that fails is marked `!!`, and one with a warning `??`.")]
struct DoctorArgs {
    /// Lift the write fence although the data directory looks like an old copy; entries missing
    /// from it are lost
    #[arg(long)]
    trust_disk: bool,
    /// Exit with 1 on warnings too, such as a nearly full disk
    #[arg(long)]
    strict: bool,
}

impl Command for DoctorArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        if self.strict {
            client.out.set_strict();
        }
        if let Some(mismatch) = version_mismatch(client.data).await {
            client.out.print(CheckDoc::warn("version", mismatch))?;
        }

        let shown = client.out.shown();
        let Err(failure) = client.ask(Doctor { trust_disk: self.trust_disk }).await else {
            return Ok(());
        };
        if failure.is_unanswered() {
            // A node that hangs cannot give its own verdict.
            client.out.print(CheckDoc::fail("node", &failure.message))?;
        } else if failure.code == Code::Storage && client.out.shown() == shown {
            // Monitoring reads the checks, and no other can run without the log.
            client.out.print(CheckDoc::fail("disk", &failure.message))?;
        }
        Err(failure)
    }

    fn scope(&self) -> Scope {
        if self.trust_disk { Scope::OneNode } else { Scope::AnyNode }
    }
}
