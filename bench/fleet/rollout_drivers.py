"""Drivers that roll releases of `service.py` out in stages, with Grapevine and with Nomad."""

import json
import shutil
import sys
from abc import abstractmethod
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, ClassVar

import service
from driver import Driver, Job
from grapevine_drivers import NAME, USER, Push
from hosts import Argument, BenchmarkError
from payloads import Payload

MAX_PARALLEL = 2
SOAK_S = 2
RELEASES = ("first", "good", service.CRASHING_RELEASE, service.LATE_RELEASE)
PYTHON = [sys.executable, "-I", "-S"]
SERVICE_PORT = 8080
NOMAD_PORT = 4646
NOMAD_POLL_S = 0.05
NANOSECONDS = 10**9

# Takes the host's directory, the address, the port, the start log and the interpreter. The service holds the lock.
RESTART = """
home=$1 address=$2 port=$3 start_log=$4
shift 4
flock --nonblock "$home/lock" true || { kill "$(cat "$home/pid")"; flock "$home/lock" true; }
flock --no-fork "$home/lock" "$@" service.py "$(cat release)" "$address" "$port" "$start_log" >/dev/null 2>&1 &
echo $! >"$home/pid"
"""


class Releases(Payload):
    """The service and a file that names its release. Each revision is the next of `RELEASES`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, seed=0, text=True)
        self.files = [Path(shutil.copy(service.__file__, directory)), directory / "release"]
        self._change()

    def _change(self) -> None:
        (self.directory / "release").write_text(RELEASES[self._revision])


@dataclass(frozen=True)
class Start:
    """An instance of the service began to listen. The time is monotonic."""

    time_s: float
    release: str
    address: str
    port: int


def request(address: str, port: int, path: str, body: object = None) -> str | None:
    """Sends a GET, or a POST of `body` as JSON. Returns None if the connection fails."""
    connection = HTTPConnection(address, port)
    try:
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body))
        response = connection.getresponse()
        text = response.read().decode()
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()
    if response.status != 200:
        raise BenchmarkError(f"{path} answered with status {response.status}: {text}")
    return text


class Deployer(Driver):
    """`deliver` returns when the tool reports that every instance is healthy on the payload's release."""

    @abstractmethod
    def set_stages(self, stages: str) -> None:
        """Makes later rollouts replace `MAX_PARALLEL` instances at once. Only Grapevine uses `stages`."""

    @abstractmethod
    def deliver_and_revert(self) -> None:
        """Rolls out a release that fails, and returns when the tool reports that it has undone the rollout."""

    def start_daemon(self, host: int, *command: Argument, piped: bool = False) -> None:
        # Both tools detach their services. A PID namespace ends those with the daemon.
        super().start_daemon(host, "unshare", "--pid", "--kill-child", "--mount-proc", *command, piped=piped)

    def start_log(self) -> Path:
        return self.setup.root / "starts.log"

    def starts(self) -> list[Start]:
        rows = (line.split() for line in self.start_log().read_text().splitlines())
        return [Start(float(time_s), release, address, int(port)) for time_s, release, address, port in rows]

    def stop_times(self) -> list[float]:
        return sorted(float(line.split()[0]) for line in Path(f"{self.start_log()}.stops").read_text().splitlines())


class StagedPush(Deployer, Push):
    """Each receiver runs one instance, which its peer restarts and checks."""

    def peer_flags(self, host: int) -> list[Argument]:
        address = self.hosts.ip(host)
        arguments = [self.home(host), address, SERVICE_PORT, self.start_log(), *PYTHON]
        table = {
            "name": f"{USER}/{NAME}",
            "path": str(self.target(host)),
            "reload": ["sh", "-c", RESTART, "restart", *map(str, arguments)],
            "health": ["curl", "-fsS", f"http://{address}:{SERVICE_PORT}/"],
        }
        return ["--deploy", "{" + ", ".join(f"{key} = {json.dumps(value)}" for key, value in table.items()) + "}"]

    def set_stages(self, stages: str) -> None:
        flags: list[Argument] = ["--stages", stages, "--max-parallel", MAX_PARALLEL, "--soak", f"{SOAK_S}s"]
        self.hosts.run(0, self.setup.binary, "policy", NAME, "--user", USER, *flags)

    def deliver_and_revert(self) -> None:
        log = self.setup.root / "aborted-push.log"
        flags = ["--name", NAME, "--user", USER, "--wait", "5m"]
        job = Job(
            self.hosts.start(0, self.setup.binary, "push", self.source, *flags, log=log, env=self.client_env), log
        )
        if job.process.wait() != 1 or "aborted" not in log.read_text():
            raise job.failure()


