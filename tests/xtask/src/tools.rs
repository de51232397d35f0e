//! Installs outside programs, or names what is missing.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use xshell::{Cmd, cmd};

use crate::context::{Context, root};
use crate::error::{Error, Result, ensure};

pub(crate) fn has(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|folder| folder.join(program).is_file())
}

pub(crate) fn require(available: bool, otherwise: &str) -> Result {
    if available { Ok(()) } else { Err(Error::Unavailable(otherwise.into())) }
}

pub(crate) fn need(programs: &[&str]) -> Result {
    programs
        .iter()
        .try_for_each(|name| require(has(name), &format!("{name} is missing: install it")))
}

pub(crate) fn succeeds(command: Cmd<'_>) -> bool {
    command.output().is_ok()
}

pub(crate) fn is_root(cx: &Context) -> bool {
    cmd!(cx.sh, "id -u").read().is_ok_and(|id| id == "0")
}

/// Runs an installer with its output on stderr, because `cargo xtask tools` owns stdout.
fn installer(command: Cmd<'_>) -> Result {
    let text = command.to_string();
    eprintln!("$ {text}");
    let status = Command::from(command).stdout(io::stderr()).status()?;
    ensure(status.success(), format!("`{text}` failed"))
}

/// Fills `target/tools/NAME`, unless an earlier call with the same recipe has finished. A name may
/// also be an absolute path.
pub(crate) fn once(
    name: impl AsRef<Path>,
    recipe: &str,
    install: impl FnOnce(&Path) -> Result,
) -> Result<PathBuf> {
    let folder = root().join("target/tools").join(name);
    fs::create_dir_all(folder.parent().expect("the folder is below `target`"))?;
    let lock = fs::File::create(folder.with_added_extension("lock"))?;
    lock.lock()?;
    let stamp = folder.join(".installed");
    if fs::read_to_string(&stamp).ok().as_deref() != Some(recipe) {
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        install(&folder)?;
        fs::write(stamp, recipe)?;
    }
    Ok(folder)
}

/// Installs from conda-forge, and returns the prefix. Packages are separated by spaces.
pub(crate) fn conda(cx: &Context, name: impl AsRef<Path>, packages: &str) -> Result<PathBuf> {
    once(name, packages, |prefix| {
        require(has("micromamba"), &format!("micromamba is missing: it installs {packages}"))?;
        let packages = packages.split_whitespace();
        let create = cmd!(cx.sh, "micromamba create --yes --quiet --prefix {prefix}");
        installer(create.args(["--override-channels", "--channel", "conda-forge"]).args(packages))
    })
}

/// Creates a virtual environment, and returns its `bin`.
pub(crate) fn pip(
    cx: &Context,
    name: impl AsRef<Path>,
    python: &str,
    packages: &str,
) -> Result<PathBuf> {
    let folder = once(name, &format!("{python} {packages}"), |venv| {
        need(&[python])?;
        installer(cmd!(cx.sh, "{python} -m venv {venv}"))?;
        let install = cmd!(cx.sh, "{venv}/bin/pip install --quiet --disable-pip-version-check");
        installer(install.args(packages.split_whitespace()))
    })?;
    Ok(folder.join("bin"))
}

/// Installs from npm, and returns `node_modules`.
pub(crate) fn npm(cx: &Context, name: impl AsRef<Path>, packages: &str) -> Result<PathBuf> {
    npm_with(cx, name, "{}", packages)
}

/// Like `npm`, and starts from this `package.json`.
pub(crate) fn npm_with(
    cx: &Context,
    name: impl AsRef<Path>,
    manifest: &str,
    packages: &str,
) -> Result<PathBuf> {
    let folder = once(name, &format!("{manifest} {packages}"), |prefix| {
        need(&["npm"])?;
        cx.sh.write_file(prefix.join("package.json"), manifest)?;
        let install = cmd!(cx.sh, "npm install --loglevel error --no-audit --prefix {prefix}");
        installer(install.args(packages.split_whitespace()))
    })?;
    Ok(folder.join("node_modules"))
}

pub(crate) fn typescript(cx: &Context) -> Result<PathBuf> {
    npm(cx, "typescript", "typescript@7.1 @types/node@26")
}

/// Installs Debian packages system-wide if any is missing, which needs root.
pub(crate) fn debian(cx: &Context, packages: &str) -> Result {
    let list: &Vec<&str> = &packages.split_whitespace().collect();
    let format = "--showformat=${db:Status-Status}\n";
    let states = cmd!(cx.sh, "dpkg-query --show {format} {list...}").ignore_stderr().read();
    if states.is_ok_and(|states| states.lines().all(|state| state == "installed")) {
        return Ok(());
    }
    let advice = format!("packages are missing: apt-get install {}", list.join(" "));
    require(has("apt-get") && is_root(cx), &advice)?;
    installer(cmd!(cx.sh, "apt-get update -qq"))?;
    let install = cmd!(cx.sh, "apt-get install -qq --no-install-recommends {list...}");
    installer(install.env("DEBIAN_FRONTEND", "noninteractive"))
}

/// Like `debian`, but content with these programs from any source.
pub(crate) fn programs(cx: &Context, programs: &[&str], packages: &str) -> Result {
    if programs.iter().all(|program| has(program)) { Ok(()) } else { debian(cx, packages) }
}

