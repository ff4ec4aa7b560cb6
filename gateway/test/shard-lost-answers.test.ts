// needs: postgres
/**
 * A statement on a shard waits for an answer that the gateway can't deliver, as when the leader changes. The gateway
 * cancels it. Its client must get an error that applications retry, and not that of a cancel request which it never sent.
 */
import t from "tap";
import { ProbeLine } from "../src/shards/connections/probe-line.ts";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { startTwins } from "./lib/twins.ts";

t.setTimeout(300_000);
const twins = await startTwins(t);
const client = await twins.client();
await client.query(`create table tags (k int not null, name text unique); select quorate.shard_table('tags', 'k');
  create table labels (k int not null, name text unique deferrable initially deferred);
  select quorate.shard_table('labels', 'k');
  create function total() returns bigint language plpgsql as 'begin return (select count(*) from tags); end'`);
const insert = "insert into tags values (1, 'a')";
const commit = "begin; insert into labels values (1, 'a'); commit";
const lost = () => Promise.reject(new Error("the connection was lost"));

t.test("the verdict of a probe", async (t) => {
  const { call } = ProbeLine.prototype;
  t.capture(ProbeLine.prototype, "call", function (this: ProbeLine, routine, text) {
    return routine === "answer_probes" ? lost() : call.call(this, routine, text);
  });
  await t.rejects(client.query(insert), { code: "40001" });
  await t.rejects(client.query(commit), { code: "40001" }, "in a commit");
});

t.test("the rows for a function", async (t) => {
  t.capture(ShardSession.prototype, "askBeside", lost);
  await t.rejects(client.query("select total()"), { code: "40001" });
});

t.test("nothing was committed, so the retries work", async (t) => {
  await client.query(insert);
  await client.query(commit);
  t.same((await client.query("select total()")).rows, [{ total: "1" }]);
});
