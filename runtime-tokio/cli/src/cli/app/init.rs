//! `quorate app init`: writes a short, commented definition to start from.

use std::fs::File;
use std::io::{self, Write};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_app_host::host_name;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;
use quorate_platform::process::own_executable;
use serde_json::json;

use super::artifact::IGNORE_FILE;
use crate::cli::output::{Output, note};
use crate::cli::own_files;
use portable::{Place, is_of_system, path_between};
use quorate_control::protocol::Failure;

mod portable;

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
    /// The directory with the program's data, to replicate it as a volume
    #[arg(long, value_name = "DIR")]
    volume: Option<PathBuf>,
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
    let search_path =
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    let place = Place { dir, search_path };
    let path = init.output.clone().unwrap_or_else(|| format!("{}.toml", init.name).into());
    // If the file's directory is missing, writing the file reports it.
    let folder = place.dir.join(&path).parent().and_then(|it| it.canonicalize().ok());
    let program = Program::new(init, &place, folder.as_ref().unwrap_or(&place.dir));
    let text = render(init, &program, allows_host_names())?;
    program.print_notes();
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
        false => format!("wrote {file}: review it, then run `quorate deploy {file}`\n"),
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

/// The program and its files, as a definition names them.
struct Program {
    artifact: Option<PathBuf>,
    path: PathBuf,
    arguments: Vec<String>,
    /// A relative path is a link in the artifact, which leads to the replicated file.
    database: Option<PathBuf>,
    volume: Option<PathBuf>,
}

impl Program {
    /// `folder` is the directory of the definition file.
    fn new(init: &Init, place: &Place, folder: &Path) -> Program {
        let (first, arguments) = init.command.split_first().expect("a command is required");
        let mut path = place.program(first);
        let mut artifact = Some(place.dir.clone());
        // These have much more than an application, and some of it is private.
        if place.dir.parent().is_none() || std::env::home_dir().is_some_and(|it| it == place.dir) {
            artifact = path.starts_with(".").then(|| place.dir.join(&path).components().collect());
            if let Some(name) = artifact.as_deref().and_then(Path::file_name) {
                path = Path::new(".").join(name);
            }
        }
        Program {
            artifact: artifact.map(|it| path_between(folder, &it)),
            path,
            arguments: arguments.iter().map(|it| place.argument(it)).collect(),
            database: init.database.as_ref().map(|it| place.shorten(it)),
            volume: init.volume.as_ref().map(|it| place.shorten(it)),
        }
    }

    fn print_notes(&self) {
        if self.path.is_absolute() && !is_of_system(&self.path) {
            note(&format!(
                "{} is not in the artifact: install it on every node, or run this command in its directory",
                self.path.display()
            ));
        }
        if let Some(file) = self.database.as_ref().filter(|it| it.is_relative() && it.exists()) {
            let file = file.display();
            note(&format!(
                "{file} exists, and must not be deployed as a part of the program: add the line \
                 `/{file}*` to `{IGNORE_FILE}`. To keep its data, load it with `quorate app restore \
                 --from` after the first deploy"
            ));
        }
    }
}

fn to_text(path: &Path) -> Result<&str, Failure> {
    path.to_str()
        .ok_or_else(|| Failure::usage(format!("the path {} is not valid UTF-8", path.display())))
}

/// Returns the settings for the program's data, each with whether it is set and with its comment.
fn data_settings(program: &Program) -> Result<Vec<(bool, String, &'static str)>, Failure> {
    let quoted = |path: &Option<PathBuf>, example| {
        to_text(path.as_deref().unwrap_or(Path::new(example))).map(toml::Value::from)
    };
    let (has_volume, has_database) = (program.volume.is_some(), program.database.is_some());
    let volume = format!("volume.data = {{ path = {} }}", quoted(&program.volume, "uploads")?);
    let database =
        format!("database.main = {{ path = {} }}", quoted(&program.database, "main.db")?);
    let mut settings = vec![
        (has_volume, volume, "a replicated directory, for any program"),
        (has_database, database, "SQLite: each commit is on 2 nodes"),
    ];
    if !has_volume && !has_database {
        let about = "a site without data may run twice during a deploy";
        settings.push((false, "overlap = true".to_owned(), about));
    }
    Ok(settings)
}

