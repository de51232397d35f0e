//! Rollouts of releases that a quorum of maintainers has signed.

mod adopt;
mod away;
mod certificate;
mod hold;
mod lookup;
mod maintainers;
mod print;
mod resume;
mod retry;
mod status;
mod watch;

pub use adopt::Adopt;
pub use lookup::parse_version;
pub use maintainers::{Maintainers, MaintainersDoc};
pub use status::{ReportDoc, Status};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    status::DECLARATION,
    certificate::DECLARATION,
    watch::DECLARATION,
    maintainers::DECLARATION,
    adopt::DECLARATION,
    hold::DECLARATION,
    resume::DECLARATION,
    retry::DECLARATION,
    away::DECLARATION,
];
