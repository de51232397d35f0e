#!/usr/bin/env python3
"""Deploys other people's Compose projects with stand-in images, and checks their data after a failover. It needs root.

    PYTHONPATH=tests/harness run_projects.py BINARY DIRECTORY [NAME...]

A project passes if it deploys, and deploys again from a fresh clone, with at most three answers in all, the ingress
serves it before and after its primary is killed, and each writable mount has kept a marker or was named as
"not replicated" by `deploy`. The clone's only answer is `--name`, if it lacks the file that names the project.
`docker` and `docker-compose` must be on the PATH.

DIRECTORY has a directory for each project, which is only read, and `index.json`:

    {
      "NAME": {"file": "compose.yaml", "web": "SERVICE:PORT", "overrides": ["FILE"], "one_off": ["SERVICE"],
               "untracked": [".env"]},
      "images": {"IMAGE": {"volumes": ["/PATH"], "user": "1000"}}
    }

`overrides` are further Compose files. `one_off` are the services that exit, if the file does not show it.
`untracked` are the files that a clone lacks, which are never Compose files. These three are optional.
`images` has the `VOLUME`s and the numeric user of each image, by its name after interpolation, or by
PROJECT-SERVICE for a service that has only `build`.

The Compose files stay unchanged. The results say where a copy of a project needed one of these:
- an override for an image that is named by its digest, which no stand-in can have;
- an override for `ulimits` or `privileged`, if this machine cannot grant them;
- a stand-in for a Dockerfile, whose steps would need the internet.
"""

import hashlib
import io
import json
import os
import re
import resource
import secrets
import shlex
import sys
import tarfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from typing import Any

from quorate_harness import Failure, run, until
from stack_site import StackSite, lan, prepare, request, write_busybox_image

PROJECTS_PER_KILL = 7
PARALLEL_PROJECTS = 4
MAX_ANSWERS = 3
# Health checks with the default interval hold up each level of `depends_on` for half a minute.
READY_TIMEOUT_S = 240
HEALTH_INTERVAL_NS = 5_000_000_000
# The ID of a user that a file gives by name.
NAMED_USER = 999
# Only a container's main process has these IDs, with or without `init`. Health checks do not, and so they pass.
STAND_IN = """#!/bin/busybox sh
[ $$ = 1 ] || [ $PPID = 1 ] || exit 0
case " {one_off} " in *" $(hostname) "*) exit 0 ;; esac
trap exit TERM INT
for port in {ports}; do httpd -p $port -h /stand-in-site; done
sleep 99999 &
wait
"""
# A project may mount a script of its own as the entry point, which must not run either.
INTERPRETERS = ["/bin/sh", "/bin/bash", "/usr/bin/env"]
# The arguments of both are pairs of a mount's path and its marker. They print the paths for which they succeed.
WRITE = """while [ $# != 0 ]; do
    file=$1; [ -d "$1" ] && file=$1/$2
    if [ -S "$1" ]; then echo "$1"; else echo "# $2" >> "$file" && sync "$file" && echo "$1"; fi
    shift 2
done 2>/dev/null; true"""
READ = """while [ $# != 0 ]; do
    file=$1; [ -d "$1" ] && file=$1/$2
    grep -qs "$2" "$file" && echo "$1"
    shift 2
done; true"""

Json = dict[str, Any]


