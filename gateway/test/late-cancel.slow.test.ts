// needs: postgres
/**
 * A cancel request names a process, not a request: as long as one may still reach it, the process must be doing nothing
 * for anybody else. With a control: without that rule it hits another client.
 */

import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { cancelRequest, startup } from "@quorate/wire/build.ts";
import t, { type Test } from "tap";
import { killQuery } from "../src/admin/query-commands.ts";
import type { Connection } from "../src/backend/connection.ts";
import type { Pool } from "../src/backend/pool.ts";
import type { Clients } from "../src/cluster/clients.ts";
import { SettableLeaderSource } from "../src/route/leader-source.ts";
import { closeBarrier } from "./lib/barrier.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
const parameters = { user: "postgres", database: "postgres" };

const isRunning = async (what: string): Promise<boolean> =>
  (await postgres.sql(
    `select count(*) from pg_stat_activity where state = 'active' and query ~ '${what}' and pid <> pg_backend_pid()`,
  )) === "1";

/**
 * One server connection. The victim's request is cancelled, but its answer comes before the cancel request is even
 * sent; another client waits for the connection.
 */
async function cancelledTooLate(
  test: Test,
  byOperator = false,
): Promise<{
  readonly victim: RawClient;
  readonly other: RawClient;
  /** The connection that the cancel request came by. */
  readonly canceller: RawClient;
  readonly clients: Clients;
  readonly pool: Pool;
  readonly server: Connection;
  /** The cancel request is sent at last. */
  sendIt(): void;
}> {
  const gateway = await startTestGateway(
    { host: "127.0.0.1", port: postgres.port },
    { pool: { size: 1 }, log: { level: "error" } },
  );
  test.teardown(() => gateway.close());
  const { worker } = gateway;
  const [victim, other] = [
    await RawClient.open(gateway.port),
    await RawClient.login(gateway.port, parameters),
  ];
  victim.send(startup(Object.entries(parameters)));
  const key = (await victim.until(1)).find(({ type }) => type === "K")?.body as Buffer;
  const { sendCancel } = worker.clients;
  const held: (() => void)[] = [];
  worker.clients.sendCancel = (...args) => void held.push(() => sendCancel.apply(worker.clients, args));
  // An advisory lock of ours holds the request, so that it ends when the cancel request is known and not before.
  const holder = await RawClient.login(postgres.port, parameters);
  await holder.query("select pg_advisory_lock(1)");
  victim.send(wire.query("select pg_advisory_xact_lock(1) /* first */"));
  await poll(() => isRunning("first"), { timeoutMs: 10_000, what: "the victim's request runs" });
  const canceller = await RawClient.open(gateway.port);
  if (byOperator) {
    const lock = worker.pools.queries.hottest().find(({ text }) => text.includes("xact_lock"));
    test.match(killQuery(worker, lock?.fingerprint ?? 0).rows, [[1]]);
  } else {
    canceller.send(cancelRequest(key));
  }
  await poll(() => held.length === 1, { timeoutMs: 10_000, what: "the gateway is about to cancel it" });
  holder.close();
  test.match(readable(await victim.until(1)), [/^T/, /^D/, /^C SELECT/, "Z I"], "it was answered");
  const pool = worker.pools.get("postgres\0postgres") as Pool;
  const [server] = [...pool.servers] as [Connection];
  test.ok(server.cancels.pending);
  test.teardown(() => {
    for (const each of [victim, other, canceller]) {
      each.close();
    }
  });
  return {
    victim,
    other,
    canceller,
    clients: worker.clients,
    pool,
    server,
    sendIt() {
      for (const each of held) {
        each();
      }
    },
  };
}

const slow = (what: string) => wire.query(`select pg_sleep(0.5)::text /* ${what} */`);

t.test("nobody else gets a server connection as long as a cancel request may reach it", async (t) => {
  const { victim, other, pool, server, sendIt } = await cancelledTooLate(t);
  other.send(slow("second"));
  await poll(() => pool.waitingCount === 1, { timeoutMs: 10_000, what: "the other one waits" });
  t.equal(pool.idle.length, 0);
  sendIt();
  t.match(readable(await other.until(1)), [/^T/, /^D/, /^C SELECT/, "Z I"], "it is not cancelled");
  t.equal(server.usage.turns, 3, "on the connection that was cancelled");
  t.match(readable(await victim.query("select 'after'")).join(), /after/);
});

t.test("also if the client that was cancelled has left", async (t) => {
  const { victim, other, pool, sendIt } = await cancelledTooLate(t);
  victim.close();
  other.send(slow("third"));
  await poll(() => pool.waitingCount === 1, { timeoutMs: 10_000, what: "the other one waits" });
  sendIt();
  t.match(readable(await other.until(1)), [/^T/, /^D/, /^C SELECT/, "Z I"], "it is not cancelled");
  await poll(() => pool.idle.length === 1, { timeoutMs: 10_000, what: "the connection is free" });
});

