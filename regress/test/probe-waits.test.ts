// needs: postgres
/**
 * Two rivals for one unique value may see each other's rows again and again. One server has no deadlock then, so neither may
 * be listed as waiting for the other. The test plays the gateway.
 */
import { on } from "node:events";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import { test } from "tap";
import { keyOn, Session, startShards } from "../lib/shards.ts";

test("a probe waits for a holder only while others pass over its own row", async (t) => {
  const { server, s2, everywhere } = await startShards(t);
  await everywhere(
    "create table tags (k int not null, name text unique); select quorate.shard_table('tags', 'k')",
  );
  const connect = async () =>
    new Session(
      await server.connect(`-c quorate.report_settings=on -c quorate_sharding.gateway=${sqlVersion}`, "s2"),
    );
  const [asker, gateway] = [await connect(), await connect()];
  await asker.run(`set quorate.map = '${await s2.value("select quorate.map_version()")}'`);
  const notices = on(asker.client, "notice");
  const nextSeat = async (): Promise<string> =>
    /^probe \S+ (\S+)/.exec((await notices.next()).value?.[0].message)?.[1] ?? nextSeat();
  const inserted = asker.run(`insert into tags values (${keyOn.s2}, 'a')`);

  for (const [moment, holders, answer] of [
    ["at first", "", "open rival"],
    ["after a collision", "", "free @"],
    ["in its last probe", "", "open rival"],
    ["after another collision", "", "open rival"],
    ["when the rival has gone on", "rival", "free @"],
    ["when the rival has rolled back", "", "free @"],
  ] as const) {
    const seat = await nextSeat();
    t.equal(
      await s2.value("select coalesce(string_agg(holder, ' '), '') from quorate.waits()"),
      holders,
      moment,
    );
    await gateway.run(
      `set local quorate.deciding = probe; select quorate.answer_probes(array['${seat} ${answer}'])`,
    );
  }
  await t.resolves(inserted);
  await Promise.all([asker.client.end(), gateway.client.end()]);
});
