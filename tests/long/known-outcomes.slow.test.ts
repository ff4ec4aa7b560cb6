// needs: postgres
/** The leader's PostgreSQL is killed QUORATE_KILLS times. Clients that retry after 40001 get no other error, and only true answers. */
import { poll, run, sendSignal } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";

const kills = Number(process.env["QUORATE_KILLS"] ?? 4);
const patienceMs = 180_000;

type Row = { readonly id: string; readonly client: number; readonly step: number; readonly token: string };
type Write = (connection: pg.Client, client: number) => Promise<Row[]>;

/** A write that ran twice would count twice, and one that ran again would have another id and token. */
const writeSql = (client: number | string): string =>
  `with counted as (update counters set step = step + 1 where client = ${client} returning client, step)
  insert into answers (client, step) select * from counted returning *`;

const writes: readonly Write[] = [
  async (connection, client) => (await connection.query(writeSql(client))).rows,
  async (connection, client) => (await connection.query(writeSql("$1"), [client])).rows,
  async (connection, client) =>
    (await connection.query({ name: "write", text: writeSql("$1"), values: [client] })).rows,
  async (connection, client) => {
    try {
      await connection.query("begin");
      const { rows } = await connection.query(writeSql("$1"), [client]);
      const { command } = await connection.query("commit");
      return command === "COMMIT" ? rows : [];
    } catch (error) {
      await connection.query("rollback");
      throw error;
    }
  },
];

t.test(`${kills} kills of the leader's PostgreSQL`, async (t) => {
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true });
  const connect = async (): Promise<pg.Client> => {
    const connection = new pg.Client({ connectionString: gatewayUrl(cluster.open) ?? "" });
    await connection.on("error", () => undefined).connect();
    t.teardown(() => connection.end().catch(() => undefined));
    return connection;
  };
  await cluster.waitUntilWhole(patienceMs);
  const checker = await connect();
  const clients = await Promise.all(
    [...writes, ...writes].map(async (write, id) => ({ id, write, connection: await connect(), steps: 0 })),
  );
  await checker.query(`create table counters as select generate_series(0, ${clients.length - 1}) as client, 0 as step;
    create table answers (id bigserial primary key, client int, step int, token uuid default gen_random_uuid())`);
  const answers: Row[] = [];
  const errors: string[] = [];
  let retries = 0;

  async function writeOnce(client: (typeof clients)[number]): Promise<void> {
    try {
      const rows = await client.write(client.connection, client.id);
      answers.push(...rows);
      if (rows.length !== 1 || rows[0]?.step !== ++client.steps) {
        errors.push(`client ${client.id} got ${JSON.stringify(rows)} in step ${client.steps}`);
      }
    } catch (error) {
      const { code, message } = error as pg.DatabaseError;
      if (code === "40001") {
        retries++;
      } else {
        errors.push(`client ${client.id}: ${code} ${message}`);
      }
    }
  }

  function moreSteps(count: number): Promise<unknown> {
    const wanted = clients.map(({ steps }) => steps + count);
    const isDone = () => errors.length > 0 || clients.every(({ id, steps }) => steps >= (wanted[id] ?? 0));
    return poll(isDone, { what: "the clients' writes", timeoutMs: patienceMs, intervalMs: 10 });
  }

  /** The clients write without a pause around the kill, and rest while the killed node comes back. */
  async function killUnderLoad(leader: string, withBackends: boolean): Promise<void> {
    const postmaster = cluster.postmasterPid(leader);
    let isRunning = true;
    const load = clients.map(async (client) => {
      while (isRunning && errors.length === 0) {
        await writeOnce(client);
      }
    });
    try {
      await moreSteps(3);
      // Backends that outlive their postmaster may still answer, or say what became of their requests.
      const children = withBackends
        ? (await run("ps", ["-o", "pid=", "--ppid", `${postmaster}`])).stdout
        : "";
      for (const pid of [postmaster, ...(children.match(/\d+/g) ?? []).map(Number)]) {
        sendSignal(pid, "SIGKILL");
      }
      await moreSteps(3);
    } finally {
      isRunning = false;
      await Promise.all(load);
    }
  }

  const stored = async (after = "0"): Promise<Row[]> =>
    (await checker.query("select * from answers where id > $1 order by id", [after])).rows;
  const inOrder = (rows: readonly Row[]): Row[] => rows.toSorted((a, b) => Number(a.id) - Number(b.id));

  let picture = await cluster.waitUntilWhole(patienceMs);
  let lastId = "0";
  for (let kill = 1; kill <= kills && t.passing(); kill++) {
    const [{ leader, term }, had, startMs] = [picture, answers.length, performance.now()];
    await killUnderLoad(leader ?? "", kill % 2 === 1);
    await cluster.waitForPicture("a new term", (now) => now.term > term, { timeoutMs: patienceMs });
    picture = await cluster.waitUntilWhole(patienceMs);
    const rows = await stored(lastId);
    const seconds = ((performance.now() - startMs) / 1000).toFixed(1);
    t.same(
      { errors, rows },
      { errors: [], rows: inOrder(answers.slice(had)) },
      `kill ${kill} of ${kills} (${leader}, ${seconds} s): ${answers.length} answers and ${retries} retries so far`,
    );
    lastId = rows.at(-1)?.id ?? lastId;
  }
  t.ok(JSON.stringify(await stored()) === JSON.stringify(inOrder(answers)), "the table has just the answers");
});
