// A browser, `flotilla dashboard`, and the line to the lab. It is run in the folder that has playwright-core and axe-core.
//
// Every error of a script, breach of the content security policy and finding of axe fails the flow in which it comes up.

import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(join(process.cwd(), "/"));
const AXE = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");

/** Milliseconds for one step, and for a whole program. */
const STEP = 60_000;
const WHOLE = 900_000;

const answers = createInterface(process.stdin)[Symbol.asyncIterator]();
const problems = [];
const audited = new Set();
let browser;

/** Has the lab run a line, such as `docker ps`, and returns what that printed. */
export async function lab(line) {
  console.log(line);
  const { Ok, Err } = JSON.parse((await answers.next()).value);
  if (Err) throw new Error(Err);
  return Ok;
}

/** Repeats `attempt` until it does not throw. */
export async function until(attempt) {
  for (const end = Date.now() + STEP; ; await sleep(200)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

export async function freePort() {
  const server = createServer().listen(0);
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

/** Starts `flotilla dashboard`, and returns the process and the link that it prints. */
export async function dashboard(flags = ["--no-open"], variables = {}) {
  const options = { env: { ...process.env, ...variables }, stdio: ["ignore", "pipe", "inherit"] };
  const command = spawn(process.env.FLOTILLA_BIN, ["dashboard", ...flags], options);
  process.on("exit", () => command.kill());
  for await (const link of createInterface(command.stdout)) if (link.startsWith("http")) return { command, link };
  throw new Error("`flotilla dashboard` has printed no link");
}

/** Somebody with a browser, and cookies of their own. */
export class Person {
  static async at(address, scripts = true) {
    browser ??= await require("playwright-core").chromium.launch({
      executablePath: execSync("command -v chromium-headless-shell").toString().trim(),
      chromiumSandbox: process.getuid() !== 0,
      args: ["--disable-gpu", "--no-proxy-server"],
    });
    const context = await browser.newContext({ javaScriptEnabled: scripts, ignoreHTTPSErrors: true });
    context.setDefaultTimeout(STEP);
    context.on("weberror", (event) => problems.push(event.error().stack));
    context.on("console", (message) => isProblem(message) && problems.push(message.text()));
    const page = await context.newPage();
    await page.goto(address);
    return Object.assign(new Person(), { page, scripts });
  }

  /** The address of a screen, for this person. */
  address(screen) {
    return new URL(screen, this.page.url()).href;
  }

  open(screen) {
    return this.page.goto(this.address(screen));
  }

  follow(name) {
    return this.#leaveBy("link", name);
  }

  press(name) {
    return this.#leaveBy("button", name);
  }

  async #leaveBy(role, name) {
    await Promise.all([this.page.waitForEvent("load"), this.page.getByRole(role, { name, exact: true }).first().click()]);
  }

  unfold(hasText) {
    return this.page.locator("summary", { hasText }).click();
  }

  async fill(fields) {
    for (const [label, value] of Object.entries(fields)) await this.page.getByLabel(label).fill(String(value));
  }

  text() {
    return this.page.locator("main").innerText();
  }

  /** Waits until the page shows this, and returns the match. With scripts the page has to change by itself. */
  async sees(wanted) {
    const pattern = new RegExp(wanted, "s");
    let attempts = 0;
    const text = await until(async () => {
      if (attempts++ && !this.scripts) await this.page.reload();
      const text = await this.text();
      assert(pattern.test(text), `${this.page.url()} does not show ${pattern}:\n${text}`);
      return text;
    });
    await this.audit();
    return text.match(pattern);
  }

  /** Checks that the page needs no sideways scrolling on a phone. `SCREENSHOTS=DIR` keeps pictures at both sizes. */
  async fitsPhone() {
    const desktop = this.page.viewportSize();
    const screen = new URL(this.page.url()).pathname.split("/").pop() || "cluster";
    for (const size of [{ width: 375, height: 667 }, desktop]) {
      await this.page.setViewportSize(size);
      const width = await this.page.evaluate(() => document.documentElement.scrollWidth);
      if (width > size.width) problems.push(`${screen} is ${width} pixels wide on a screen of ${size.width}`);
      const dir = this.scripts && process.env.SCREENSHOTS;
      if (dir) await this.page.screenshot({ fullPage: true, path: join(dir, `${screen}-${size.width}.png`) });
    }
  }

  /** Checks accessibility, once for each mix of elements and classes on a screen. */
  async audit(colours = "light") {
    if (!this.scripts) return;
    await this.page.waitForLoadState();
    const kinds = await this.page.evaluate(() => [...document.querySelectorAll("*")].map((one) => `${one.tagName}.${one.classList}`));
    const screen = new URL(this.page.url()).pathname.split("/").pop();
    const key = [screen, colours, ...new Set(kinds.sort())].join();
    if (audited.has(key)) return;
    audited.add(key);
    await this.page.evaluate(`window.axe || (() => { ${AXE} })(); 0`);
    const found = await this.page.evaluate(async () => (await axe.run({ preload: false, resultTypes: ["violations"] })).violations);
    problems.push(...found.map(({ nodes: [first] }) => `${screen}: ${first.html}: ${first.failureSummary}`));
  }
}

/** Flows ask for refusals and cut streams, which Chromium logs as errors too. A missing asset counts. */
function isProblem(message) {
  const isRefusal = message.text().startsWith("Failed to load resource") && !/\.(js|css|svg)$/.test(message.location().url);
  return message.type() === "error" && !isRefusal;
}

/** Runs the flows in their order, and ends the program. */
export async function run(flows) {
  setTimeout(() => assert.fail("the flows do not end"), WHOLE);
  for (const [name, flow] of Object.entries(flows)) {
    const begun = Date.now();
    await flow().catch((error) => problems.push(error.stack));
    if (problems.length) process.exitCode = 1;
    console.error([`  ${problems.length ? "FAILED" : "ok"}: ${name} (${Date.now() - begun} ms)`, ...problems.splice(0)].join("\n"));
  }
  await browser?.close();
  process.exit();
}
