// needs: postgres
import { startShards } from "@quorate/lab/servers/shards.ts";
import { test } from "tap";
import { linesTo, reportingTo } from "../src/report.ts";
import { checkLoginTriggers } from "../src/shards/layout.ts";

test("login triggers are checked before a second shard is made", async (t) => {
  const shards = await startShards(t, 1);
  const admin = await shards.direct("s1");
  const greet = (body: string): string =>
    `create or replace function public.greet() returns event_trigger language plpgsql as 'begin ${body}; end'`;
  const warnings = async (): Promise<string[]> => {
    const lines: string[] = [];
    const note = (line: string) => lines.push(line);
    const home = { socketDirectory: shards.servers[0]?.socketDirectory ?? "", port: 5432 };
    await reportingTo(linesTo({ log: note, error: note }), () => checkLoginTriggers(home));
    return lines;
  };
  t.same(await warnings(), []);
  const record = "insert into public.arrivals values (session_user)";
  await admin.query("set quorate.everywhere = on");
  await admin.query(`create table public.arrivals (who name); ${greet(record)};
    create event trigger greet on login execute function public.greet()`);
  await t.rejects(warnings(), { code: "refused", message: /database app.*"greet" uses "arrivals"/ });
  await admin.query(greet(`if pg_is_in_recovery() then return; end if; ${record}`));
  t.match(await warnings(), [/database app.*"greet" uses "arrivals", so it may/]);
});
