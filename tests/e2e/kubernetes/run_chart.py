"""Runs the Helm chart under a kubelet, through the procedures of docs/guides/containers.md, while clients write.

Usage: run_chart.py PREVIOUS-BINARY BINARY. It needs root; `cargo xtask test kubernetes` installs its tools.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

import kube_sandbox
from chart_client import PREFIX, Writer
from kube_cluster import NODE, Kubernetes
from quorate_harness import ROOT, CommandError, Failure, run, until

NAME = "quorate"
OLD = "1.0.0"
NEW = "1.0.1"
IMAGE = "localhost/quorate"
ROLLOUT_TIMEOUT_S = 600
# The route that writes each kind of key, and the command that lists them.
KINDS = {"/v1/registry/keys": ["reg", "list"], "/v1/stores/main/keys": ["list"]}


class Release:
    """The installed chart, and its clients."""

    def __init__(self, work: Path, binaries: dict[str, Path]) -> None:
        self.kube = Kubernetes(work)
        self.binaries = binaries
        self.version = OLD
        self.replicas = 3
        self.writers: dict[str, Writer] = {}
        # Each pod's node id. It must only change with the pod's volume.
        self.ids: dict[str, str] = {}
        self._site = work / "site"

    def package(self) -> None:
        make = ["nice", ROOT / "runtime-tokio/packaging/make.py", "--quick", "--only", "image", "chart"]
        for version, binary in self.binaries.items():
            run(*make, "--out", self._site, "--image", IMAGE, "--version", version, "--binary", binary, timeout=600)
            (archive,) = self._site.glob(f"quorate-{version}-*.oci.tar")
            self.kube.load_image(archive)

    def helm(self, command: str, *options: str) -> None:
        # All pods share one machine.
        options += ("--set=antiAffinity=preferred",)
        self.kube.helm(command, NAME, self._site / f"quorate-{self.version}.tgz", *options)

    def scale(self, replicas: int) -> None:
        for _ in range(self.replicas, replicas):
            self.kube.add_volume()
        self.helm("upgrade", "--reuse-values", f"--set=replicas={replicas}")
        self.replicas = replicas

    def address(self) -> str:
        return str(self.kube.get("service", NAME)["spec"]["clusterIP"])

    def pods(self) -> list[str]:
        return [f"{NAME}-{number}" for number in range(self.replicas)]

    def quorate(self, pod: str, *arguments: str) -> str:
        return self.kube.kubectl("exec", pod, "--", "/quorate", *arguments)

    def renew_secret(self, member: str) -> None:
        """Lets new pods join after a removal."""
        token = self.quorate(member, "join-token", "create", "--role", "voter", "--expires", "365d").strip()
        self.kube.kubectl("patch", "secret", NAME, "--patch", json.dumps({"stringData": {"secret": token}}))

    def cluster(self, pod: str) -> Any:
        return json.loads(self.quorate(pod, "--json", "cluster", "status"))

    def leader(self) -> str:
        leader = until("there is a leader", lambda: self.cluster(self.pods()[0])["leader"])
        return next(pod for pod, node in self.ids.items() if node == leader)

    def is_rolled_out(self) -> bool:
        statefulset, *pods = self.kube.get("statefulsets,pods")["items"]
        status = statefulset["status"]
        counts = {len(pods), status.get("updatedReplicas"), status.get("availableReplicas")}
        is_current = status.get("observedGeneration") == statefulset["metadata"]["generation"]
        return is_current and counts == {self.replicas} and all(map(is_ready, pods))

    def check(self) -> None:
        """Waits for the rollout. Every pod must then be a voter, and have every acknowledged write."""
        until("all pods are up to date and ready", self.is_rolled_out, ROLLOUT_TIMEOUT_S, interval_s=2)
        for pod in self.kube.get("pods")["items"]:
            (container,) = pod["status"]["containerStatuses"]
            assert container["restartCount"] == 0, container
            assert container["image"] == f"{IMAGE}:{self.version}", container
        version = run(self.binaries[self.version], "--version")
        for pod in self.pods():
            assert self.quorate(pod, "--version") == version, f"{pod} does not run {version}"
            node = self.cluster(pod)["node"]
            assert self.ids.setdefault(pod, node) == node, f"{pod} has a new identity"
        for pod in self.pods():
            self._check_members(pod)
        for route, writer in self.writers.items():
            writer.await_progress()
            acknowledged = set(writer.acknowledged)
            for pod in self.pods():
                self._check_keys(pod, KINDS[route], acknowledged)

    def _check_members(self, pod: str) -> None:
        def agrees() -> bool:
            members = self.cluster(pod)["members"]
            seats = {it["node"]: (it["seat"], it["reachable"]) for it in members}
            assert seats == {self.ids[name]: ("voter", True) for name in self.pods()}, members
            nodes = json.loads(self.quorate(pod, "--json", "status"))["health"]["nodes"]
            assert {it["name"]: it["node"] for it in nodes if it["state"] != "removed"} == self.ids, nodes
            return bool(self.quorate(pod, "doctor", "--strict"))

        until(f"{pod} knows all members", agrees, interval_s=1, tolerate=(AssertionError, CommandError))

    def _check_keys(self, pod: str, command: list[str], acknowledged: set[str]) -> None:
        def has_all() -> bool:
            entries = map(json.loads, self.quorate(pod, "--json", *command, PREFIX).splitlines())
            missing = acknowledged - {it["key"] for it in entries if it["value"] == it["key"]}
            assert not missing, f"{len(missing)} keys are missing, such as {min(missing)}"
            return True

        until(f"{pod} has every acknowledged write", has_all, interval_s=1, tolerate=(AssertionError, CommandError))

    def check_no_request_failed(self) -> None:
        failures = [failure for writer in self.writers.values() for failure in writer.failures]
        assert not failures, "\n".join([f"{len(failures)} requests failed:", *failures[:20]])

    def refuses_to_scale(self, replicas: int, reason: str) -> None:
        try:
            self.scale(replicas)
        except CommandError as error:
            assert reason in error.stderr, error
        else:
            raise Failure(f"the chart has lowered replicas to {replicas}")


def is_ready(pod: Any) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def three_pods_form_a_cluster(release: Release) -> None:
    for _ in release.pods():
        release.kube.add_volume()
    release.helm("install")
    release.check()
    token = release.quorate(release.pods()[0], "token", "create", "client").strip()
    until("all have the token", lambda: all("client" in release.quorate(it, "token", "list") for it in release.pods()))
    for route in KINDS:
        release.writers[route] = Writer(release.address(), token, route)
        release.writers[route].start()
    release.check()


def scaling_to_five_fails_no_request(release: Release) -> None:
    release.scale(5)
    release.check()
    release.check_no_request_failed()


def an_upgrade_fails_no_request(release: Release) -> None:
    release.version = NEW
    release.helm("upgrade", "--reuse-values")
    release.check()
    cluster = release.cluster(release.pods()[0])
    assert cluster["feature_level"] == cluster["supported_level"], cluster
    release.check_no_request_failed()


def deleting_the_leader_fails_no_request(release: Release) -> None:
    release.kube.kubectl("delete", "pod", release.leader())
    release.check()
    release.check_no_request_failed()


def only_one_pod_is_evicted_at_a_time(release: Release) -> None:
    def evict(pod: str) -> str:
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/trial/pods/{pod}/eviction"
        return release.kube.kubectl("create", f"--raw={path}", "--filename=-", input=eviction)

    first, second, *_ = release.pods()
    release.kube.kubectl("cordon", NODE)
    evict(first)
    try:
        evict(second)
    except CommandError as error:
        assert "disruption budget" in error.stderr, error
    else:
        raise Failure("two pods were evicted at once")
    release.kube.kubectl("uncordon", NODE)
    release.check()
    release.check_no_request_failed()


def a_killed_leader_returns(release: Release) -> None:
    release.kube.kill_pod(release.leader())
    release.check()


def all_pods_return_with_new_addresses(release: Release) -> None:
    release.kube.kubectl("delete", "pods", "--all")
    release.check()


def only_removed_voters_are_scaled_away(release: Release) -> None:
    first = release.pods()[0]
    last = release.pods()[3:]
    release.refuses_to_scale(3, "kubectl label pod")
    release.kube.kubectl("label", "pod", *last, "quorate-removed=true")
    release.refuses_to_scale(3, "is ready")
    for pod in last:
        release.quorate(first, "cluster", "remove", pod)
    release.kube.kubectl("wait", "--for=condition=Ready=false", "pod", *last)
    release.scale(3)
    release.kube.kubectl("delete", "pvc", *(f"data-{pod}" for pod in last))
    # Only now, since the mesh would ignore the store writes that these pods still acknowledge.
    for pod in last:
        release.quorate(first, "remove", pod)
        del release.ids[pod]
    release.renew_secret(first)
    release.check()


def the_cluster_grows_again(release: Release) -> None:
    release.scale(5)
    release.check()
    release.refuses_to_scale(3, "kubectl label pod")


def the_founder_is_replaced_after_losing_its_volume(release: Release) -> None:
    founder, other, *_ = release.pods()
    # The pod is pending until there is another volume.
    release.kube.kubectl("delete", f"pvc/data-{founder}", f"pod/{founder}")
    until("it is removed", lambda: release.quorate(other, "remove", founder), interval_s=1, tolerate=(CommandError,))
    del release.ids[founder]
    release.renew_secret(other)
    release.kube.add_volume()
    release.check()


def a_new_installation_finds_the_data(release: Release) -> None:
    release.kube.helm("uninstall", NAME, "--cascade=foreground", "--wait")
    release.helm("install", f"--set=replicas={release.replicas}")
    for writer in release.writers.values():
        writer.address = release.address()
    release.check()


# Those that allow no failed request come first, because the kernel remembers a failed connection's pod for minutes.
STEPS = [
    three_pods_form_a_cluster,
    scaling_to_five_fails_no_request,
    an_upgrade_fails_no_request,
    deleting_the_leader_fails_no_request,
    only_one_pod_is_evicted_at_a_time,
    a_killed_leader_returns,
    all_pods_return_with_new_addresses,
    only_removed_voters_are_scaled_away,
    the_cluster_grows_again,
    the_founder_is_replaced_after_losing_its_volume,
    a_new_installation_finds_the_data,
]


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    previous, binary = (Path(path).resolve() for path in sys.argv[1:])
    release = Release(kube_sandbox.enter(), {OLD: previous, NEW: binary})
    try:
        release.kube.start()
        release.package()
        for step in STEPS:
            started = time.monotonic()
            step(release)
            writers = release.writers.values()
            print(
                f"{step.__name__}: passed in {time.monotonic() - started:.0f} s; writes so far:",
                f"{sum(len(it.acknowledged) for it in writers)} acknowledged,",
                f"{sum(it.unavailable for it in writers)} unavailable,",
                f"{sum(len(it.failures) for it in writers)} failed",
            )
    except Exception:
        release.kube.describe()
        raise


if __name__ == "__main__":
    main()