@dataclass
class Project:
    name: str
    entry: Json
    directory: Path
    files: list[str]
    model: Json
    adaptations: set[str] = field(default_factory=set)
    said: str = ""
    answers: list[str] = field(default_factory=list)
    primary: int = 0
    # Both are by service, and then by the path in its container.
    markers: dict[str, dict[str, str]] = field(default_factory=dict)
    sources: dict[str, dict[str, str]] = field(default_factory=dict)
    kept: int = 0
    announced: set[str] = field(default_factory=set)
    only_root: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)

    @property
    def app(self) -> str:
        return str(self.model["name"]).replace("_", "-")

    @property
    def services(self) -> dict[str, Json]:
        return dict(self.model["services"])

    @property
    def host(self) -> str:
        return f"{self.name}.test"

    def image_of(self, service: str) -> str:
        return str(self.services[service].get("image", f"{self.model['name']}-{service}"))

    def awaited(self, condition: str) -> set[str]:
        """Returns the services for which another waits with this condition."""
        needs = (need for service in self.services.values() for need in service.get("depends_on", {}).items())
        return {name for name, how in needs if how["condition"] == condition}

    def one_off(self) -> set[str]:
        found = set(self.entry.get("one_off", [])) | self.awaited("service_completed_successfully")
        for name, service in self.services.items():
            if service.get("deploy", {}).get("restart_policy", {}).get("condition") == "none":
                found.add(name)
        return found

    def has_untracked_name(self) -> bool:
        files = (self.directory / it for it in self.entry.get("untracked", []))
        return any(it.is_file() and re.search(rb"(?m)^COMPOSE_PROJECT_NAME=", it.read_bytes()) for it in files)

    def is_announced(self, service: str, path: str) -> bool:
        """Returns whether `deploy` has said that a mount is not replicated."""
        named = re.compile(rf"`{re.escape(service)}`.* {re.escape(path)}(?![\w/-])")
        return any(named.search(line) for line in self.said.splitlines() if "not replicated" in line)

    def claims(self) -> set[str]:
        """Returns what no other project on the cluster may have at the same time."""
        ports = {port.get("published") for service in self.services.values() for port in service.get("ports", [])}
        containers = {service.get("container_name") for service in self.services.values()}
        networks = {network["name"] for network in self.model.get("networks", {}).values()}
        return {self.app} | {it for it in ports | containers | networks if it and it not in ("80", "443")}


class Site(StackSite):
    def command(self, machine: int) -> list[str | Path]:
        words = super().command(machine)
        # Some projects mount the engine's socket from its usual path, which is in the machine's own /run.
        link: list[str | Path] = ["sh", "-c", 'ln -s "$0" /run/docker.sock && exec "$@"', self.socket_of(machine)]
        node = words.index(self._binary)
        return [*words[:node], *link, *words[node:]]

    def mark(self, machine: int, container: Json, script: str, markers: dict[str, str], user: str) -> set[str]:
        """Runs `WRITE` or `READ` with the mounts of a container."""
        docker = ["docker", "--host", f"unix://{self.socket_of(machine)}"]
        if container["State"]["Running"]:
            start = ["exec", "--user", user, container["Id"], "/bin/busybox"]
        else:
            mounts = ["--volumes-from", container["Id"], "--network", "none"]
            start = ["run", "--rm", "--user", user, *mounts, "--entrypoint", "/bin/busybox", container["Image"]]
        pairs = [word for pair in markers.items() for word in pair]
        return set(run(*docker, *start, "sh", "-c", script, "sh", *pairs).splitlines())


def tag_of(image: str) -> str:
    name = image.partition("@")[0]
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def is_grantable(ulimits: Json) -> bool:
    for name, limit in ulimits.items():
        wanted = limit["hard"] if isinstance(limit, dict) else limit
        most = resource.getrlimit(getattr(resource, f"RLIMIT_{name.upper()}"))[1]
        if most != resource.RLIM_INFINITY and not 0 <= wanted <= most:
            return False
    return True


def has_all_capabilities() -> bool:
    [mask] = re.findall(r"^CapBnd:\s*(\w+)", Path("/proc/self/status").read_text(), re.MULTILINE)
    return int(mask, 16).bit_count() > int(Path("/proc/sys/kernel/cap_last_cap").read_text())


