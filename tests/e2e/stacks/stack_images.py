"""Assembles the stacks' images from Debian's and conda-forge's packages, so that no registry is needed.

The packages are unpacked, not installed. It needs root, current apt lists, and micromamba for Gitea.
Each image has its directory below `images` as /app.
"""

import hashlib
import io
import json
import platform
import re
import shutil
import tarfile
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from quorate_harness import require, run

DEBIAN_PACKAGES = {
    "base": ("busybox", "libc-bin", "util-linux"),
    "wordpress": ("wordpress", "wordpress-theme-twentytwentythree", "apache2", "libapache2-mod-php", "php-xml"),
    "mariadb": ("mariadb-server",),
    "postgres": ("postgresql",),
    "redis": ("redis-server",),
    "gallery": ("gunicorn", "python3-flask", "python3-pil", "python3-psycopg2", "python3-rq"),
    "gitea": ("bash", "git"),
}
CONDA_PACKAGES = {"gitea": ("gitea=1.25.5",)}

SOURCES = Path(__file__).parent / "images"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
INSTALL_TIMEOUT_S = 600
# Large dependencies that these programs never load.
UNNEEDED_PACKAGES = re.compile(r"perl.*|libperl.*|libllvm.*|libz3.*|locales.*|libc-l10n|galera.*|dpkg|git-man")
UNNEEDED_FILES = re.compile(r"usr/share/(doc|info|locale|man)$|usr/lib/postgresql/\d+/lib/bitcode$")
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def _finish_wordpress(root: Path) -> None:
    (root / "etc/ssl/certs/ca-certificates.crt").touch()
    # Debian replaces bundled libraries with links, some of them absolute.
    run("chroot", root, "/bin/sh", "-c", "mkdir -p /usr/src && cp -RL /usr/share/wordpress /usr/src/")
    site = root / "usr/src/wordpress"
    (site / "wp-config.php").unlink()
    (site / ".htaccess").unlink(missing_ok=True)
    shutil.rmtree(root / "usr/share/wordpress")


def _finish_mariadb(root: Path) -> None:
    (root / "etc/mysql/my.cnf").write_text("[mariadbd]\nskip-name-resolve\n")


def _finish_postgres(root: Path) -> None:
    for program in root.glob("usr/lib/postgresql/*/bin/*"):
        (root / "usr/local/bin" / program.name).symlink_to("/" / program.relative_to(root))


def _finish_gallery(root: Path) -> None:
    # The application's user cannot write the bytecode, so each start would compile every module again.
    imports = "import flask, gunicorn.app.wsgiapp, gunicorn.workers.gthread, PIL.PngImagePlugin, psycopg2, rq"
    run("chroot", root, "/usr/bin/python3", "-E", "-c", imports)


@dataclass(frozen=True)
class Image:
    """Its users, volumes and signals are those of the program's official image."""

    name: str
    tag: str
    command: list[str]
    port: int
    account: str
    uid: int
    volume: str
    settings: dict[str, object] = field(default_factory=dict)
    environment: tuple[str, ...] = ()
    finish: Callable[[Path], None] | None = None
    """Does what the packages' installation scripts would have done."""


WORDPRESS = Image(
    name="wordpress",
    tag="debian",
    command=["apache2", "-f", "/app/apache.conf", "-DFOREGROUND"],
    port=80,
    account="www-data",
    uid=33,
    volume="/var/www/html",
    settings={"WorkingDir": "/var/www/html", "StopSignal": "SIGWINCH"},
    environment=("PHPRC=/app",),
    finish=_finish_wordpress,
)
MARIADB = Image(
    name="mariadb",
    tag="debian",
    command=["mariadbd"],
    port=3306,
    account="mysql",
    uid=999,
    volume="/var/lib/mysql",
    finish=_finish_mariadb,
)
POSTGRES = Image(
    name="postgres",
    tag="debian",
    command=["postgres"],
    port=5432,
    account="postgres",
    uid=999,
    volume="/var/lib/postgresql/data",
    settings={"StopSignal": "SIGINT"},
    environment=("PGDATA=/var/lib/postgresql/data", "LANG=C.UTF-8"),
    finish=_finish_postgres,
)
REDIS = Image(
    name="redis",
    tag="debian",
    command=["redis-server"],
    port=6379,
    account="redis",
    uid=999,
    volume="/data",
    settings={"WorkingDir": "/data"},
)
# It never runs as root, so it can write only to a volume that has the owner of the image's directory.
GALLERY = Image(
    name="gallery",
    tag="debian",
    command=["gunicorn", "--bind", "0.0.0.0:8000", "--threads", "8", "gallery_app:app"],
    port=8000,
    account="gallery",
    uid=1000,
    volume="/uploads",
    settings={"WorkingDir": "/app", "User": "gallery", "Volumes": None},
    finish=_finish_gallery,
)
GITEA = Image(
    name="gitea",
    tag="conda",
    command=["gitea", "web"],
    port=3000,
    account="git",
    uid=1000,
    volume="/data",
    environment=("GITEA_CUSTOM=/data/gitea", "USER=git"),
)
IMAGES = {"wordpress": (WORDPRESS, MARIADB), "gallery": (GALLERY, POSTGRES, REDIS), "gitea": (GITEA,)}


