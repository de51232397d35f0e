//! The JSON Schemas of the types that are written as strings.

use alloc::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::address::Ip;
use crate::event::{Pattern, Subject};
use crate::process::{Cpu, Memory, StopSignal};
use crate::window::Window;
use crate::words::{Id, Label, Mode, Name, Ready, Span};

macro_rules! strings {
    ($($name:ident { $($key:literal: $value:tt),* })*) => {$(
        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", $($key: $value),* })
            }
        }
    )*};
}

strings! {
    Name { "pattern": "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$", "maxLength": 63 }
    Span { "pattern": "^[0-9]+(ms|s|m|h|d)$" }
    Id { "pattern": "^[0-9a-f]{64}$" }
    Mode { "enum": ["singleton", "pool", "ring"] }
    Label { "examples": ["disk=ssd"] }
    Ready { "examples": ["started", "notify", "tcp:8080", "http://127.0.0.1:8080/health"] }
    Window { "examples": ["02:00-04:00", "sat,sun 22:00-06:00"] }
    Ip { "examples": ["10.0.0.100/32"] }
    Subject { "examples": ["orders.created"] }
    Pattern { "examples": ["orders.*", "orders.>"] }
    StopSignal { "examples": ["SIGTERM"] }
    Memory { "examples": ["512M"] }
    Cpu { "examples": ["150%"] }
}
