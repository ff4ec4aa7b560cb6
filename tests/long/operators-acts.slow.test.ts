// needs: postgres
// timeout: 30 minutes
/**
 * Each act of operators-acts/table.ts is harmless, refused, or named by `status` within 30 s.
 * QUORATE_ACTS is a pattern for the groups to run.
 * The named acts are the group "named", and their texts match, too.
 */

import { join } from "node:path";
import { waitForArchiver } from "@quorate/backup/archiver-wait.ts";
import { messageOf, poll, runAsPostgres } from "@quorate/common";
import { ownSession } from "@quorate/common/postgres/local-sql.ts";
import { failedChecks, isChecked } from "@quorate/consensus";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { formatPicture, isWhole } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { restored } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { preparedTransactions } from "@quorate/sidecar/checks/prepared-probe.ts";
import type { Sql } from "@quorate/sidecar/checks/probe.ts";
import pg from "pg";
import t, { type Test } from "tap";
import {
  type Act,
  harmless,
  leadersRefusal,
  type NamedAct,
  named,
  type Step,
} from "./operators-acts/table.ts";

t.setTimeout(30 * 60_000);
const chosen = new RegExp(process.env["QUORATE_ACTS"] ?? "");
const namedWithinMs = 30_000;
const patiently = { timeoutMs: 90_000, intervalMs: 1_000 };

const cluster = await TestCluster.start(t, {
  asMachines: false,
  backup: true,
  gateway: true,
  settings: { max_prepared_transactions: "5", allow_alter_system: "on" },
});
await cluster.down();
await quorate("certs", "init", "--dir", cluster.dir);
await cluster.up();
cluster.reopen();

/** Sessions stay open until the group ends, so that what they have begun is forgotten rather than ended. */
const sessions: pg.Client[] = [];
const endSessions = () => Promise.all(sessions.splice(0).map((client) => client.end()));
t.teardown(endSessions);

const superuser = (of: TestCluster, id: string, database: string): pg.ClientConfig => ({
  ...of.superuser(id, database),
  options: `${ownSession} -c event_triggers=off -c idle_in_transaction_session_timeout=0`,
});

async function take(step: Step, id: string): Promise<void> {
  if ("shell" in step) {
    await runAsPostgres("sh", ["-c", step.shell], { cwd: join(paths.node(cluster.dir, id), "data") });
    return;
  }
  const client = new pg.Client(superuser(cluster, id, step.database ?? "postgres"));
  client.on("error", () => undefined);
  await client.connect();
  sessions.push(client);
  for (const statement of step.sql) {
    await client.query(statement);
  }
  if (!step.sql.join().includes("forgotten")) {
    await sessions.pop()?.end();
  }
}

const titleOf = ({ does }: Act): string => ("shell" in does ? does.shell : does.sql.join("; "));

async function nodesFor({ on }: Act): Promise<string[]> {
  const leader = await cluster.leader();
  const followers = cluster.ids.filter((id) => id !== leader);
  return { leader: [leader], follower: followers.slice(0, 1), all: [...followers, leader] }[on ?? "all"];
}

function untilGreen(of: TestCluster) {
  return of.waitForPicture(
    "a status without alarms",
    (picture) =>
      isWhole(picture) && picture.nodes.every((node) => isChecked(node) && failedChecks(node).length === 0),
    patiently,
  );
}

let marks = 0;

/** As an application does. Each mark is a row that must survive. */
async function mark(): Promise<void> {
  const insert = `insert into public.marks values (${++marks})`;
  await withClient({ connectionString: gatewayUrl(cluster.open) ?? "" }, (client) => client.query(insert));
}

async function goesOn(test: Test): Promise<void> {
  await untilGreen(cluster);
  await mark();
  const first = await cluster.leader();
  await done(test, cluster, "switchover");
  await cluster.waitForLeader((id) => id !== first);
  await untilGreen(cluster);
  await mark();
  await endSessions();
  await done(test, cluster, "cluster", "restart");
  await done(test, cluster, "cluster", "set", `temp_buffers=${8 + marks}MB`);
  await done(test, cluster, "backup", "now");
  await mark();

  const second = await cluster.leader();
  cluster.killPostgres(second);
  await untilGreen(cluster);
  await mark();
  const switchWal = "select pg_walfile_name(pg_switch_wal() - 1) as name";
  await withClient(superuser(cluster, await cluster.leader(), "postgres"), async (client) => {
    const { name } = (await client.query(switchWal)).rows[0];
    await waitForArchiver(async (sql, values) => (await client.query(sql, values)).rows, name, {
      what: `${name} to be archived`,
      ...patiently,
    });
  });
  await test.test("restore", async (sub) => {
    const copy = await restored(sub, cluster, ["latest"], /(?:)/);
    await untilGreen(copy);
    const { rows } = await withClient(superuser(copy, await copy.leader(), "app"), (client) =>
      client.query("select count(*)::int from public.marks"),
    );
    sub.same(rows, [{ count: marks }], "the restored cluster has every row");
  });
}

