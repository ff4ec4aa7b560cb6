// needs: postgres
/** If the node that `cluster recover` has chosen can't lead either, the command says why, and another one leads. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { chmod } from "node:fs/promises";
import path from "node:path";
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";

const cluster = await TestCluster.start(t);
const timeoutMs = 240_000;
const sql = (id: string, text: string) => withClient(cluster.superuser(id), (client) => client.query(text));

t.test("the recovery goes on with a node that has been repaired", async (test) => {
  const leader = await cluster.leader();
  await sql(leader, "create table items as select 1 as n");
  const walOf = new Map<string, string>();
  for (const id of cluster.ids) {
    walOf.set(id, path.join((await sql(id, "show data_directory")).rows[0].data_directory, "pg_wal"));
  }
  const setMode = (ids: readonly string[], mode: number) =>
    Promise.all(ids.map((id) => chmod(walOf.get(id) ?? "", mode)));
  // A node can still write to its open segment, but can't create the files of a new timeline.
  await setMode(cluster.ids, 0o500);
  // After a recovery, the directory of a node that is being copied may be gone.
  test.teardown(() => Promise.allSettled([...walOf.values()].map((wal) => chmod(wal, 0o700))));
  cluster.killPostgres(leader);
  const status = async () => (await quorate("status", "--dir", cluster.dir)).stdout;
  const isFailing = async () =>
    /elections have failed[\s\S]*(says|with): .*Permission denied/.test(await status());
  await poll(isFailing, { what: "failed elections", timeoutMs });

  let said = "";
  const begin = async () => {
    const child = spawn(process.execPath, [quorateBin, "cluster", "recover", "--dir", cluster.dir]);
    test.teardown(() => void child.kill());
    said = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (text) => {
        said += text;
      });
    }
    const ended = once(child, "close");
    await poll(() => child.exitCode !== null || said.includes("has begun"), { what: "an answer", timeoutMs });
    return child.exitCode === null ? { ended } : undefined;
  };
  // The command is refused at moments when too many of the nodes are restarting.
  const { ended } = await poll(begin, { what: "the recovery to begin", timeoutMs });
  const chosen = await poll(() => /waiting: (\w+) can't lead yet/.exec(said)?.[1], {
    what: "a failure",
    timeoutMs,
    seen: () => said,
  });
  await setMode(
    cluster.ids.filter((id) => id !== chosen),
    0o700,
  );
  await poll(() => said.includes("commits again"), { what: "a leader", timeoutMs, seen: () => said });
  test.comment(said);
  test.match(said, /n\d can't lead, so n\d is tried.*(says|with): .*Permission denied/);
  test.equal((await ended)[0], 0);
  const next = await cluster.leader();
  test.not(next, chosen);
  test.match(said, `The cluster commits again, with ${next}.`);
  test.match(said, "No acknowledged commit was lost. New commits are on one disk only");
  test.same((await sql(next, "table items")).rows, [{ n: 1 }]);
});
