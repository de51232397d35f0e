//! The human-readable form of an application's status.

use std::io::{self, Write};

use quorate_core::apps::definition::jobs::Outcome;
use quorate_core::apps::image::unpinned;
use quorate_core::apps::placement::timeline::Move;
use quorate_core::apps::record::State;
use quorate_units::{format_millis, format_size};

use crate::client::output::{Output, Show, note};
use crate::client::table::Table;
use crate::client::text::{column, name_of, plain, short, utc};
use crate::client::wording;
use crate::protocol::app::{
    AppDoc, CopyDoc, CopyState, DatabaseDoc, InstanceDoc, RingDoc, StopDoc, StopState,
};
use crate::protocol::deploy::{DeployDoc, DeploymentDoc, JobDoc, StackServiceDoc};

/// Number of moves in the status of an application. `--json` has all that are kept.
const SHOWN_MOVES: usize = 5;
/// The same for the runs of a job.
const SHOWN_RUNS: usize = 3;

impl Show for AppDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let AppDoc { name, mode, state, ready, wanted, .. } = self;
        let mut details = Vec::new();
        print_details(self, &mut details)?;
        let (mode, details) = (mode.as_str(), String::from_utf8_lossy(&details));
        let rest = format!(" {mode:<10} {state:<9} {ready} of {wanted}\n{details}");
        out.row(&[(name.as_str(), 20)], &rest)
    }

    fn messages(&mut self) -> Vec<&mut String> {
        let AppDoc { why, help, warnings, can_lose, databases, .. } = self;
        let losses = can_lose.iter_mut().map(|it| &mut it.what);
        let copies = databases.iter_mut().flat_map(|it| &mut it.copies).map(|it| &mut it.why);
        why.iter_mut().chain(help).chain(warnings).chain(losses).chain(copies).collect()
    }

    fn judge(&self, out: &mut Output) {
        if out.checks_failover() {
            if let Some(why) = self.failover_risk() {
                out.add_problem();
                // Earlier rows precede the note. A failure to write recurs with this reply.
                let _ = out.flush();
                note(&format!("{}: {}", self.name, wording::message(why)));
            }
        } else if out.is_strict() && self.needs_attention() {
            out.add_problem();
        }
    }
}

fn print_details(app: &AppDoc, out: &mut impl Write) -> io::Result<()> {
    let AppDoc {
        name,
        mode: _,
        state: _,
        ready: _,
        wanted: _,
        why,
        help,
        instances,
        databases,
        ring,
        down,
        warnings,
        can_lose,
        update: _,
        stops,
        moves,
        deployment,
    } = app;
    for instance in instances {
        writeln!(out, "  {}  {}", column(&instance.node), instance_status(instance))?;
        for (name, check) in &instance.checks {
            let state = if check.why.is_empty() { "passing" } else { "failing" };
            writeln!(out, "      check {name}: {state}  {}", plain(&check.history))?;
        }
    }
    for node in down {
        writeln!(out, "  {}  unreachable", column(node))?;
    }
    print_services(&deployment.services, out)?;
    databases.iter().try_for_each(|database| print_database(name, database, out))?;
    if let Some(ring) = ring {
        print_ring(ring, out)?;
    }
    for loss in can_lose {
        writeln!(out, "  a failover can lose: {}", plain(&loss.what))?;
    }
    print_deployment(deployment, out)?;
    print_moves(moves, out)?;
    print_stops(stops, warnings, out)?;
    for warning in warnings {
        writeln!(out, "  warning: {}", plain(warning))?;
    }
    if let Some(why) = why {
        writeln!(out, "  {}", plain(why))?;
    }
    if let Some(help) = help {
        writeln!(out, "  suggested fix: {}", plain(help))?;
    }
    Ok(())
}

fn print_services(services: &[StackServiceDoc], out: &mut impl Write) -> io::Result<()> {
    let mut table = Table::default();
    for StackServiceDoc { name, image, state, restarts, is_web, ports, .. } in services {
        let state = state.map_or("down".to_owned(), |it| it.to_string());
        let details = [
            Some(unpinned(image).to_owned()),
            is_web.then(|| "behind the ingress".to_owned()),
            (!ports.is_empty()).then(|| format!("publishes {}", ports.join(" "))),
            (*restarts > 0).then(|| format!("restarts: {restarts}")),
        ];
        let details: Vec<String> = details.into_iter().flatten().collect();
        let rest = format!(" {state:<10} {}", plain(&details.join(", ")));
        table.push(&[("  service ", 0), (name.as_str(), 16)], &rest);
    }
    table.write_to(out)
}

