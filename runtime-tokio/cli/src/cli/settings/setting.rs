//! The declaration of a setting.

use std::path::PathBuf;

use quorate_control::protocol::Failure;

/// A setting whose values are of type `T`.
pub(super) struct Setting<T> {
    pub(super) declaration: Declaration,
    pub(super) parse: fn(&str) -> Result<T, Failure>,
}

/// What the command line, the environment and the settings file need to know of a setting.
#[derive(Clone, Copy, Debug)]
pub(super) struct Declaration {
    /// The name in capitals.
    constant: &'static str,
    pub(super) help: &'static str,
    pub(super) kind: Kind,
    pub(super) value_name: &'static str,
    pub(super) default: Option<&'static str>,
    flag: Option<&'static str>,
    /// A setting whose flag must be given with this one's.
    pub(super) requires: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Single,
    /// Its flag can be repeated, and its variable is separated by commas.
    List,
    /// In the settings file, a relative path is relative to that file's directory.
    Path,
    /// Its flag takes no value.
    Switch,
}

/// Defines a constant for each setting, and the list `$all` of their declarations.
macro_rules! settings {
    ($all:ident: $($(#[doc = $help:literal])+ $name:ident: $type:ty = $setting:expr;)+) => {
        $(pub(super) const $name: Setting<$type> = $setting.named(stringify!($name), concat!($($help),+));)+
        pub(super) const $all: &[super::setting::Declaration] = &[$($name.declaration),+];
    };
}
pub(super) use settings;

const fn new<T>(
    kind: Kind,
    value_name: &'static str,
    parse: fn(&str) -> Result<T, Failure>,
) -> Setting<T> {
    let declaration = Declaration {
        constant: "",
        help: "",
        kind,
        value_name,
        default: None,
        flag: None,
        requires: None,
    };
    Setting { declaration, parse }
}

pub(super) const fn single<T>(
    value_name: &'static str,
    parse: fn(&str) -> Result<T, Failure>,
) -> Setting<T> {
    new(Kind::Single, value_name, parse)
}

pub(super) const fn list<T>(
    value_name: &'static str,
    parse: fn(&str) -> Result<T, Failure>,
) -> Setting<T> {
    new(Kind::List, value_name, parse)
}

pub(super) const fn path(value_name: &'static str) -> Setting<PathBuf> {
    new(Kind::Path, value_name, |text| Ok(text.into()))
}

pub(super) const fn switch() -> Setting<bool> {
    let parse =
        |text: &str| text.parse::<bool>().map_err(|_| Failure::usage("expected `true` or `false`"));
    new(Kind::Switch, "", parse).default("false")
}

impl<T> Setting<T> {
    pub(super) const fn named(mut self, constant: &'static str, help: &'static str) -> Setting<T> {
        self.declaration.constant = constant;
        self.declaration.help = help;
        self
    }

    pub(super) const fn default(mut self, value: &'static str) -> Setting<T> {
        self.declaration.default = Some(value);
        self
    }

    /// Sets a flag that differs from the name.
    pub(super) const fn flag(mut self, flag: &'static str) -> Setting<T> {
        self.declaration.flag = Some(flag);
        self
    }

    pub(super) const fn requires(mut self, name: &'static str) -> Setting<T> {
        self.declaration.requires = Some(name);
        self
    }
}

impl Declaration {
    pub(super) fn name(&self) -> String {
        self.constant.to_ascii_lowercase()
    }

    pub(super) fn variable(&self) -> String {
        format!("QUORATE_{}", self.constant)
    }

    /// Returns the flag, without its dashes.
    pub(super) fn flag(&self) -> String {
        self.flag.map_or_else(|| self.name().replace('_', "-"), str::to_owned)
    }
}
