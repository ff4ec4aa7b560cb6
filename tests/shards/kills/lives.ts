/**
 * `node lives.ts CONFIG ADDON DETOURS`: one gateway after the other, each a process of its own, until one ends by itself.
 * Loading a gateway's code takes longer than all it does before the next kill. So it is loaded once, and each
 * gateway starts in a copy of this process. It reaches each Postgres through the port that DETOURS names.
 */
import { readFileSync, readlinkSync, writeSync } from "node:fs";
import path from "node:path";
import { createLogger } from "@quorate/common";
import { parseConfig, startGateway } from "@quorate/gateway";
import { Shared } from "@quorate/gateway/cluster/shared.ts";
import { loadParser } from "@quorate/gateway/facts/parser.ts";

const [file = "", addon = "", json = ""] = process.argv.slice(2);
const detours: Record<number, number> = JSON.parse(json);
const { wayTo } = Shared.prototype;

Shared.prototype.wayTo = function (this: Shared, endpoint) {
  return wayTo.call(this, { ...endpoint, port: detours[endpoint.port] ?? endpoint.port });
};

const config = parseConfig(JSON.parse(readFileSync(file, "utf8")), path.dirname(file));
const log = createLogger({ name: "gateway", level: "warn" });
await loadParser();
globalThis.gc?.();
process.dlopen({ exports: {} }, addon);

await startGateway({ config, log });
writeSync(1, `listening ${readlinkSync("/proc/self")}\n`); // process.pid is the original's
