//! Backends that run an application: a child process of the node, a systemd unit, or a container.
//!
//! ```toml
//! run = ["/opt/shop/server", "--port", "8080"]
//! ```
//!
//! ```toml
//! unit = "shop.service"
//! ```
//!
//! ```toml
//! image = "shop:7"
//! ports = ["8080:80"]
//! mounts = ["/var/lib/shop:/data"]
//! ```

mod mount;
pub mod retention;

use alloc::format;
use alloc::string::String;

use crate::definition::process::Commands;
use crate::definition::{Definition, MAX_LISTED, MAX_WORDS, MAX_WORDS_BYTES};
use crate::values::{Ready, ValidationError, check_command};

pub use mount::{Device, Mount};

/// Maximum number of variables in `env`. Every two arguments take the place of one.
pub const MAX_VARIABLES: usize = 384;
/// Maximum length of a systemd unit name, in bytes.
const MAX_UNIT_BYTES: usize = 255;

/// The backend that runs an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend<'a> {
    /// A program and its arguments.
    Process(&'a [String]),
    /// A systemd unit, identified by its name.
    Unit(&'a str),
    /// A container, identified by its image.
    Container(&'a str),
}

impl Definition {
    /// Returns the backend that runs this application. A custom backend counts as a process: its
    /// `start` command. A stack counts as one without a command.
    #[must_use]
    pub fn backend(&self) -> Backend<'_> {
        match (&self.unit, &self.image) {
            (Some(unit), _) => Backend::Unit(unit),
            (None, Some(image)) => Backend::Container(image),
            (None, None) => {
                Backend::Process(self.backend.as_ref().map_or(&self.run, |it| &it.start))
            }
        }
    }

    /// Returns whether the container has a setting that earlier versions refuse: `entrypoint`,
    /// `devices`, a named volume, or a mount option other than `ro`.
    #[must_use]
    pub fn has_container_options(&self) -> bool {
        let mut mounts = self.mounts.iter().filter_map(|mount| Mount::read(mount));
        self.entrypoint.is_some()
            || !self.devices.is_empty()
            || mounts.any(|mount| mount.is_volume() || !["", "ro"].contains(&mount.options))
    }

    fn check_custom(
        &self,
        Commands { start, stop, status, kill }: &Commands,
    ) -> Result<(), ValidationError> {
        let kill = (!kill.is_empty()).then_some(("kill", kill));
        for (key, command) in
            [("start", start), ("stop", stop), ("status", status)].into_iter().chain(kill)
        {
            check_command(&format!("backend.{key}"), command)?;
        }
        if self.ready == Ready::Notify || self.stop_signal.is_some() || !self.limits.is_empty() {
            return wrong(
                "a custom `backend` supports neither `ready = \"notify\"`, `stop_signal` nor `limits`",
            );
        }
        Ok(())
    }

    /// Checks that exactly one backend is specified and that the other settings are valid for it.
    pub(crate) fn check_backend(&self) -> Result<(), ValidationError> {
        let is_set = [
            !self.run.is_empty(),
            self.unit.is_some(),
            self.image.is_some(),
            self.backend.is_some(),
            self.stack.is_some(),
        ];
        match is_set.into_iter().filter(|is_set| *is_set).count() {
            0 => {
                return wrong(
                    "nothing to run: set `run` to a program and its arguments, as in \
                     [\"/opt/shop/server\", \"--port\", \"80\"], or `unit` to a systemd unit, or \
                     `image` to a container image",
                );
            }
            1 => {}
            _ => {
                return wrong(
                    "`run`, `unit`, `image`, `backend` and `stack` exclude each other: set only one of them",
                );
            }
        }
        self.backend.iter().try_for_each(|commands| self.check_custom(commands))?;
        match self.backend() {
            Backend::Process(run) => run.first().map_or(Ok(()), |it| check_program(it))?,
            Backend::Unit(unit) => self.check_unit(unit)?,
            Backend::Container(image) => self.check_container(image)?,
        }
        let of_containers = [
            ("args", !self.args.is_empty()),
            ("mounts", !self.mounts.is_empty()),
            ("ports", !self.ports.is_empty()),
            ("entrypoint", self.entrypoint.is_some()),
            ("devices", !self.devices.is_empty()),
        ];
        if let Some((key, _)) = of_containers.iter().find(|(_, is_set)| *is_set)
            && self.image.is_none()
        {
            return wrong(format!("`{key}` applies only to containers: set `image`, or remove it"));
        }
        if self.dir.as_ref().is_some_and(|dir| !dir.starts_with('/')) {
            return wrong("`dir` must be an absolute path");
        }
        self.check_args_and_env()
    }

    fn check_unit(&self, unit: &str) -> Result<(), ValidationError> {
        let letter = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
        let name = unit.strip_suffix(".service").unwrap_or_default();
        let fits = !name.is_empty() && !name.starts_with(['-', '.']) && !name.ends_with('@');
        if !fits || !name.bytes().all(letter) || unit.len() > MAX_UNIT_BYTES {
            return wrong(format!(
                "`unit`: `{}` is not a valid service name, such as \"shop.service\"",
                unit.escape_debug()
            ));
        }
        if self.dir.is_some() {
            return wrong(
                "`dir` cannot be used with `unit`: set `WorkingDirectory=` in the unit file instead",
            );
        }
        let letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        match self.env.keys().find(|name| !name.bytes().all(letter)) {
            Some(name) => wrong(format!(
                "`{}` cannot be set in `env`: systemd accepts only names made of letters, digits and `_`",
                name.escape_debug()
            )),
            None => Ok(()),
        }
    }

    fn check_container(&self, image: &str) -> Result<(), ValidationError> {
        check_image(image)?;
        if [&self.mounts, &self.ports, &self.devices].iter().any(|list| list.len() > MAX_LISTED) {
            return wrong(format!(
                "`mounts`, `ports` and `devices` can have at most {MAX_LISTED} entries each"
            ));
        }
        if let Some(mount) = self.mounts.iter().find(|mount| Mount::read(mount).is_none()) {
            return wrong(format!(
                "`mounts`: `{}` is not a valid mount: give an absolute host path or a volume's \
                 name, and then the container path, as in \"/var/lib/shop:/data\"; append any \
                 options as in \":ro\" or \":ro,z\"",
                mount.escape_debug()
            ));
        }
        if let Some(device) = self.devices.iter().find(|device| Device::read(device).is_none()) {
            return wrong(format!(
                "`devices`: `{}` is not a valid device: give its path, as in \"/dev/dri\" or \
                 \"/dev/ttyUSB0:/dev/modem:rw\"",
                device.escape_debug()
            ));
        }
        if let Some(entrypoint) = &self.entrypoint
            && entrypoint.first().or(self.args.first()).is_none_or(String::is_empty)
        {
            return wrong(
                "`entrypoint` must begin with the program, as in [\"/bin/sh\", \"-c\"], or be [] \
                 with the program in `args`",
            );
        }
        if let Some(port) = self.ports.iter().find(|port| Port::read(port).is_none()) {
            return wrong(format!(
                "`ports`: `{}` is not a valid port mapping: give the host port and then the \
                 container port, as in \"8080:80\", \"127.0.0.1:8080:80\" or \"53:53/udp\"",
                port.escape_debug()
            ));
        }
        if self.ready == Ready::Notify {
            return wrong(
                "`ready`: a container cannot signal readiness with `notify`: use a health check, such as \"tcp:8080\"",
            );
        }
        Ok(())
    }

    fn check_args_and_env(&self) -> Result<(), ValidationError> {
        let entrypoint = self.entrypoint.as_deref().unwrap_or_default();
        let lists = self.run.iter().chain(&self.args).chain(entrypoint);
        let lists = lists.chain(&self.mounts).chain(&self.devices);
        let words = lists.chain(self.env.keys()).chain(self.env.values()).chain(&self.dir);
        let bytes: usize = words.clone().map(String::len).sum();
        let most = self.run.len().max(self.args.len()).max(entrypoint.len());
        let count = most + 2 * self.env.len();
        if count > 2 * MAX_VARIABLES || most > MAX_WORDS || bytes > MAX_WORDS_BYTES {
            return wrong(format!(
                "`run`, `args` and `entrypoint` can have at most {MAX_WORDS} entries each, `env` \
                 {MAX_VARIABLES} less one for every two arguments, and all {MAX_WORDS_BYTES} bytes in \
                 total: move the rest into a file"
            ));
        }
        if words.clone().any(|word| word.contains('\0')) {
            return wrong("arguments and environment variables cannot contain a zero byte");
        }
        let own = |name: &&String| {
            name.is_empty()
                || name.contains('=')
                || name.starts_with("QUORATE_")
                || *name == "NOTIFY_SOCKET"
        };
        match self.env.keys().find(own) {
            Some(name) => wrong(format!(
                "`{}` cannot be set in `env`: a name must be non-empty and contain no `=`, and \
                 `QUORATE_…` and `NOTIFY_SOCKET` are reserved",
                name.escape_debug()
            )),
            None => Ok(()),
        }
    }
}

pub(crate) fn check_image(image: &str) -> Result<(), ValidationError> {
    let letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:@".contains(&byte);
    if !image.starts_with(|char: char| char.is_ascii_alphanumeric()) || !image.bytes().all(letter) {
        return wrong(format!(
            "`image`: `{}` is not a valid image name, such as \"shop:7\"",
            image.escape_debug()
        ));
    }
    Ok(())
}

fn check_program(program: &str) -> Result<(), ValidationError> {
    if program.is_empty() {
        return wrong(
            "`run` must begin with the program, as in [\"/opt/shop/server\", \"--port\", \"80\"]",
        );
    }
    if program.contains('/') && !program.starts_with('/') {
        return wrong(format!(
            "`run`: `{}` is a relative path, which would differ from node to node: use an absolute path",
            program.escape_debug()
        ));
    }
    Ok(())
}

/// A mapping from a host port to a container port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port<'a> {
    /// The host address to bind, or empty for all addresses.
    pub ip: &'a str,
    /// The port on the host.
    pub host: u16,
    /// The port inside the container.
    pub inside: u16,
    /// The transport protocol: `tcp` or `udp`.
    pub protocol: &'a str,
}

