// How a program tells which of its checks are well: a line each, and 1 as its exit code if one is not.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

const SOON = 60_000;

export async function refused(status, words, promise) {
  await assert.rejects(promise, (error) => {
    assert.equal(error.statusCode, status, error.message);
    assert.match(error.message, words);
    return true;
  });
}

export async function until(what, probe) {
  for (const end = Date.now() + SOON; Date.now() < end; await sleep(50)) {
    const found = await probe();
    if (found) return found;
  }
  throw new Error(`no ${what} after ${SOON} ms`);
}

/** Runs each check; after one that failed `mend` removes what it left. */
export async function run(checks, mend = async () => {}) {
  let failed = 0;
  for (const [name, check] of Object.entries(checks)) {
    const begun = Date.now();
    try {
      await check();
      console.log(`ok      ${name} (${((Date.now() - begun) / 1000).toFixed(1)} s)`);
    } catch (error) {
      failed = 1;
      console.log(`FAILED  ${name}\n${error.stack}`);
      await mend();
    }
  }
  process.exit(failed);
}
