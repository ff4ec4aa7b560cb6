// needs: postgres
/** How clients are sent to the process that takes over. */
import { deserialize } from "node:v8";
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import type { Parcel } from "../src/cluster/departures.ts";
import type { MovedClient } from "../src/session/moving.ts";
import { type RawClient, readable, wire } from "./lib/raw-client.ts";
import { scene } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

t.test("clients with long statements go in small groups, and first those who wait", async (t) => {
  const { gateway, login } = await scene(t, postgres);
  const clients: RawClient[] = [];
  for (let each = 0; each < 20; each++) {
    const client = await login();
    client.send(wire.parse("s", `select ${each} /* ${"x".repeat(400_000)} */`), wire.sync());
    t.match(readable(await client.until(1)).join(), /^1/);
    clients.push(client);
  }
  const last = [...gateway.worker.clients.values()].at(-1);
  const parcels: Parcel[] = [];
  await gateway.worker.handOver(async (parcel) => {
    parcels.push(parcel);
    if (parcels.length === 1) {
      clients.at(-1)?.send(wire.query("select 1"));
      await poll(() => last?.phase.kind === "leaving", { what: "it to wait", timeoutMs: 60_000 });
    }
    return parcel.fds.map(() => true);
  });
  const packed = parcels.map((each) => deserialize(each.clients) as MovedClient[]);
  t.equal(packed.flat().length, 20);
  t.ok(Math.max(...parcels.map((each) => each.clients.length)) < 2_000_000);
  t.equal(packed[1]?.[0]?.processId, last?.processId);
});

t.test("moving goes on beyond drainMs while clients still move", async (t) => {
  const { gateway, login } = await scene(t, postgres, { drainMs: 3_000 });
  const pinned = await login();
  await pinned.query("select pg_advisory_lock(1)");
  await Promise.all(Array.from({ length: 200 }, () => login()));
  let [nowMs, moved] = [0, 0];
  // Each parcel takes longer than drainMs. Once all have gone, the time passes for the client that can't.
  gateway.worker.nowMs = () => {
    nowMs += moved === 200 ? 1_000 : 0;
    return nowMs;
  };
  await gateway.worker.handOver(async ({ fds }) => {
    nowMs += 4_000;
    moved += fds.length;
    return fds.map(() => true);
  });
  t.equal(moved, 200);
  t.match(readable(await pinned.until(1)).join(), /57P01/);
});
