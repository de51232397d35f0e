"""A Kubernetes cluster of one node: the control plane, kubelet, containerd, kube-proxy and CoreDNS.

It must run in `kube_sandbox`. It has no registry, cloud provider or volume provisioner.
"""

import json
import os
import secrets
import shutil
import socket
import sys
from pathlib import Path
from typing import Any

from quorate_harness import CommandError, Process, require, run, until
from quorate_harness.process import attempt

NODE = "node"
ADDRESS = "10.77.0.1"
PODS = "10.77.0.0/24"
SERVICES = "10.78.0.0/24"
BRIDGE = "pods"
SOCKET = "/run/containerd/containerd.sock"
CTR = ["ctr", f"--address={SOCKET}", "--namespace=k8s.io"]
PAUSE = "localhost/pause:1"
CONTAINERD = """version = 2
root = "{work}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{work}/cni"}}
"""
NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "bridge": BRIDGE,
            "isDefaultGateway": True,
            "hairpinMode": True,
            "ipam": {"type": "host-local", "subnet": PODS, "gateway": ADDRESS},
        }
    ],
}
# The lifetimes are kubeadm's, so a pod's name leads to its old address for up to 30 s.
COREFILE = """. {{
    bind {address}
    errors
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} test
        ttl 30
    }}
    cache 30
}}
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "containerRuntimeEndpoint": f"unix://{SOCKET}",
    "address": ADDRESS,
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    "failSwapOn": False,
    "oomScoreAdj": 0,
    # Fail instead of changing the kernel's settings.
    "protectKernelDefaults": True,
    # The disk is shared with the machine, and a deleted image could not be pulled again.
    "evictionHard": {"memory.available": "100Mi"},
    "imageGCHighThresholdPercent": 100,
}


class Kubernetes:
    def __init__(self, work: Path) -> None:
        self._work = work
        self._servers: list[Process] = []
        self._kubeconfig = work / "kubeconfig"
        # Nothing of the user's own clusters, proxies or Helm repositories applies.
        self._env = {"PATH": os.environ["PATH"], "HOME": str(work), "KUBECONFIG": str(self._kubeconfig)}

    def start(self) -> None:
        socket.sethostname(NODE)
        run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{ADDRESS}/24", "dev", BRIDGE)
        run("ip", "route", "add", SERVICES, "dev", BRIDGE)
        self._start_containerd()
        self._start_control_plane()
        self._start_node()

    def _spawn(self, program: str, *arguments: object) -> None:
        server = Process(self._work / f"{program}.log")
        self._servers.append(server.spawn("nice", program, *arguments, env=self._env, cwd=self._work))

    def _write(self, name: str, text: str) -> Path:
        file = self._work / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
        return file

    def _start_containerd(self) -> None:
        self._write("cni/pods.conflist", json.dumps(NETWORK))
        settings = self._write("containerd.toml", CONTAINERD.format(work=self._work, pause=PAUSE))
        self._spawn("containerd", "--config", settings)
        until("containerd listens", Path(SOCKET).exists)
        recipe = 'FROM scratch\nCOPY busybox /\nUSER 65535\nENTRYPOINT ["/busybox", "sleep", "inf"]\n'
        context = self._write("pause/Dockerfile", recipe).parent
        shutil.copy(require("busybox", "busybox-static"), context)
        archive = self._work / "pause.tar"
        run("buildah", "--storage-driver=vfs", "build", f"--tag=oci-archive:{archive}:{PAUSE}", context)
        self.load_image(archive)

    def _start_control_plane(self) -> None:
        token = secrets.token_hex()
        self._write("tokens", f"{token},admin,1,system:masters\n")
        subject = ["-subj", "/CN=kube", "-addext", f"subjectAltName=IP:{ADDRESS}"]
        files = ["-keyout", "key", "-out", "cert"]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *files, *subject, cwd=self._work)
        authority = f"--certificate-authority={self._work}/cert"
        self.kubectl("config", "set-cluster", "test", f"--server=https://{ADDRESS}:6443", authority)
        self.kubectl("config", "set-credentials", "test", f"--token={token}")
        self.kubectl("config", "set-context", "test", "--cluster=test", "--user=test", "--namespace=trial")
        self.kubectl("config", "use-context", "test")
        self._spawn("etcd", "--data-dir=/var/lib/etcd")
        self._spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--bind-address={ADDRESS}",
            f"--advertise-address={ADDRESS}",
            f"--service-cluster-ip-range={SERVICES}",
            "--kubelet-preferred-address-types=InternalIP",
            "--token-auth-file=tokens",
            "--tls-cert-file=cert",
            "--tls-private-key-file=key",
            f"--service-account-issuer=https://{ADDRESS}:6443",
            "--service-account-key-file=key",
            "--service-account-signing-key-file=key",
        )
        self._await("the API server is ready", "get", "--raw=/readyz")
        common = [f"--kubeconfig={self._kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self._spawn("kube-controller-manager", *common, "--flex-volume-plugin-dir=/var/lib/volume-plugins")
        self._spawn("kube-scheduler", *common)

    def _start_node(self) -> None:
        access = f"--kubeconfig={self._kubeconfig}"
        settings = self._write("kubelet.json", json.dumps(KUBELET))
        self._spawn("kubelet", access, f"--config={settings}", f"--node-ip={ADDRESS}")
        self._await("the node is ready", "wait", "--for=condition=Ready", f"node/{NODE}")
        # The size of the connection table belongs to the machine.
        self._spawn("kube-proxy", access, f"--cluster-cidr={PODS}", "--conntrack-max-per-core=0", "--oom-score-adj=0")
        corefile = self._write("Corefile", COREFILE.format(address=ADDRESS, kubeconfig=self._kubeconfig))
        self._spawn("coredns", "-conf", corefile)
        self.kubectl("create", "namespace", "trial")
        self.kubectl("label", "namespace", "trial", "pod-security.kubernetes.io/enforce=restricted")
        self._await("the namespace can have pods", "get", "serviceaccount", "default")
        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        self.create(
            apiVersion="storage.k8s.io/v1",
            kind="StorageClass",
            metadata={"name": "local", "annotations": default},
            provisioner="kubernetes.io/no-provisioner",
            volumeBindingMode="WaitForFirstConsumer",
        )

    def _await(self, what: str, *arguments: object) -> None:
        until(what, lambda: self.kubectl(*arguments), 300, interval_s=1, tolerate=(CommandError,))

    def add_volume(self) -> None:
        """Offers an empty volume that root owns. It is `local`, since the kubelet ignores `fsGroup` for a `hostPath`."""
        name = f"volume-{secrets.token_hex(4)}"
        (self._work / name).mkdir()
        here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(self._work / name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        }
        self.create(apiVersion="v1", kind="PersistentVolume", metadata={"name": name}, spec=spec)

    def load_image(self, archive: Path) -> None:
        run(*CTR, "images", "import", archive)

    def kill_pod(self, name: str) -> None:
        """Kills a pod's container without a signal that it could handle, and deletes the pod."""
        (container,) = self.get("pod", name)["status"]["containerStatuses"]
        run(*CTR, "tasks", "kill", "--signal=SIGKILL", container["containerID"].removeprefix("containerd://"))
        self.kubectl("delete", "pod", name, "--now")

    def kubectl(self, *arguments: object, input: str = "") -> str:
        return run("kubectl", *arguments, input=input, env=self._env)

    def helm(self, *arguments: object) -> str:
        return run("helm", *arguments, env=self._env)

    def get(self, *arguments: object) -> Any:
        return json.loads(self.kubectl("get", "--output=json", *arguments))

    def create(self, **resource: object) -> None:
        self.kubectl("create", "--filename=-", input=json.dumps(resource))

    def describe(self) -> None:
        """Prints what explains a failure."""
        for server in self._servers:
            print(server.log_tail(), file=sys.stderr)
        logs = ["logs", "--selector=app.kubernetes.io/name", "--prefix", "--tail=30", "--ignore-errors"]
        for arguments in [["get", "events"], ["get", "pods", "--output=wide"], logs]:
            done = attempt("kubectl", *arguments, env=self._env)
            print((done.stdout + done.stderr).decode(errors="replace"), file=sys.stderr)
