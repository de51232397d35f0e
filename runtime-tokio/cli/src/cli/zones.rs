//! `quorate zone`: applications that a cluster in another place goes on with.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Subcommand;
use quorate_core::apps::words::{Name, Span};
use quorate_core::apps::zone::witness::Terms;

use super::app::definition;
use super::output::{Output, Show};
use super::text::{column, line, span, utc};
use quorate_control::date::now_ms;
use quorate_control::protocol::zone::{
    FollowedDoc, PromoteDoc, WitnessDoc, ZoneAnswer, ZoneAsk, ZoneDoc,
};
use quorate_control::protocol::{Blob, Failure, Request};

/// So many digits tell zones apart.
const SHORT: usize = 10;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ZoneCommand {
    /// Let a cluster in another place follow an application; prints the ticket that it takes
    Invite { name: Name },
    /// Follow another cluster's application: copy its databases, so that it can go on here
    Follow {
        /// What `quorate zone invite` prints there
        ticket: String,
        /// How it is to run here, as for `quorate app apply` [default: as it does there]
        file: Option<PathBuf>,
    },
    /// Be the third place, by whose vote another zone takes an application over without a person
    Witness {
        /// What `quorate zone invite` prints where it runs
        ticket: String,
        /// So long the owner may be silent; another zone goes on after twice as long
        #[arg(long, value_name = "TIME", default_value_t = Terms::default().ttl)]
        ttl: Span,
        /// Elect no zone whose copy was behind by more than this
        #[arg(long, value_name = "TIME", default_value_t = Terms::default().lag)]
        lag: Span,
    },
    /// Let nobody follow an application any more: no ticket for it is good from now on
    Part { name: Name },
    /// Show whose applications are, and how far they are copied
    Status { name: Option<Name> },
    /// Have an application run in this cluster from now on
    Promote {
        name: Name,
        /// Do not ask, whatever is lost
        #[arg(long)]
        yes: bool,
        /// Do it if nothing is lost, without asking; and nothing otherwise
        #[arg(long, conflicts_with = "yes")]
        lossless: bool,
    },
}

/// The request that a command comes to.
pub(super) fn request(command: ZoneCommand) -> Result<Request, Failure> {
    let ask = match command {
        ZoneCommand::Invite { name } => ZoneAsk::Invite { name },
        ZoneCommand::Follow { ticket, file } => {
            let definition = file.map(|file| definition(&file)).transpose()?.map(Box::new);
            ZoneAsk::Follow { ticket, definition }
        }
        ZoneCommand::Witness { ticket, ttl, lag } => {
            ZoneAsk::Witness { ticket, terms: Terms { ttl, lag } }
        }
        ZoneCommand::Part { name } => ZoneAsk::Part { name },
        ZoneCommand::Status { name } => ZoneAsk::Status { name },
        ZoneCommand::Promote { name, yes, lossless } => {
            ZoneAsk::Promote { name, yes: yes || lossless, lossless }
        }
    };
    Ok(Request::Zone { ask })
}

impl Show for ZoneAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            ZoneAnswer::Ticket { ticket } => {
                writeln!(out, "{ticket}")?;
                out.aside(
                    "Whoever has this ticket can read the databases, and take the application over: pass it on like a password.",
                )
            }
            ZoneAnswer::Zone(zone) => zone.show(out),
            ZoneAnswer::Promotes(doc) => writeln!(out, "{}", would_be(doc)),
            ZoneAnswer::Done { name, done } if done == "follows" => {
                writeln!(
                    out,
                    "{name} is followed; `quorate zone status {name}` says how far its copies are"
                )
            }
            ZoneAnswer::Done { name, done } if done == "witnesses" => {
                writeln!(
                    out,
                    "{name} has a witness: when its place is lost, a zone that follows it goes on by itself"
                )
            }
            ZoneAnswer::Done { name, done } if done == "parted" => {
                writeln!(out, "{name} is this zone's alone")
            }
            ZoneAnswer::Done { name, .. } => {
                writeln!(
                    out,
                    "{name} is this zone's now; `quorate app status {name}` says how it goes"
                )
            }
        }
    }
}

/// Whether nothing that was committed is lost.
pub(super) fn keeps_all(doc: &PromoteDoc) -> bool {
    !matches!(&doc.how[..], "taken" | "kept") || doc.left_ms.is_some()
}

