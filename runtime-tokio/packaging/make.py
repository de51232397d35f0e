#!/usr/bin/env python3
"""Builds a release: archives, packages, container images, the Helm chart, the Ansible role and the Homebrew formula.

The output directory is also an apt, dnf and Helm repository. See docs/guides/install.md.

Without --binary, it compiles a static binary for each --arch. A part whose tool or option is missing is skipped with a
message. With --only or --sign, that is an error.
"""

import argparse
import base64
import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
# Debian's and OCI's name of each architecture, and that of Rust, RPM and QEMU.
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
ELF_MACHINES = {62: "amd64", 183: "arm64"}
COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/quorate",
    "zsh": "usr/share/zsh/vendor-completions/_quorate",
    "fish": "usr/share/fish/vendor_completions.d/quorate.fish",
}
SUMMARY = "failover of programs and Compose projects with their data"
DESCRIPTION = """\
Quorate runs an unmodified program or Compose project on one of a few
servers, and replicates its data to the others. When that server dies,
another takes over. A node also provides a consensus registry that can
replace etcd, service discovery, and stores that accept writes offline."""

# The content and mode of each file, by relative path.
Files = dict[str, tuple[bytes, int]]


@dataclass(frozen=True)
class Release:
    """The inputs of all parts. `installed` has what a package installs, except for the binary."""

    binaries: dict[str, Path]
    installed: Files
    version: str
    time: int
    level: int
    out: Path
    maintainer: str
    url: str | None
    image: str | None
    key: str | None

    @property
    def package_version(self) -> str:
        """In dpkg and RPM, a tilde sorts a pre-release before its release."""
        return self.version.replace("-", "~")

    def files(self, architecture: str) -> Files:
        return self.installed | {"usr/bin/quorate": (self.binaries[architecture].read_bytes(), 0o755)}

    def write(self, name: str, content: bytes) -> Path:
        (self.out / name).write_bytes(content)
        return self.out / name


def run(*command: str | Path, cwd: Path = ROOT, **environment: str) -> str:
    """Runs a command and returns its stdout. Its stderr is passed through."""
    done = subprocess.run(
        command, check=False, cwd=cwd, stdout=subprocess.PIPE, text=True, env=os.environ | environment
    )
    if done.returncode:
        sys.exit(f"make.py: {' '.join(map(str, command))} exited with {done.returncode}")
    return done.stdout


def build(architecture: str) -> Path:
    """Builds a statically linked binary that contains no build paths."""
    machine = MACHINES[architecture]
    target = f"{machine}-unknown-linux-gnu"
    flags = [
        "-Ctarget-feature=+crt-static",
        "-Cstrip=symbols",
        f"--remap-path-prefix={ROOT}=quorate",
        f"--remap-path-prefix={Path(os.environ.get('CARGO_HOME', Path.home() / '.cargo'))}=cargo",
    ]
    prefix = f"CARGO_TARGET_{target.upper().replace('-', '_')}"
    environment = {f"{prefix}_RUSTFLAGS": " ".join(flags)}
    if machine != platform.machine():
        environment[f"{prefix}_LINKER"] = os.environ.get(f"{prefix}_LINKER", f"{machine}-linux-gnu-gcc")
    selection = ["-p", "quorate", "--target", target]
    run("cargo", "build", "--profile", "dist", "--locked", *selection, cwd=ROOT, **environment)
    folder = json.loads(run("cargo", "metadata", "--format-version=1", "--no-deps"))["target_directory"]
    return Path(folder) / target / "dist/quorate"


def public_key(name: str) -> str:
    """Returns a key of the GnuPG keyring in base64, as the binary and the install script have it."""
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch) / "key"
        run("gpg", "--output", file, "--export-options=export-minimal", "--export", name)
        return base64.b64encode(file.read_bytes()).decode()


def architecture_of(binary: Path) -> str:
    """Reads the architecture from the ELF header."""
    with binary.open("rb") as file:
        header = file.read(20)
    found = ELF_MACHINES.get(int.from_bytes(header[18:], "little"))
    if not header.startswith(b"\x7fELF") or not found:
        sys.exit(f"make.py: {binary} is not a Linux executable for x86-64 or arm64")
    return found


def libraries(binary: Path) -> list[str]:
    """Returns the shared libraries of a native binary. A static one has none."""
    listed = subprocess.run(["ldd", binary], check=False, capture_output=True, text=True).stdout
    return re.findall(r"(/\S+) \(0x", listed)


