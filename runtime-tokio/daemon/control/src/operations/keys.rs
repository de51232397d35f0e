//! The keys and values of a store.

mod batch;
mod counter_add;
mod counter_set;
mod delete;
mod get;
mod get_long;
mod heads;
mod history;
mod import;
mod import_page;
mod list;
mod print;
mod put;
mod put_long;
mod set_add;
mod set_change;
mod set_remove;
mod watch;

pub use batch::Batch;
pub use counter_add::CounterAdd;
pub use counter_set::CounterSet;
pub use delete::Delete;
pub use get::Get;
pub use get_long::GetLong;
pub use heads::Heads;
pub use history::History;
pub use import_page::ImportPage;
pub use list::List;
pub use put::Put;
pub use put_long::PutLong;
pub use set_change::SetChange;
pub use watch::{Pattern, Watch};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    put::DECLARATION,
    put_long::DECLARATION,
    get::DECLARATION,
    get_long::DECLARATION,
    delete::DECLARATION,
    list::DECLARATION,
    history::DECLARATION,
    heads::DECLARATION,
    watch::DECLARATION,
    counter_add::DECLARATION,
    counter_set::DECLARATION,
    set_add::DECLARATION,
    set_remove::DECLARATION,
    set_change::DECLARATION,
    batch::DECLARATION,
    import::DECLARATION,
    import_page::DECLARATION,
];
