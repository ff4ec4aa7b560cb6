/** The web page's server. A door starts it (orchestrator/src/web-door.ts), and it ends when nobody needs it. */
import { EventEmitter, once } from "node:events";
import { rmSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createLogger, keepHeapSmall } from "@quorate/common";
import { askKey, askRevocations } from "@quorate/control/access/web-logins.ts";
import { listedShards } from "@quorate/control/deployment/shard-set.ts";
import { findShardOrHome } from "@quorate/control/deployment/target.ts";
import { perform } from "@quorate/control/operations/index.ts";
import { linesTo, reportByDefault } from "@quorate/control/report.ts";
import { ClusterWatcher } from "./cluster-watcher.ts";
import { makeGuard } from "./guard.ts";
import { Insight } from "./insight.ts";
import { Jobs } from "./jobs.ts";
import { placeOfServer } from "./place.ts";
import { recent } from "./recent.ts";
import { routes } from "./routes.ts";

reportByDefault(linesTo(console));

const idleMs = 30_000;
/** Whoever has closed the tab may come back for the result. */
const afterJobMs = 600_000;
const tellAgainMs = 250;
const findAgainMs = 5_000;

const [ownDir = "", id = "", socketFile = ""] = process.argv.slice(2);
const { dir, whyNodesAreFixed } = placeOfServer(ownDir, id);
const log = createLogger({ name: "web" });
const news = new EventEmitter();
let toldAtMs = 0;
let telling: NodeJS.Timeout | undefined;
/** The first change goes out at once. A failover has many more, and needs the processor itself. */
function changed(): void {
  clearTimeout(telling);
  telling = setTimeout(
    () => {
      telling = undefined;
      toldAtMs = performance.now();
      news.emit("change");
    },
    Math.max(0, toldAtMs + tellAgainMs - performance.now()),
  );
}

const shards = recent(async () => listedShards(await findShardOrHome({ dir })));
/** Files are cheap to read, and nodes are not. */
const find = () => shards(dir === ownDir ? findAgainMs : 0);
const watcher = new ClusterWatcher(find, changed, log);
const jobs = new Jobs({ dir, server: id, find: () => shards(0), changed, log });
const insight = new Insight(({ name, input }) => perform(name, { dir }, input, { event: () => undefined }));
const guard = makeGuard(
  async () => askKey(await find()),
  async () => askRevocations(await find()),
);
const server = createServer(
  routes({ server: id, whyNodesAreFixed, guard, look: () => watcher.look(), jobs, insight, news, log }),
);

let requests = 0;
let usedAtMs = performance.now();
let workedAtMs = Number.NEGATIVE_INFINITY;
server.on("request", (_, response) => {
  requests += 1;
  response.once("close", () => {
    requests -= 1;
    usedAtMs = performance.now();
  });
});

function endIfIdle(): void {
  const nowMs = performance.now();
  workedAtMs = jobs.isBusy ? nowMs : workedAtMs;
  // Without its door it stays only for an action: the next door may be of another release.
  const isNeeded = process.connected
    ? requests > 0 || nowMs - usedAtMs < idleMs || nowMs - workedAtMs < afterJobMs
    : nowMs - workedAtMs < idleMs;
  if (!isNeeded) {
    server.close();
    process.exit(0);
  }
}

// If memory runs out, the kernel shall take this process first.
await writeFile("/proc/self/oom_score_adj", "1000").catch(() => undefined);
keepHeapSmall();
rmSync(socketFile, { force: true });
const umask = process.umask(0o177);
await once(server.listen(socketFile), "listening");
process.umask(umask);
setInterval(endIfIdle, 500);
process.once("disconnect", endIfIdle);
process.send?.("listening");
