//! `quorate zone`: replicates applications to standby clusters at other sites, for disaster
//! recovery.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Subcommand;
use quorate_core::apps::values::{Name, Span};
use quorate_core::apps::zone::witness::Terms;

use super::app::{AppName, definition};
use super::output::{Output, Show};
use super::text::{column, line, utc};
use quorate_control::date::now_ms;
use quorate_control::protocol::zone::{
    FollowedDoc, PromoteDoc, WitnessDoc, ZoneAnswer, ZoneDoc, ZoneRequest,
};
use quorate_control::protocol::{Blob, Failure, Request};
use quorate_units::format_millis;

/// Number of digits in an abbreviated zone id.
const SHORT: usize = 10;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ZoneCommand {
    /// Print a zone ticket with which a cluster at another site becomes a standby for an
    /// application
    Invite(AppName),
    /// Become a standby zone: continuously replicate the databases of another cluster's application
    Follow {
        /// The zone ticket, printed by `quorate zone invite` in the primary zone
        ticket: String,
        /// The definition to use in this zone, as for `quorate app apply` [default: the primary
        /// zone's]
        file: Option<PathBuf>,
    },
    /// Become the zone witness, a third site that enables automatic failover between zones
    Witness {
        /// The zone ticket, printed by `quorate zone invite` in the primary zone
        ticket: String,
        /// Lease TTL of the primary zone; failover starts after twice this time
        #[arg(long, value_name = "TIME", default_value_t = Terms::default().ttl)]
        ttl: Span,
        /// Do not fail over to a standby whose replication lag exceeded this
        #[arg(long, value_name = "TIME", default_value_t = Terms::default().lag)]
        lag: Span,
    },
    /// Stop replicating an application to other zones, and revoke its zone tickets
    Part(AppName),
    /// Show each application's primary zone and replication lag
    Status {
        /// The application's name [default: all replicated applications]
        name: Option<Name>,
    },
    /// Make this cluster the primary zone of an application (switchover or manual failover)
    Promote {
        /// The application's name
        name: Name,
        /// Do not ask for confirmation, even if commits would be lost
        #[arg(long)]
        yes: bool,
        /// Promote without asking, but only if the primary zone proves that every commit has been
        /// replicated
        #[arg(long, conflicts_with = "yes")]
        lossless: bool,
    },
}

/// Converts a `quorate zone` command into its control request.
pub(super) fn request(command: ZoneCommand) -> Result<Request, Failure> {
    let request = match command {
        ZoneCommand::Invite(AppName { name }) => ZoneRequest::Invite { name },
        ZoneCommand::Follow { ticket, file } => {
            let definition = file.map(|file| definition(&file)).transpose()?.map(Box::new);
            ZoneRequest::Follow { ticket, definition }
        }
        ZoneCommand::Witness { ticket, ttl, lag } => {
            ZoneRequest::Witness { ticket, terms: Terms { ttl, lag } }
        }
        ZoneCommand::Part(AppName { name }) => ZoneRequest::Part { name },
        ZoneCommand::Status { name } => ZoneRequest::Status { name },
        ZoneCommand::Promote { name, yes, lossless } => {
            ZoneRequest::Promote { name, yes: yes || lossless, lossless }
        }
    };
    Ok(Request::Zone { ask: request })
}

impl Show for ZoneAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            ZoneAnswer::Ticket { ticket } => {
                writeln!(out, "{ticket}")?;
                out.print_note(
                    "Anyone with this ticket can read the databases and take the application \
                     over: treat it like a password.",
                )
            }
            ZoneAnswer::Zone(zone) => zone.show(out),
            ZoneAnswer::Promotes(doc) => writeln!(out, "{}", describe_promotion(doc)),
            ZoneAnswer::Done { name, done } if done == "follows" => {
                writeln!(
                    out,
                    "this zone is now a standby for {name}; `quorate zone status {name}` shows \
                     the replication progress"
                )
            }
            ZoneAnswer::Done { name, done } if done == "witnesses" => {
                writeln!(
                    out,
                    "{name} has a witness: if its primary zone is lost, it fails over to a standby zone automatically"
                )
            }
            ZoneAnswer::Done { name, done } if done == "parted" => {
                writeln!(out, "{name} is no longer replicated to other zones")
            }
            ZoneAnswer::Done { name, .. } => {
                writeln!(
                    out,
                    "this zone is now the primary for {name}; check its progress with `quorate app status {name}`"
                )
            }
        }
    }
}

/// Returns whether the promotion would lose no commits.
pub(super) fn is_lossless(doc: &PromoteDoc) -> bool {
    doc.lossless
}

