// needs: postgres
/** The answer to a commit on shards is lost with its connection, and the client still gets it. */
import t from "tap";
import { Connection } from "../src/backend/connection.ts";
import { EarlierCommits } from "../src/shards/connections/earlier-commits.ts";
import { startShards } from "./lib/shards.ts";

const shards = await startShards(t);
const client = await shards.client();
await client.query(
  "create table items (k int not null, n int unique); select quorate.shard_table('items', 'k')",
);

/** The next answer that has this text never arrives. */
let losing: string | undefined;
const { data } = Connection.prototype;
Connection.prototype.data = function (bytes, start, end) {
  if (losing !== undefined && bytes.subarray(start, end).includes(losing)) {
    losing = undefined;
    this.lose("lost");
  } else {
    data.call(this, bytes, start, end);
  }
};
const count = async (condition: string) =>
  (await client.query(`select from items where ${condition}`)).rowCount;

t.test("a statement for one shard, on the general and on the fast path", async (t) => {
  await client.query("insert into items select k, k from generate_series(1, 8) k");
  for (let k = 1; k <= 8; k++) {
    const noted = t.capture(EarlierCommits.prototype, "add", EarlierCommits.prototype.add);
    losing = "DELETE 1";
    const { rows, rowCount } = await client.query("delete from items where k = $1 returning n", [k]);
    t.same([rows, rowCount, losing, await count(`k = ${k}`)], [[{ n: k }], 1, undefined, 0]);
    t.equal(noted().length, 1, "the session's next commit is ordered after it");
    noted.restore();
  }
});

t.test(
  "a COMMIT on one shard, with a second one that has read, and with two that have written",
  async (t) => {
    for (const [work, rows] of [
      ["insert into items values (1, null)", 1],
      ["select from items; insert into items values (1, null)", 1],
      ["insert into items select generate_series(1, 8), null", 8],
    ] as const) {
      await client.query(`begin; ${work}`);
      losing = "COMMIT\0";
      t.same([(await client.query("commit")).command, losing], ["COMMIT", undefined], work);
      t.equal((await client.query("delete from items")).rowCount, rows);
    }
  },
);

t.test("a rollback to a savepoint of a lost transaction gets the error that can be retried", async (t) => {
  const codeOf = (sql: string) =>
    client.query(sql).then(
      ({ command }) => command,
      ({ code }) => code,
    );
  for (const work of [
    "insert into items values (1, null)",
    "insert into items select generate_series(1, 8), null",
  ]) {
    await client.query(`begin; ${work}; savepoint a`);
    losing = "INSERT 0 1";
    const codes = [await codeOf("insert into items values (1, null)"), await codeOf("rollback to a")];
    codes.push(await codeOf("rollback"));
    t.same([codes, await count("true")], [["40001", "40001", "ROLLBACK"], 0], work);
  }
});