impl<'a> Port<'a> {
    /// Parses a port mapping such as `8080:80`, `127.0.0.1:8080:80` or `53:53/udp`.
    #[must_use]
    pub fn read(text: &'a str) -> Option<Port<'a>> {
        let (text, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (rest, inside) = text.rsplit_once(':')?;
        let (ip, host) = rest.rsplit_once(':').unwrap_or(("", rest));
        let ip = ip.strip_prefix('[').and_then(|ip| ip.strip_suffix(']')).unwrap_or(ip);
        let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
        let is_valid_ip = ip.is_empty() || ip.parse::<core::net::IpAddr>().is_ok();
        let (host, inside) = (port(host)?, port(inside)?);
        (is_valid_ip && ["tcp", "udp"].contains(&protocol)).then_some(Port {
            ip,
            host,
            inside,
            protocol,
        })
    }
}

fn wrong(why: impl Into<String>) -> Result<(), ValidationError> {
    Err(ValidationError(why.into()))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    fn container() -> Definition {
        let mut shop = Definition::new("shop".parse().unwrap(), vec![]);
        shop.image = Some("registry.example:5000/shop:7".into());
        shop
    }

    fn refused(mut definition: Definition, change: impl FnOnce(&mut Definition)) -> String {
        assert_eq!(definition.check(), Ok(()));
        change(&mut definition);
        definition.check().unwrap_err().to_string()
    }

    #[test]
    fn exactly_one_backend_is_required() {
        let mut shop = container();
        assert_eq!(shop.backend(), Backend::Container("registry.example:5000/shop:7"));
        (shop.image, shop.unit) = (None, Some("shop@1.service".into()));
        assert_eq!((shop.backend(), shop.check()), (Backend::Unit("shop@1.service"), Ok(())));
        assert!(refused(shop.clone(), |it| it.run = vec!["/a".into()]).contains("exclude"));
        assert!(refused(shop.clone(), |it| it.unit = None).contains("nothing to run"));
        assert!(refused(shop.clone(), |it| it.args = vec!["a".into()]).contains("`args`"));
        assert!(refused(shop.clone(), |it| it.dir = Some("/a".into())).contains("Working"));
        for bad in ["shop", ".service", "-a.service", "a/b.service", "a b.service", "a@.service"] {
            assert!(
                refused(shop.clone(), |it| it.unit = Some(bad.into()))
                    .contains("not a valid service name"),
                "{bad}"
            );
        }
    }

    #[test]
    fn only_what_earlier_versions_refuse_is_a_container_option() {
        let has_options = |change: fn(&mut Definition)| {
            let mut shop = container();
            change(&mut shop);
            assert_eq!(shop.check(), Ok(()));
            shop.has_container_options()
        };
        assert!(!has_options(|it| it.mounts = vec!["/a:/b".into(), "/a:/c:ro".into()]));
        assert!(has_options(|it| it.mounts = vec!["/a:/b:rw".into()]));
        assert!(has_options(|it| it.mounts = vec!["/a:/b:ro,z".into()]));
        assert!(has_options(|it| it.mounts = vec!["data:/b".into()]));
        assert!(has_options(|it| it.devices = vec!["/dev/dri".into()]));
        assert!(has_options(|it| it.entrypoint = Some(vec!["./start".into()])));
        assert!(has_options(|it| (it.entrypoint, it.args) = (Some(vec![]), vec!["sh".into()])));
    }

    #[test]
    fn entrypoint_and_devices_are_validated() {
        assert!(refused(container(), |it| it.entrypoint = Some(vec![])).contains("`entrypoint`"));
        assert!(refused(container(), |it| it.devices = vec!["dri".into()]).contains("`devices`"));
        let zero = refused(container(), |it| it.entrypoint = Some(vec!["a\0".into()]));
        assert!(zero.contains("zero byte"));
        let process = Definition::new("shop".parse().unwrap(), vec!["shop".into()]);
        let why = refused(process, |it| it.entrypoint = Some(vec!["sh".into()]));
        assert!(why.contains("`entrypoint` applies only to containers"));
    }

    #[test]
    fn container_settings_are_validated() {
        let mut shop = container();
        shop.mounts = vec!["/a:/b".into(), "/a:/c:ro".into()];
        shop.ports = vec!["8080:80".into(), "[::1]:53:53/udp".into()];
        for bad in ["", "a:/b", "/a", "/a:b", "/a:/b:wr", "/a:/b:ro:ro"] {
            assert!(
                refused(shop.clone(), |it| it.mounts = vec![bad.into()]).contains("`mounts`"),
                "{bad}"
            );
        }
        for bad in ["", "80", "0:80", "a:80:80", "80:80/sctp", "80:99999"] {
            assert!(
                refused(shop.clone(), |it| it.ports = vec![bad.into()]).contains("`ports`"),
                "{bad}"
            );
        }
        for bad in ["", "-a", "a b", "/a"] {
            assert!(
                refused(shop.clone(), |it| it.image = Some(bad.into())).contains("`image`"),
                "{bad}"
            );
        }
        assert!(refused(shop.clone(), |it| it.ready = Ready::Notify).contains("notify"));
        let read = Port::read("[::1]:53:54/udp");
        assert_eq!(read, Some(Port { ip: "::1", host: 53, inside: 54, protocol: "udp" }));
    }
}