/// Returns the definition's text.
fn render(init: &Init, program: &Program, has_host_name: bool) -> Result<String, Failure> {
    let Init { name, port, .. } = init;
    let mut command = program.arguments.clone();
    command.insert(0, to_text(&program.path)?.to_owned());
    let run = toml::Value::from(command);
    let artifact = program.artifact.as_deref().unwrap_or(Path::new("./build"));
    let artifact = toml::Value::from(to_text(artifact)?);
    let about_run = match program.path.starts_with(".") {
        true => "started in the artifact",
        false => "install this program on every node",
    };
    let number = port.map_or(8080, NonZeroU16::get);
    let has_port = port.is_some();
    let address = "address = { ip = \"10.0.0.100/32\", interface = \"eth0\" }";
    // A name of digits would be an address.
    let is_number = name.as_str().bytes().all(|byte| byte.is_ascii_digit());
    let host = format!("hostname = \"{}{name}\"", if is_number { "app-" } else { "" });
    let http = format!("http = {{ port = {number}, host = \"{name}.example.com\" }}");
    let about_host = match has_host_name {
        true => "its host name, on every node",
        false => "fixed host name; needs root or user namespaces, and no sandbox",
    };
    let settings = [
        (true, format!("name = \"{name}\""), "runs on one node at a time"),
        (
            program.artifact.is_some(),
            format!("artifact = {artifact}"),
            "copied to every node, except what .quorateignore lists",
        ),
        (true, format!("run = {run}"), about_run),
        (false, "release = [\"./migrate\"]".to_owned(), "runs once before each new version"),
        (false, "secrets = [\"API_KEY\"]".to_owned(), "variables from `quorate secret set`"),
        (false, http, "ingress and HTTPS"),
        (has_host_name, host, about_host),
        (has_port, format!("ready = \"tcp:{number}\""), "health check; or an http:// URL"),
        (has_port, format!("service.{name} = {{ port = {number} }}"), "service discovery"),
    ];
    let placement = [
        (true, "ttl = \"5s\"".to_owned(), "delay before a failover"),
        (false, address.to_owned(), "virtual IP that moves with it"),
        (false, "place = { need = [\"disk=ssd\"] }".to_owned(), "only nodes with this label"),
    ];
    let mut text = "# Start or update this application with `quorate deploy FILE`.\n".to_owned();
    for (is_set, setting, comment) in
        settings.into_iter().chain(data_settings(program)?).chain(placement)
    {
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
            volume: None,
            output: None,
            command: command.iter().map(ToString::to_string).collect(),
        };
        let place = Place { dir: "/opt/shop".into(), search_path: Vec::new() };
        render(&init, &Program::new(&init, &place, &place.dir), true)
    }

    #[test]
    fn the_definition_is_short_and_has_a_host_name_and_no_path_of_this_machine() {
        let text = init(80, Some("./data/shop.db"), &["/opt/shop/server", "-v"]).unwrap();
        let definition: Definition = toml::from_str(&text).unwrap();
        assert_eq!(text.lines().count(), 15);
        assert!(!text.contains("/opt") && definition.artifact.as_deref() == Some("."), "{text}");
        assert_eq!(definition.hostname.as_deref(), Some("shop"));
        assert_eq!(definition.run, ["./server", "-v"]);
        assert_eq!(definition.ready.to_string(), "tcp:80");
        assert_eq!(definition.database.values().next().unwrap().path, "data/shop.db");
        let uncommented = text.replace("\n# ", "\n");
        assert_eq!(toml::from_str::<Definition>(&uncommented).unwrap().check(), Ok(()));
    }

    #[test]
    fn arguments_stay_text() {
        let command = ["sh", "-c", "echo \"a\\b\" # '''\nttl = \"1h\" \u{1b}"];
        let definition: Definition = toml::from_str(&init(0, None, &command).unwrap()).unwrap();
        assert_eq!(definition.run, command);
        assert!(definition.database.is_empty() && definition.service.is_empty());
        assert!(init(80, None, &command).unwrap().contains("\n# overlap = true "));
        assert!(!init(80, Some("a.db"), &command).unwrap().contains("overlap"));
        assert!(init(0, Some("../shop.db"), &["sh"]).unwrap().contains("\"/opt/shop.db\""));
    }
}
