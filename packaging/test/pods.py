"""Runs the pods of the rendered Helm chart as processes, each in its own network, mount and PID namespaces."""

import http.client
import os
import shlex
import signal
import ssl
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

import yaml

CHART = Path(__file__).parents[1] / "helm/highwater"
DOMAIN = "highwater-peers.test.svc.cluster.local"
NETWORK = "192.0.2"
# As in a cluster's DNS, a name gets its new address only after the pod has started.
DNS_DELAY_SECONDS = 2
REQUEST_ERRORS = (OSError, http.client.HTTPException)


def run(command: str, *more: str | Path) -> str:
    return subprocess.run([*command.split(), *more], check=True, stdout=subprocess.PIPE, text=True).stdout


class Site:
    """The network, the names and the Secrets. The caller must be in new network and mount namespaces."""

    def __init__(self, executable: Path, work: Path, megabits: int) -> None:
        self.executable = executable
        self.work = work
        self.megabits = megabits
        self.last_host = 1
        self.names: dict[str, str] = {}
        self.lock = threading.Lock()
        rendered = run("helm template highwater --namespace test --set image=unused", CHART)
        objects = {item["kind"]: item for item in yaml.safe_load_all(rendered) if item}
        self.stateful_set: Any = objects["StatefulSet"]["spec"]
        self.key = run("", executable, "key", "generate").strip()
        self.create_files(objects["ConfigMap"]["data"])
        self.tls = ssl.create_default_context(cafile=work / "tls/tls.crt")
        # The certificate is pinned, and clients connect by address.
        self.tls.check_hostname = False
        run("mount -t tmpfs tmpfs /run")
        for name, text in [("hosts", ""), ("nsswitch.conf", "hosts: files\n")]:
            (work / name).write_text(text)
            run("mount --bind", work / name, f"/etc/{name}")
        run("ip link add name switch address 02:00:00:00:00:01 up type bridge")
        run(f"ip address add {NETWORK}.1/24 dev switch")

    def create_files(self, config: dict[str, str]) -> None:
        for volume in ["config", "secrets", "tls"]:
            (self.work / volume).mkdir()
        for name, text in config.items():
            (self.work / "config" / name).write_text(text)
        (self.work / "secrets/cluster-secret").write_bytes(os.urandom(32))
        (self.work / "secrets/admin-key").write_text(self.key)
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=highwater"
        run(request, "-keyout", self.work / "tls/tls.key", "-out", self.work / "tls/tls.crt")

    def add_host(self) -> tuple[str, str]:
        """Returns a new namespace and its address. Its link is limited in both directions."""
        self.last_host += 1
        host, address = f"host{self.last_host}", f"{NETWORK}.{self.last_host}"
        run(f"ip netns add {host}")
        run(f"ip link add name {host} type veth peer name eth0 netns {host}")
        run(f"ip link set {host} master switch up")
        for command in [f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"]:
            run(f"ip -n {host} {command}")
        limit = f"root tbf rate {self.megabits}mbit burst 128kb latency 50ms"
        run(f"tc qdisc add dev {host} {limit}")
        run(f"tc -n {host} qdisc add dev eth0 {limit}")
        return host, address

    def publish(self, pod: str, address: str) -> None:
        with self.lock, open(self.work / "hosts", "r+") as hosts:
            self.names[pod] = address
            hosts.write("".join(f"{ip:15} {name}.{DOMAIN}\n" for name, ip in self.names.items()))


class Pod:
    """One run of a pod, with an address of its own. `is_ready` follows the chart's readiness probe."""

    def __init__(self, site: Site, index: int) -> None:
        self.site = site
        self.name = f"highwater-{index}"
        self.spec = site.stateful_set["template"]["spec"]
        self.container = self.spec["containers"][0]
        self.volume = site.work / self.name
        self.volume.mkdir(exist_ok=True)
        self.host, self.address = site.add_host()
        self.is_ready = False
        self.is_deleted = False
        self.failure = ""
        namespaces = ["ip", "netns", "exec", self.host, "unshare", "--pid", "--kill-child", "--mount-proc"]
        environment = {item["name"]: item.get("value", self.name) for item in self.container["env"]}
        with open(site.work / f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen(
                [*namespaces, "sh", "-ec", self.script()],
                env={"PATH": os.environ["PATH"], **environment},
                stderr=log,
                start_new_session=True,
            )
        threading.Timer(DNS_DELAY_SECONDS, site.publish, [self.name, self.address]).start()
        for kind in ["readinessProbe", "livenessProbe"]:
            threading.Thread(target=self.probe, args=[kind], daemon=True).start()

    def script(self) -> str:
        lines = [["mount", "-t", "tmpfs", "tmpfs", parent] for parent in ["/run", "/var/lib"]]
        for mount in self.container["volumeMounts"]:
            # This machine's /tmp stays, because it may hold the executable.
            if mount["name"] != "tmp":
                source = self.volume if mount["name"] == "data" else self.site.work / mount["name"]
                lines += [["mkdir", "-p", mount["mountPath"]], ["mount", "--bind", str(source), mount["mountPath"]]]
        arguments = [argument.replace("$(POD_NAME)", self.name) for argument in self.container["args"]]
        return "\n".join(map(shlex.join, [*lines, ["exec", str(self.site.executable), *arguments]]))

    def connect(self, port_name: str, timeout: float) -> http.client.HTTPSConnection:
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == port_name)
        return http.client.HTTPSConnection(self.address, port, timeout=timeout, context=self.site.tls)

    def probe(self, kind: str) -> None:
        probe = self.container[kind]
        failures = 0
        while not self.is_deleted:
            connection = self.connect(probe["httpGet"]["port"], probe["timeoutSeconds"])
            try:
                connection.request("GET", probe["httpGet"]["path"])
                failures = 0 if connection.getresponse().status == 200 else failures + 1
            except REQUEST_ERRORS:
                failures += 1
            connection.close()
            if kind == "readinessProbe" and failures == 0:
                self.is_ready = True
            elif failures >= probe["failureThreshold"] and (self.is_ready or kind == "livenessProbe"):
                self.is_ready = False
                self.failure = f"{self.name} failed its {kind}"
            if self.process.poll() is not None:
                self.failure = f"{self.name} exited with {self.process.returncode}"
            time.sleep(probe["periodSeconds"])

    def delete(self) -> None:
        """Stops it as Kubernetes does: out of the Service, then the hook, then SIGTERM."""
        self.is_deleted = True
        run("", *self.container["lifecycle"]["preStop"]["exec"]["command"])
        os.killpg(self.process.pid, signal.SIGTERM)
        if self.process.wait(self.spec["terminationGracePeriodSeconds"]) != 0:
            raise RuntimeError(f"{self.name} did not stop cleanly")
        run(f"ip link delete {self.host}")
        run(f"ip netns delete {self.host}")
