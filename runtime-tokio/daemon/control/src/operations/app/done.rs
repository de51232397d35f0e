//! The human-readable form of the outcome of a change.

use std::io::{self, Write};

use crate::client::output::{Output, Show};
use crate::protocol::app::{DoneDoc, Outcome};

impl Show for DoneDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        print_outcome(&self.name, self.done, out)?;
        self.note.iter().try_for_each(|note| out.print_note(note))
    }

    fn messages(&mut self) -> Vec<&mut String> {
        self.note.iter_mut().collect()
    }
}

fn print_outcome(name: &str, done: Outcome, out: &mut Output) -> io::Result<()> {
    match done {
        Outcome::Defined => {
            writeln!(out, "{name} is defined; check its progress with `quorate app status {name}`")
        }
        Outcome::Changed => {
            writeln!(out, "{name} is changed; check its progress with `quorate app status {name}`")
        }
        Outcome::Unchanged => writeln!(out, "{name} is unchanged"),
        Outcome::Ready => writeln!(out, "{name} is ready"),
        Outcome::Restored => writeln!(out, "{name} is restored"),
        Outcome::Imported => writeln!(out, "copied the files into the volume of {name}"),
        Outcome::Exported => writeln!(out, "copied the files out of the volume of {name}"),
        Outcome::WrittenOut => writeln!(
            out,
            "wrote {name} and its data; `docker compose up -d` in that directory runs it"
        ),
        Outcome::ServiceRestarted => {
            writeln!(out, "restarted the service; the others of {name} have kept running")
        }
        Outcome::Removed => writeln!(out, "{name} is removed; its data was not deleted"),
        Outcome::Ending => writeln!(
            out,
            "{name} is removed but has not exited yet: `quorate node list` shows where it is running"
        ),
        Outcome::Moves => writeln!(
            out,
            "requested the move of {name}; `quorate app status {name}` shows when it has moved"
        ),
        Outcome::RolledBack => writeln!(
            out,
            "{name} has its previous definition; check its progress with `quorate app status {name}`"
        ),
        Outcome::Renews => {
            writeln!(out, "ordering new certificates; `quorate app status {name}` shows the result")
        }
        Outcome::Stops => writeln!(out, "{name} is stopping"),
        Outcome::Starts => writeln!(out, "{name} is starting"),
        Outcome::Restarts => writeln!(out, "{name} restarts"),
        Outcome::Forced => writeln!(out, "{name} forced"),
    }
}
