"""Reads every kind of object with clients that check types. The argument is the path of the OpenAPI document."""

import sys
from typing import Any

import docker
from checks import check, equal, run, until
from docker.types import ConfigReference, EndpointSpec, SecretReference
from openapi import Document
from python_on_whales import docker as whales

DOCUMENT = Document(sys.argv[1])
CLIENT = docker.from_env(version=DOCUMENT.version)
SLEEP = ["sleep", "600"]

# The route of each list, the key of an item's ID, and the route that inspects it.
KINDS = [
    ("/containers/json", "Id", "/containers/{id}/json"),
    ("/images/json", "Id", "/images/{name}/json"),
    ("/networks", "Id", "/networks/{id}"),
    ("/volumes", "Name", "/volumes/{name}"),
    ("/services", "ID", "/services/{id}"),
    ("/tasks", "ID", "/tasks/{id}"),
    ("/nodes", "ID", "/nodes/{id}"),
    ("/secrets", "ID", "/secrets/{id}"),
    ("/configs", "ID", "/configs/{id}"),
]


@check
def objects_of_every_kind_exist() -> None:
    CLIENT.swarm.init(advertise_addr="127.0.0.1")
    CLIENT.networks.create("local")
    CLIENT.networks.create("wide", driver="overlay", attachable=True)
    CLIENT.volumes.create("unused")
    # Enough of them that every node publishes a port.
    for number in range(3):
        CLIENT.containers.run("busybox", SLEEP, name=f"web{number}", detach=True, ports={"80/tcp": None}, stop_signal="KILL")
    CLIENT.containers.create("busybox", SLEEP, name="idle", network="local", volumes=["data:/data"])
    secret = CLIENT.secrets.create(name="key", data=b"hush")
    config = CLIENT.configs.create(name="motto", data=b"ahoy")
    service = CLIENT.services.create(
        "busybox",
        SLEEP,
        name="api",
        networks=["wide"],
        endpoint_spec=EndpointSpec(mode="dnsrr", ports={8080: (80, "tcp", "host")}),
        secrets=[SecretReference(secret.id, "key")],
        configs=[ConfigReference(config.id, "motto")],
        stop_signal="KILL",
    )
    CLIENT.services.create("busybox", SLEEP, name="none", networks=["wide"], mode={"Replicated": {"Replicas": 0}})
    until("running task", lambda: any(task["Status"]["State"] == "running" for task in service.tasks()))


@check
def responses_have_the_documented_types() -> None:
    violations: set[str] = set()

    def get(route: str, name: str = "") -> list[dict[str, Any]]:
        """Validates a response, and returns its items if it is a list."""
        path = route.format(id=name, name=name)
        query = {"all": "1", "verbose": "true", "status": "true"}
        response = CLIENT.api.get(f"{CLIENT.api.base_url}/v{DOCUMENT.version}{path}", params=query)
        response.raise_for_status()
        body = response.json()
        violations.update(DOCUMENT.violations(route, body))
        return body["Volumes"] if route == "/volumes" else body

    for route in ["/version", "/info", "/system/df", "/swarm"]:
        get(route)
    for route, key, inspect in KINDS:
        items = get(route)
        assert items, f"{route} is empty"
        for item in items:
            get(inspect, item[key])
    # Engine 28 itself has this fault for a service without a virtual IP.
    violations = {violation for violation in violations if ".VIP: '<nil>'" not in violation}
    assert not violations, "\n".join(sorted(violations))


@check
def python_on_whales_accepts_every_object() -> None:
    equal(whales.system.info().server_version, CLIENT.info()["ServerVersion"])
    equal(whales.version().server.version, CLIENT.version()["Version"])
    assert whales.system.disk_free().containers.total_count >= 4
    # Reading an attribute inspects the object and validates the whole response.
    assert all(container.state.status for container in whales.container.list(all=True))
    assert all(image.os for image in whales.image.list())
    assert all(network.driver for network in whales.network.list())
    assert all(volume.driver for volume in whales.volume.list())
    assert all(service.spec.name for service in whales.service.list())
    assert all(task.status.state for task in whales.service.ps("api"))
    assert all(node.status.state for node in whales.node.list())


@check
def the_swarm_ends() -> None:
    for service in CLIENT.services.list():
        service.remove()
    CLIENT.swarm.leave(force=True)


run()