def copy_project(name: str, entry: Json, source: Path, home: Path) -> Project:
    directory = home / name
    # Some projects need their directories' owners.
    run("cp", "--archive", source / name, directory)
    files = [entry["file"], *entry.get("overrides", [])]
    options = [word for file in files for word in ("--file", directory / file)]
    model = json.loads(run("docker-compose", *options, "config", "--format", "json"))
    project = Project(name, entry, directory, files, model)
    override = ""
    for service, settings in project.services.items():
        image = project.image_of(service)
        changes = []
        if "@" in image:
            changes.append(f"image: {json.dumps(tag_of(image))}")
            project.adaptations.add("digest")
        if not is_grantable(settings.get("ulimits", {})):
            changes.append("ulimits: !reset {}")
            project.adaptations.add("ulimits")
        if settings.get("privileged") and not has_all_capabilities():
            changes.append("privileged: false")
            project.adaptations.add("privileged")
        if changes:
            override += f"  {service}:\n" + "".join(f"    {change}\n" for change in changes)
        if build := settings.get("build"):
            dockerfile = Path(build["context"], build["dockerfile"]).resolve()
            if not dockerfile.is_relative_to(directory.resolve()):
                raise Failure(f"{name}: {dockerfile} is outside of the project")
            dockerfile.write_text(f"FROM {tag_of(image)}-base AS {build.get('target', 'built')}\nLABEL built=yes\n")
            project.adaptations.add("Dockerfile")
    if override:
        (directory / "stand-ins.yaml").write_text(f"services:\n{override}")
        files.append("stand-ins.yaml")
    git: list[str | Path] = ["git", "-C", directory, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    run(*git, "init", "--quiet")
    run(*git, "add", "--force", "--", ".", *(f":(exclude){it}" for it in entry.get("untracked", [])))
    run(*git, "add", "--force", "--", *files)
    run(*git, "commit", "--quiet", "--message", "Add the project")
    return project


def programs_of(service: Json) -> Iterator[str]:
    """Yields the paths of the programs that the engine runs. A `command` is only arguments for them."""
    test = service.get("healthcheck", {}).get("test", [])
    for program in (service.get("entrypoint") or [])[:1] + (test[1:2] if test[:1] == ["CMD"] else []):
        yield str(Path("/" if "/" in program else "/usr/local/bin", program))


def tar_of(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, contents in files.items():
            header = tarfile.TarInfo(name)
            header.size = len(contents)
            header.mode = 0o755
            archive.addfile(header, io.BytesIO(contents))
    return packed.getvalue()


def add_programs(image: Path, programs: set[str], script: bytes) -> None:
    """Adds them as a layer, since busybox has some, and Docker refuses a layer that has a path twice."""
    with tarfile.open(image) as archive:
        files = {it.name: file.read() for it in archive if (file := archive.extractfile(it))}
    [manifest] = json.loads(files["manifest.json"])
    config = json.loads(files[manifest["Config"]])
    files["programs.tar"] = tar_of({it.lstrip("/"): script for it in sorted(programs)})
    manifest["Layers"].append("programs.tar")
    config["rootfs"]["diff_ids"].append(f"sha256:{hashlib.sha256(files['programs.tar']).hexdigest()}")
    files[manifest["Config"]] = json.dumps(config).encode()
    files["manifest.json"] = json.dumps([manifest]).encode()
    image.write_bytes(tar_of(files))


def load_stand_ins(site: Site, projects: Sequence[Project], images: Json) -> None:
    uses: dict[str, list[tuple[Project, str]]] = {}
    for project in projects:
        for name in project.services:
            uses.setdefault(project.image_of(name), []).append((project, name))
    for image, users in uses.items():
        facts = images[image]
        ports = {it.entry["web"].partition(":")[2] for it, name in users if it.entry["web"].startswith(f"{name}:")}
        one_off = {name for it, name in users if name in it.one_off()}
        script = STAND_IN.format(ports=" ".join(sorted(ports)), one_off=" ".join(sorted(one_off))).encode()
        files: dict[str, bytes | None] = dict.fromkeys(facts["volumes"])
        files |= {"/stand-in": script, "/stand-in-site/index.html": image.encode()}
        owner = int(facts["user"].partition(":")[0] or 0)
        accounts = "root:x:0:0::/:\n"
        tags = set()
        programs = set(INTERPRETERS)
        for project, name in users:
            service = project.services[name]
            tags.add(tag_of(image) + ("-base" if "build" in service else ""))
            programs.update(programs_of(service))
            # A real image has the directories for its volumes, and a new volume takes their owner.
            files |= dict.fromkeys(it["target"] for it in service.get("volumes", []) if it["type"] == "volume")
            user = service.get("user", "root").partition(":")[0]
            if user != "root" and not user.isdigit():
                accounts += f"{user}:x:{NAMED_USER}:0::/:\n"
                owner = NAMED_USER
        files |= {"/etc/passwd": accounts.encode(), "/etc/group": b"root:x:0:\n"}
        config = {"Entrypoint": ["/stand-in"], "User": facts["user"], "Volumes": {it: {} for it in facts["volumes"]}}
        # Such a file relies on the image's `HEALTHCHECK`.
        if any(name in it.awaited("service_healthy") and "healthcheck" not in it.services[name] for it, name in users):
            config["Healthcheck"] = {"Test": ["CMD", "/stand-in"], "Interval": HEALTH_INTERVAL_NS}
        archive = write_busybox_image(site.lan.home / "image.tar", sorted(tags), config, files, owner)
        add_programs(archive, programs, script)
        site.load_image(1, archive)


def check_serving(project: Project, machine: int) -> None:
    expected = (200, project.image_of(project.entry["web"].partition(":")[0]).encode())

    def is_served() -> bool:
        return request(machine, "GET", "/", None, {"Host": project.host}) == expected

    until(f"the ingress serves {project.host}", is_served, 30, tolerate=(OSError, HTTPException))


def answer(project: Project, question: str) -> list[str]:
    """Returns the options with which a user who follows the project's instructions would answer."""
    choices = [shlex.split(it) for it in re.findall(r"^  `([^`]+)`", question, re.MULTILINE)]
    if choices[0][0] == "--web":
        return ["--web", project.entry["web"]]
    # An absolute path that already has files here is the machine's own, such as /tmp. Anything else is to be kept.
    exclusions = [it for it in choices if it[0] == "--exclude"]
    of_machine = [it for it in exclusions if it[1].startswith("/")]
    return (of_machine + [it for it in choices if it not in exclusions] + exclusions)[0]


def deploy(site: Site, project: Project) -> None:
    words = ["deploy", *project.files, "--host", project.host]
    while (done := site.attempt(1, *words, cwd=project.directory)).returncode != 0:
        print(f"\n== {project.name}: quorate {' '.join(words)}\n{done.stderr}", flush=True)
        answers = [answer(project, it) for it in done.stderr.split("question: ")[1:]]
        project.answers += map(" ".join, answers)
        if not answers or len(project.answers) > MAX_ANSWERS:
            raise Failure(f"after the answers {project.answers}: {done.stdout}{done.stderr}")
        words += [word for it in answers for word in it]
    project.said = done.stdout + done.stderr
    print(f"\n== {project.name}: quorate {' '.join(words)}\n{project.said}", flush=True)

    clone = project.directory.with_name("clones") / project.name
    run("git", "clone", "--quiet", project.directory, clone)
    # Without the file that names the project, `deploy` takes the clone for another one.
    naming = ["--name", project.app] if project.has_untracked_name() else []
    if naming:
        project.answers.append(" ".join(naming))
    if len(project.answers) > MAX_ANSWERS:
        raise Failure(f"it needs the answers {project.answers}")
    said = site.must(1, "deploy", *project.files, *naming, cwd=clone)
    print(f"\n== {project.name}, from a fresh clone\n{said}", flush=True)
    check_serving(project, 1)


def writable_mounts(container: Json) -> dict[str, str]:
    return {it["Destination"]: it["Source"] for it in container["Mounts"] if it["RW"] and it["Type"] != "tmpfs"}


def write_markers(site: Site, project: Project) -> None:
    project.primary = site.primary(project.app, timeout_s=READY_TIMEOUT_S)
    containers = site.containers(project.primary, project.app)
    if missing := project.services.keys() - containers.keys():
        raise Failure(f"there is no container of {sorted(missing)}")
    for service, container in containers.items():
        project.sources[service] = writable_mounts(container)
        # These may be this machine's own directories, such as /tmp, in which a marker would be left behind.
        announced = {path for path in project.sources[service] if project.is_announced(service, path)}
        project.announced |= {f"{service}:{path}" for path in announced}
        markers = {path: f"marker-{secrets.token_hex(8)}" for path in project.sources[service].keys() - announced}
        if not markers:
            continue
        project.markers[service] = markers
        written = site.mark(project.primary, container, WRITE, markers, container["Config"]["User"] or "0")
        # Plain Compose also makes a missing directory as root, so this alone is not a fault.
        if denied := {path: marker for path, marker in markers.items() if path not in written}:
            project.only_root += [f"{service}:{path}" for path in denied]
            if site.mark(project.primary, container, WRITE, denied, "0") != denied.keys():
                raise Failure(f"`{service}` cannot write to one of {sorted(denied)}")
    site.primary(project.app)


def check_markers(site: Site, project: Project) -> None:
    def successor() -> int | None:
        # At first, the status still has the killed machine's last report.
        holder = site.primary(project.app, site.other_than(project.primary), standbys=1, timeout_s=READY_TIMEOUT_S)
        return None if holder == project.primary else holder

    machine = until(f"{project.app} has another primary", successor, READY_TIMEOUT_S, interval_s=1)
    check_serving(project, machine)
    containers = site.containers(machine, project.app)
    if missing := project.services.keys() - containers.keys():
        raise Failure(f"after the failover, there is no container of {sorted(missing)}")
    for service, markers in project.markers.items():
        found = site.mark(machine, containers[service], READ, markers, "0")
        sources = writable_mounts(containers[service])
        for path in markers:
            # The machines share one disk, so a marker at the same source has not been replicated.
            if path in found and sources.get(path) != project.sources[service][path]:
                project.kept += 1
            else:
                project.faults.append(f"{service}:{path} has lost its data without a warning")


def for_each(step: Callable[[Site, Project], None], site: Site, projects: Sequence[Project]) -> None:
    """Takes a step with the projects that have not failed yet."""

    def attempt(project: Project) -> None:
        try:
            step(site, project)
        except Failure as failure:
            project.faults.append(f"{step.__name__}: {failure}")
            print(f"\n== {project.name} FAILED in {project.faults[-1]}", flush=True)

    with ThreadPoolExecutor(PARALLEL_PROJECTS) as pool:
        list(pool.map(attempt, [it for it in projects if not it.faults]))


def batches(projects: Sequence[Project]) -> list[list[Project]]:
    made: list[list[Project]] = []
    for project in projects:
        for batch in made:
            if len(batch) < PROJECTS_PER_KILL and not any(project.claims() & it.claims() for it in batch):
                batch.append(project)
                break
        else:
            made.append([project])
    return made


def run_batch(site: Site, batch: Sequence[Project], images: Json) -> None:
    load_stand_ins(site, batch, images)
    for_each(deploy, site, batch)
    waiting = list(batch)
    while waiting := [it for it in waiting if not it.faults]:
        # A project with another primary gets new markers in each round, in case that it has moved.
        for_each(write_markers, site, waiting)
        victim = next((it.primary for it in waiting if not it.faults), None)
        if victim is None:
            break
        hit = [it for it in waiting if it.primary == victim]
        site.kill(victim)
        for_each(check_markers, site, hit)
        site.start(victim)
        waiting = [it for it in waiting if it.primary != victim]
    for project in batch:
        removal = site.attempt(1, "app", "remove", project.app)
        if removal.returncode != 0 and not project.faults:
            project.faults.append(f"app remove: {removal.stderr}")
        print(f"\n== {summary(project)}", flush=True)


def summary(project: Project) -> str:
    parts = [f"{project.name}: {'FAILED' if project.faults else 'ok'}", f"{project.kept} mounts kept"]
    lists = {
        "answers": project.answers,
        "not replicated, as announced": sorted(project.announced),
        "only root can write": sorted(set(project.only_root)),
        "needed": sorted(project.adaptations),
        "faults": [it.splitlines()[0][:100] for it in project.faults],
    }
    return "; ".join(parts + [f"{title}: {', '.join(items)}" for title, items in lists.items() if items])


def main() -> int:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    binary = Path(sys.argv[1]).resolve()
    source = Path(sys.argv[2]).resolve()
    index = json.loads((source / "index.json").read_text())
    images = index.pop("images")
    names = sys.argv[3:] or list(index)
    if unknown := set(names) - index.keys():
        sys.exit(f"the index has no {', '.join(sorted(unknown))}")
    prepare()
    with lan("stacks-projects") as machines:
        home = machines.home / "projects"
        home.mkdir()
        # Some projects keep their data in the user's home directory.
        os.environ["HOME"] = str(machines.home / "user")
        Path.home().mkdir()
        projects = [copy_project(name, index[name], source, home) for name in names]
        site = Site(machines, binary, "docker")
        for batch in batches(projects):
            run_batch(site, batch, images)
    print("", *map(summary, projects), sep="\n")
    return int(any(it.faults for it in projects))


if __name__ == "__main__":
    sys.exit(main())
