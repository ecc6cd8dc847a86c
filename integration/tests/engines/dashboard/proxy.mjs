// The dashboard behind a proxy, whose part this program plays.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { join } from "node:path";

import { lab, run } from "./rig.mjs";

const [address, files] = process.argv.slice(2);
const read = (...path) => readFileSync(join(files, ...path));
const bob = (role) => ({ "X-Forwarded-User": "bob", "X-Flotilla-Role": role });

async function status(client, path, headers, form) {
  const identity = client && { cert: read(client, "cert.pem"), key: read(client, "key.pem") };
  const options = { ...identity, ca: read("manager", "ca.pem"), headers, method: form ? "POST" : "GET", agent: false };
  const [reply] = await once(request(`https://${address}${path}`, options).end(form), "response");
  return reply.resume().statusCode;
}

await run({
  async "nobody else comes in, not even with a certificate of the same authority"() {
    assert.equal(await status("proxy", "/", bob("viewer")), 200);
    await assert.rejects(status("other", "/", bob("viewer")));
    await assert.rejects(status(null, "/", bob("viewer")));
    await assert.rejects(lab("flotilla dashboard --link --role viewer"), /a proxy signs people in/);
  },

  async "the proxy says who may do what"() {
    const create = (headers) => status("proxy", "/create", headers, "name=made&image=busybox&command=sleep+600");
    assert.equal(await status("proxy", "/", {}), 403);
    assert.equal(await status("proxy", "/containers/json", bob("admin")), 404);
    assert.equal(await create(bob("operator")), 403);
    assert.equal(await create({ ...bob("admin"), "Sec-Fetch-Site": "cross-site" }), 403);
    assert.equal(await create(bob("admin")), 303);
    assert.equal(await lab("docker ps --format {{.Names}}"), "made");
  },
});
