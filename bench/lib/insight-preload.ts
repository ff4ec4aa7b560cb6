/**
 * Every Node process of the cluster loads this first (insight-switch.ts). It lets a benchmark stop and start the
 * gateway's counting and the sidecar's sampling while they run. The product has no such switch, because a node that
 * doesn't sample would give no warnings. This file runs from a copy, so it imports only Node's own modules.
 */
import { readFileSync, watch, writeFileSync } from "node:fs";
import { registerHooks } from "node:module";
import path from "node:path";

const directory = import.meta.dirname;
const wishFile = path.join(directory, "wish");
const insightSwitch = { isOn: true };
const patched: string[] = [];

/** The timers go on, and skip their work. A timer that was started again for each turn would never fire in a short one. */
const patches = [
  {
    name: "Queries",
    file: "/gateway/src/backend/queries.ts",
    // Neither the batch nor the counting of it may go on. Sharded statements, which bypass the batch, aren't measured.
    text: "if (settings !== this.#settings",
    replacement: "if (!insightSwitch.isOn) return; if (settings !== this.#settings",
  },
  {
    name: "Sampler",
    file: "/sidecar/src/history/sampler.ts",
    text: "() => this.#tick()",
    replacement: "() => (insightSwitch.isOn ? this.#tick() : this.#untilNextMs(readMs))",
  },
  {
    name: "UsageCollector",
    file: "/sidecar/src/usage/usage-collector.ts",
    text: "() => this.#tick()",
    replacement: "() => insightSwitch.isOn && this.#tick()",
  },
];

function obey(): void {
  const wish = readFileSync(wishFile, "utf8");
  // The file is empty for a moment while it is written.
  if (wish !== "") {
    insightSwitch.isOn = wish.startsWith("on");
    writeFileSync(path.join(directory, "obeyed", String(process.pid)), `${wish} ${patched.join(" ")}`);
  }
}

Reflect.set(globalThis, "insightSwitch", insightSwitch);

registerHooks({
  load(url, context, next) {
    const loaded = next(url, context);
    const patch = patches.find(({ file }) => url.endsWith(file));
    if (patch === undefined) {
      return loaded;
    }
    const parts = Buffer.from(loaded.source as string)
      .toString()
      .split(patch.text);
    if (parts.length !== 2) {
      throw new Error(`the benchmark's switch needs "${patch.text}" exactly once in ${patch.file}`);
    }
    if (patched.push(patch.name) === 1) {
      watch(wishFile, obey).unref();
    }
    return { ...loaded, source: parts.join(patch.replacement) };
  },
});