/// What a promotion would mean, for who is asked.
pub(super) fn would_be(doc: &PromoteDoc) -> String {
    let PromoteDoc { name, how, at_ms, silent_ms, left_ms, changes } = doc;
    match &how[..] {
        "moved" => format!(
            "The other zone is there, and gives {name} to this one: the program ends there and starts here, and nothing is lost."
        ),
        "taken_back" => format!(
            "{name} was about to be given to another zone. If that one has begun with it, what is committed there is set aside as a \
             file."
        ),
        "kept" => format!(
            "Neither the witness of {name} nor the other zones answer. It goes on here without them. If they are only cut off, another \
             zone may run it too, and what one of the two commits is set aside as a file once they hear each other."
        ),
        _ if left_ms.is_some() => {
            let left = left_ms.unwrap_or(0);
            format!(
                "The other zone was stopped in order at {}, {} ago. {name} goes on here with all that it had done by then (change {changes}).",
                utc(left),
                span(now_ms().saturating_sub(left)),
            )
        }
        _ => {
            let (at, silent) = (at_ms.unwrap_or(0), silent_ms.unwrap_or(0));
            let ago = span(now_ms().saturating_sub(silent));
            format!(
                "The other zone is silent since {}, {ago} ago. {name} goes on here with what had come by {} (change {changes}). What was \
                 committed there later is lost to the program; should that zone return, it is set aside there as a file.",
                utc(silent),
                utc(at),
            )
        }
    }
}

impl Show for ZoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let ZoneDoc { name, state, owner, epoch, others, copies, witness, .. } = self;
        let has_lease = witness.as_ref().is_none_or(|witness| witness.lease_ms != Some(0));
        let said = match &state[..] {
            "owns" if !has_lease => "is this zone's, and waits for a lease".to_owned(),
            "elected" => format!("comes here once the lease of the zone {} is over", short(owner)),
            "owns" => "runs in this zone".to_owned(),
            "gives" => "has ended here, and waits for another zone to take it".to_owned(),
            "wants" => format!("is about to come from the zone {}", short(owner)),
            _ => format!("runs in the zone {}", short(owner)),
        };
        writeln!(out, "{name:<20} {said}, epoch {epoch}")?;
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
                    "  this zone was not elected: the witness hears the owner or is away, or the copy is too old. \
                     `quorate zone promote {name}` says what would be lost"
                )?,
                false => witness.show(out)?,
            }
        }
        if !has_lease {
            writeln!(
                out,
                "  neither the witness nor the other zones answer. If they are lost for good, `quorate zone promote {name}` goes on without them"
            )?;
        }
        if copies.is_empty() && matches!(&state[..], "follows" | "wants") {
            writeln!(
                out,
                "  no node here has begun to copy it; if that lasts, `quorate app explain {name}` says which may"
            )?;
        }
        copies.iter().try_for_each(|copy| copy.show(out))
    }
}

impl Show for WitnessDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let (after, lag) = (Span(2 * self.ttl_ms), Span(self.lag_ms));
        match self.watches {
            true => writeln!(
                out,
                "  while its witness is there, a silent owner is replaced after {after}, by a copy that lags {lag} at most"
            ),
            false => writeln!(
                out,
                "  its witness has not reached the owner: until it does, only a person promotes"
            ),
        }
    }
}

impl Show for FollowedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let FollowedDoc { node, whole, changes, at_ms, silent_ms, left_ms, why, aside } = self;
        let text = match (silent_ms, left_ms) {
            _ if !whole => "has no whole copy yet".to_owned(),
            (None, _) => format!("has everything, up to change {changes}"),
            (_, Some(left)) => format!(
                "has everything, up to change {changes}; the owner was stopped in order at {}",
                utc(*left)
            ),
            (Some(since), None) => format!(
                "has everything up to change {changes}, of {}; the owner is silent since {}",
                utc(*at_ms),
                utc(*since)
            ),
        };
        write!(out, "  {}  {text}", column(node))?;
        if !why.is_empty() {
            write!(out, " ({})", line(&Blob::from(why.as_bytes())))?;
        }
        writeln!(out)?;
        if !aside.is_empty() {
            writeln!(
                out,
                "    what was committed here alone is set aside as {}",
                line(&Blob::from(aside.as_bytes()))
            )?;
        }
        Ok(())
    }
}

fn short(zone: &str) -> &str {
    zone.get(..SHORT).unwrap_or(zone)
}
