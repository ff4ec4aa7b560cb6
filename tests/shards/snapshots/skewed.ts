/** `node skewed.ts CONFIG AHEAD_MS GAIN`: a gateway whose clock is wrong. It prints a line for each late snapshot. */
import { readFileSync, writeSync } from "node:fs";
import path from "node:path";

const [file = "", aheadMs = "0", gain = "0"] = process.argv.slice(2);
const { now } = Date;
Date.now = () => now() + Number(aheadMs);

// Only now: the gateway reads the time when it is loaded.
const { createLogger } = await import("@quorate/common");
const { parseConfig, startGateway } = await import("@quorate/gateway");
const { Tally } = await import("@quorate/gateway/stats/tally.ts");
const { heardClock, nextStamp } = await import("@quorate/gateway/shards/connections/clock.ts");
Tally.prototype.snapshotWasLate = () => void writeSync(1, "late\n");

// Only the clock of stamps runs fast. The native transport reads the system's, so timeouts would go wrong.
const tickMs = 50;
setInterval(() => heardClock(nextStamp(0) + BigInt(Math.round(tickMs * 1000 * Number(gain)))), tickMs);

const config = parseConfig(JSON.parse(readFileSync(file, "utf8")), path.dirname(file));
await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
writeSync(1, "listening\n");
process.stdin.resume().on("end", () => process.exit()); // with the test
