//! An application's zone status, for people.

use std::io::{self, Write};

use quorate_core::apps::definition::federation::PartitionPolicy;
use quorate_core::apps::values::Span;
use quorate_units::format_millis;

use crate::client::output::{Output, Show};
use crate::client::text::{column, line, utc};
use crate::date::now_ms;
use crate::protocol::Blob;
use crate::protocol::zone::{FollowedDoc, WitnessDoc, ZoneDoc, ZoneState};

/// Number of digits in an abbreviated zone id.
const SHORT: usize = 10;

pub(super) fn moment(ms: u64) -> String {
    format!("{}, {} ago", utc(ms), format_millis(now_ms().saturating_sub(ms)))
}

impl Show for ZoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let ZoneDoc { name, state, owner, epoch, witness, .. } = self;
        let has_lease = witness.as_ref().is_none_or(|witness| witness.lease_ms != Some(0));
        let summary = match state {
            ZoneState::Owns if !has_lease => {
                "has this zone as its primary, waiting for a lease".to_owned()
            }
            ZoneState::Elected => {
                format!("fails over to this zone once the lease of zone {} expires", short(owner))
            }
            ZoneState::Owns => "has this zone as its primary".to_owned(),
            ZoneState::Gives => "is being handed over to another zone".to_owned(),
            ZoneState::Wants => format!("is waiting to be handed over by zone {}", short(owner)),
            ZoneState::Follows | ZoneState::Witnesses => {
                format!("has zone {} as its primary", short(owner))
            }
        };
        let mut details = Vec::new();
        print_details(self, &mut details)?;
        let details = String::from_utf8_lossy(&details);
        out.row(&[(name.as_str(), 20)], &format!(" {summary}, epoch {epoch}\n{details}"))
    }
}

fn print_details(zone: &ZoneDoc, out: &mut impl Write) -> io::Result<()> {
    let ZoneDoc { name, state, warning, others, copies, witness, .. } = zone;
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
        let is_standby = *state == ZoneState::Follows;
        match is_standby && witness.watches && silent_ms.is_some_and(is_overdue) {
            true => writeln!(
                out,
                "  this zone was not elected: the witness still reaches the primary zone or \
                     is itself down, or the replica lags too much. `quorate zone promote {name}` \
                     shows what would be lost"
            )?,
            false => print_witness(witness, out)?,
        }
    }

    if zone.on_partition == PartitionPolicy::FailSafe {
        writeln!(
            out,
            "  fail-safe: the primary zone stops the program when it cannot reach a standby zone"
        )?;
    }
    for (kind, shared) in [("services", &zone.services), ("events", &zone.events)] {
        if !shared.is_empty() {
            writeln!(out, "  shared {kind}: {}", shared.join(", "))?;
        }
    }

    copies.iter().try_for_each(|copy| print_copy(copy, out))?;
    warning.iter().try_for_each(|warning| writeln!(out, "  warning: {warning}"))
}

fn print_witness(witness: &WitnessDoc, out: &mut impl Write) -> io::Result<()> {
    let (after, lag) = (Span(2 * witness.ttl_ms), Span(witness.lag_ms));
    match witness.watches {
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

fn print_copy(copy: &FollowedDoc, out: &mut impl Write) -> io::Result<()> {
    let FollowedDoc { node, changes, at_ms, silent_ms, left_ms, why, aside, .. } = copy;
    let mut text = match copy.lag_ms {
        _ if !copy.whole => "has no complete replica yet".to_owned(),
        Some(lag) if copy.current => {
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

fn short(zone: &str) -> &str {
    zone.get(..SHORT).unwrap_or(zone)
}
