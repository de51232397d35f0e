//! The consensus cluster's members and leader.

mod add;
mod dissolve;
mod init;
mod init_above;
mod print;
mod promote;
mod recover;
mod remove;
mod replies;
mod status;
mod timeout;
mod transfer_leader;

pub use init_above::InitAbove;
pub(super) use print::{table, usage_rows};
pub use replies::MadeDoc;
pub use status::Status;
pub(super) use timeout::{LongTimeout, RequestTimeout, Timed};
pub use transfer_leader::{TransferLeader, TransferredDoc};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    init::DECLARATION,
    init_above::DECLARATION,
    add::DECLARATION,
    remove::DECLARATION,
    dissolve::DECLARATION,
    recover::DECLARATION,
    promote::DECLARATION,
    transfer_leader::DECLARATION,
    status::DECLARATION,
];
