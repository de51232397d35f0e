"""Checks that the tree of `runtime-tokio` shows its dependencies.

The host must not depend on the daemon, even through another package, and no sibling folders may depend on each other.
A folder depends on whatever its packages and their tests depend on. `circles.py` does the same for modules.
"""

import json
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from os.path import commonpath
from pathlib import Path

from circles import Arrows, circles, cut

HOST = Path("runtime-tokio")
DAEMON = HOST / "daemon"


@dataclass(frozen=True)
class Dependency:
    """A dependency between two packages of the workspace, which are named by their folders."""

    user: Path
    used: Path
    is_for_tests: bool


def read_dependencies() -> list[Dependency]:
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version", "1"]))
    root = metadata["workspace_root"]
    return [
        Dependency(
            user=Path(package["manifest_path"]).parent.relative_to(root),
            used=Path(dependency["path"]).relative_to(root),
            is_for_tests=dependency["kind"] == "dev",
        )
        for package in metadata["packages"]
        for dependency in package["dependencies"]
        if "path" in dependency
    ]


def routes_to_daemon(dependencies: list[Dependency]) -> Iterator[str]:
    """Describes each way in which a build of the host, or of its tests, includes a part of the daemon."""
    seen = {HOST}
    routes = [[HOST]]
    while routes:
        route = routes.pop(0)
        for dependency in dependencies:
            is_built = dependency.user == HOST or not dependency.is_for_tests
            if dependency.user != route[-1] or not is_built or dependency.used in seen:
                continue

            seen.add(dependency.used)
            longer = [*route, dependency.used]
            if dependency.used.is_relative_to(DAEMON):
                yield f"the host depends on the daemon: {' -> '.join(map(str, longer))}"
            else:
                routes.append(longer)


def folder_cycles(dependencies: list[Dependency]) -> Iterator[str]:
    """Describes each group of sibling folders that depend on each other, and the dependencies to remove."""
    by_parent: dict[Path, Arrows] = defaultdict(lambda: defaultdict(set))
    for dependency in dependencies:
        # A package's code is in `src`, beside the folders of the packages that it contains.
        user, used = dependency.user / "src", dependency.used / "src"
        parent = Path(commonpath([user, used]))
        if parent.is_relative_to(HOST) and user != used:
            ends = user.relative_to(parent).parts[0], used.relative_to(parent).parts[0]
            by_parent[parent][ends].add(f"{dependency.user} on {dependency.used}")

    for parent, arrows in sorted(by_parent.items()):
        for ring in circles(arrows):
            causes = sorted(cause for ends in cut(ring, arrows) for cause in arrows[ends])
            yield f"in {parent}, these depend on each other: {', '.join(ring)}"
            yield from (f"    move a package, or remove the dependency of {cause}" for cause in causes)


def main() -> int:
    dependencies = read_dependencies()
    problems = [*routes_to_daemon(dependencies), *folder_cycles(dependencies)]
    for problem in problems:
        print(problem)
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
