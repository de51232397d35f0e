"""Members that are configured by kubeadm or by Debian's unit change under a busy kube-apiserver, which sees no error.

With `CONTROL=1`, the same steps run on etcd itself.
"""

import json
import os
import shutil
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import yaml
from quorate_harness import TIMEOUT_S, free_port, run
from servers import Case, Etcd, Member, etcdctl, eventually
from test_kubernetes import MAPS, ApiServer, change

# kubeadm finds no address to advertise on loopback. This one is replaced in what it writes, and never contacted.
PLACEHOLDER = "192.0.2.1"


class Host(Member):
    """A member, and the way in which its machine starts it."""

    tls = ()

    def __init__(self, directory):
        if os.environ.get("CONTROL"):
            Etcd.__init__(self, directory)
        else:
            super().__init__(directory)
        self.name = directory.name

    def ctl(self, *arguments):
        return etcdctl(self, *self.tls, *arguments)

    def listed(self):
        return {it["peerURLs"][0]: it for it in json.loads(self.ctl("member", "list", "-w", "json"))["members"]}


def initial_cluster(hosts):
    return ",".join(f"{it.name}={it.peer_url}" for it in hosts)


class Pod(Host):
    """Runs the command of kubeadm's manifest, with other addresses and ports."""

    def configure(self, address, authority, image):
        home = self.data.with_suffix(".kubeadm")
        self.pki = home / "pki"
        local = {"dataDir": str(self.data), "serverCertSANs": [address], "peerCertSANs": [address]} | image
        start = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": PLACEHOLDER},
            "nodeRegistration": {"name": self.name, "criSocket": f"unix://{home}/unused"},
        }
        cluster = {
            "kind": "ClusterConfiguration",
            # Without a version, kubeadm would look one up on the internet.
            "kubernetesVersion": run("kubeadm", "version", "-o", "short").strip(),
            "certificatesDir": str(self.pki),
            "etcd": {"local": local},
        }
        (self.pki / "etcd").mkdir(parents=True)
        config = home / "config.yaml"
        config.write_text(yaml.safe_dump_all({"apiVersion": "kubeadm.k8s.io/v1beta4"} | it for it in (start, cluster)))
        for file in authority.pki.glob("etcd/ca.*"):
            shutil.copy(file, self.pki / "etcd")
        for name in ["etcd-ca", "etcd-server", "etcd-peer", "etcd-healthcheck-client", "apiserver-etcd-client"]:
            run("kubeadm", "init", "phase", "certs", name, "--config", config)
        dry_run = os.environ | {"KUBEADM_INIT_DRYRUN_DIR": str(home)}
        run("kubeadm", "init", "phase", "etcd", "local", "--config", config, "--dry-run", env=dry_run)
        manifest = (home / "etcd.yaml").read_text().replace(PLACEHOLDER, address)
        peer_port, self.probe_port = free_port(), free_port()
        for usual, own in {2379: self.port, 2380: peer_port, 2381: self.probe_port}.items():
            manifest = manifest.replace(f":{usual}\n", f":{own}\n").replace(f":{usual},", f":{own},")
        (self.container,) = yaml.safe_load(manifest)["spec"]["containers"]
        self.url, self.peer_url = f"https://{address}:{self.port}", f"https://{address}:{peer_port}"
        files = {"cacert": "ca.crt", "cert": "healthcheck-client.crt", "key": "healthcheck-client.key"}
        self.tls = [f"--{flag}={self.pki}/etcd/{file}" for flag, file in files.items()]
        self.flags = self.container["command"][1:]

    def joins(self, hosts):
        """The manifest of `kubeadm join` differs from that of `kubeadm init` in these two flags."""
        self.flags = [it for it in self.flags if not it.startswith("--initial-cluster=")]
        self.flags += [f"--initial-cluster={initial_cluster(hosts)}", "--initial-cluster-state=existing"]

    def start(self):
        self.data.mkdir(mode=0o700, exist_ok=True)
        return self.spawn(self.binary, *self.flags)

    def passes(self, probe):
        return self.get(self.container[f"{probe}Probe"]["httpGet"]["path"], self.probe_port)[0] == 200

    def wait(self):
        eventually(lambda: all(map(self.passes, ["startup", "liveness", "readiness"])))


class Unit(Host):
    """Runs as Debian's etcd.service does, with the variables that an operator adds to /etc/default/etcd."""

    def configure(self, manager, hosts):
        unit = Path(shutil.which("etcd")).parents[1] / "lib/systemd/system/etcd.service"
        lines = unit.read_text().replace("%H", self.name).replace("/var/lib/etcd", str(self.data)).splitlines()
        assert {"Type=notify", "ExecStart=/usr/bin/etcd $DAEMON_ARGS"} <= set(lines), lines
        self.data.mkdir(mode=0o700)
        self.manager = manager
        manager.bind(str(self.data.with_suffix(".notify")))
        manager.settimeout(TIMEOUT_S)
        self.variables = dict(it.split("=", 2)[1:] for it in lines if it.startswith("Environment=")) | {
            "ETCD_LISTEN_CLIENT_URLS": self.url,
            "ETCD_ADVERTISE_CLIENT_URLS": self.url,
            "ETCD_LISTEN_PEER_URLS": self.peer_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": self.peer_url,
            "ETCD_INITIAL_CLUSTER": initial_cluster(hosts),
            "ETCD_INITIAL_CLUSTER_STATE": "new",
            "ETCD_INITIAL_CLUSTER_TOKEN": "etcd-cluster",
            "NOTIFY_SOCKET": manager.getsockname(),
        }

    def joins(self, hosts):
        self.variables |= {"ETCD_INITIAL_CLUSTER": initial_cluster(hosts), "ETCD_INITIAL_CLUSTER_STATE": "existing"}

    def start(self):
        return self.spawn(self.binary, *self.variables["DAEMON_ARGS"].split(), env=os.environ | self.variables)

    def wait(self):
        while b"READY=1" not in self.manager.recv(1000):
            pass


