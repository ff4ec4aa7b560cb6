/** A leader that fills its log without its quorum, and dies. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Test } from "tap";

const moreThanASegment = 17 * 1024 ** 2;

/**
 * The leader, without its quorum, executes `sql`, which fills segments that nobody else has; then it dies, Postgres and
 * sidecar. `afterwards`: while nobody else works yet. None of these segments may ever be archived.
 */
export async function dieWithTail(
  t: Test,
  cluster: TestCluster,
  leader: string,
  sql: string,
  afterwards: () => void = () => undefined,
): Promise<void> {
  const others = cluster.ids.filter((id) => id !== leader);
  // A running checkpoint could lock a page that `sql` needs, and then wait for the quorum before it writes the page.
  await withClient(cluster.superuser(leader), (client) => client.query("checkpoint"));
  for (const id of others) {
    process.kill(cluster.sidecarPid(id), "SIGSTOP");
  }
  try {
    for (const id of others) {
      cluster.killPostgres(id);
    }
    const hopeless = withClient(cluster.superuser(leader), async (client) => {
      // On a busy machine the leader's read lease may have run out before this begins.
      await client.query("set quorate.read_proof = none");
      await client.query("set statement_timeout = 0");
      await client.query(sql);
    }).then(
      () => "acknowledged",
      (error: Error) => error.message,
    );
    let ended: string | undefined;
    void hopeless.then((how) => {
      ended = how;
    });
    const tailBytes = await poll(
      async () => {
        if (ended !== undefined) {
          throw new Error(`the transaction has ended: ${ended}`);
        }
        const bytes = await withClient(cluster.superuser(leader, "postgres"), async (client) => {
          await client.query("set quorate.read_proof = none");
          const position =
            "select (pg_current_wal_flush_lsn() - commit_lsn)::bigint as bytes from quorate.status()";
          return Number((await client.query(position)).rows[0]?.bytes);
        });
        return bytes > moreThanASegment ? bytes : undefined;
      },
      { what: "a tail of more than a segment", timeoutMs: 120_000 },
    );
    t.ok(tailBytes > 0, `a tail of ${tailBytes} bytes`);
    process.kill(cluster.sidecarPid(leader), "SIGKILL");
    cluster.killPostgres(leader);
    afterwards();
    // Its backend may outlive the postmaster for a moment, and meet what `afterwards` does to its files.
    t.not(await hopeless, "acknowledged", "nobody was told that the tail is committed");
  } finally {
    for (const id of others) {
      process.kill(cluster.sidecarPid(id), "SIGCONT");
    }
  }
}
