// needs: postgres
// timeout: 30 minutes
/** Through a node's directory the cluster is one of machines, so the leader's sidecar runs the growth controller. */
import { poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";
import { rowsAt } from "../../bench/growth-load.ts";
import { command, startProduction } from "../../bench/lib/production.ts";

test("it advises, asks for a shard, and gives that to a dominating tenant", {
  timeout: 30 * 60_000,
}, async (t) => {
  const home = await startProduction(t, { shards: 2, args: ["--nodes", "1"] });
  const url = (await command(home, ["url"])).trim();
  const run = (line: string) => command(home, line.split(" "));
  const auto = (line: string) =>
    quorate("reshard", "auto", ...line.split(" "), "--dir", paths.node(home.dir, "n1"));
  const untilReport = async (pattern: RegExp): Promise<void> => {
    let last = "";
    const says = async (): Promise<boolean> => {
      last = (await auto("--json")).stdout;
      return pattern.test(last);
    };
    await poll(says, {
      what: `a report like ${pattern}`,
      timeoutMs: 600_000,
      intervalMs: 4_000,
      seen: () => last,
    });
  };

  t.match(JSON.parse((await auto("--json")).stdout), { settings: { mode: "off" }, report: null });
  t.match((await auto("on")).stderr, /needs a limit/);
  t.match((await auto("on --window 25:00-03:00")).stderr, /times in UTC/);
  t.match((await auto("on --max-size 1MB")).stderr, /no database is sharded/);
  await run("database shard app --accept-limits");
  await rowsAt(
    url,
    `create table docs ("Tenant" text, id int, body text, primary key ("Tenant", id)); select quorate.shard_table('docs', 'Tenant')`,
    `insert into docs select case when n % 5 < 3 then 'o''hara' else n::text end, n, repeat('x', 180) from generate_series(1, 5000) n`,
  );

  await auto("advise --max-size 1MB --max-load 50 --for 1s --max-pause 10s");
  await untilReport(/only advice/);
  const status = await run("status");
  t.comment(status);
  t.match(status, /GROWTH NEEDS ATTENTION: .* give the key with (59|60)\S* % of the size/);
  t.notMatch(status, /hara/, "the status names no tenant");

  t.match((await auto("on")).stderr, /--accept-limits/);
  await auto("on --accept-limits");
  await untilReport(/needs a spare shard/);
  home.killPostgres("n1");
  home.killSidecar("n1");
  await untilReport(/needs a spare shard/); // a new controller says so, because no report is stored
  await run("shard add --accept-limits");
  await untilReport(/no shard exceeds a limit/);
  const tenantsSql = 'select "Tenant", count(*)::int from docs group by 1';
  t.same(await rowsAt(url, "set quorate.shard = s2", tenantsSql), [{ Tenant: "o'hara", count: 3_000 }]);
  t.match(JSON.parse((await auto("off --json")).stdout), { settings: { maxLoad: 50 }, report: null });

  const name = home.open.file.cluster;
  const split = `reshard split ${name} --into ${name},s3 --dry-run --by`;
  t.match(await run(`${split} size`), /s3 gets (4[5-9]|5[0-4])\S* %/);
  await t.rejects(run(`${split} load`), /too few keys/);
  const reads = Array.from({ length: 40 }, (_, at) => `select from docs where "Tenant" = '${5 * at + 4}'`);
  const measured = new AbortController();
  const byLoad = run(`${split} load`).finally(() => measured.abort());
  while (!measured.signal.aborted) {
    await rowsAt(url, ...reads);
  }
  t.match(await byLoad, /Of the measured load/);
});
