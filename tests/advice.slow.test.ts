// needs: postgres
/** What `status` and other commands tell a person about a real cluster that is full, or whose sidecars are silent. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { codeOf, livePid, poll, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { answersCommand } from "@quorate/operator/objects/gateways.ts";
import pg from "pg";
import t from "tap";

const limits = { timeoutMs: 120_000, intervalMs: 2_000 };
const cluster = await TestCluster.start(t);
const leader = await cluster.leader();
const followers = cluster.ids.filter((id) => id !== leader);
const typed = (...words: string[]) => quorate(...words, "--dir", cluster.dir);

async function statusWith(pattern: RegExp): Promise<string> {
  let text = "";
  const look = async (): Promise<string | false> => {
    text = (await typed("status")).stdout;
    return pattern.test(text) && text;
  };
  return poll(look, { what: `status to say ${pattern}`, ...limits, seen: () => text });
}

t.test("a dry run says what would change", async (t) => {
  const { stdout } = await typed("node", "remove", followers[0] ?? "", "--dry-run");
  t.match(stdout, `${followers[0]} will leave the cohort`);
  t.notMatch(stdout, /new nodes/);
});

t.test("a pause of failover is in the audit trail, and fails the check", async (t) => {
  await typed("leader", "pause-failover", "10m");
  t.same([(await typed("status")).code, (await typed("status", "--check")).code], [0, 1]);
  await typed("leader", "resume-failover");
  await poll(async () => (await typed("status", "--check")).code === 0, { what: "no alarm", ...limits });
  t.match((await typed("events")).stdout, /pause-failover: .*paused for 10.*\n(.*\n)*.*resume-failover/);
});

t.test("the probe of a gateway's pod fails while the gateway is frozen", async (t) => {
  const [program = "", ...args] = answersCommand(cluster.node(leader).ports.pooler ?? 0);
  const answers = async (): Promise<boolean> => (await run(program, args, { okCodes: [0, 1] })).code === 0;
  const pid = livePid(join(cluster.dir, "nodes", leader, "pooler", "gateway.pid")) ?? Number.NaN;
  await poll(answers, { what: "the gateway to answer", ...limits });
  process.kill(pid, "SIGSTOP");
  t.equal(await answers().finally(() => process.kill(pid, "SIGCONT")), false);
  await poll(answers, { what: "the gateway to answer again", ...limits });
  t.notMatch(
    readFileSync(join(cluster.dir, "nodes", leader, "data", "postgresql.conf"), "utf8"),
    /^huge_pages/m,
    "initdb's setting doesn't stay",
  );
});

t.test("all connections are taken", async (t) => {
  const superuser = cluster.superuser(leader);
  await withClient(superuser, (client) => client.query("create role shop login"));
  const clients: pg.Client[] = [];
  t.teardown(() => Promise.all(clients.map((client) => client.end())));
  const fill = async (user: string): Promise<void> => {
    for (;;) {
      const client = new pg.Client({ ...superuser, user }).on("error", () => undefined);
      try {
        await client.connect();
      } catch (error) {
        return codeOf(error) === "53300" ? undefined : Promise.reject(error);
      }
      clients.push(client);
    }
  };
  // The cluster's own sessions come and go, so the places that they free are taken, too.
  const filledUntil = async (user: string, pattern: RegExp): Promise<string> => {
    let text = "";
    const look = async (): Promise<string | false> => {
      await fill(user);
      text = (await typed("status")).stdout;
      return pattern.test(text) && text;
    };
    return poll(look, { what: `status to say ${pattern}`, ...limits, seen: () => text });
  };
  const full = await filledUntil("shop", /connections: \d+ of \d+ connections are taken/);
  t.comment(full);
  t.match(full, /: \d+ by role "shop" in database "app" from \[local\] \(\d+ idle\)/);
  t.notMatch(full, /ALTER ROLE/);
  const fuller = await filledUntil("postgres", /even those for superusers: \d+ by role "shop"/);
  t.comment(fuller);
  t.notMatch(fuller, /ALTER ROLE/);
  t.equal(await cluster.leader(), leader);
});

t.test("followers whose sidecars don't answer still count", async (t) => {
  const pids = followers.map((id) => livePid(join(cluster.dir, "nodes", id, "sidecar.pid")) ?? Number.NaN);
  const signal = (name: NodeJS.Signals): void => void pids.map((pid) => process.kill(pid, name));
  t.teardown(() => signal("SIGCONT"));
  signal("SIGSTOP");
  const text = await statusWith(/^NO ANSWER from n\d, n\d\. Writes continue/);
  t.comment(text);
  t.match(text, /its sidecar doesn't answer: no \w+ within [\d.]+ s, but its Postgres streams$/m);
  t.match(text, /^SIDECAR HANGS on n\d, n\d: .* disk may hang/m);
  t.notMatch(text, /NO WRITE|cluster recover/);
  await t.resolves(
    withClient(cluster.superuser(leader), (client) => client.query("create table written ()")),
  );
});
