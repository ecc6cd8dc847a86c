"""What programs do with docker-py in swarm mode. The checks build on each other, from the swarm's start to its end."""

from typing import Any

import docker
from docker.models.services import Service
from docker.types import ConfigReference, SecretReference, ServiceMode

from checks import check, equal, refused, run, until


def running(service: Service, count: int) -> list[dict[str, Any]]:
    def probe() -> list[dict[str, Any]]:
        tasks = [it for it in service.tasks({"desired-state": "running"}) if it["Status"]["State"] == "running"]
        return tasks if len(tasks) == count else []

    return until(f"{count} running tasks", probe)


def has_logged(service: Service, text: bytes) -> None:
    until(f"{text!r} in the log", lambda: text in b"".join(service.logs(stdout=True)))


@check
def a_swarm_begins(client: docker.DockerClient) -> None:
    refused(503, "not a swarm manager", client.services.list)
    own = client.swarm.init(advertise_addr="127.0.0.1", default_addr_pool=["10.192.0.0/12"], task_history_retention_limit=3)
    equal(client.swarm.attrs["DefaultAddrPool"], ["10.192.0.0/12"])
    equal(client.swarm.attrs["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"], 3)
    equal(client.nodes.get(own).attrs["Spec"]["Role"], "manager")


@check
def a_service_runs_with_its_files_on_a_labelled_node(client: docker.DockerClient) -> None:
    node = (client.nodes.list(filters={"role": "worker"}) or client.nodes.list())[0]
    node.update({**node.attrs["Spec"], "Labels": {"tier": "one"}})
    secret = client.secrets.create(name="key", data=b"hush")
    config = client.configs.create(name="motto", data=b"ahoy")
    service = client.services.create(
        "busybox",
        ["sh", "-c", "echo $(cat /run/secrets/key /motto) $ROUND; exec sleep 600"],
        name="web",
        env=["ROUND=1"],
        mode=ServiceMode("replicated", 2),
        constraints=["node.labels.tier==one"],
        secrets=[SecretReference(secret.id, "key")],
        configs=[ConfigReference(config.id, "motto")],
        stop_signal="KILL",
    )
    equal({it["NodeID"] for it in running(service, 2)}, {node.id})
    has_logged(service, b"hushahoy 1")
    refused(400, "in use", secret.remove)
    refused(409, "already exists", client.services.create, "busybox", name="web")


@check
def a_service_is_scaled_updated_and_removed(client: docker.DockerClient) -> None:
    (service,) = client.services.list(filters={"name": "web"})
    service.scale(1)
    refused(500, "update out of sequence", service.scale, 3)
    running(service, 1)
    service.reload()
    service.update(env=["ROUND=2"])
    has_logged(service, b"hushahoy 2")
    service.remove()
    refused(404, "not found", client.services.get, "web")


@check
def the_swarm_ends(client: docker.DockerClient) -> None:
    client.swarm.leave(force=True)
    equal(client.info()["Swarm"]["LocalNodeState"], "inactive")


run(lambda: (docker.from_env(),))