class Nomad(Deployer):
    """One agent on the source host is the server and the client, and runs every instance."""

    health_check: ClassVar[str] = "checks"

    def start(self) -> None:
        address = self.hosts.ip(0)
        config = {
            "data_dir": str(self.data(0)),
            "bind_addr": address,
            "disable_update_check": True,
            "server": {"enabled": True, "bootstrap_expect": 1},
            "client": {
                "enabled": True,
                "servers": [address],
                "network_interface": "eth0",
                # Some virtual machines report no clock rate.
                "cpu_total_compute": 4000,
                "options": {
                    "fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean,consul,vault",
                    "driver.allowlist": "raw_exec",
                },
            },
            "consul": {"auto_advertise": False, "server_auto_join": False, "client_auto_join": False},
            "vault": {"enabled": False},
            "plugin": {"raw_exec": {"config": {"enabled": True}}},
        }
        path = self.home(0) / "agent.json"
        path.write_text(json.dumps(config))
        # The agent would leave control groups behind on the machine. The unmount affects only its own namespace.
        hide_cgroups = 'umount --lazy /sys/fs/cgroup && exec "$@"'
        self.start_daemon(0, "sh", "-c", hide_cgroups, "sh", self.setup.binary, "agent", "-config", path)
        self.wait_until(lambda: "node registration complete" in self.daemons[0].log.read_text())
        self.wait_until(lambda: self._api("nodes")[0]["Status"] == "ready")

    def set_stages(self, stages: str) -> None:
        """The job has its own update settings, without a canary."""

    def deliver(self) -> list[float]:
        self._wait_for_deployment(self._submit(), "successful")
        return []

    def deliver_and_revert(self) -> None:
        version = self._submit()
        self._wait_for_deployment(version, "failed")
        self._wait_for_deployment(version + 1, "successful")

    def _api(self, path: str, body: object = None) -> Any:  # noqa: ANN401 - JSON
        text = request(self.hosts.ip(0), NOMAD_PORT, f"/v1/{path}", body)
        if text is None:
            raise BenchmarkError(f"failed to reach Nomad's API for /v1/{path}")
        return json.loads(text)

    def _submit(self) -> int:
        """Registers the job with the payload's release, and returns the job's version."""
        release = (self.source / "release").read_text()
        arguments = [self.source / "service.py", release, "${NOMAD_IP_http}", "${NOMAD_PORT_http}", self.start_log()]
        task = {
            "Name": "service",
            "Driver": "raw_exec",
            "Config": {"command": PYTHON[0], "args": [*PYTHON[1:], *map(str, arguments)]},
            "Resources": {"CPU": 50, "MemoryMB": 64},
        }
        # One second is the shortest interval that Nomad accepts.
        check = {"Type": "http", "Path": "/", "Interval": NANOSECONDS, "Timeout": NANOSECONDS}
        group = {
            "Name": "web",
            "Count": service.INSTANCES,
            "Update": {
                "MaxParallel": MAX_PARALLEL,
                "MinHealthyTime": SOAK_S * NANOSECONDS,
                "HealthCheck": self.health_check,
                "AutoRevert": True,
                # Fails the deployment with its first unhealthy instance, instead of after ten minutes.
                "ProgressDeadline": 0,
            },
            # By default, Nomad restarts a crashed task twice, 15 s apart, before it fails the deployment.
            "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
            "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
            "Services": [{"Name": "web", "Provider": "nomad", "PortLabel": "http", "Checks": [check]}],
            "Tasks": [task],
        }
        self._api("jobs", {"Job": {"ID": NAME, "TaskGroups": [group]}})
        return int(self._api(f"job/{NAME}")["Version"])

    def _wait_for_deployment(self, version: int, expected: str) -> None:
        def has_ended() -> bool:
            for deployment in self._api(f"job/{NAME}/deployments"):
                if deployment["JobVersion"] == version and deployment["Status"] in ("successful", "failed"):
                    if deployment["Status"] != expected:
                        raise BenchmarkError(f"job version {version}: {deployment['StatusDescription']}")
                    return True
            return False

        self.wait_until(has_ended, NOMAD_POLL_S)


class UncheckedNomad(Nomad):
    """An instance counts as healthy while its process runs. This is faster than waiting for the HTTP check."""

    health_check = "task_states"