/// Prints the stops that are in progress or did not end cleanly, unless one of the `warnings` does.
fn print_stops(stops: &[StopDoc], warnings: &[String], out: &mut impl Write) -> io::Result<()> {
    for StopDoc { node, state, at_ms, message, .. } in stops {
        if *state == StopState::Requested || warnings.iter().any(|it| it.ends_with(message)) {
            continue;
        }
        let node = name_of(node).unwrap_or(short(node));
        match at_ms.filter(|_| state.is_over()) {
            Some(at_ms) => {
                writeln!(out, "  the stop on {node} at {}: {}", utc(at_ms), plain(message))?;
            }
            None => writeln!(out, "  stopping on {node}: {}", plain(message))?,
        }
    }
    Ok(())
}

fn describe_database(database: &DatabaseDoc) -> String {
    let DatabaseDoc { name, path, wanted, files, volumes, used_bytes, limit_bytes, .. } = database;
    let needs = format!("needs {wanted} {}", if *wanted == 1 { "replica" } else { "replicas" });
    if !volumes.is_empty() {
        let listed: Vec<String> = match database.stack_volumes.is_empty() {
            true => volumes.iter().map(|(name, path)| format!("{name} at {path}")).collect(),
            false => database.stack_volumes.clone(),
        };
        let label = if database.stack_volumes.len() > 1 { "volumes" } else { "volume" };
        let usage = used_bytes.zip(*limit_bytes);
        let usage = usage
            .map(|(used, limit)| format!(" {} of {} used,", format_size(used), format_size(limit)));
        return format!(
            "{label} {}:{} each fsync {needs}",
            listed.join(", "),
            usage.unwrap_or_default()
        );
    }
    match files.is_empty() {
        true => format!("database {name}: {path}, each commit {needs}"),
        false => format!("database {name}: the files in {}, each commit {needs}", files.join(", ")),
    }
}

fn print_database(app: &str, database: &DatabaseDoc, out: &mut impl Write) -> io::Result<()> {
    let DatabaseDoc { name, copies, snapshot_ms, .. } = database;
    writeln!(out, "  {}", plain(&describe_database(database)))?;
    for CopyDoc {
        node,
        state,
        lacks,
        progress,
        why,
        aside: quarantined,
        image_bytes,
        history_bytes,
        history_since_ms,
        ..
    } in copies
    {
        let state = match (state, lacks) {
            (CopyState::Writes, _) => "primary".to_owned(),
            (_, Some(1)) => "1 change behind".to_owned(),
            (_, Some(count @ 2..)) => format!("{count} changes behind"),
            (CopyState::InSync, _) => "in sync, has every commit".to_owned(),
            (CopyState::Behind, _) => "not in sync".to_owned(),
        };
        let space = image_bytes.zip(*history_bytes).map(|(image, history)| {
            let [image, history] = [image, history].map(format_size);
            let since = history_since_ms.map(|at_ms| format!(", back to {}", utc(at_ms)));
            format!("; {image} on its disk, and {history} of history{}", since.unwrap_or_default())
        });
        writeln!(out, "    {}  {state}{}", column(node), space.unwrap_or_default())?;
        for line in progress.lines().chain(why.lines()) {
            writeln!(out, "      {}", plain(line))?;
        }
        if quarantined.ends_with('/') {
            writeln!(
                out,
                "      files on that node that were not replicated are in {}",
                plain(quarantined)
            )?;
        } else if !quarantined.is_empty() {
            let quarantined = plain(quarantined);
            writeln!(
                out,
                "      quarantined database on that node: {quarantined}\n      it may be damaged or lack \
                         later commits; `quorate app restore {app} --database {name} --from` with that path replaces \
                         the current database"
            )?;
        }
    }
    snapshot_ms.iter().try_for_each(|at_ms| {
        writeln!(
            out,
            "    the latest snapshot and its increments have every commit up to {}",
            utc(*at_ms)
        )
    })
}

/// Returns the line of an application's status about its latest deploy.
fn summary(deploy: &DeployDoc) -> String {
    let by =
        Some(&deploy.author).filter(|it| !it.is_empty()).map(|it| format!(" by {}", plain(it)));
    let by = by.unwrap_or_default();
    format!("deploy {}{by} at {}: {}", deploy.number, utc(deploy.requested_ms), deploy.outcome())
}

