/** Hands out the blocks of sequences to raw shards, in the place of their sidecars. */
import { poll } from "@quorate/common";
import type { RawShards } from "@quorate/lab/servers/shards.ts";
import type { Test } from "tap";

/** Until the test ends. */
export async function handOutBlocks(t: Test, { servers }: Pick<RawShards, "servers">): Promise<void> {
  const admins = await Promise.all(servers.map((server) => server.connect("", "app")));
  let ended = false;
  const handOut = async (): Promise<boolean> => {
    for (const admin of admins.slice(1)) {
      for (const { sequence, count } of (await admin.query("select * from quorate.wanted_blocks()")).rows) {
        const block = await admins[0]?.query("select * from quorate.take_block($1, $2)", [sequence, count]);
        const { low, high } = block?.rows[0] ?? {};
        await admin.query("select quorate.add_block($1, $2, $3)", [sequence, low, high]);
      }
    }
    return ended;
  };
  const handing = poll(handOut, { what: "the end of the test", timeoutMs: 300_000 });
  t.teardown(async () => {
    ended = true;
    await handing;
    await Promise.all(admins.map((each) => each.end()));
  });
}