def render(template: str, **values: str) -> str:
    """Returns a file of this directory with each `@NAME@` replaced."""
    return re.sub(r"@([A-Z_]+)@", lambda found: values[found[1].lower()], (HERE / template).read_text())


def unpack(files: Files, tree: Path) -> None:
    """Writes files into a directory."""
    for name, (content, mode) in files.items():
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_bytes(content)
        (tree / name).chmod(mode)


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def archive(members: Files, timestamp: int) -> bytes:
    """Returns a tar archive of these files in sorted order, preceded by their directories."""
    folders = sorted({str(parent) for name in members for parent in Path(name).parents} - {"."})
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for name in [*folders, *sorted(members)]:
            info = tarfile.TarInfo(name)
            info.mtime = timestamp
            if name in members:
                content, info.mode = members[name]
                info.size = len(content)
                tar.addfile(info, io.BytesIO(content))
            else:
                info.type, info.mode = tarfile.DIRTYPE, 0o755
                tar.addfile(info)
    return out.getvalue()


def packed(content: bytes, level: int = 9) -> bytes:
    """Compresses with gzip, omitting the timestamp."""
    return gzip.compress(content, level, mtime=0)


def manual(quorate: list[str | Path], version: str, date: str) -> bytes:
    """Generates the manual page from the `--help` text of every command."""

    def escaped(text: str) -> str:
        text = text.replace("\\", "\\e").replace("-", "\\-")
        return re.sub(r"^([.'])", r"\\&\1", text, flags=re.MULTILINE)

    def said(*command: str) -> str:
        arguments = (*command, "--help") if command else ("help", "all")
        return run(*quorate, *arguments, NO_COLOR="1", COLUMNS="90").rstrip()

    def commands(text: str) -> list[str]:
        listed = re.search(r"^Commands:\n((?: .*\n?)+)", text, re.MULTILINE)
        names = re.findall(r"^  (\S+)", listed.group(1), re.MULTILINE) if listed else []
        # `sim` forwards its arguments to the simulator, which is a separate binary.
        return [name for name in names if name not in {"help", "sim"}]

    whole = said()
    about, _, rest = whole.partition("\n\n")
    page = f'.TH QUORATE 1 "{date}" "quorate {version}" "User Commands"\n.SH NAME\nquorate \\- {escaped(about.rstrip("."))}\n'
    page += f".SH SYNOPSIS\n.B quorate\n[OPTIONS] COMMAND\n.SH DESCRIPTION\n.nf\n{escaped(rest)}\n.fi\n"
    below: list[tuple[str, ...]] = [(name,) for name in commands(whole)]
    while below:
        path = below.pop(0)
        text = said(*path)
        page += f".SH {escaped(' '.join(path)).upper()}\n.nf\n{escaped(text)}\n.fi\n"
        below = [(*path, name) for name in commands(text)] + below
    return page.encode()


def template_unit(unit: str) -> str:
    """Derives `quorate@.service`, so that both units have the same sandbox."""
    unit = unit.replace("Description=Quorate node", "Description=Quorate node %i")
    return re.sub(r"(/var/lib/|/etc/quorate/|StateDirectory=)quorate\b", r"\1quorate-%i", unit)


def installed(quorate: list[str | Path], version: str, timestamp: int) -> Files:
    """Returns the files of a package that are the same on every architecture."""
    unit = (HERE / "quorate.service").read_text()
    page = manual(quorate, version, time.strftime("%Y-%m-%d", time.gmtime(timestamp)))
    licence = (
        b"Copyright (C) 2026 the authors of Quorate\n\nMIT or Apache-2.0, as you prefer; on Debian the latter is in "
        b"/usr/share/common-licenses/Apache-2.0.\n\n" + (ROOT / "LICENSE-MIT").read_bytes()
    )
    return {
        "usr/lib/systemd/system/quorate.service": (unit.encode(), 0o644),
        "usr/lib/systemd/system/quorate@.service": (template_unit(unit).encode(), 0o644),
        "usr/lib/systemd/system/quorate-apps.service": ((HERE / "quorate-apps.service").read_bytes(), 0o644),
        "usr/lib/sysusers.d/quorate.conf": (b'u quorate - "Quorate node" /var/lib/quorate\n', 0o644),
        "etc/quorate/quorate.toml": ((HERE.parent / "cli/src/cli/settings/quorate.toml").read_bytes(), 0o644),
        "etc/quorate/quorate.env": ((HERE / "quorate.env").read_bytes(), 0o600),
        "usr/share/man/man1/quorate.1.gz": (packed(page), 0o644),
        "usr/share/doc/quorate/copyright": (licence, 0o644),
    } | {place: (run(*quorate, "completions", shell).encode(), 0o644) for shell, place in COMPLETIONS.items()}


