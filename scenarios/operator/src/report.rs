//! The transcript of a run, and its verdict.

use std::fmt::Display;

/// Starts the last line of a failed run, which continues with the property and a colon.
pub const FAILED: &str = "FAILED ";

/// What users are promised.
#[derive(Clone, Copy, Debug)]
pub enum Property {
    /// An acknowledged write is lost only if a command announced that.
    Durability,
    /// A command that reports success has had its effect, and one that fails says why.
    Effect,
    /// `status`, `doctor` and `/readyz` are true.
    Truth,
    /// Once the faults stop, the printed advice leads to a healthy system.
    Recovery,
    /// A singleton runs once in its zone.
    Exclusion,
    /// A confined program has its own keys, locks and events, and no others. Zones see only what they share.
    Isolation,
    /// A subscriber receives each node's events once and in order, or is told that it has missed some.
    Delivery,
}

/// Prints a line of the transcript, with the simulated time.
pub fn say(line: impl Display) {
    let seconds = madsim::time::TimeHandle::current().elapsed().as_secs_f64();
    println!("{seconds:8.3}  {line}");
}

/// Ends the run.
pub fn fail(property: Property, why: impl Display) -> ! {
    println!("{FAILED}{property:?}: {why}");
    std::process::exit(1)
}

/// Ends the run unless a condition holds.
macro_rules! require {
    ($property:ident, $condition:expr, $($why:tt)+) => {
        if !$condition {
            $crate::report::fail($crate::report::Property::$property, format!($($why)+));
        }
    };
}
pub(crate) use require;
