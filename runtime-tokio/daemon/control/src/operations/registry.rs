//! The cluster's registry: keys, ranges, leases, locks, and imports from etcd.
//!
//! An operation with one reply is pipelined. It must submit to the node in its first poll, so that the writes of one
//! connection keep their order.

mod campaign;
mod cas;
mod compact;
mod delete;
mod delete_range;
mod get;
mod grant;
mod grant_id;
mod import;
mod keep_alive;
mod limits;
mod list;
mod mark_import;
mod name;
mod nested;
mod options;
mod pages;
mod put;
mod range;
mod release;
mod replies;
mod require_logins;
mod revoke;
mod revoke_chosen;
mod step_down;
mod syntax;
mod txn;
mod wait_leader;
mod watch;
mod watch_range;
mod withdraw;

pub use campaign::{Campaign, CampaignReply, HeldDoc, QueuedDoc};
pub use compact::Compact;
pub use delete::{Delete, DeletedDoc};
pub use delete_range::{DeleteRange, DeleteRangeReply, DeletedRangeDoc};
pub use get::Get;
pub use grant::Grant;
pub use grant_id::GrantId;
pub use import::Import;
pub use keep_alive::{KeepAlive, RenewedDoc};
pub use mark_import::MarkImport;
pub use name::{Name, NameDoc};
pub use put::Put;
pub use range::{Range, RangeDoc, RangeReply};
pub use release::Release;
pub use replies::{DoneDoc, GrantedDoc, WrittenDoc};
pub use require_logins::RequireLogins;
pub use revoke::Revoke;
pub use revoke_chosen::RevokeChosen;
pub use txn::{Txn, TxnResultDoc};
pub use watch::Watch;
pub use withdraw::Withdraw;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    get::DECLARATION,
    put::DECLARATION,
    cas::DECLARATION,
    delete::DECLARATION,
    list::DECLARATION,
    watch::DECLARATION,
    txn::DECLARATION,
    range::DECLARATION,
    delete_range::DECLARATION,
    watch_range::DECLARATION,
    compact::DECLARATION,
    limits::DECLARATION,
    grant::DECLARATION,
    grant_id::DECLARATION,
    keep_alive::DECLARATION,
    revoke::DECLARATION,
    campaign::DECLARATION,
    release::DECLARATION,
    withdraw::DECLARATION,
    name::DECLARATION,
    step_down::DECLARATION,
    wait_leader::DECLARATION,
    import::DECLARATION,
    mark_import::DECLARATION,
    require_logins::DECLARATION,
    revoke_chosen::DECLARATION,
];

#[cfg(test)]
mod tests;
