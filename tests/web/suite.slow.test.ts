// needs: postgres, alone
// timeout: 30 minutes
/** Every action through the page, and the page when things fail. It measures, so run it alone. */
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, renameSync } from "node:fs";
import { isAlive, livePid, poll, sendSignal } from "@quorate/common";
import { takePicture } from "@quorate/control/deployment/observe.ts";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { median } from "@quorate/lab/statistics.ts";
import { test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import {
  carryOut,
  inspect,
  isCalm,
  needsBrowser,
  openPage,
  press,
  preview,
  shows,
  timeKill,
} from "../lib/browser.ts";

const isDone = /^done$/m;
const serverOf = (cluster: TestCluster, id: string): number =>
  Number(
    execFileSync("pgrep", ["-P", String(cluster.sidecarPid(id)), "-f", "services/web-server/src/main.ts"]),
  );

test("every action, failovers, and a lost quorum", needsBrowser, async (t) => {
  const cluster = await TestCluster.prepare(t);
  const run = (line: string) => done(t, cluster, ...line.split(" "));
  const { webUrl } = JSON.parse(
    await run(`up --as-machines --base-port ${cluster.basePort} --detach --json`),
  );
  let page = await openPage(t, new URL(webUrl).origin);
  const act = async (title: string, choice: string) =>
    t.match(await carryOut(await preview(page, title, choice)), isDone, title);
  await inspect(t, page, "login");
  await page.getByLabel("Link or token").fill(webUrl);
  await page.keyboard.press("Enter");
  await shows(page, "You can restore");
  await withClient({ connectionString: gatewayUrl(cluster.open) }, async (client) => {
    await client.query("begin; select 1");
    await shows(page.locator(".node.leader"), /^[1-9]\d* session/);
    await inspect(t, page, "healthy");
  });

  await page.getByRole("button", { name: "Switch over" }).focus();
  for (const key of ["Enter", "Tab", "Tab", "Enter"]) {
    await page.keyboard.press(key);
  }
  await shows(page, "What will happen");
  await inspect(t, page, "preview");
  for (const key of ["Enter", "Tab", "Tab", "Enter"]) {
    await page.keyboard.press(key);
  }
  await shows(page.getByRole("dialog"), /^done$/);
  await page.keyboard.press("Escape");
  t.equal(
    await page.evaluate("document.activeElement.textContent"),
    "Switch over",
    "by keyboard; the focus returns",
  );

  for (let round = 0; round < 5; round++) {
    await isCalm(page);
    const { lossMs, nextLeaderMs } = await timeKill(page, (id) => cluster.killPostgres(id));
    assertWithin(t, lossMs, 1_000, "until the loss is shown");
    t.comment(`the next leader is shown after ${nextLeaderMs} ms`);
    await cluster.waitUntilWhole();
  }
  await isCalm(page);
  await shows(page, /Failover: n\d leads/);
  await inspect(t, page, "story");

  await press(await preview(page, "Restart", ""), "Carry it out");
  await shows(page, "It goes on if you close this page");
  await page.close();
  page = await page.context().newPage();
  await page.goto(webUrl);
  await shows(page, "quorate cluster restart: done");
  // The page of root's cluster has no rights to its files.
  const change = (title: string, choice: string, line: string) =>
    process.getuid?.() === 0 ? run(line) : act(title, choice);
  await change("Add a node", "b", "node add --zone b");
  await page.locator('.follower[data-node="n4"]').waitFor();
  await change("Remove a node", "n4", "node remove n4");
  await page.locator('[data-node="n4"]').waitFor({ state: "detached" });
  await change("Change policy", "two-zones", "policy set two-zones");
  await shows(page, "policy two-zones");

  const leader = await cluster.leader();
  const [one = "", other] = cluster.ids.filter((id) => id !== leader);
  await run(`node stop ${one}`);
  await shows(page, "No node to spare");
  await run(`node stop ${other} --force`);
  await shows(page, /^No writes$/);
  await page.goto(JSON.parse(await run("web login alice --role operate --json")).links[1]);
  await shows(page, /^No write is possible$/);
  await shows(page, "What the orchestrators think");
  await inspect(t, page, "no-quorum");
  await act("Start a node", one);
  await shows(page, "Taking writes");
});

test("machines: TLS, invitations, roles, and a server that fails", needsBrowser, async (t) => {
  const cluster = await TestCluster.prepare(t);
  const run = (line: string) => done(t, cluster, ...line.split(" "));
  const { webUrl } = JSON.parse(
    await run(`up --as-machines --no-backup --base-port ${cluster.basePort} --detach --json`),
  );
  const { links } = JSON.parse(await run("web login bob --json"));
  // A server that finds no local cluster around its node works as on a machine of its own.
  const file = paths.clusterFile(cluster.dir);
  renameSync(file, `${file}.away`);
  const page = await openPage(t, webUrl.replace("http:", "https:")).finally(() =>
    renameSync(`${file}.away`, file),
  );
  const invitation = await carryOut(await preview(page, "Add a node", "d"));
  t.match(invitation, /quorate node join \S+ --token \w+/);
  t.notMatch(await run("events"), /--token/);
  t.match((await quorate("web", "run", "switchover", "n2", "--link", links[0])).stderr, /may only look/);
  t.match((await quorate("web", "run", "switchover", "n2", "--link", webUrl)).stdout, /n2 leads term/);

  await page.goto(links[0]);
  await shows(page, "quorate node add --zone d: done");
  t.notMatch(await page.content(), /--token|Switch over/);
  await isCalm(page);
  const server = serverOf(cluster, "n1");
  t.comment(
    `the server's memory: ${/^Pss: +(.*)/m.exec(readFileSync(`/proc/${server}/smaps_rollup`, "utf8"))?.[1]}`,
  );
  sendSignal(server, "SIGSTOP");
  try {
    await shows(page, "has fallen silent");
    await inspect(t, page, "stale");
    cluster.killPostgres("n2");
    t.ok(await cluster.waitForLeader((id) => id !== "n2"), "a frozen server holds up no failover");
  } finally {
    sendSignal(server, "SIGKILL");
  }
  await isCalm(page);
  const second = serverOf(cluster, "n1");
  const sidecar = cluster.sidecarPid("n1");
  sendSignal(sidecar, "SIGSTOP");
  try {
    await press(page, "Look at n3");
    await shows(page, "bob may look · seen from n3");
    await shows(page, "its sidecar doesn't answer");
  } finally {
    sendSignal(sidecar, "SIGCONT");
  }
  await poll(() => !isAlive(second), { what: "the server to end when nobody looks", timeoutMs: 60_000 });
});

test("shards, a workflow, and orchestrators of their own", needsBrowser, async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 3 });
  const { links } = JSON.parse(await cluster.run("web", "login", "alice", "--role", "operate", "--json"));
  const page = await openPage(t, links.at(-1));
  await shows(page, "Any one node of each shard may still fail");
  await cluster.sql("create table orders (id int primary key, note text)");
  await cluster.sql("insert into orders select n, repeat('x', 500) from generate_series(1, 60000) n");
  await cluster.run("materialize", "notes", "select id, note from orders", "--throttle", "1MB", "--no-wait");
  await page.getByRole("progressbar").waitFor();
  await inspect(t, page, "shards");

  const second = page.getByRole("region", { name: "Shard s2" });
  t.match(
    await carryOut(await preview(page, "Add a node", "a", second)),
    isDone,
    "though the orchestrator restarts",
  );

  const home = cluster.shard("s1");
  const held = home.open.file.orchestrators.map(
    ({ id }) => livePid(paths.orchestratorPid(home.dir, id)) ?? Number.NaN,
  );
  await isCalm(page);
  const leader = await home.leader();
  held.map((pid) => sendSignal(pid, "SIGSTOP"));
  try {
    home.killPostgres(leader);
    await shows(page, "Writes are waiting on s1");
    await inspect(t, page, "failover");
    await shows(page, "No writes on s1");
    await shows(page, "none leads them");
  } finally {
    held.map((pid) => sendSignal(pid, "SIGCONT"));
  }
  await isCalm(page);
});