def tarballs(release: Release, _: Path) -> list[Path]:
    """Builds an archive of each architecture's files, in one directory."""
    names = {place: f"quorate.{shell}" for shell, place in COMPLETIONS.items()}
    top, made = f"quorate-{release.version}", []
    for architecture in release.binaries:
        files = {f"{top}/{names.get(name, Path(name).name)}": it for name, it in release.files(architecture).items()}
        made.append(release.write(f"{top}-{architecture}.tar.gz", packed(archive(files, release.time), release.level)))
    return made


def debs(release: Release, scratch: Path) -> list[Path]:
    """Builds the Debian packages."""
    date = time.strftime("%a, %d %b %Y %H:%M:%S +0000", time.gmtime(release.time))
    history = (
        f"quorate ({release.package_version}) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n"
        f" -- {release.maintainer}  {date}\n"
    )
    made: list[Path] = []
    for architecture, binary in release.binaries.items():
        files = release.files(architecture) | {
            "usr/share/doc/quorate/changelog.gz": (packed(history.encode()), 0o644),
            "usr/share/lintian/overrides/quorate": ((HERE / "debian/lintian-overrides").read_bytes(), 0o644),
        }
        # Every cluster edits this file, and most releases add comments to it. As a conffile, it would stop each
        # upgrade with a question, so `postinst` copies it instead.
        files["usr/share/quorate/quorate.toml"] = files.pop("etc/quorate/quorate.toml")
        control = render(
            "debian/control",
            version=release.package_version,
            architecture=architecture,
            maintainer=release.maintainer,
            size=str(sum(len(content) for content, _ in files.values()) // 1024),
            libraries=", libc6, libgcc-s1" if libraries(binary) else "",
            description="\n ".join([SUMMARY, *DESCRIPTION.splitlines()]),
        )
        metadata = {
            "control": control,
            "conffiles": "".join(f"/{name}\n" for name in sorted(files) if name.startswith("etc/")),
            "md5sums": "".join(f"{hashlib.md5(files[name][0]).hexdigest()}  {name}\n" for name in sorted(files)),
        }
        files |= {f"DEBIAN/{name}": (text.encode(), 0o644) for name, text in metadata.items()}
        for script in ("postinst", "prerm", "postrm"):
            files[f"DEBIAN/{script}"] = ((HERE / "debian" / script).read_bytes(), 0o755)
        unpack(files, scratch / architecture)
        made.append(release.out / f"quorate_{release.version}_{architecture}.deb")
        compression = ["-Zxz", "-z6"] if release.level > 1 else ["-Zgzip", "-z1"]
        run("dpkg-deb", "--root-owner-group", *compression, "--build", scratch / architecture, made[-1])
    return made


def apt_repository(release: Release, scratch: Path) -> list[Path]:
    """Indexes all Debian packages in the output directory as a flat repository."""
    index = run("apt-ftparchive", "packages", ".", cwd=release.out).replace("Filename: ./", "Filename: ").encode()
    unpack({"Packages": (index, 0o644), "Packages.gz": (packed(index), 0o644)}, scratch)
    fields = [f"-oAPT::FTPArchive::Release::{field}=Quorate" for field in ("Origin", "Label")]
    listing = release.write("Release", run("apt-ftparchive", *fields, "release", scratch).encode())
    for file in scratch.iterdir():
        shutil.copy(file, release.out)
    sign(release, listing, release.out / "InRelease", "--clearsign")
    return []


def rpms(release: Release, scratch: Path) -> list[Path]:
    """Builds the RPM packages, and signs them if there is a key."""
    spec = scratch / "quorate.spec"
    values = {"summary": SUMMARY.capitalize(), "description": DESCRIPTION, "maintainer": release.maintainer}
    spec.write_text(render("quorate.spec", version=release.package_version, **values))
    made = []
    for architecture in release.binaries:
        files = release.files(architecture)
        files["usr/share/zsh/site-functions/_quorate"] = files.pop(COMPLETIONS["zsh"])
        unpack(files, scratch / architecture)
        made.append(release.out / f"quorate-{release.version}-1.{MACHINES[architecture]}.rpm")
        macros = {
            "_topdir": scratch,
            "_dbpath": scratch / "database",
            "_sourcedir": scratch / architecture,
            "_rpmdir": release.out,
            "_rpmfilename": made[-1].name,
            "_binary_payload": "w6.xzdio" if release.level > 1 else "w1.gzdio",
        }
        defines = [f"--define={name} {value}" for name, value in macros.items()]
        run("rpmbuild", "-bb", "--quiet", f"--target={MACHINES[architecture]}-linux", *defines, spec)
    if release.key:
        run("rpmsign", "--addsign", f"--define=_gpg_name {release.key}", f"--define=__gpg {shutil.which('gpg')}", *made)
    return made


def dnf_repository(release: Release, _: Path) -> list[Path]:
    """Indexes all RPM packages in the output directory."""
    run("createrepo_c", "--quiet", "--no-database", release.out)
    sign(release, release.out / "repodata/repomd.xml", release.out / "repodata/repomd.xml.asc")
    if not (release.url and release.key):
        return []
    repository = (
        f"[quorate]\nname=Quorate\nbaseurl={release.url}\ngpgcheck=1\nrepo_gpgcheck=1\n"
        f"gpgkey={release.url}/quorate.asc\n"
    )
    return [release.write("quorate.repo", repository.encode())]


def image_context(release: Release, _: Path) -> list[Path]:
    """Writes the Dockerfile with its build context, and the Compose file."""
    context = release.out / "image"
    shutil.rmtree(context, ignore_errors=True)
    (context / "data").mkdir(parents=True)
    # Only Mozilla's authorities: the system's bundle may include private ones.
    authorities = b"".join(path.read_bytes() for path in sorted(Path("/usr/share/ca-certificates/mozilla").glob("*")))
    if not authorities:
        print("the image has no certificate authorities: Debian's ca-certificates is missing", file=sys.stderr)
    for architecture, binary in release.binaries.items():
        files: Files = {
            "quorate": (binary.read_bytes(), 0o755),
            "etc/passwd": (b"root:x:0:0::/:/quorate\nquorate:x:65532:65532::/data:/quorate\n", 0o644),
            "etc/group": (b"root:x:0:\nquorate:x:65532:\n", 0o644),
            "etc/ssl/certs/ca-certificates.crt": (authorities, 0o644),
        }
        files |= {path[1:]: (Path(path).read_bytes(), 0o755) for path in libraries(binary)}
        unpack(files, context / architecture)
    shutil.copy(HERE / "container/Dockerfile", context)
    compose = (HERE / "container/compose.yaml").read_text()
    if release.image:
        compose = re.sub(r"QUORATE_IMAGE:\?[^}]*", f"QUORATE_IMAGE:-{release.image}:{release.version}", compose)
    return [release.write("compose.yaml", compose.encode())]


def images(release: Release, scratch: Path) -> list[Path]:
    """Builds the Dockerfile into an OCI archive for each architecture. This needs no container engine."""
    made = image_context(release, scratch)
    buildah = ["buildah", "--storage-driver=vfs", f"--root={scratch}/root", f"--runroot={scratch}/run", "build"]
    for architecture in release.binaries:
        made.append(release.out / f"quorate-{release.version}-{architecture}.oci.tar")
        options = [
            f"--platform=linux/{architecture}",
            f"--timestamp={release.time}",
            f"--label=org.opencontainers.image.version={release.version}",
            f"--tag=oci-archive:{made[-1]}:{release.image or 'localhost/quorate'}:{release.version}",
        ]
        run(*buildah, "--quiet", "--disable-compression=false", *options, release.out / "image")
    return made


def chart(release: Release, scratch: Path) -> list[Path]:
    """Packages the Helm chart, and indexes all charts in the output directory."""
    source = Path(shutil.copytree(HERE / "helm/quorate", scratch / "quorate"))
    if release.image:
        values = source / "values.yaml"
        values.write_text(values.read_text().replace('repository: ""', f'repository: "{release.image}"'))
    versions = [f"--version={release.version}", f"--app-version={release.version}"]
    run("helm", "package", *versions, "--destination", release.out, source)
    run("helm", "repo", "index", release.out)
    return [release.out / f"quorate-{release.version}.tgz"]


def role(release: Release, _: Path) -> list[Path]:
    """Packages the Ansible role for `ansible-galaxy role install`."""
    roles = HERE / "ansible"
    files = {str(path.relative_to(roles)): (path.read_bytes(), 0o644) for path in roles.rglob("*") if path.is_file()}
    return [release.write(f"quorate-{release.version}-ansible.tar.gz", packed(archive(files, release.time)))]


def formula(release: Release, _: Path) -> list[Path]:
    """Writes the Homebrew formula, and the archive of the commit that it compiles."""
    source = release.out / f"quorate-{release.version}-source.tar.gz"
    run("git", "archive", f"--prefix=quorate-{release.version}/", f"--output={source}", "HEAD")
    values = {"summary": SUMMARY.capitalize(), "version": release.version, "sha": digest(source)}
    values["key"] = public_key(release.key) if release.key else ""
    return [source, release.write("quorate.rb", render("quorate.rb", url=str(release.url), **values).encode())]


def installer(release: Release, _: Path) -> list[Path]:
    """Writes the install script, with the public key in it."""
    key = public_key(str(release.key))
    script = render("install.sh", version=release.version, url=release.url or "", key=key)
    return [release.write("install.sh", script.encode())]


def sbom(release: Release, _scratch: Path) -> list[Path]:
    """Lists the dependencies as a software bill of materials, in CycloneDX format."""
    selection = ["-p", "quorate", "-e", "normal"]
    listed = run("cargo", "tree", "--locked", *selection, "--prefix", "none", "--format", "{p}|{l}")
    found = sorted({re.sub(r" \((\*|proc-macro|/[^)]*)\)", "", line) for line in listed.splitlines() if line})
    parts: list[dict[str, Any]] = []
    for line in found:
        package, _, licence = line.partition("|")
        name, number = package.split(" ")[:2]
        number = number.removeprefix("v")
        part: dict[str, Any] = {"type": "library", "name": name, "version": number}
        if not name.startswith("quorate"):
            part["purl"] = f"pkg:cargo/{name}@{number}"
        if licence := licence.removesuffix(" (*)").strip():
            part["licenses"] = [{"expression": licence.replace("/", " OR ")}]
        parts.append(part)
    itself = {"type": "application", "name": "quorate", "version": release.version}
    document = {"bomFormat": "CycloneDX", "specVersion": "1.6", "metadata": {"component": itself}, "components": parts}
    return [release.write(f"quorate-{release.version}.cdx.json", (json.dumps(document, indent=1) + "\n").encode())]


def sign(release: Release, file: Path, signature: Path, kind: str = "--detach-sign") -> None:
    """Signs a file if there is a key. An earlier build's signature is removed in any case."""
    signature.unlink(missing_ok=True)
    if release.key:
        options = ["--batch", "--armor", "--digest-algo=SHA256", f"--local-user={release.key}"]
        run("gpg", *options, "--output", signature, kind, file)


# Each part's function, and the tools and options that it needs. A function returns the files to list in SHA256SUMS.
PARTS: dict[str, tuple[Callable[[Release, Path], list[Path]], list[str]]] = {
    "archive": (tarballs, []),
    "deb": (debs, ["dpkg-deb"]),
    "apt": (apt_repository, ["apt-ftparchive"]),
    "rpm": (rpms, ["rpmbuild"]),
    "dnf": (dnf_repository, ["createrepo_c"]),
    "context": (image_context, []),
    "image": (images, ["buildah"]),
    "chart": (chart, ["helm"]),
    "role": (role, []),
    "formula": (formula, ["--url"]),
    "installer": (installer, ["--sign"]),
    "sbom": (sbom, ["cargo"]),
}


def matching(pattern: str, example: str) -> Callable[[str], str]:
    """Returns a validator for an option whose value is written into scripts and manifests."""

    def check(text: str) -> str:
        if not re.fullmatch(pattern, text):
            raise argparse.ArgumentTypeError(f"expected a value such as {example}")
        return text.rstrip("/")

    return check


def arguments() -> argparse.Namespace:
    """Parses the command line. `only` is set to the parts that can be built."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--out", type=Path, default=ROOT / "target/package", help="output directory (default: %(default)s)")
    inputs = parser.add_mutually_exclusive_group()
    inputs.add_argument("--arch", nargs="+", choices=MACHINES, help="architectures to compile (default: this one)")
    inputs.add_argument("--binary", type=Path, action="append", help="package this binary; one for each architecture")
    add("--only", nargs="+", choices=PARTS, metavar="PART", help=f"build only these of: {', '.join(PARTS)}")
    add("--sign", metavar="KEY", help="sign with this key of the GnuPG keyring")
    url = matching(r"(https?|file)://[\w.:/~%+@\[\]-]+", "https://example.org/quorate")
    add("--url", type=url, help="where the output directory will be published")
    image = matching(r"([a-z0-9.:-]+/)?[a-z0-9._/-]+", "registry.example.org/quorate")
    add("--image", type=image, help="the image's name without a tag, for the chart and the Compose file")
    version = matching(r"\d+\.\d+\.\d+(-[0-9A-Za-z.]+)?", "1.2.3 or 1.2.3-rc.1")
    add("--version", type=version, help="the version of the packages (default: the binary's)")
    author = run("git", "log", "-1", "--format=%an <%ae>").strip()
    add("--maintainer", default=author, help="the packages' maintainer (default: the last commit's author)")
    add("--quick", action="store_true", help="use fast compression, for tests")
    options = parser.parse_args()

    for binary in options.binary or []:
        if not binary.is_file():
            parser.error(f"{binary} is not a file")
    parts = []
    for name, (_, needs) in PARTS.items():
        if options.only and name not in options.only:
            continue
        missing = [it for it in needs if not (getattr(options, it[2:]) if it.startswith("--") else shutil.which(it))]
        if not missing:
            parts.append(name)
        elif options.only or options.sign:
            parser.error(f"the part `{name}` needs {missing[0]}; --only selects parts")
        else:
            print(f"skipping the part `{name}`, which needs {missing[0]}", file=sys.stderr)
    options.only = parts
    return options


def main() -> None:
    """Builds the selected parts, and lists and signs their checksums."""
    options = arguments()
    if options.sign:
        # Fail before the long compilation.
        run("gpg", "--batch", "--list-secret-keys", options.sign)
        # The binary verifies the releases that it installs on servers with this key.
        os.environ["QUORATE_RELEASE_KEY"] = public_key(options.sign)
    native = next((name for name, machine in MACHINES.items() if machine == platform.machine()), "amd64")
    paths = options.binary or [build(architecture) for architecture in dict.fromkeys(options.arch or [native])]
    binaries = {architecture_of(path): path.resolve() for path in paths}
    if len(binaries) < len(paths):
        sys.exit("make.py: two binaries have the same architecture")
    # The manual page and the completions come from running a binary.
    runnable = native if native in binaries else next(iter(binaries))
    emulator = [] if runnable == native else [f"qemu-{MACHINES[runnable]}"]
    if emulator and not shutil.which(emulator[0]):
        sys.exit(f"make.py: needs a binary for {native}, or {emulator[0]}")
    quorate: list[str | Path] = [*emulator, binaries[runnable]]

    os.umask(0o022)
    timestamp = int(os.environ.setdefault("SOURCE_DATE_EPOCH", run("git", "log", "-1", "--format=%ct").strip()))
    version = options.version or run(*quorate, "--version").split()[1]
    release = Release(
        binaries=binaries,
        installed=installed(quorate, version, timestamp),
        version=version,
        time=timestamp,
        level=1 if options.quick else 9,
        out=options.out.resolve(),
        maintainer=options.maintainer,
        url=options.url,
        image=options.image,
        key=options.sign,
    )
    release.out.mkdir(parents=True, exist_ok=True)
    made: set[Path] = set()
    for name in options.only:
        with tempfile.TemporaryDirectory() as scratch:
            made.update(PARTS[name][0](release, Path(scratch)))
    if release.key:
        key = run("gpg", "--armor", "--export-options=export-minimal", "--export", release.key)
        made.add(release.write("quorate.asc", key.encode()))
    sums = "".join(f"{digest(path)}  {path.name}\n" for path in sorted(made))
    sign(release, release.write("SHA256SUMS", sums.encode()), release.out / "SHA256SUMS.asc")
    print(sums, end="")


if __name__ == "__main__":
    main()
