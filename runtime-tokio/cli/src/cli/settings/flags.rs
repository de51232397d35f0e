//! The flags of `quorate up` and `quorate mirror serve`, derived from the table of settings.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};

use super::ConfigFile;
use super::setting::{Declaration, Kind};
use super::table::{ADVERTISE, LISTEN, LOG, MAX_ELECTION_TIMEOUT, MIRROR, OF_MIRROR, OF_NODE};
use crate::cli::etcd::Member;

/// The flags of `quorate up`. Each can also be set in the settings file or the environment.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Up {
    /// The values of the flags that were given, by the setting's name.
    pub(super) given: BTreeMap<String, Vec<OsString>>,
    pub(super) config: ConfigFile,
    /// What etcd's flags have set, if the node was started with those.
    pub(in crate::cli) member: Option<Box<Member>>,
}

/// The flags of `quorate mirror serve`.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Serve(pub(in crate::cli) Up);

fn argument(setting: &Declaration) -> Arg {
    let help = setting.help.trim_start();
    let argument = Arg::new(setting.name()).long(setting.flag());
    if setting.kind == Kind::Switch {
        return argument.help(help).action(ArgAction::SetTrue);
    }
    let default = setting.default.map_or_default(|it| format!(" [default: {it}]"));
    let action = if setting.kind == Kind::List { ArgAction::Append } else { ArgAction::Set };
    let argument = argument.help(format!("{help}{default}")).action(action);
    let argument = argument.value_name(setting.value_name).value_parser(value_parser!(OsString));
    setting.requires.into_iter().fold(argument, Arg::requires)
}

impl Up {
    /// Returns the flags of a node that was started with etcd's.
    pub(in crate::cli) fn of_member(member: Box<Member>) -> Up {
        let json = member.logs_json.then_some((&LOG.declaration, "json"));
        let addresses = [(&LISTEN, &member.listen), (&ADVERTISE, &member.advertise)];
        let addresses = addresses.map(|(setting, value)| (&setting.declaration, value.as_str()));
        let timeout = format!("{}ms", member.max_election_timeout.as_millis());
        let timeout = (&MAX_ELECTION_TIMEOUT.declaration, timeout.as_str());
        let is_set = std::env::var_os(timeout.0.variable()).is_some();
        let all = addresses.into_iter().chain(json).chain((!is_set).then_some(timeout));
        let given = all.map(|(setting, value)| (setting.name(), vec![value.into()])).collect();
        let config = ConfigFile { config: std::env::var_os("QUORATE_CONFIG").map(Into::into) };
        Up { given, config, member: Some(member) }
    }

    fn read(&mut self, matches: &ArgMatches, settings: &[Declaration]) {
        for setting in settings {
            let name = setting.name();
            let values = match setting.kind {
                Kind::Switch => matches.get_flag(&name).then(|| vec!["true".into()]),
                _ => matches.get_many::<OsString>(&name).map(|values| values.cloned().collect()),
            };
            self.given.extend(values.map(|values| (name, values)));
        }
    }
}

impl FromArgMatches for Up {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Up, clap::Error> {
        let config = ConfigFile::from_arg_matches(matches)?;
        let mut up = Up { given: BTreeMap::new(), config, member: None };
        up.read(matches, OF_NODE);
        Ok(up)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Up::from_arg_matches(matches).map(|up| *self = up)
    }
}

impl Args for Up {
    fn augment_args(command: Command) -> Command {
        ConfigFile::augment_args(command.args(OF_NODE.iter().map(argument)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Up::augment_args(command)
    }
}

impl FromArgMatches for Serve {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Serve, clap::Error> {
        let mut up = Up::from_arg_matches(matches)?;
        up.read(matches, OF_MIRROR);
        up.given.insert(MIRROR.declaration.name(), vec!["true".into()]);
        Ok(Serve(up))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Serve::from_arg_matches(matches).map(|serve| *self = serve)
    }
}

impl Args for Serve {
    fn augment_args(command: Command) -> Command {
        Up::augment_args(command).args(OF_MIRROR.iter().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Serve::augment_args(command)
    }
}