test("what viewers cost a failover", async (t) => {
  const cluster = await TestCluster.prepare(t);
  const run = (line: string) => done(t, cluster, ...line.split(" "));
  await run(`up --as-machines --no-backup --base-port ${cluster.basePort} --detach`);
  const { links, token }: { links: string[]; token: string } = JSON.parse(await run("web login bob --json"));
  const headers = { authorization: `Bearer ${token}` };
  for (const viewers of [0, 1, 16, 0, 1, 16]) {
    const over = new AbortController();
    for (const link of links) {
      for (let count = 0; count < viewers; count++) {
        const { body } = await fetch(new URL("/api/v1/stream", link), { headers, signal: over.signal });
        body?.pipeTo(new WritableStream()).catch(() => undefined);
      }
    }
    const serves = (id: string) => existsSync(`${paths.node(cluster.dir, id)}/web.sock`);
    await poll(() => viewers > 0 || !cluster.ids.some(serves), {
      what: "the servers to end",
      timeoutMs: 60_000,
    });
    const times: number[] = [];
    for (let round = 0; round < 11; round++) {
      const { leader, term } = await cluster.waitUntilWhole();
      const startMs = performance.now();
      cluster.killPostgres(leader ?? "");
      const isLed = (now: ClusterPicture) => now.leader !== null && now.term > term;
      await poll(() => takePicture(cluster.open).then(isLed), {
        what: "a leader",
        timeoutMs: 60_000,
        intervalMs: 20,
      });
      times.push(Math.round(performance.now() - startMs));
    }
    over.abort();
    t.comment(
      `${viewers} viewers at each node: a new leader after ${median(times)} ms (${times.join(", ")})`,
    );
  }
});
