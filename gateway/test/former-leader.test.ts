// needs: postgres
import { poll } from "@quorate/common";
import { stockCluster } from "@quorate/lab/servers/stock.ts";
import t from "tap";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";

t.test("a leader that has come back as a standby gets no request, though no sidecar has told", async (t) => {
  const { servers } = await stockCluster(t, { nodes: 2, names: "" });
  const view = (index: number, term: number): View => ({
    holding: false,
    followers: [],
    leader: { node: `n${index}`, term, host: servers[index]?.socketDirectory ?? "", port: 5432 },
  });
  const source = new SettableLeaderSource(view(0, 1));
  const own = await startTestGateway({ host: "127.0.0.1", port: 1 }, { pool: { waitMs: 8_000 } }, source);
  t.teardown(() => own.close());
  const client = await own.client();
  source.set(view(1, 2));
  await t.rejects(client.query("table t"), { code: "57P03", detail: /no longer leads/ });
  const waiting = client.query("insert into t values (1)");
  source.set(view(0, 3));
  t.equal((await waiting).rowCount, 1);

  const { rowCount } = await client.query("table t");
  const ended = new Promise((resolve) => client.on("error", resolve));
  const waiter = await own.client();
  waiter.on("error", () => undefined);
  source.set({ holding: false, followers: [], leader: undefined });
  const held = t.rejects(waiter.query("insert into t values (2)"), { code: "57P01", detail: /may be lost/ });
  await poll(() => [...own.worker.clients.values()].some(({ phase }) => phase.kind === "waiting"), {
    what: "the request to wait",
    timeoutMs: 60_000,
  });
  source.set(view(0, 100_001));
  await held;
  t.match(await ended, { code: "57P01" }, "a new era ends idle sessions, too");
  const later = await own.client();
  source.set(view(0, 100_002));
  t.equal((await later.query("delete from t")).rowCount, rowCount, "the request that waited has not run");

  source.set(view(1, 0));
  t.ok(await later.query("table t"), "control: a fixed server may be a standby");
  await later.end();
});
