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
        /// Promote without asking, but only if the owner proves that every commit is copied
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
    doc.lossless
}

/// What a promotion would mean, for who is asked.
pub(super) fn would_be(doc: &PromoteDoc) -> String {
    let PromoteDoc { name, how, lossless, at_ms, silent_ms, left_ms, changes } = doc;
    match &how[..] {
        "moved" if *lossless => format!(
            "The other zone hands {name} over to this one: the program ends there and starts here, and nothing is lost."
        ),
        "moved" => format!(
            "The other zone hands {name} over to this one: the program ends there and starts here. A node runs an earlier version, \
             which cannot prove that every commit was copied. Commits that were not are set aside there as a file."
        ),
        "taken_back" => format!(
            "{name} was about to be given to another zone. If that one has begun with it, what is committed there is set aside as a \
             file."
        ),
        "kept" => format!(
            "Neither the witness of {name} nor the other zones answer. It goes on here without them. If they are only cut off, another \
             zone may run it too, and what one of the two commits is set aside as a file once they hear each other."
        ),
        _ => {
            let copy = match at_ms.unwrap_or(0) {
                0 => format!("a copy of unknown age (change {changes})"),
                at => format!("every commit made before {} (change {changes})", moment(at)),
            };
            match left_ms {
                Some(left) => format!(
                    "The other zone was stopped in order at {}, and its last state was copied. {name} continues here with that state \
                     (change {changes}). This zone cannot prove that the other one has not run since: what it committed then is lost to \
                     the program, and is set aside there as a file when it returns.",
                    moment(*left)
                ),
                None => format!(
                    "The other zone is silent since {}. {name} continues here with {copy}. What was committed there later is lost to \
                     the program; should that zone return, it is set aside there as a file.",
                    moment(silent_ms.unwrap_or(0))
                ),
            }
        }
    }
}

fn moment(ms: u64) -> String {
    format!("{}, {} ago", utc(ms), span(now_ms().saturating_sub(ms)))
}

impl Show for ZoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let ZoneDoc { name, state, owner, epoch, warning, others, copies, witness, .. } = self;
        let has_lease = witness.as_ref().is_none_or(|witness| witness.lease_ms != Some(0));
        let said = match &state[..] {
            "owns" if !has_lease => "is this zone's, and waits for a lease".to_owned(),
            "elected" => format!("comes here once the lease of the zone {} is over", short(owner)),
            "owns" => "is owned by this zone".to_owned(),
            "gives" => "is being handed over to another zone".to_owned(),
            "wants" => format!("is to be handed over by the zone {}", short(owner)),
            _ => format!("is owned by the zone {}", short(owner)),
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
        let FollowedDoc { node, changes, at_ms, silent_ms, left_ms, why, aside, .. } = self;
        let mut text = match self.lag_ms {
            _ if !self.whole => "has no whole copy yet".to_owned(),
            Some(lag) if self.current => {
                format!(
                    "has change {changes}, at most {} behind",
                    span(lag.next_multiple_of(1_000))
                )
            }
            _ if *at_ms == 0 => "has a copy of unknown age".to_owned(),
            _ => format!("has change {changes}, and every commit made before {}", moment(*at_ms)),
        };
        if self.whole && self.unconfirmed {
            text += ", unproven";
        }
        match (left_ms, silent_ms) {
            (Some(left), _) => {
                text += &format!("; the owner was stopped in order at {}", utc(*left));
            }
            (None, Some(since)) => text += &format!("; the owner is silent since {}", utc(*since)),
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