/// Describes the consequences of a promotion, for the confirmation prompt.
pub(super) fn describe_promotion(doc: &PromoteDoc) -> String {
    let PromoteDoc { name, how, at_ms, silent_ms, left_ms, changes, .. } = doc;
    match &how[..] {
        "moved" => format!(
            "The other zone will hand {name} over to this one: the program stops there and starts \
             here, and nothing is lost."
        ),
        "taken_back" => format!(
            "{name} was being handed over to another zone. If that zone has already started it, \
             its commits there are quarantined in a file."
        ),
        "kept" => format!(
            "The zones that grant the lease of {name} are unreachable. It will run here \
             without them. If this is only a network partition, another zone may run it too \
             (split brain), and one zone's commits are quarantined in a file when they reconnect."
        ),
        _ => {
            let copy = match at_ms.unwrap_or(0) {
                0 => format!("a replica of unknown age (change {changes})"),
                at => format!("every commit made before {} (change {changes})", moment(at)),
            };
            match left_ms {
                Some(left) => format!(
                    "The other zone was shut down cleanly at {}, and its last state was \
                     replicated. {name} continues here with that state (change {changes}). This \
                     zone cannot prove that the other one has not run since: any such commits are \
                     lost to the program, and are quarantined there in a file when that zone \
                     returns.",
                    moment(*left)
                ),
                None => format!(
                    "The other zone has been unreachable since {}. {name} continues here with \
                     {copy}. Later commits are lost to the program; if that zone returns, they \
                     are quarantined there in a file.",
                    moment(silent_ms.unwrap_or(0))
                ),
            }
        }
    }
}

fn moment(ms: u64) -> String {
    format!("{}, {} ago", utc(ms), format_millis(now_ms().saturating_sub(ms)))
}

impl Show for ZoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let ZoneDoc { name, state, owner, epoch, warning, others, copies, witness, .. } = self;
        let has_lease = witness.as_ref().is_none_or(|witness| witness.lease_ms != Some(0));
        let summary = match &state[..] {
            "owns" if !has_lease => "has this zone as its primary, waiting for a lease".to_owned(),
            "elected" => {
                format!("fails over to this zone once the lease of zone {} expires", short(owner))
            }
            "owns" => "has this zone as its primary".to_owned(),
            "gives" => "is being handed over to another zone".to_owned(),
            "wants" => format!("is waiting to be handed over by zone {}", short(owner)),
            _ => format!("has zone {} as its primary", short(owner)),
        };
        writeln!(out, "{name:<20} {summary}, epoch {epoch}")?;
        for other in others {
            let is_witness = witness.as_ref().is_some_and(|witness| witness.zone == other.zone);
            writeln!(
                out,
                "  {} {}  {}",
                if is_witness { "witness" } else { "zone" },
                short(&other.zone),
                line(&Blob::from(other.addresses.join(", ").as_bytes()))
            )?;
        }
        if let Some(witness) = witness {
            let silent_ms = copies.iter().map(|copy| copy.silent_ms).min().flatten();
            let is_overdue = |since_ms| now_ms().saturating_sub(since_ms) > 3 * witness.ttl_ms;
            match state == "follows" && witness.watches && silent_ms.is_some_and(is_overdue) {
                true => writeln!(
                    out,
                    "  this zone was not elected: the witness still reaches the primary zone or \
                     is itself down, or the replica lags too much. `quorate zone promote {name}` \
                     shows what would be lost"
                )?,
                false => witness.show(out)?,
            }
        }
        if self.on_partition == "fail-safe" {
            writeln!(
                out,
                "  fail-safe: the primary zone stops the program when it cannot reach a standby zone"
            )?;
        }
        for (kind, shared) in [("services", &self.services), ("events", &self.events)] {
            if !shared.is_empty() {
                writeln!(out, "  shared {kind}: {}", shared.join(", "))?;
            }
        }
        copies.iter().try_for_each(|copy| copy.show(out))?;
        warning.iter().try_for_each(|warning| writeln!(out, "  warning: {warning}"))
    }
}

impl Show for WitnessDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let (after, lag) = (Span(2 * self.ttl_ms), Span(self.lag_ms));
        match self.watches {
            true => writeln!(
                out,
                "  while the witness is up, an unreachable primary zone fails over after {after} \
                 to a replica that lags by at most {lag}"
            ),
            false => writeln!(
                out,
                "  the witness has not reached the primary zone yet: until it does, failover is manual"
            ),
        }
    }
}

impl Show for FollowedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let FollowedDoc { node, changes, at_ms, silent_ms, left_ms, why, aside, .. } = self;
        let mut text = match self.lag_ms {
            _ if !self.whole => "has no complete replica yet".to_owned(),
            Some(lag) if self.current => {
                format!(
                    "has change {changes}, at most {} behind",
                    format_millis(lag.next_multiple_of(1_000))
                )
            }
            _ if *at_ms == 0 => "has a replica of unknown age".to_owned(),
            _ => format!("has change {changes}, and every commit made before {}", moment(*at_ms)),
        };
        match (left_ms, silent_ms) {
            (Some(left), _) => {
                text += &format!("; the primary zone was shut down cleanly at {}", utc(*left));
            }
            (None, Some(since)) => {
                text += &format!("; the primary zone has been unreachable since {}", utc(*since));
            }
            (None, None) => {}
        }
        write!(out, "  {}  {text}", column(node))?;
        if !why.is_empty() {
            write!(out, " ({})", line(&Blob::from(why.as_bytes())))?;
        }
        writeln!(out)?;
        if !aside.is_empty() {
            writeln!(
                out,
                "    a database with unreplicated commits or damage is quarantined in {}",
                line(&Blob::from(aside.as_bytes()))
            )?;
        }
        Ok(())
    }
}

fn short(zone: &str) -> &str {
    zone.get(..SHORT).unwrap_or(zone)
}
