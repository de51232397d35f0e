//! What each suite does.

pub(crate) mod audit;
pub(crate) mod clients;
pub(crate) mod deployment;
pub(crate) mod e2e;
pub(crate) mod install;
pub(crate) mod lint;
pub(crate) mod platforms;
pub(crate) mod rust;
pub(crate) mod seeds;
