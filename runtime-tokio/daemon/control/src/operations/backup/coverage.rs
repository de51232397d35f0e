//! `quorate backup status`

use std::io::{self, Write};

use quorate_runtime_tokio::node::cluster::Read;
use quorate_units::format_millis;

use crate::backup::{backups, coverage};
use crate::client::text::utc;
use crate::declaration::prelude::*;
use crate::protocol::coverage::{CoverageDoc, CoverageState, CoveredDoc, NodeScheduleDoc};

pub(super) const DECLARATION: Declaration = declare::<Coverage>()
    .commands(&[sends::<Coverage>("backup status", &["quorate backup status"])])
    .routes(&[get("/v1/backup/status", "backupCoverage", Permission::ReadAll)
        .summary("Get how far the backups of the cluster and of each application reach")
        .sends(|_| Ok(Coverage.into()))]);

/// Show how far the backups of the cluster and of each application reach; exits with 1 after a lapse
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct Coverage;

impl Operation for Coverage {
    const FAMILY: Family = Family::Backup;
    const NAME: &str = "coverage";
    type Reply = CoverageDoc;

    fn properties(&self) -> Properties<'_> {
        read().online()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<CoverageDoc>,
    ) -> Result<(), Failure> {
        backups(context.handles)?;
        // It is needed most when the quorum is lost.
        let found = match coverage::assess(context.handles, Read::Linearizable).await {
            Ok(found) => found,
            Err(failure) => coverage::status(context.handles).await.ok_or(failure)?,
        };
        replies.send(found).await
    }
}

fn schedule_line(NodeScheduleDoc { node, location, last_ms, ended }: &NodeScheduleDoc) -> String {
    let state = if *ended { "has ended" } else { "runs" };
    format!("the schedule of {node} {state}: {} in {location}", utc(*last_ms))
}

fn reach(current_ms: Option<u64>, now_ms: u64) -> String {
    let Some(at_ms) = current_ms else { return "nothing yet".to_owned() };
    let age_s = now_ms.saturating_sub(at_ms).div_ceil(1_000).max(1);
    format!("up to {} ({} ago)", utc(at_ms), format_millis(age_s * 1_000))
}

/// The cluster's lines in the `backup` row of `quorate status`.
#[must_use]
pub fn coverage_lines(coverage: &CoverageDoc) -> Vec<String> {
    let followed = coverage.parts.iter().filter(|it| it.state != CoverageState::Withheld);
    let oldest_ms = followed.map(|it| it.current_ms).min().flatten();
    let setting = match (&coverage.location, oldest_ms) {
        (Some(location), None) => Some(format!("the first one to {location} is not complete yet")),
        (Some(location), _) => {
            Some(format!("everything {} in {location}", reach(oldest_ms, coverage.at_ms)))
        }
        (None, _) => {
            coverage.disabled.then(|| "turned off with `quorate backup disable`".to_owned())
        }
    };
    setting.into_iter().chain(coverage.schedules.iter().map(schedule_line)).collect()
}

impl Show for CoverageDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match (&self.location, self.disabled) {
            (Some(location), _) => writeln!(out, "backups go to {location}")?,
            (None, true) => writeln!(out, "the cluster's backups are turned off")?,
            (None, false) => {
                writeln!(out, "the cluster has no backups: run `quorate backup enable LOCATION`")?;
            }
        }

        let name = |part: &CoveredDoc| part.app.clone().unwrap_or_else(|| "(cluster)".to_owned());
        let width = self.parts.iter().map(|it| name(it).len()).max().unwrap_or(0);
        for part in &self.parts {
            let by = match (&part.node, part.definition_only) {
                (_, true) => ", has no data of its own".to_owned(),
                (Some(node), false) => format!(", by {node}"),
                (None, false) => String::new(),
            };
            let reach = reach(part.current_ms, self.at_ms);
            writeln!(out, "{:<width$}  {:<11}{reach}{by}", name(part), part.state.as_str())?;
            if let Some(error) = part.error.as_ref().filter(|_| !part.definition_only) {
                writeln!(out, "    {error}")?;
            }
        }
        for name in &self.stalled {
            writeln!(out, "the snapshots of {name} have stopped: see `quorate app status {name}`")?;
        }
        self.schedules.iter().try_for_each(|it| writeln!(out, "{}", schedule_line(it)))
    }

    fn judge(&self, out: &mut Output) {
        if coverage::judge(self).is_some_and(|check| !check.ok) {
            out.add_problem();
        }
    }
}
