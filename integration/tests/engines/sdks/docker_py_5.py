"""What a program of 2021 does with docker-py 5 at an API version that new engines speak no more.

Each check holds what that version promised: defaults and fields that are others by now.
"""

import docker

from checks import check, equal, run

IMAGE = "busybox"
MARK = {"made-by": "docker-py-5"}
ADDRESS = "02:42:0a:00:00:63"

client = docker.DockerClient.from_env(version="1.39")


@check
def a_container_shares_its_memory() -> None:
    container = client.containers.create(IMAGE, "true", labels=MARK)
    try:
        equal(container.attrs["HostConfig"]["IpcMode"], "shareable")
    finally:
        container.remove()


@check
def a_container_has_its_hardware_address() -> None:
    container = client.containers.run(
        IMAGE, "sleep 600", detach=True, labels=MARK, mac_address=ADDRESS
    )
    try:
        container.reload()
        equal(container.attrs["NetworkSettings"]["MacAddress"], ADDRESS)
        code, said = container.exec_run("cat /sys/class/net/eth0/address")
        equal((code, said.decode().strip()), (0, ADDRESS))
    finally:
        container.remove(force=True)


@check
def an_image_has_a_virtual_size() -> None:
    for image in [client.images.get(IMAGE).attrs, client.df()["Images"][0]]:
        equal(image["VirtualSize"], image["Size"])


@check
def a_prune_takes_volumes_that_have_a_name() -> None:
    client.volumes.create("of-2021", labels=MARK)
    pruned = client.volumes.prune(filters={"label": "made-by=docker-py-5"})
    equal(pruned["VolumesDeleted"], ["of-2021"])


run()
