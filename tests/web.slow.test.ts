// needs: postgres, alone
/** The page of what `npm start` makes. `npm test -- --slow tests/web` has all actions, lost quorums, shards and machines. */
import { existsSync } from "node:fs";
import { paths } from "@quorate/control/providers/local/files.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";
import { assertWithin } from "../scripts/lib/time-bound.ts";
import {
  carryOut,
  inspect,
  isCalm,
  needsBrowser,
  openPage,
  preview,
  shows,
  timeKill,
} from "./lib/browser.ts";

test("a leader is killed while the page is open", needsBrowser, async (t) => {
  const cluster = await TestCluster.prepare(t);
  const run = (line: string) => done(t, cluster, ...line.split(" "));
  const [link = ""] =
    /http:\S+#login=\S+/.exec(
      await run(`up --as-machines --no-backup --base-port ${cluster.basePort} --detach`),
    ) ?? [];
  const serves = () => existsSync(`${paths.node(cluster.dir, "n1")}/web.sock`);
  t.notOk(serves(), "no server runs before somebody looks");
  const page = await openPage(t, link);
  await shows(page, "Any one node may still fail, or a whole zone.");
  await shows(page, /has led for \d/);
  t.ok(serves(), "control");
  t.notMatch(page.url(), /login/, "the token has left the address bar");

  const early = await preview(page, "Restart", "n3");
  const { lossMs, nextLeaderMs } = await timeKill(page, (id) => cluster.killPostgres(id));
  t.comment(`the page showed the loss after ${lossMs} ms, and the next leader after ${nextLeaderMs} ms`);
  // web/suite.slow.test.ts demands one second.
  assertWithin(t, lossMs, 5_000, "until the loss is shown");
  await isCalm(page);
  t.match(await carryOut(early), /has changed since the preview, so nothing was done/);
  await shows(page, /Failover: n\d leads term/);
  await inspect(t, page, "story");

  const next = (await page.locator(".node.follower").first().getAttribute("data-node")) ?? "";
  t.match(await carryOut(await preview(page, "Switch over", next)), /^done$/m);
  t.equal(await cluster.leader(), next);
  t.match(await run("events"), /local( via \S+)? web: .* asked for "quorate switchover --to/);
  t.match((await quorate("web", "status", "--link", link)).stdout, /^Taking writes/);

  await run("web revoke local");
  await shows(page, "This login was revoked");
});
