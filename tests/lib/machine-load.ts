/** Clients of a cluster on machines, and what they must not notice. */
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import type { Test } from "tap";
import { limits, type OnMachines } from "./on-machines.ts";
import { nextAck } from "./scenario.ts";

export const ack = (append: AppendClient) => nextAck(append, limits.timeoutMs);

export async function nothingLost(
  test: Test,
  on: OnMachines,
  acks: AppendClient["acks"],
  table = "append_log",
): Promise<void> {
  const wanted = acks.map(({ id }) => id);
  const found = new Set(await on.query(on.running[0] ?? "", `select id from ${table}`));
  test.ok(wanted.length > 0);
  test.same(
    wanted.filter((id) => !found.has(id)),
    [],
    `all ${wanted.length} acknowledged rows are there`,
  );
}

/** One client on each of these gateways, each on one connection. */
export async function unnoticed(
  test: Test,
  on: OnMachines,
  machines: string[],
  work: () => Promise<unknown>,
): Promise<void> {
  const clients = new Map<string, AppendClient>();
  for (const machine of machines) {
    const table = `${machine}_${Date.now()}`;
    await on.query(machine, `create table ${table} (id int primary key)`);
    const client = new AppendClient(() => [on.url(machine)], { table, pauseMs: 50 });
    test.teardown(() => client.stop());
    client.start();
    await ack(client);
    clients.set(table, client);
  }
  await work();
  for (const [table, client] of clients) {
    await ack(client);
    await client.stop();
    test.same(
      [...client.errors],
      [],
      `no error; the longest pause was ${Math.round(client.longestGapSince(0).gapMs)} ms`,
    );
    await nothingLost(test, on, client.acks, table);
  }
}
