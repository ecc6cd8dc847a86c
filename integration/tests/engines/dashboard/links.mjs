// Who gets in by `flotilla dashboard` and by a team's links, and who does not.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { Person, dashboard, freePort, lab, run, until } from "./rig.mjs";

const API = process.argv[2];
const POOL = "running on 3 nodes";

// A container whose page shows the headers that it got.
const port = await freePort();
const script = String.raw`#!/bin/sh\necho Content-Type: text/html; echo; echo \"<main>\"; env`;
const start = `mkdir /tmp/cgi-bin; cd /tmp/cgi-bin; printf "${script}" >index.cgi; chmod +x index.cgi; exec httpd -f -h /tmp`;
await lab(`docker run -d --name nosy --stop-timeout 0 -p ${port}:80 busybox sh -c '${start}'`);

async function signIn(flags) {
  const link = await lab(`flotilla dashboard --link ${flags}`);
  const person = await Person.at(link);
  await person.sees("works once");
  await person.press("Open the dashboard");
  await person.sees(POOL);
  return Object.assign(person, { link });
}

/** Sends a form for which the page may have no button, and returns the status. */
function post({ page }, action) {
  return page.evaluate(async (action) => (await fetch(action, { method: "POST", body: "name=nosy" })).status, action);
}

await run({
  async "the link comes in a private file, and works once"() {
    const opener = join(tmpdir(), "opener");
    writeFileSync(opener, '#!/bin/sh\nprintf %s "$*" >"$0.new"; mv "$0.new" "$0.got"', { mode: 0o700 });
    const { command, link } = await dashboard([], { BROWSER: opener });
    const file = await until(() => readFileSync(`${opener}.got`, "utf8"));
    assert.equal(statSync(file).mode & 0o777, 0o600);
    const me = await Person.at(`file://${file}`);
    await me.sees(POOL);
    await me.page.reload();
    await me.sees(POOL);
    assert.equal(await me.page.evaluate(() => document.cookie), "");
    for (const address of [link, me.page.url(), me.address("/containers/json")]) assert.equal((await fetch(address)).status, 403);
    await me.page.close();
    command.kill("SIGINT");
    await once(command, "exit");
    assert(!existsSync(file));
  },

  async "a container's own page gets no cookie, and cannot use it"() {
    const me = await Person.at((await dashboard()).link);
    await me.sees(POOL);
    const [nosy, remove] = [`http://127.0.0.1:${port}/`, me.address("remove-container")];
    await until(() => fetch(`${nosy}any`));
    // An ordinary cookie does get there.
    await me.page.evaluate((nosy) => ((document.cookie = "plain=1; path=/"), location.assign(nosy)), nosy);
    await me.page.waitForURL(nosy);
    const got = await me.page.locator("main").textContent();
    assert.match(got, /^HTTP_COOKIE=plain=1$/m);
    assert.doesNotMatch(got, /REFERER/);
    // Not even if it knew the path.
    await me.page.setContent(`<form method="post" action="${remove}"><button name="name" value="nosy">Win</button></form>`);
    await me.press("Win");
    await me.sees("Cross-site request blocked");
    assert.equal(await lab("docker ps --format {{.Names}}"), "nosy");
  },

  async "a link gives its role and no more"() {
    for (const [flags, ...wanted] of [["--read-only", 403, 403], ["--role operator", 200, 403], ["--role admin", 200, 200]]) {
      const me = await signIn(flags);
      assert.deepEqual([await post(me, "restart-container"), await post(me, "stop-container")], wanted, flags);
      assert.equal((await me.open("inspect-container?name=nosy")).status(), wanted[1]);
      assert.equal(await post(me, "/flotilla/v1/dashboard-links"), 403);
      assert.equal((await me.open(me.link)).status(), 403);
      await me.page.close();
    }
  },

  async "signing out ends the session, also for a copy of its cookie"() {
    const [me, other] = [await signIn("--role viewer"), await signIn("--role viewer")];
    const start = me.page.url();
    await me.press("Sign out");
    await me.sees("Signed out");
    assert.equal((await me.open(start)).status(), 403);
    assert.equal((await other.page.reload()).status(), 200);
    assert.match(await lab("flotilla audit"), /local \(by link\) +viewer +dashboard.sign_out/);
    for (const one of [me, other]) await one.page.close();
  },

  async "a key rotation ends all sessions"() {
    const before = await signIn("--role viewer");
    await lab("flotilla rotate-keys");
    assert.equal((await before.page.reload()).status(), 403);
    const after = await signIn("--role viewer");
    assert.equal((await after.page.reload()).status(), 200);
    for (const one of [before, after]) await one.page.close();
  },

  async "a sign-in outlives the manager, but not the certificate that made it"() {
    const files = join(tmpdir(), "alice");
    await lab(`flotilla client-cert alice --role admin --out ${files}`);
    const host = `--host=${API}?tls=${files}`;
    const [guest, alice] = [await signIn(`--role admin ${host}`), await Person.at((await dashboard(["--no-open", host])).link)];
    await alice.sees(POOL);
    await lab("kill-manager");
    for (const one of [guest, alice]) await one.sees("out of date");
    await lab("start-manager");
    await until(() => lab("docker start nosy"));
    await lab("docker rename nosy renamed");
    for (const one of [guest, alice]) await one.sees("renamed");
    await lab("flotilla client-cert revoke alice");
    await lab("docker rename renamed secret");
    for (const [one, why] of [[guest, "not signed in"], [alice, "revoked"]]) {
      await one.sees("out of date");
      assert.doesNotMatch(await one.text(), /secret/);
      await one.page.reload();
      await one.sees(why);
    }
  },
});
