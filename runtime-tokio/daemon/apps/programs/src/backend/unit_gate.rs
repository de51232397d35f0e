//! Wraps the commands of a systemd unit, so that they run behind the commit gate and with its host name.

use std::fmt::Write;

use super::errors::UnitError;
use super::wrapper::WRAPPER;

/// The directives whose commands may write to the database.
pub(super) const DIRECTIVES: [&str; 5] =
    ["ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload", "ExecStop"];

/// Returns the lines of a drop-in that replace each command in `unit` by a wrapped one. `unit` is the
/// output of `systemctl cat`, in which an earlier version of the drop-in `own` is ignored. It is used
/// because `systemctl show` loses the commands' quoting.
pub(super) fn wrap(unit: &str, own: &str, binary: &str) -> Result<String, UnitError> {
    check_binary(binary)?;
    let settings = settings_in("[Service]", unit, own);
    let mut text = String::new();
    for directive in DIRECTIVES {
        let of_directive = settings.iter().filter(|(key, _)| key == directive);
        let all: Vec<&str> = of_directive.map(|(_, value)| value.as_str()).collect();
        // An empty value resets the list.
        let commands = all.rsplit(|value| value.is_empty()).next().unwrap_or_default();
        let _ = writeln!(text, "{directive}=");
        for line in commands {
            let command = line.trim_start_matches(['-', ':', '+', '!']);
            if command.starts_with(['@', '|']) {
                return Err(UnitError::Prefix(directive, (*line).to_owned()));
            }
            let prefixes = &line[..line.len() - command.len()];
            let _ = writeln!(text, "{directive}=\"{prefixes}{binary}\" {WRAPPER} {command}");
        }
    }
    Ok(text)
}

/// Fails if the path of this binary would need escaping in a unit's file.
pub(super) fn check_binary(binary: &str) -> Result<(), UnitError> {
    if binary.contains(|char: char| "\"\\%$".contains(char) || char.is_control()) {
        return Err(UnitError::BinaryPath(binary.to_owned()));
    }
    Ok(())
}

/// Returns the keys and values under each heading `section`, in order.
pub(super) fn settings_in(section: &str, unit: &str, own: &str) -> Vec<(String, String)> {
    let (mut settings, mut line) = (Vec::new(), String::new());
    let (mut is_own, mut is_wanted) = (false, false);
    for part in unit.lines().map(str::trim) {
        if let Some(file) = part.strip_prefix("# ").filter(|file| file.starts_with('/')) {
            is_own = file == own;
        }
        if is_own || part.starts_with(['#', ';']) {
            continue;
        }
        line += part;
        if (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            line.pop();
            line.push(' ');
            continue;
        }
        let line = std::mem::take(&mut line);
        if line.starts_with('[') {
            is_wanted = line == section;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_wanted) {
            settings.push((key.trim().to_owned(), value.trim().to_owned()));
        }
    }
    settings
}

/// Fails unless every command in `shown`, the output of `systemctl show` for [`DIRECTIVES`], is
/// wrapped.
pub(super) fn check(shown: &str, binary: &str) -> Result<(), UnitError> {
    let wrapped = format!("={{ path={binary} ;");
    match shown.lines().find(|line| line.contains("={") && !line.contains(&wrapped)) {
        None => Ok(()),
        Some(line) => {
            Err(UnitError::NotWrapped(line.split('=').next().unwrap_or_default().to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_effective_commands_are_wrapped_once() {
        let unit = "# /lib/shop.service\n[Unit]\nExecStart=/not/a/command\n[Service]\n\
            ExecStart=/old\nExecStartPre=-+/bin/migrate 'a b'\n\n\
            # /etc/shop.service.d/override.conf\n[Service]\nExecStart=\n\
            ExecStart = shop \\\n# a comment\n  --port %i\n\n\
            # /run/own.conf\n[Service]\nExecStart=\nExecStart=/q --gated shop\n";
        let expected = "ExecStartPre=\nExecStartPre=\"-+/q\" --gated /bin/migrate 'a b'\n\
            ExecStart=\nExecStart=\"/q\" --gated shop  --port %i\n\
            ExecStartPost=\nExecReload=\nExecStop=\n";
        assert_eq!(wrap(unit, "/run/own.conf", "/q").unwrap(), expected);
        assert!(
            wrap("[Service]\nExecStart=-@/bin/a b", "", "/q")
                .unwrap_err()
                .to_string()
                .contains("`@`")
        );
    }

    #[test]
    fn a_command_that_is_not_wrapped_is_refused() {
        let shown = "ExecStart={ path=/q ; argv[]=/q --gated a ; ignore_errors=no }\nExecStop=\n";
        check(shown, "/q").unwrap();
        let shown = format!("{shown}ExecStartPre={{ path=/b ; argv[]=/b ; ignore_errors=no }}");
        assert!(check(&shown, "/q").unwrap_err().to_string().contains("`ExecStartPre=`"));
    }
}
