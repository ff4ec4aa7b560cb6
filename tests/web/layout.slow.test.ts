// needs: postgres
// timeout: 30 minutes
/** The page on a small phone, with made-up answers instead of a cluster. */
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { NodeView, ShardView, Topics } from "@quorate/web/api.ts";
import { pageFiles } from "@quorate/web/files.ts";
import { type Test, test } from "tap";
import { inspect, needsBrowser, openPage, shows } from "../lib/browser.ts";

const phone = { width: 360, height: 640 };
const at = "2027-01-02T03:00:00Z";

const node = (id: string, zone: string, change: Partial<NodeView> = {}): NodeView => ({
  id,
  zone,
  address: "10.0.1.1:5432",
  role: "follower",
  works: true,
  mayLead: true,
  stopped: false,
  lagBytes: 0,
  note: "streaming",
  ...change,
});

const shard: ShardView = {
  name: "main",
  writes: "yes",
  margin: { nodes: 1, vitalNodes: [], vitalZones: [] },
  leader: "n1",
  term: 2,
  policy: "majority",
  alarms: [],
  advice: [],
  findings: [
    {
      severity: "warning",
      check: "backup",
      summary: "Backups on n1: the newest backup is too old",
      cause: null,
      command: "quorate status",
    },
  ],
  nodes: [
    node("n1", "eu-west-1a", { role: "leader" }),
    node("n2", "eu-west-1b"),
    node("n3", "eu-west-1c"),
    node("n4", "eu-west-1c", { role: "observer", delaySeconds: 7_200 }),
  ],
  backup: null,
};

const topics: Partial<Topics> = {
  session: {
    name: "alice",
    role: "operate",
    expiresAt: at,
    server: "n1",
    verbs: ["switchover", "restart", "add", "remove", "policy"],
    policies: [],
  },
  overview: { at, shards: [shard], places: [] },
};

/** Returns a login link. Questions about the inside of the database get no answer. */
async function serve(t: Test): Promise<string> {
  const files = pageFiles();
  const events = Object.entries(topics).map(
    ([name, data]) => `event: ${name}\ndata: ${JSON.stringify(data)}\n\n`,
  );
  const server = createServer(({ url = "" }, response) => {
    const file = files.get(url);
    if (file !== undefined) {
      response.setHeader("content-type", file.type).end(file.body);
    } else if (url === "/api/v1/stream") {
      const timer = setInterval(() => response.write(events.join("")), 200);
      response.on("close", () => clearInterval(timer));
    }
  }).listen(0, "127.0.0.1");
  t.teardown(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}/#login=alice`;
}

/** It waits for a live picture, because a stale one has a longer headline. */
const measure = `document.querySelector(".verdict.good") && {
  headline: document.querySelector(".verdict").innerText,
  width: document.documentElement.scrollWidth,
  nodesEnd: [...document.querySelectorAll(".node")].at(-1).getBoundingClientRect().bottom,
}`;

test(
  "a phone's first screen has all nodes, and says that something needs attention",
  needsBrowser,
  async (t) => {
    const page = await openPage(t, await serve(t));
    await page.setViewportSize(phone);
    const seen = await page.waitForFunction<{ headline: string; width: number; nodesEnd: number }>(measure);
    const { headline, width, nodesEnd } = await seen.jsonValue();
    t.equal(width, phone.width, "nothing overflows");
    t.ok(nodesEnd <= phone.height, `the nodes end at ${nodesEnd} px`);
    t.match(headline, "1 finding needs attention");
    await shows(page.locator('[data-node="n4"]'), "follows n1, replays 2 h later");
    await inspect(t, page, "phone");
  },
);
