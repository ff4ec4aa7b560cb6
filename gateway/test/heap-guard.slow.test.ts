// needs: postgres
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import t from "tap";
import { RawClient } from "./lib/raw-client.ts";
import { answerOf, wire } from "./lib/scene.ts";

t.test("many sessions, each within its limit, can't fill the gateway's heap", async (t) => {
  const { addresses } = await startRawShards(t, 2, []);
  const processes = new GatewayProcesses();
  t.teardown(() => processes.end());
  processes.configure({ listen: { port: 0 }, authentication: { method: "trust" }, ...addresses });
  // The young generation counts for the heap's limit, so it must stay as small a part of it as it is by default.
  const NODE_OPTIONS = "--max-old-space-size=800 --max-semi-space-size=4";
  t.intercept(process, "env", { value: { ...process.env, NODE_OPTIONS } });
  const { port } = await processes.start();
  for (const [database, bytes] of [
    ["postgres", 1_000_000],
    ["app", 500_000],
  ] as const) {
    const connect = () => RawClient.login(port, { user: "app", database });
    const modest = await connect();
    const hoarders: RawClient[] = [];
    // Together they would keep at least 1,200 MB.
    for (let each = 0; each < 12; each++) {
      const client = await connect();
      hoarders.push(client);
      for (let n = 0; n < 100_000_000 / bytes && !client.closed; n++) {
        client.send(wire.parse(`s${n}`, `select ${each}, ${n} -- ${"x".repeat(bytes)}`), wire.sync());
        await client.until(1);
      }
    }
    t.ok(hoarders.filter(({ closed }) => closed).length >= 6, `${database}: the largest have ended`);
    t.equal(answerOf(await modest.query("select 1")), "1");
    for (const client of [modest, ...hoarders]) {
      client.close();
    }
  }
});
