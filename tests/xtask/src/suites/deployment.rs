//! The binary beside operators' tools, and its packages.

use std::path::PathBuf;

use xshell::cmd;

use crate::context::{Context, existing};
use crate::error::{Error, Result};
use crate::results::not_run;
use crate::tools;

/// Prometheus, a browser, a proxy, systemd and podman. Screenshots go to `target/operators`.
pub(crate) fn operators(cx: &Context) -> Result {
    const MOUNTS: &str = "mount -t tmpfs none /mnt && mkdir /mnt/upper /mnt/work /mnt/root /mnt/groups && \
        mount -t cgroup2 none /mnt/groups && \
        mount -t overlay overlay -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work /mnt/root";
    let sh = &cx.sh;
    let programs = ["prometheus", "chromium", "lintian", "systemctl", "nginx", "podman", "crun"];
    let packages = "prometheus chromium lintian systemd nginx-light podman crun";
    if let Err(error) = tools::programs(cx, &programs, packages) {
        eprintln!("{error}");
    }
    tools::need(&["prometheus", "chromium"])?;
    let binary = cx.binary()?;
    let script = |name: &str| cmd!(sh, "python3 tests/interop/deployment/{name}.py");
    script("check").arg(&cx.target).run()?;
    script("alerts").arg(&binary).run()?;
    script("failover").arg(&cx.target).run()?;
    if tools::has("nginx") {
        let line = "ulimit -n $(ulimit -Hn) && cargo test --test processes -- --ignored events::";
        cmd!(sh, "bash -c {line}").env("QUORATE_READERS", "1000").run()?;
    } else {
        not_run("watchers behind a proxy, which need nginx");
    }
    let probe = cmd!(sh, "unshare --mount --pid --fork --net --cgroup sh -c {MOUNTS}");
    if sh.path_exists("/lib/systemd/systemd") && tools::succeeds(probe) {
        script("installed").arg(&binary).run()?;
        script("backends").arg(&binary).run()?;
        tools::debian(cx, "busybox-static docker.io iproute2 iptables netavark runc sqlite3")?;
        script("commands").arg(&binary).run()?;
    } else {
        not_run("the package, units and containers under systemd, which need root and namespaces");
    }
    if tools::is_root(cx) {
        tools::debian(cx, "busybox-static docker-registry docker.io iproute2 podman runc")?;
        script("images").arg(&binary).run()?;
    } else {
        not_run("images on real container engines, which need root");
    }
    Ok(())
}

/// Every way of installing. See "How this is tested" in `docs/guides/install.md`.
pub(crate) fn packaging(cx: &Context) -> Result {
    const CHECKS: [&str; 9] =
        ["lint", "release", "apt", "rpm", "tutorial", "upgrade", "ansible", "helm", "compose"];
    const DEBIAN: &str = "aardvark-dns apt-utils buildah ca-certificates createrepo-c crun curl dbus dnf \
        gnupg gpgv iproute2 iptables jq netavark podman python3-apt rpm ruby shellcheck systemd";
    const CONDA: &str =
        "actionlint docker-compose etcd kubernetes-client kubernetes-helm kubernetes-server";
    // Each check has its own processes, mounts and network. The trap also runs after an interrupt.
    const ISOLATED: &str = r#"mkdir "$groups" && trap 'find "$groups" -depth -type d -delete' EXIT &&
        unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0""#;
    let sh = &cx.sh;
    let args = cx.args_or(&[]);
    let (previous, checks) = previous_release(cx, &args)?;
    let previous = previous.unwrap_or_default();
    if let Some(unknown) = checks.iter().find(|check| !CHECKS.contains(check)) {
        return Err(Error::Usage(format!("there is no check `{unknown}`: use {CHECKS:?}")));
    }
    tools::require(tools::is_root(cx), "the packaging checks need root")?;
    tools::debian(cx, DEBIAN)?;
    let conda = tools::conda(cx, "packaging", CONDA)?;
    let python = tools::pip(cx, "ansible", "python3", "ansible-core ansible-lint")?;
    let binary = cx.scratch.join("quorate");
    sh.copy_file(cx.binary()?, &binary)?;
    cmd!(sh, "strip {binary}").run()?;
    sh.set_var("PATH", format!("{}:{}:{}/bin", sh.var("PATH")?, python.display(), conda.display()));
    let cgroups =
        cmd!(sh, "findmnt --noheadings --first-only --types cgroup2 --output TARGET").read()?;
    for check in if checks.is_empty() { &CHECKS } else { checks } {
        println!("checking {check}");
        let work = sh.create_dir(cx.scratch.join(check))?;
        let groups = format!("{cgroups}/quorate-packaging-{}-{check}", std::process::id());
        let script = sh.current_dir().join(format!("tests/e2e/packaging/checks/{check}.sh"));
        let isolated = cmd!(sh, "bash -c {ISOLATED} {script}").quiet().env("groups", groups);
        isolated.envs([("binary", &binary), ("previous", &previous), ("work", &work)]).run()?;
        sh.remove_path(work)?;
    }
    Ok(())
}

/// The Helm chart under a kubelet.
pub(crate) fn kubernetes(cx: &Context) -> Result {
    const DEBIAN: &str = "buildah busybox-static ca-certificates containerd \
        containernetworking-plugins iproute2 iptables openssl runc";
    const CONDA: &str =
        "coredns etcd kubernetes-client=1.34.3 kubernetes-helm kubernetes-server=1.34.3";
    let sh = &cx.sh;
    let args = cx.args_or(&[]);
    let (previous, []) = previous_release(cx, &args)? else {
        return Err(Error::Usage("the only option is `--previous OLD`".into()));
    };
    let obstacle = cmd!(sh, "python3 tests/e2e/kubernetes/kube_sandbox.py").read()?;
    tools::require(obstacle.is_empty(), &obstacle)?;
    tools::debian(cx, DEBIAN)?;
    let conda = tools::conda(cx, "kubernetes", CONDA)?;
    let binary = cx.scratch.join("quorate");
    sh.copy_file(cx.binary()?, &binary)?;
    cmd!(sh, "strip {binary}").run()?;
    sh.set_var("PATH", format!("{}/bin:{}", conda.display(), sh.var("PATH")?));
    let previous = previous.as_ref().unwrap_or(&binary);
    Ok(cmd!(sh, "python3 tests/e2e/kubernetes/run_chart.py {previous} {binary}").run()?)
}

/// Returns the binary of `--previous` or `QUORATE_PREVIOUS`, and the other arguments.
fn previous_release<'a>(
    cx: &Context,
    args: &'a [&'a str],
) -> Result<(Option<PathBuf>, &'a [&'a str])> {
    if let ["--previous", old, others @ ..] = args {
        return Ok((Some(existing(old)?), others));
    }
    let Ok(old) = cx.sh.var("QUORATE_PREVIOUS") else {
        not_run("upgrades from a release, whose binary must be in QUORATE_PREVIOUS");
        return Ok((None, args));
    };
    Ok((Some(existing(old)?), args))
}
