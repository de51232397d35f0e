//! What nearly every operation's file needs.

pub(crate) use clap::Args;
pub(crate) use schemars::JsonSchema;
pub(crate) use serde::{Deserialize, Serialize};

pub(crate) use super::command::{Client, Command, Scope, StoreOption, runs, sends};
pub(crate) use super::operation::{Context, Operation};
pub(crate) use super::request::Request;
pub(crate) use super::route::{Input, Permission, Response, delete, get, of, post, put};
pub(crate) use super::{Declaration, declare};
pub(crate) use crate::client::output::{Output, OutputKind, Show};
pub(crate) use crate::handles::Replies;
pub(crate) use crate::protocol::properties::{Properties, change, read, store_write};
pub(crate) use crate::protocol::{Blob, Document, Failure, Family, Nothing, Tags, one_of};
