// needs: postgres
import { messageOf } from "@quorate/common";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import { test } from "tap";
import { linesTo, reportByDefault } from "../src/report.ts";
import { tellOfUncheckedCode } from "../src/workflows/code-check.ts";

test("a dry run fails if the extension leaves stored code unchecked", async (t) => {
  const { servers } = await startRawShards(t, 1, []);
  const home = await servers[0]?.connect("", "app");
  t.teardown(() => home?.end());
  const ask = async (sql: string): Promise<unknown[]> => (await home?.query(sql))?.rows ?? [];
  const define = (sql: string): Promise<unknown> => ask(`select quorate.unguarded($$${sql}$$)`);
  const check = (isDryRun: boolean): Promise<string> =>
    tellOfUncheckedCode(ask, "app", isDryRun).then(() => "ok", messageOf);
  const said: string[] = [];
  reportByDefault(linesTo({ log: (line) => said.push(line), error: () => undefined }));

  await define("create function public.one() returns int return 1");
  t.equal(await check(true), "ok", "control: this version checks it");
  await define("alter function quorate.code_obstacles rename to absent");
  t.match(await check(true), /functions and policies of database "app" were not checked/);
  t.equal(await check(false), "ok", "a workflow still starts");
  t.match(said, [/^warning: .* were not checked/]);
  await define("drop function public.one");
  t.equal(await check(true), "ok", "there is nothing to check");
});