def _unpack_debian(packages: tuple[str, ...], root: Path, work: Path) -> None:
    # With an empty status file, apt lists every dependency.
    status = work / "status"
    status.touch()
    plan = run(
        "apt-get", "--simulate", "--no-install-recommends", f"-oDir::State::status={status}", "install", *packages
    )
    names = [it for it in re.findall(r"^Inst (\S+)", plan, re.MULTILINE) if not UNNEEDED_PACKAGES.fullmatch(it)]
    run("apt-get", "download", *names, cwd=work, timeout=INSTALL_TIMEOUT_S)
    for package in sorted(work.glob("*.deb")):
        run("dpkg-deb", "--extract", package, root)


def _unpack_conda(packages: tuple[str, ...], root: Path, work: Path) -> None:
    micromamba = require("micromamba", "it from conda-forge")
    options = ["--yes", "--no-deps", "--channel", "conda-forge", "--prefix", work / "conda"]
    run(micromamba, "create", *options, *packages, timeout=INSTALL_TIMEOUT_S)
    shutil.copytree(work / "conda/bin", root / "usr/local/bin", dirs_exist_ok=True)


def _assemble(image: Image, root: Path, work: Path) -> None:
    for directory in ("usr/local/bin", "tmp", "run", "var", image.volume.lstrip("/")):
        (root / directory).mkdir(parents=True, exist_ok=True)
    _unpack_debian((*DEBIAN_PACKAGES["base"], *DEBIAN_PACKAGES[image.name]), root, work)
    if image.name in CONDA_PACKAGES:
        _unpack_conda(CONDA_PACKAGES[image.name], root, work)
    busybox = "/bin/busybox"
    for applet in run("chroot", root, busybox, "--list").split():
        if not any((root / it.lstrip("/") / applet).exists() for it in PATH.split(":")):
            (root / "bin" / applet).symlink_to(busybox)
    if not (root / "usr/bin/env").exists():
        (root / "usr/bin/env").symlink_to(busybox)
    (root / "tmp").chmod(0o1777)
    account = f"{image.account}:x:{image.uid}:"
    (root / "etc/passwd").write_text(f"root:x:0:0::/:/bin/sh\n{account}{image.uid}::/tmp:/bin/sh\n")
    (root / "etc/group").write_text(f"root:x:0:\n{account}\n")
    shutil.copytree(SOURCES / image.name, root / "app", ignore=shutil.ignore_patterns("__pycache__"))
    if image.finish:
        image.finish(root)
    shutil.chown(root / image.volume.lstrip("/"), image.uid, image.uid)


def _write_archive(archive: Path, image: Image, layer: Path) -> None:
    with layer.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    has_entrypoint = (SOURCES / image.name / "entrypoint").exists()
    settings = {
        "architecture": ARCHITECTURES[platform.machine()],
        "os": "linux",
        "config": {
            "Entrypoint": ["/app/entrypoint"] if has_entrypoint else None,
            "Cmd": image.command,
            "Env": [f"PATH={PATH}", *image.environment],
            "ExposedPorts": {f"{image.port}/tcp": {}},
            "Volumes": {image.volume: {}},
            **image.settings,
        },
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        "created": "2024-01-01T00:00:00Z",
    }
    config = json.dumps(settings).encode()
    config_name = f"{hashlib.sha256(config).hexdigest()}.json"
    manifest = {"Config": config_name, "RepoTags": [f"localhost/{image.name}:{image.tag}"], "Layers": [f"{digest}.tar"]}
    with tarfile.open(archive, "w") as output:
        output.add(layer, f"{digest}.tar")
        for name, contents in [(config_name, config), ("manifest.json", json.dumps([manifest]).encode())]:
            header = tarfile.TarInfo(name)
            header.size = len(contents)
            output.addfile(header, io.BytesIO(contents))


def _fingerprint(image: Image) -> str:
    sources = sorted(it for it in (SOURCES / image.name).iterdir() if it.is_file())
    return hashlib.sha256(b"".join(it.read_bytes() for it in [Path(__file__), *sources])).hexdigest()[:12]


def _cached(image: Image, cache: Path) -> Path:
    archive = cache / f"{image.name}-{_fingerprint(image)}.tar"
    if archive.exists():
        return archive
    for outdated in cache.glob(f"{image.name}-{'[0-9a-f]' * 12}.tar"):
        outdated.unlink()
    with tempfile.TemporaryDirectory(dir=cache) as directory:
        work = Path(directory)
        root = work / "root"
        _assemble(image, root, work)
        with tarfile.open(work / "layer.tar", "w") as layer:
            for entry in sorted(root.iterdir()):
                layer.add(entry, entry.name, filter=lambda it: None if UNNEEDED_FILES.match(it.name) else it)
        _write_archive(work / "image.tar", image, work / "layer.tar")
        return (work / "image.tar").rename(archive)


def build(stack: str, cache: Path) -> list[Path]:
    """Returns a stack's images in the format of `docker save`. Those that are not in `cache` yet are built there."""
    cache.mkdir(parents=True, exist_ok=True)
    return [_cached(image, cache.resolve()) for image in IMAGES[stack]]
