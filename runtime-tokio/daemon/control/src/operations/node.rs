//! Inspecting one node: its health, its peers, its files and its audit log.

mod audit;
mod capture;
mod details;
mod dev;
mod doctor;
mod health;
mod isolate;
mod overview;
mod peers;
mod ping;
mod print;
mod scrub;
mod status;

pub use capture::Capture;
pub use doctor::Doctor;
pub use isolate::Isolate;
pub use peers::Peers;
pub use ping::Ping;
pub use print::describe_awaits;
pub use scrub::Scrub;
pub use status::Status;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    ping::DECLARATION,
    status::DECLARATION,
    peers::DECLARATION,
    doctor::DECLARATION,
    scrub::DECLARATION,
    audit::DECLARATION,
    capture::DECLARATION,
    isolate::DECLARATION,
    dev::DECLARATION,
];