t.test("what we cancel ourselves isn't followed by anything that could be hit", async (t) => {
  const { victim, clients, server, sendIt } = await cancelledTooLate(t, true);
  victim.send(slow("after"));
  const session = [...clients.values()].find(({ branch }) => branch.server === server);
  await poll(() => session?.phase.kind === "parting", { timeoutMs: 10_000, what: "its next request waits" });
  sendIt();
  t.match(
    readable(await victim.until(1)),
    [/^T/, /^D/, /^C SELECT/, "Z I"],
    "the next request isn't cancelled",
  );
});

t.test("after that the connection serves others, also if the client has left", async (t) => {
  const { victim, other, pool, sendIt } = await cancelledTooLate(t, true);
  victim.close();
  other.send(slow("third"));
  await poll(() => pool.waitingCount === 1, { timeoutMs: 10_000, what: "the other one waits" });
  sendIt();
  t.match(readable(await other.until(1)), [/^T/, /^D/, /^C SELECT/, "Z I"]);
});

t.test("the one who cancels hears when it is done, and can ask for something else then", async (t) => {
  const { victim, canceller, sendIt } = await cancelledTooLate(t);
  t.notOk(canceller.closed, "it may yet reach the server");
  sendIt();
  await poll(() => canceller.closed, {
    timeoutMs: 10_000,
    what: "the cancel request's connection to be closed",
  });
  victim.send(slow("after"));
  t.match(readable(await victim.until(1)), [/^T/, /^D/, /^C SELECT/, "Z I"], "the next request isn't hit");
});

t.test("control: who gets it at once is hit", async (t) => {
  const { victim, other, server, sendIt } = await cancelledTooLate(t);
  server.cancels.delivered();
  await victim.query("select 'let go'");
  other.send(wire.query("select pg_sleep(60) /* fourth */"));
  await poll(() => isRunning("fourth"), { timeoutMs: 10_000, what: "the other one's request runs" });
  sendIt();
  t.match(readable(await other.until(1)).join(), /57014/);
});

t.test("what has no Sync yet can be cancelled, and is ended by its Sync", async (t) => {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
  t.teardown(() => gateway.close());
  const client = await RawClient.open(gateway.port);
  client.send(startup(Object.entries(parameters)));
  const key = (await client.until(1)).find(({ type }) => type === "K")?.body as Buffer;
  client.send(wire.parse("", "select pg_sleep(30) /* unsynced */"), wire.bind("", ""), wire.execute(""));
  client.send(wire.flush());
  await poll(() => isRunning("unsynced"), { timeoutMs: 10_000, what: "it runs" });
  const canceller = await RawClient.open(gateway.port);
  canceller.send(cancelRequest(key));
  await client.find("E");
  await poll(() => canceller.closed, { timeoutMs: 10_000, what: "the cancel request to be delivered" });
  client.send(wire.sync(), wire.query("select 'next'"));
  t.match(readable(await client.until(2)), ["Z I", /^T/, /next/, /^C/, "Z I"]);
  client.close();
});

t.test("what waits for a server can be cancelled, also a read that waits for a follower", async (t) => {
  const leader = { node: "n1", term: 1, host: "127.0.0.1", port: postgres.port };
  const follower = { ...leader, node: "n2", zone: "", appliedLsn: 0n, lagBytes: 0, seenAtMs: 0 };
  const gateway = await startTestGateway(
    { host: leader.host, port: leader.port },
    { pool: { size: 1 }, reads: { waitMs: 10_000 } },
    new SettableLeaderSource({ leader, holding: false, followers: [follower] }),
  );
  t.teardown(() => gateway.close());
  const log = async () => {
    const client = await RawClient.open(gateway.port);
    client.send(startup(Object.entries(parameters)));
    const key = (await client.until(1)).find(({ type }) => type === "K")?.body as Buffer;
    return { client, key };
  };
  const [first, second] = [await log(), await log()];
  for (const each of gateway.worker.clients.values()) {
    Object.defineProperty(each, "routes", { value: true });
  }
  const barrier = await closeBarrier(postgres);
  first.client.send(wire.query("select from barrier"));
  await barrier.reached();
  second.client.send(slow("cancelled"));
  const pool = gateway.worker.pools.get("postgres\0postgres\0n2") as Pool;
  await poll(() => pool.waitingCount === 1, { timeoutMs: 10_000, what: "the other read waits" });
  const cancel = async (): Promise<void> => {
    const canceller = await RawClient.open(gateway.port);
    canceller.send(cancelRequest(second.key));
    t.match(readable(await second.client.until(1)), [/C57014/, "Z I"]);
    canceller.close();
  };
  await cancel();
  t.equal(pool.waitingCount, 0);
  await barrier.open();
  await first.client.until(1);
  await first.client.query("begin");
  second.client.send(wire.functionCall(2026)); // pg_backend_pid()
  const ofLeader = gateway.worker.pools.get("postgres\0postgres") as Pool;
  await poll(() => ofLeader.waitingCount === 1, { timeoutMs: 10_000, what: "a function call waits" });
  await cancel();
  for (const each of [first.client, second.client]) {
    each.close();
  }
});
