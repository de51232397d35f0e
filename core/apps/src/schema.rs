//! The JSON Schemas of the types that are written as strings.

use alloc::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use crate::definition::address::Ip;
use crate::definition::ingress::HostName;
use crate::definition::ingress::path::PathPrefix;
use crate::definition::jobs::Schedule;
use crate::definition::process::{Cpu, Memory, StopSignal};
use crate::definition::volumes::Size;
use crate::definition::window::Window;
use crate::event::{Pattern, Subject};
use crate::program::secrets::SecretName;
use crate::values::{Id, Label, Mode, Name, Ready, Span};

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
    Span { "pattern": r"^([0-9]+(ms|(\.[0-9]{1,3})?[smhd]))+$", "examples": ["30s"] }
    Id { "pattern": "^[0-9a-f]{64}$" }
    Mode { "enum": ["singleton", "pool", "ring"] }
    Label {
        "pattern": "^[A-Za-z0-9_./-]+(=[A-Za-z0-9_./-]+)?$",
        "maxLength": 128,
        "examples": ["disk=ssd"]
    }
    Ready {
        "pattern": r#"^(started|notify|tcp:[0-9]{1,5}|http://(localhost|127\.0\.0\.1|\[::1\])(:[0-9]{1,5})?(/[!"$-~]*)?)$"#,
        "examples": ["started", "notify", "tcp:8080", "http://127.0.0.1:8080/health"]
    }
    Window {
        "pattern": "^((mon|tue|wed|thu|fri|sat|sun)([, ]+(mon|tue|wed|thu|fri|sat|sun))* )?\
            (([01][0-9]|2[0-3]):[0-5][0-9]|24:00)-(([01][0-9]|2[0-3]):[0-5][0-9]|24:00)$",
        "examples": ["02:00-04:00", "sat,sun 22:00-06:00"]
    }
    Ip { "pattern": "^[0-9A-Fa-f.:]{2,45}(/[0-9]{1,3})?$", "examples": ["10.0.0.100/32"] }
    Subject {
        "pattern": r"^[^\s\x00-\x1f\x7f-\x9f.*>]+(\.[^\s\x00-\x1f\x7f-\x9f.*>]+)*$",
        "maxLength": 255,
        "examples": ["orders.created"]
    }
    Pattern {
        "pattern": r"^(([^\s\x00-\x1f\x7f-\x9f.*>]+|\*)\.)*([^\s\x00-\x1f\x7f-\x9f.*>]+|\*|>)$",
        "maxLength": 255,
        "examples": ["orders.*", "orders.>"]
    }
    StopSignal {
        "enum": ["SIGTERM", "SIGINT", "SIGQUIT", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGWINCH"]
    }
    Memory {
        "pattern": r"^[0-9]+(\.[0-9]+)? ?([KMGTkmgt]([Ii]?[Bb])?|[Bb])?$",
        "examples": ["512M", "1.5GiB"]
    }
    Size {
        "pattern": r"^[0-9]+(\.[0-9]+)? ?([KMGTkmgt]([Ii]?[Bb])?|[Bb])?$",
        "examples": ["500MB", "2GiB"]
    }
    HostName {
        "pattern": r"^(\*\.)?([A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?\.)*[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?\.?$",
        "maxLength": 253,
        "examples": ["notes.example.com"]
    }
    PathPrefix {
        "pattern": r"^(/|(/\.?[A-Za-z0-9_~@:+-][A-Za-z0-9._~@:+-]*)+/?)$",
        "maxLength": 256,
        "examples": ["/api"]
    }
    Schedule { "examples": ["30 3 * * *"] }
    SecretName { "pattern": "^[A-Za-z_][A-Za-z0-9_]*$", "maxLength": 128 }
    Cpu { "pattern": "^[0-9]{1,6}%$", "examples": ["150%"] }
}
