"""Stand-ins on loopback for application machines, their network links and their load balancer."""

import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
STREAM = "/v1/stream/demo/shop"

_reserved: list[socket.socket] = []


def reserve_port() -> int:
    """The socket stays bound without listening, so that no connection takes the port while its server is down."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    _reserved.append(holder)
    return int(holder.getsockname()[1])


class Processes:
    """Programs that share a log, and get signals together with their children."""

    def __init__(self, log: Path, environment: dict[str, str]) -> None:
        self.log = log
        self.environment = environment
        self.running: list[subprocess.Popen[bytes]] = []

    def spawn(self, *command: object) -> subprocess.Popen[bytes]:
        with self.log.open("a") as log:
            words = [str(word) for word in command]
            process = subprocess.Popen(words, env=self.environment, stdout=log, stderr=log, start_new_session=True)
        self.running.append(process)
        return process

    def send(self, number: int) -> None:
        for process in self.running:
            if process.poll() is None:
                os.killpg(process.pid, number)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        while self.running:
            self.running.pop().wait()


class Link:
    """A TCP proxy to the server. While it is down it holds all bytes back, and delivers them late."""

    def __init__(self, server_port: int) -> None:
        self.up = threading.Event()
        self.up.set()
        self._server_port = server_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self._server_port)) as server:
            responses = threading.Thread(target=self._copy, args=[server, client], daemon=True)
            responses.start()
            self._copy(client, server)
            responses.join()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                self.up.wait()
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class Machine(Processes):
    """A web server, and unless it is a replica a task worker, each under `highwater db exec`."""

    def __init__(self, folder: Path, role: str, built: Path, server_port: int) -> None:
        folder.mkdir()
        self.name = folder.name
        self.role = role
        self.port = reserve_port()
        self.link = Link(server_port)
        self.database = folder / "shop.db"
        self._highwater = built / "highwater"
        environment = {
            "HOME": str(folder),
            "PYTHONPATH": f"{ROOT / 'clients/python'}:{ROOT / 'demo'}",
            "HIGHWATER_EXTENSION": str(built / "libhighwater_sqlite"),
            "DJANGO_SETTINGS_MODULE": "orders.settings",
            "SHOP_MACHINE": self.name,
            "SHOP_DATABASE": str(self.database),
            "SHOP_URL": self.link.url + STREAM,
        }
        super().__init__(folder / "log", environment)

    def run_module(self, *arguments: str) -> subprocess.Popen[bytes]:
        options = ["--role", self.role, "--restart", self.link.url + STREAM, self.database]
        return self.spawn(self._highwater, "db", "exec", *options, "--", sys.executable, "-m", *arguments)

    def boot(self) -> None:
        application = "django.core.wsgi:get_wsgi_application()"
        self.run_module("gunicorn", f"--bind=127.0.0.1:{self.port}", "--threads=8", "--graceful-timeout=1", application)
        if self.role != "replica":
            self.run_module("django", "highwater_worker")

    def terminate(self) -> None:
        """As an orchestrator does: only `db exec` gets the signal."""
        for process in self.running:
            process.terminate()
        while self.running:
            self.running.pop().wait()

    def promote(self) -> bool:
        return self.spawn(self._highwater, "db", "promote", self.database).wait() == 0

    def restarts(self) -> int:
        return self.log.read_text().count("restarting the command")

    def snapshot(self) -> subprocess.Popen[bytes]:
        return self.spawn(self._highwater, "db", "snapshot", self.database)


def balancer_command(name: str, folder: Path, port: int, machines: list[Machine], hurried: bool) -> list[object]:
    """Runs the manual's configuration, with other addresses and, if `hurried`, shorter timeouts."""
    text = (ROOT / "docs/reference/databases.md").read_text().split(f"```{name}\n")[1].split("```")[0]
    text = text.replace("*:80", f"127.0.0.1:{port}")
    if hurried:
        text = text.replace("=5s", "=1s").replace(" 30s", " 6s").replace("fall 6", "fall 2")
    for number, machine in enumerate(machines, 1):
        text = text.replace(f"10.0.0.{number}:8000", f"127.0.0.1:{machine.port}")
    if "10.0.0." in text or "*:" in text:
        sys.exit(f"the manual's {name} configuration has an address that is not replaced")
    file = folder / f"{name}.conf"
    if name == "haproxy":
        file.write_text(f"global\n    maxconn 400\n{text}")
        return ["/usr/sbin/haproxy", "-db", "-f", file]
    paths = "".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    main = "daemon off; pid nginx.pid; error_log stderr; events {worker_connections 1000;}"
    file.write_text(f"{main} http {{access_log off; {paths} {text}}}")
    return ["/usr/sbin/nginx", "-p", folder, "-c", file]
