// needs: postgres, other-majors, root, own-network
// timeout: 60 minutes
/**
 * A host is installed as docs/fleet.md says, on XFS. A busy
 * database of QUORATE_MEGABYTES is branched there.
 */

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdtempSync, rmSync, statfsSync, statSync } from "node:fs";
import { networkInterfaces, tmpdir } from "node:os";
import { poll, run, sleep } from "@quorate/common";
import { binVariable } from "@quorate/lab/version.ts";
import t from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { main, query } from "./lib.ts";

if (Object.keys(networkInterfaces()).length > 0) {
  throw new Error('it needs a network of its own: use "npm test -- tests/fleet/machine.slow.test.ts"');
}
const megabytes = Number(process.env["QUORATE_MEGABYTES"] ?? 1_000);
await using ends = new AsyncDisposableStack();
const dir = mkdtempSync(`${tmpdir()}/qf-`);
ends.defer(() => rmSync(dir, { recursive: true }));
chmodSync(dir, 0o755);
const shell = (line: string) => void execFileSync("sh", ["-ec", line], { cwd: dir });
const quorate = async (words: string) =>
  JSON.parse(
    (
      await run(process.execPath, [main, ...words.split(" "), "--json", "--dir", `${dir}/fleet`], {
        timeoutMs: 600_000,
      })
    ).stdout,
  );
const freeMegabytes = (): number => {
  const { bfree, bsize } = statfsSync(`${dir}/disk`);
  return (bfree * bsize) / 2 ** 20;
};

shell("ip link set lo up; ip address add 10.77.0.1/32 dev lo");
shell(`truncate -s ${3 * megabytes + 2_000}M image; mkfs.xfs -q image; mkdir disk; mount -o loop image disk`);
ends.defer(() => shell("umount --lazy disk"));
await quorate("fleet init --host h1=10.77.0.1/a --no-backup --major 18");
shell("cp -r fleet/hosts/h1 disk/; chown -R postgres: disk/h1");
const owner = statSync(`${dir}/disk/h1`);
const service = spawn(process.execPath, [main, "fleet", "run", `${dir}/disk/h1`], {
  uid: owner.uid,
  gid: owner.gid,
  env: { ...process.env, [binVariable]: (await ensurePostgres()).bin },
  stdio: ["ignore", "ignore", "inherit"],
});
const exited = once(service, "exit");
ends.defer(async () => {
  service.kill();
  t.same(await exited, [0, null], "the service stops in good order");
});
await quorate("fleet up");
const shop = await quorate("fleet create shop");
// A row for each page.
await query(
  shop,
  `create table t with (fillfactor = 10) as select i, 0 as money, repeat('x', 700) from generate_series(1, ${128 * megabytes}) i; create index on t (i)`,
);
const branched = new AbortController();
let transfers = 0;
const load = (async () => {
  while (!branched.signal.aborted) {
    const other = 2 + ((transfers * 7_919) % (128 * megabytes - 1));
    await query(
      shop,
      `update t set money = money + 1 where i = 1; update t set money = money - 1 where i = ${other}`,
    );
    transfers++;
    await sleep(100);
  }
})();
await poll(() => transfers > 0, { what: "the load", timeoutMs: 120_000 });
const [before, free, startMs] = [transfers, freeMegabytes(), performance.now()];
const branch = await quorate("branch shop").finally(() => branched.abort());
const [tookMs, used] = [Math.round(performance.now() - startMs), Math.round(free - freeMegabytes())];
await load;
t.ok(
  used < megabytes / 4,
  `a branch of ${megabytes} MB took ${tookMs} ms and ${used} MB, beside ${transfers - before} transfers`,
);
t.same(
  await query(branch, `select count(*)::int, sum(money)::int, max(money) >= ${before} from t`),
  [128 * megabytes, 0, true],
  "it has all rows, all earlier transfers, and no half of one",
);

shell("cd fleet; rm -r hosts operator.pem ca.pem");
await quorate("fleet tend");
shell("cmp fleet/hosts/h1/tls/cert.pem disk/h1/tls/cert.pem");
await quorate("fleet upgrade");
t.same(await query(shop, "select 1"), [1], "fleet.json alone is enough for new certificates, and an upgrade");
