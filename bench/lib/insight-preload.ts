/**
 * Every Node process of the cluster loads this first (insight-switch.ts). It lets a benchmark stop and start the
 * gateway's counting and the sidecar's sampling while they run. The product has no such switch, because a node that
 * doesn't sample would give no warnings. This file runs from a copy, so it imports only Node's own modules.
 */
import { readFileSync, watch, writeFileSync } from "node:fs";
import { registerHooks } from "node:module";
import path from "node:path";

type Method = (this: object, ...args: unknown[]) => unknown;

const directory = import.meta.dirname;
const wishFile = path.join(directory, "wish");
const parts = new Map<object, (isSuspended: boolean) => unknown>();
const patched: string[] = [];
let isOn = true;

function wrap(
  of: Record<string, Method | undefined>,
  name: string,
  make: (original: Method) => Method,
): void {
  const original = of[name];
  if (original === undefined) {
    throw new Error(`the benchmark's switch needs the method ${name}()`);
  }
  of[name] = make(original);
}

const onlyIfOn = (original: Method): Method =>
  function (a, b, c, d, e, f) {
    return isOn ? original.call(this, a, b, c, d, e, f) : undefined;
  };

const asPart = (original: Method): Method =>
  function (isSuspended) {
    parts.set(this, (wanted) => original.call(this, wanted || isSuspended));
    return original.call(this, isSuspended || !isOn);
  };

/** The sampler's session stays open while it is off, because otherwise each turn would pay for a login. */
const patches: readonly (readonly [file: string, owner: string, method: string, make: typeof asPart])[] = [
  ["/gateway/src/backend/queries.ts", "Queries", "ran", onlyIfOn],
  ["/sidecar/src/history/sampler.ts", "Sampler", "suspend", asPart],
  ["/sidecar/src/history/activity.ts", "ActivityReader", "close", onlyIfOn],
  ["/sidecar/src/usage/usage-collector.ts", "UsageCollector", "suspend", asPart],
];

function obey(): void {
  const wish = readFileSync(wishFile, "utf8");
  // The file is empty for a moment while it is written.
  if (wish !== "") {
    isOn = wish.startsWith("on");
    parts.forEach((suspend) => void suspend(!isOn));
    writeFileSync(path.join(directory, "obeyed", String(process.pid)), `${wish} ${patched.join(" ")}`);
  }
}

Reflect.set(globalThis, "patchForInsight", (at: number, prototype: Record<string, Method>) => {
  const [, owner, method, make] = patches[at] as (typeof patches)[number];
  wrap(prototype, method, make);
  if (patched.push(owner) === 1) {
    watch(wishFile, obey).unref();
  }
});

registerHooks({
  load(url, context, next) {
    const loaded = next(url, context);
    const at = patches.findIndex(([file]) => url.endsWith(file));
    const call = `\npatchForInsight(${at}, ${patches[at]?.[1]}.prototype);\n`;
    return at < 0 ? loaded : { ...loaded, source: Buffer.from(loaded.source as string).toString() + call };
  },
});