fn print_deployment(doc: &DeploymentDoc, out: &mut impl Write) -> io::Result<()> {
    for (index, url) in doc.urls.iter().enumerate() {
        let certificate = match doc.certificates.get(index).map(|it| it.expires_ms) {
            Some(Some(at_ms)) => format!("  certificate valid until {}", utc(at_ms)),
            Some(None) => "  no certificate yet".to_owned(),
            None => String::new(),
        };
        writeln!(out, "  {url}{certificate}")?;
    }
    doc.tcp_ports
        .iter()
        .try_for_each(|port| writeln!(out, "  TCP port {port} of every ingress"))?;
    doc.deploy.iter().try_for_each(|it| writeln!(out, "  {}", summary(it)))?;
    let event = if doc.services.is_empty() {
        "latest release"
    } else {
        "restore point of the latest deploy"
    };
    doc.release_ms.iter().try_for_each(|at_ms| writeln!(out, "  {event} at {}", utc(*at_ms)))?;
    for JobDoc { name, schedule, time_zone, runs, .. } in &doc.jobs {
        writeln!(out, "  job {name}: {} ({time_zone})", plain(schedule))?;
        for run in &runs[runs.len().saturating_sub(SHOWN_RUNS)..] {
            let outcome = match (run.outcome, run.code) {
                (Outcome::Running, _) => "running".to_owned(),
                (Outcome::Succeeded, _) => "succeeded".to_owned(),
                (Outcome::TimedOut, _) => "timed out".to_owned(),
                (Outcome::Interrupted, _) => "interrupted".to_owned(),
                (_, Some(code)) => format!("failed with code {code}"),
                (_, None) => "failed".to_owned(),
            };
            let took = run.ended_ms.map(|at_ms| {
                format!(" after {}", format_millis(at_ms.saturating_sub(run.started_ms)))
            });
            writeln!(
                out,
                "    {}  on {}  {outcome}{}",
                utc(run.due_ms),
                short(&run.node.to_string()),
                took.unwrap_or_default()
            )?;
        }
    }
    Ok(())
}

fn print_moves(moves: &[Move], out: &mut impl Write) -> io::Result<()> {
    if !moves.is_empty() {
        writeln!(out, "  latest moves")?;
    }
    let latest = &moves[moves.len().saturating_sub(SHOWN_MOVES)..];
    for Move { kind, from, to, at_ms, duration_ms, .. } in latest {
        let to = to.0.to_string();
        let nodes = match from.map(|from| from.0.to_string()) {
            Some(from) if from == to => format!("back to {}", short(&to)),
            Some(from) => format!("from {} to {}", short(&from), short(&to)),
            None => format!("on {}", short(&to)),
        };
        let took = format_millis(*duration_ms);
        writeln!(out, "    {}  {} {nodes}, took {took}", utc(*at_ms), kind.as_str())?;
    }
    Ok(())
}

fn print_ring(ring: &RingDoc, out: &mut impl Write) -> io::Result<()> {
    let RingDoc { partitions, shares, moving, unowned, first, why } = ring;
    writeln!(out, "  {partitions} partitions")?;
    for share in shares {
        writeln!(out, "    {}  owns {}", column(&share.node), share.owns)?;
    }
    let what = match (unowned, moving) {
        (0, 0) => return Ok(()),
        (0, moving) => format!("{moving} moving"),
        (unowned, 0) => format!("{unowned} without an owner"),
        (unowned, moving) => format!("{moving} moving, {unowned} without an owner"),
    };
    let named: Vec<String> = first.iter().map(u64::to_string).collect();
    let why = why.as_deref().map_or_else(String::new, plain);
    writeln!(out, "    {what} ({}): {why}", named.join(", "))
}

fn instance_status(instance: &InstanceDoc) -> String {
    let state = match instance.state {
        State::StandingBy => "on standby",
        State::Waiting => "waiting",
        State::Starting => "starting",
        State::Ready => "ready",
        State::Stopping => "stopping",
        State::Pausing => "retrying after a failure",
        State::Failed => "failed (gave up)",
    };
    let mut text = format!("{state} since {}", utc(instance.since_ms));
    if let Some(token) = instance.token {
        text += &format!(", token {token}");
    }
    if !instance.current && instance.state == State::Ready {
        text += ", with an earlier definition";
    }
    if instance.state == State::Starting && instance.failures == 0 && !instance.why.is_empty() {
        text += &format!(" ({})", plain(&instance.why));
    }
    text
}