/// Installs etcd 3.5 into `target/etcd`, and with `all` the programs that use it. Returns a `PATH`.
pub(crate) fn etcd(cx: &Context, all: bool) -> Result<String> {
    let out = root().join("target/etcd");
    let version = cmd!(cx.sh, "etcd --version").ignore_stderr().read().unwrap_or_default();
    if !version.contains(" 3.5.") && !out.join("server/usr/bin/etcdctl").exists() {
        require(has("apt-get"), "etcd 3.5 is missing: install it and etcdctl")?;
        unpack_debian(cx, out.join("server"), "trixie", "download etcd-server etcd-client")?;
    }
    let mut servers = cx.sh.read_dir("/usr/lib/postgresql").unwrap_or_default();
    servers.retain(|server| server.join("bin/postgres").exists());
    let system = servers.pop();
    if all {
        let packages = "kubernetes-server=1.34.3 kubernetes-client=1.34.3 traefik=3.7.1";
        conda(cx, out.join("conda"), packages)?;
        conda(cx, out.join("protobuf"), "libprotobuf")?;
        if system.is_none() {
            conda(cx, out.join("postgres"), "postgresql=17")?;
        }
        // Patroni may run as `nobody`, who cannot read a Python in a home directory.
        let python = if has("/usr/bin/python3") { "/usr/bin/python3" } else { "python3" };
        // The etcd3 package does not work with later versions of protobuf or tenacity.
        let packages =
            "patroni[etcd3]==5.0.0 psycopg2-binary etcd3==0.12.0 protobuf<3.21 tenacity<7 pyyaml";
        pip(cx, out.join("venv"), python, packages)?;
        npm(cx, out.join("node"), "etcd3@1.1.2")?;
    }
    let postgres = system.unwrap_or_else(|| out.join("postgres"));
    let path = cx.sh.var("PATH")?;
    let out = out.display();
    Ok(format!(
        "{out}/venv/bin:{out}/server/usr/bin:{out}/conda/bin:{path}:{}/bin",
        postgres.display()
    ))
}

/// Returns a directory with `llvm-cov` and `llvm-profdata` of the compiler's own version of LLVM,
/// because no other can read its profiles.
pub(crate) fn llvm(cx: &Context) -> Result<PathBuf> {
    let sh = &cx.sh;
    let libraries = cmd!(sh, "rustc --print target-libdir").read()?;
    let component = Path::new(&libraries).with_file_name("bin");
    if component.join("llvm-cov").exists() {
        return Ok(component);
    }
    require(has("apt-get"), "LLVM's tools are missing: rustup component add llvm-tools")?;
    let version = cx.rustc("LLVM version")?;
    let package = format!("llvm-{}", version.split('.').next().unwrap_or_default());
    let request = format!("install --download-only --no-install-recommends {package}");
    let folder = unpack_debian(cx, "llvm", "unstable", &request)?;
    // The programs may need a newer C library than the system's, so they run with their own.
    let script = format!(
        r#"#!/bin/sh
usr=$(dirname "$0")/usr
libraries=$(echo "$usr"/lib/*-linux-gnu)
exec "$libraries"/ld-linux-*.so.* --library-path "$libraries" "$usr/lib/{package}/bin/$(basename "$0")" "$@"
"#
    );
    for name in ["llvm-cov", "llvm-profdata"] {
        sh.write_file(folder.join(name), &script)?;
        cmd!(sh, "chmod +x {folder}/{name}").run()?;
    }
    Ok(folder)
}

/// Returns the mirror of Debian that the system's apt uses.
fn debian_mirror(cx: &Context) -> Result<String> {
    let query = ["--format", "$(REPO_URI)", "Label: Debian"];
    let mirrors = cmd!(cx.sh, "apt-get indextargets {query...}").read()?;
    let advice = "apt knows no mirror of Debian: add one to its sources, and run `apt-get update`";
    mirrors.lines().next().map(str::to_owned).ok_or_else(|| Error::Unavailable(advice.into()))
}

/// Unpacks the packages that `apt-get REQUEST` downloads from a release of Debian. It uses lists of
/// its own, so that the system's apt is not changed.
fn unpack_debian(
    cx: &Context,
    name: impl AsRef<Path>,
    release: &str,
    request: &str,
) -> Result<PathBuf> {
    const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
    let sh = &cx.sh;
    once(name, &format!("{release} {request}"), |folder| {
        let source = format!("deb [signed-by={KEYRING}] {} {release} main\n", debian_mirror(cx)?);
        let apt = sh.create_dir(folder.join("apt"))?;
        let _inside = sh.push_dir(&apt);
        sh.create_dir("lists/partial")?;
        sh.write_file("status", "")?;
        sh.write_file("sources.list", source)?;
        let apt_get = || {
            cmd!(
                sh,
                "apt-get -qq -o Dir::Etc::sourcelist={apt}/sources.list -o Dir::Etc::sourceparts=-
                      -o Dir::State::lists={apt}/lists -o Dir::State::status={apt}/status
                      -o Dir::Cache={apt} -o Dir::Cache::archives={apt}"
            )
        };
        installer(apt_get().arg("update"))?;
        installer(apt_get().args(request.split(' ')))?;
        for package in cx.files(".", "deb")? {
            installer(cmd!(sh, "dpkg-deb -x {package} {folder}"))?;
        }
        Ok(sh.remove_path(&apt)?)
    })
}
