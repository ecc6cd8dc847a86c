// What programs do with dockerode in swarm mode. The checks build on each other, from the swarm's start to its end.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";

import { refused, run, until } from "./checks.mjs";

const Docker = createRequire(join(process.cwd(), "/"))("dockerode");
const docker = new Docker();
const service = docker.getService("web");

function running(count) {
  return until(`${count} running tasks`, async () => {
    const wanted = await docker.listTasks({ filters: { service: ["web"], "desired-state": ["running"] } });
    const tasks = wanted.filter((task) => task.Status.State === "running");
    return tasks.length === count && tasks;
  });
}

await run({
  async a_swarm_begins() {
    await refused(503, /not a swarm manager/, docker.listServices());
    const own = await docker.swarmInit({ ListenAddr: "0.0.0.0:2377", AdvertiseAddr: "127.0.0.1" });
    assert.equal((await docker.getNode(own).inspect()).ManagerStatus.Leader, true);
    assert.equal((await docker.swarmInspect()).ID, (await docker.info()).Swarm.Cluster.ID);
  },

  async a_service_runs_with_its_secret() {
    const secret = await docker.createSecret({ Name: "key", Data: Buffer.from("hush\n").toString("base64") });
    const ContainerSpec = {
      Image: "busybox",
      Command: ["sh", "-c", "cat /run/secrets/key; exec sleep 600"],
      StopSignal: "KILL",
      Secrets: [{ SecretID: secret.id, SecretName: "key", File: { Name: "key", UID: "0", GID: "0", Mode: 0o400 } }],
    };
    await docker.createService({ Name: "web", TaskTemplate: { ContainerSpec } });
    const [{ ID }] = await running(1);
    const { Status } = await docker.getTask(ID).inspect();
    const { Config } = await docker.getContainer(Status.ContainerStatus.ContainerID).inspect();
    assert.equal(Config.Labels["com.docker.swarm.task.id"], ID);
    await until("secret in the log", async () => String(await service.logs({ stdout: true })).includes("hush"));
  },

  async a_service_is_scaled_and_removed() {
    const { Spec, Version } = await service.inspect();
    const scale = (Replicas) => service.update({ ...Spec, Mode: { Replicated: { Replicas } }, version: Version.Index });
    await scale(2);
    await refused(500, /update out of sequence/, scale(3));
    await running(2);
    await service.remove();
    await refused(404, /not found/, service.inspect());
  },

  async the_swarm_ends() {
    await docker.swarmLeave({ force: true });
    assert.equal((await docker.info()).Swarm.LocalNodeState, "inactive");
  },
});
