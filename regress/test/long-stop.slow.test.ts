// needs: postgres
/** Whoever limits a stop can tell a checkpoint that writes from one that stands still. */
import { poll, sendSignal, watchCheckpoint } from "@quorate/common";
import { freezeReceiver, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

test("the checkpoint of a stop", async (t) => {
  const cluster = await threeNodes(t, undefined, ["autovacuum = off", "bgwriter_lru_maxpages = 0"]);
  const n1 = cluster.node("n1");
  const advances = watchCheckpoint(n1.pid());
  const write = "insert into t select generate_series(1, 50000)";
  await n1.sql(write);
  await n1.sql("checkpoint");
  t.notOk(advances(), "the checkpoint of a server that doesn't stop counts for nothing");
  await n1.sql(write);
  // Without its quorum it writes the pages, and then waits.
  const thaw = ["n2", "n3"].map((id) => freezeReceiver(cluster.node(id)));
  try {
    sendSignal(n1.pid(), "SIGINT");
    t.ok(await poll(advances, { what: "pages to be written", timeoutMs: 60_000 }));
    t.ok(await poll(() => !advances(), { what: "the checkpoint to stand still", timeoutMs: 60_000 }));
  } finally {
    for (const each of thaw) {
      each();
    }
  }
});
