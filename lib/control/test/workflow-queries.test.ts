// needs: postgres
import { startShards } from "@quorate/lab/servers/shards.ts";
import tap, { test } from "tap";
import { predictPause } from "../src/shards/predict-pause.ts";
import { Sessions } from "../src/shards/sessions.ts";
import { allWorkflows } from "../src/workflows/records.ts";
import { describeWorkflow } from "../src/workflows/view.ts";

const shards = await startShards(tap, 1);
const server = { socketDirectory: shards.servers[0]?.socketDirectory ?? "", port: 5432 };

test("the reason of a failed switch is shown until another command has succeeded", async (t) => {
  await using sessions = new Sessions();
  const client = await sessions.open(server, "postgres");
  const shownAfter = async (sql: string): Promise<string> => {
    await client.query(sql);
    const all = await allWorkflows({} as never, async (text) => (await client.query(text)).rows);
    return all.flatMap(describeWorkflow).join("\n");
  };
  const orderSql = "select quorate.order_workflow('w', 'switch')";
  const answerSql = (isDone: boolean, text: string): string =>
    `update quorate.workflow_records set answer_number = order_number, answer_done = ${isDone}, answer = '${text}'`;
  await client.query(`create extension quorate_workflows; select quorate.start_workflow('w', 'move', '', '{}');
    update quorate.workflow_records set state = 'following'`);
  t.notMatch(await shownAfter(orderSql), "failed");
  t.match(await shownAfter(answerSql(false, "held up")), /last switch +failed: held up/);
  t.match(await shownAfter(orderSql), /asked to switch.*last command +failed: held up/s);
  t.notMatch(await shownAfter(answerSql(true, "the new side serves")), "failed");
});

test("the predicted pause of a move includes the time for placing its tables", async (t) => {
  const home = await shards.direct("s1");
  const define = (sql: string) => home.query("select quorate.unguarded($1)", [sql]);
  const hold = (move: string, table: string, to: object) =>
    home.query("insert into quorate.held (move, relation, places, premises) values ($1, $2, $3, '{}')", [
      move,
      table,
      { old: { shard: "s1", rows: "true" }, new: to },
    ]);
  await (await shards.client()).query(
    "create table a (id int primary key); create table b (id int); create table c (id int)",
  );
  await hold("move", "a", { shard: "s2" });
  await hold("move", "b", { shard: "s2" });
  await hold("reshard", "c", { shard: "s1", rows: "false" });
  const predicted = (move: string) => predictPause(server, "app", move);
  t.has(await predicted("move"), { tables: 2, locks: 10 });

  await define("alter function quorate.wanted_link_triggers rename to absent");
  await define(`create function quorate.wanted_link_triggers(oid) returns table (id oid, slept text)
    language sql as 'select $1, pg_sleep(0.05)::text'`);
  t.ok((await predicted("move")).ms >= 104 + 5 * 2 * 50, "the trial is a fifth of the work");
  t.equal((await predicted("reshard")).ms, 102, "a reshard keeps the places");
});
