//! `quorate app init`: writes a short, commented definition to start from.

use std::fs::File;
use std::io::{self, Write};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_app_host::host_name;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::words::Name;
use quorate_platform::process::own_executable;
use serde_json::json;

use crate::cli::output::Output;
use crate::cli::own_files;
use quorate_control::protocol::Failure;

/// The column at which comments start, unless the setting is longer.
const COMMENT_COLUMN: usize = 44;

#[derive(Clone, Debug, clap::Args)]
pub(in crate::cli) struct Init {
    /// The application's name
    name: Name,
    /// The TCP port on which the program listens, for health checks and service discovery
    #[arg(long)]
    port: Option<NonZeroU16>,
    /// The program's SQLite database, to replicate it
    #[arg(long, value_name = "FILE")]
    database: Option<PathBuf>,
    /// The file to create; `-` prints the definition [default: NAME.toml]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The program and its arguments, as you would start it in this directory
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

pub(in crate::cli) fn run(init: &Init, output: &mut Output) -> Result<(), Failure> {
    let dir = std::env::current_dir().map_err(|error| {
        Failure::storage(format!("cannot determine the current directory: {error}"))
    })?;
    let text = render(init, &dir, allows_host_names())?;
    let path = init.output.clone().unwrap_or_else(|| format!("{}.toml", init.name).into());
    if path == Path::new("-") {
        let text = if output.is_json() { format!("{}\n", json!({ "text": text })) } else { text };
        return output.raw(text.as_bytes());
    }
    own_files::refuse(&path)?;
    let file = path.display().to_string();
    let written = File::create_new(&path).and_then(|mut new| new.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::refused(format!(
            "{file} already exists and was not changed: name another with `--output`"
        )),
        _ => Failure::storage(format!("{file}: {error}")),
    })?;
    let message = match output.is_json() {
        true => format!("{}\n", json!({ "file": file })),
        false => format!("wrote {file}: review it, then run `quorate app apply {file}`\n"),
    };
    output.raw(message.as_bytes())
}

/// Returns whether a node on this machine could give the program a host name. One that runs under the
/// packaged unit has fewer rights than this command.
fn allows_host_names() -> bool {
    let mut query = Command::new("systemctl");
    query.args(["show", "--property=ProtectHostname,RestrictNamespaces", "quorate.service"]);
    let is_sandboxed = query.output().is_ok_and(|shown| {
        String::from_utf8_lossy(&shown.stdout).lines().any(|line| line.ends_with("=yes"))
    });
    !is_sandboxed && host_name::check(own_executable()).is_ok()
}

/// Returns the definition's text. Paths become absolute, relative to `dir`: in a definition, a
/// relative database path would name a different file than the one that the program opens.
fn render(init: &Init, dir: &Path, has_host_name: bool) -> Result<String, Failure> {
    let Init { name, port, database, command, .. } = init;
    let absolute = |path: &Path| {
        let path: PathBuf = dir.join(path).components().collect();
        path.into_os_string().into_string().map_err(|path| {
            Failure::usage(format!("the path {} is not valid UTF-8", path.display()))
        })
    };
    let mut command = command.clone();
    if let Some(program) = command.first_mut().filter(|program| program.contains('/')) {
        *program = absolute(Path::new(program))?;
    }
    let (run, cwd) = (toml::Value::from(command), toml::Value::from(absolute(dir)?));
    let example = PathBuf::from(format!("/var/lib/{name}/main.db"));
    let file = database.as_ref().unwrap_or(&example);
    let file = toml::Value::from(absolute(file)?);
    let number = port.map_or(8080, NonZeroU16::get);
    let (has_port, has_database) = (port.is_some(), database.is_some());
    let address = "address = { ip = \"10.0.0.100/32\", interface = \"eth0\" }";
    // A name of digits would be an address.
    let is_number = name.as_str().bytes().all(|byte| byte.is_ascii_digit());
    let host = format!("hostname = \"{}{name}\"", if is_number { "app-" } else { "" });
    let about_host = match has_host_name {
        true => "its host name, on every node",
        false => "fixed host name; needs root or user namespaces, and no sandbox",
    };
    let settings = [
        (true, format!("name = \"{name}\""), "runs on one node at a time"),
        (true, format!("run = {run}"), "install the program on every node"),
        (true, format!("dir = {cwd}"), "working directory, on every node"),
        (has_host_name, host, about_host),
        (has_port, format!("ready = \"tcp:{number}\""), "health check; or an http:// URL"),
        (has_port, format!("service.{name} = {{ port = {number} }}"), "service discovery"),
        (
            has_database,
            format!("database.main = {{ path = {file}, copies = 2 }}"),
            "each commit is on 2 nodes",
        ),
        (true, "ttl = \"5s\"".to_owned(), "delay before a failover"),
        (false, address.to_owned(), "virtual IP that moves with it"),
        (false, "place = { need = [\"disk=ssd\"] }".to_owned(), "only nodes with this label"),
    ];
    let mut text = "# Start or update this application with `quorate app apply FILE`.\n".to_owned();
    for (is_set, setting, comment) in settings {
        let setting = if is_set { setting } else { format!("# {setting}") };
        text.push_str(&format!("{setting:<COMMENT_COLUMN$}  # {comment}\n"));
    }
    let definition: Definition =
        toml::from_str(&text).map_err(|it| Failure::usage(it.message()))?;
    definition.check().map_err(|wrong| Failure::usage(wrong.to_string()))?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn init(port: u16, database: Option<&str>, command: &[&str]) -> Result<String, Failure> {
        let init = Init {
            name: "shop".parse().unwrap(),
            port: NonZeroU16::new(port),
            database: database.map(PathBuf::from),
            output: None,
            command: command.iter().map(ToString::to_string).collect(),
        };
        render(&init, Path::new("/opt/shop"), true)
    }

    #[test]
    fn the_definition_is_short_and_has_a_host_name_and_absolute_paths() {
        let text = init(80, Some("./data/shop.db"), &["./server", "-v"]).unwrap();
        let definition: Definition = toml::from_str(&text).unwrap();
        assert_eq!(text.lines().count(), 11);
        assert_eq!(definition.hostname.as_deref(), Some("shop"));
        assert_eq!(definition.run, ["/opt/shop/server", "-v"]);
        assert_eq!(definition.ready.to_string(), "tcp:80");
        assert_eq!(definition.database.values().next().unwrap().path, "/opt/shop/data/shop.db");
        let uncommented = text.replace("\n# ", "\n");
        assert_eq!(toml::from_str::<Definition>(&uncommented).unwrap().check(), Ok(()));
    }

    #[test]
    fn arguments_stay_text() {
        let command = ["sh", "-c", "echo \"a\\b\" # '''\nttl = \"1h\" \u{1b}"];
        let definition: Definition = toml::from_str(&init(0, None, &command).unwrap()).unwrap();
        assert_eq!(definition.run, command);
        assert!(definition.database.is_empty() && definition.service.is_empty());
        assert!(init(0, Some("../shop.db"), &["sh"]).unwrap_err().message.contains("file path"));
    }
}