class ApiServerWithFlags(ApiServer):
    flags = ()

    def spawn(self, *command, **options):
        return super().spawn(*command, *self.flags, **options)


class Lifecycle(Case):
    @contextmanager
    def writing(self, hosts, *flags):
        """Writes through an API server that knows all `hosts`. No write is repeated, and each must succeed."""
        api = self.servers.add(ApiServerWithFlags, flags=flags)
        api.start(hosts)
        self.acknowledged, self.doing = [], "nothing"
        failed, stop = [], threading.Event()

        def write():
            number, names = 0, set()
            while not stop.wait(0.02):
                name = f"map-{number // 5}"
                request = ("PUT", f"{MAPS}/{name}") if name in names else ("POST", MAPS)
                status, answer = api.call(*request, {"metadata": {"name": name}, "data": {"n": str(number)}})
                if status in (200, 201):
                    names.add(name)
                    self.acknowledged.append(change(answer))
                else:
                    failed.append((self.doing, request, status, answer["message"]))
                number += 1

        with ThreadPoolExecutor(1) as pool:
            self.writer = pool.submit(write)
            try:
                yield
                self.step("nothing")
            finally:
                stop.set()
            self.writer.result()
        self.assertEqual(failed, [])
        stored = {change(it) for it in api.call("GET", MAPS)[1]["items"]}
        self.assertEqual(stored, set({it[1]: it for it in self.acknowledged}.values()))

    def step(self, doing):
        """Waits until writes succeed after the previous step."""
        goal = len(self.acknowledged) + 10
        eventually(lambda: len(self.acknowledged) >= goal or (self.writer.done() and self.writer.result()))
        self.doing = doing

    def has_voters(self, hosts):
        """Each of them has a status and lists the others, which is what kubeadm waits for."""
        expected = {it.peer_url: (it.name, [it.url], None) for it in hosts}

        def seen_by(host):
            return {
                url: (it.get("name"), it.get("clientURLs"), it.get("isLearner")) for url, it in host.listed().items()
            }

        for host in hosts:
            eventually(lambda host=host: host.ctl("endpoint", "status") and seen_by(host) == expected)

    def grow(self, hosts, new):
        self.step(f"adding {new.name}")
        # etcd refuses a change until its members have been connected for a while, so kubeadm repeats it.
        eventually(lambda: hosts[0].ctl("member", "add", new.name, "--learner", "--peer-urls", new.peer_url))
        new.joins([*hosts, new])
        new.start()
        eventually(lambda: hosts[0].listed()[new.peer_url].get("name"))
        entry = hosts[0].listed()[new.peer_url]
        self.assertTrue(entry["isLearner"])
        self.step(f"promoting {new.name}")
        eventually(lambda: hosts[0].ctl("member", "promote", f"{entry['ID']:x}"))
        new.wait()
        self.has_voters([*hosts, new])

    def restart_each(self, hosts):
        for host in hosts:
            self.step(f"stopping {host.name}")
            host.stop()
            self.step(f"starting {host.name}")
            host.start().wait()
        self.has_voters(hosts)

    def shrink(self, hosts, leaving):
        self.step(f"removing {leaving.name}")
        member = f"{hosts[0].listed()[leaving.peer_url]['ID']:x}"
        eventually(lambda: hosts[0].ctl("member", "remove", member))
        self.assertEqual(leaving.exit_code(), 0)
        self.has_voters(hosts)

    def kubeadm(self, flag, **image):
        pods = [self.servers.add(Pod) for _ in range(4)]
        for number, pod in enumerate(pods, 2):
            pod.configure(f"127.0.0.{number}", pods[0], image)
        first = pods[0]
        self.assertIn(flag, first.flags)
        first.start().wait()
        files = {"ca": "etcd/ca.crt", "cert": "apiserver-etcd-client.crt", "key": "apiserver-etcd-client.key"}
        with self.writing(pods, *(f"--etcd-{kind}file={first.pki / file}" for kind, file in files.items())):
            self.grow(pods[:1], pods[1])
            self.grow(pods[:2], pods[2])
            self.restart_each(pods[:3])
            self.grow(pods[:3], pods[3])
            self.shrink(pods[1:], first)
            self.restart_each(pods[1:])

    def test_kubeadms_arguments_for_etcd_3_5(self):
        self.kubeadm("--experimental-initial-corrupt-check=true", imageTag="3.5.16-0")

    def test_kubeadms_arguments_for_its_own_etcd(self):
        if os.environ.get("CONTROL"):
            self.skipTest("etcd 3.5 does not know these flags")
        self.kubeadm("--feature-gates=InitialCorruptCheck=true")

    def test_the_variables_of_debians_unit(self):
        units = [self.servers.add(Unit) for _ in range(4)]
        for unit in units:
            unit.configure(self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)), units[:3])
        for unit in [it.start() for it in units[:3]]:
            unit.wait()
        with self.writing(units):
            self.restart_each(units[:3])
            self.grow(units[:3], units[3])
            self.shrink(units[1:], units[0])
            self.restart_each(units[1:])