/** The check waits for minutes, so it is asked directly. */
async function namesPrepared(test: Test): Promise<void> {
  await withClient(superuser(cluster, await cluster.leader(), "postgres"), async (client) => {
    const sql: Sql = async (text, values = []) => (await client.query(text, [...values])).rows;
    test.equal(await preparedTransactions({ sql }), null, "a young prepared transaction is nobody's mistake");
    test.match(await preparedTransactions({ sql }, 0), {
      mend: /database "app": .*ROLLBACK PREPARED 'forgotten'/,
    });
  });
}

await withClient({ connectionString: gatewayUrl(cluster.open) ?? "" }, (client) =>
  client.query("create table marks (n int)"),
);

// All are queued at once, because tap ends when its queue is empty.
for (const [group, acts] of Object.entries(harmless).filter(([name]) => chosen.test(name))) {
  t.test(group, { timeout: 600_000 }, async (test) => {
    await untilGreen(cluster);
    try {
      for (const act of acts) {
        for (const id of await nodesFor(act)) {
          const error = await take(act.does, id).then(() => "", messageOf);
          test.match(error, act.refused ?? /^$/, `${id}: ${titleOf(act)}`);
        }
      }
      await goesOn(test);
      if (acts.some((act) => titleOf(act).includes("prepare transaction"))) {
        await namesPrepared(test);
      }
    } finally {
      for (const act of acts.toReversed()) {
        for (const id of await nodesFor(act)) {
          await (act.undo && take(act.undo, id));
        }
      }
    }
  });
}

async function isNamed(test: Test, act: NamedAct, id: string): Promise<void> {
  await take(act.does, id);
  let status = "";
  const says = async (): Promise<boolean> => {
    status = formatPicture(await cluster.picture());
    const lines = status.split("\n").filter((line) => new RegExp(`^CHECK FAILED on [^:]*${id}`).test(line));
    return lines.some((line) => act.named.test(line));
  };
  const limits = { what: "an alarm", timeoutMs: namedWithinMs, intervalMs: 1_000 };
  const isSaid = await poll(says, limits).catch(() => false);
  test.ok(isSaid, titleOf(act), isSaid ? {} : { status });
  test.comment(status.match(new RegExp(`^CHECK FAILED on [^:]*${id}.*\n.*`, "gm"))?.join("\n") ?? "");
  await take(act.undo, id);
}

const chosenNamed = named.filter((act) => chosen.test("named") || chosen.test(titleOf(act)));

if (chosenNamed.length > 0) {
  t.test("named", { timeout: 1_200_000 }, async (test) => {
    await untilGreen(cluster);
    const leader = await cluster.leader();
    const waiting = chosenNamed.filter(({ on }) => on !== "leader");
    const untilWell = (id: string) =>
      poll(async () => failedChecks(await cluster.pictureOf(id)).length === 0, {
        what: `${id} to be well`,
        ...patiently,
      });
    await Promise.all(
      cluster.ids
        .filter((id) => id !== leader)
        .map(async (id) => {
          for (let act = waiting.shift(); act !== undefined; act = waiting.shift()) {
            await isNamed(test, act, id);
            await untilWell(id);
          }
        }),
    );
    for (const act of chosenNamed.filter(({ on }) => on === "leader")) {
      await isNamed(test, act, leader);
    }
    await goesOn(test);
  });
}

/** The followers' logins fail, but only at this leader. */
async function isMendedBy(
  test: Test,
  command: (leader: string, follower: string) => string[],
): Promise<void> {
  await untilGreen(cluster);
  const leader = await cluster.leader();
  const [follower = ""] = cluster.ids.filter((id) => id !== leader);
  await take(leadersRefusal.does, leader);
  const areAllRefused = async (): Promise<boolean> => {
    // Unless an operator asks, a follower tries its logins on the leader only every five minutes.
    await quorate("status", "--dir", cluster.dir);
    const { nodes } = await cluster.picture();
    return nodes.every((node) => failedChecks(node).some(({ name }) => name === "replication_login"));
  };
  await poll(areAllRefused, { what: "all nodes to be refused", ...patiently });
  await done(test, cluster, ...command(leader, follower));
  await cluster.waitForLeader((id) => id !== leader);
  await take(leadersRefusal.undo, leader);
  await untilGreen(cluster);
  await mark();
}

if (chosen.test("refusal")) {
  t.test(
    "a refusal at the leader alone doesn't prevent what mends it",
    { timeout: 600_000 },
    async (test) => {
      await isMendedBy(test, (_, follower) => ["switchover", "--to", follower]);
      await isMendedBy(test, (leader) => ["node", "restart", leader]);
    },
  );
}
