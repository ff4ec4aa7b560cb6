// needs: postgres
/** "session cancel" and "session end" hit only the work that was listed. */
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { connect, observerOf } from "./lib/incidents.ts";

const cluster = await TestCluster.start(t, { nodes: 1 });
const leader = (await cluster.waitUntilWhole()).leader ?? "";
const { ask, until } = observerOf(cluster.dir);
const movedOn = { code: "refused", message: /no longer at the \w+ that was shown/ };

for (const [kind, url] of [
  ["client", cluster.gatewayUrls[0] ?? ""],
  ["direct", cluster.url(leader)],
] as const) {
  await t.test(`a session of the kind ${kind}`, async (t) => {
    const holder = await connect(t, cluster.url(leader), "holder");
    const client = await connect(t, url, kind);
    const listed = async (state: "blocked" | "idle in transaction" | "idle"): Promise<string> => {
      const { sessions } = await until(
        "sessions",
        { application: kind, state },
        (seen) => seen.gaps.length === 0 && seen.sessions[0]?.kind === kind,
      );
      return sessions[0]?.target ?? "";
    };
    const idle = await listed("idle");
    await holder.query("select pg_advisory_lock(1), pg_advisory_lock(2)");
    await client.query("begin");
    const first = client.begin("select pg_advisory_xact_lock(1)");
    const ofFirst = await listed("blocked");
    await holder.query("select pg_advisory_unlock(1)");
    t.equal(await first, "ok");

    const second = client.begin("select pg_advisory_xact_lock(2)");
    const ofSecond = await listed("blocked");
    await t.rejects(ask("session cancel", { id: ofFirst }), movedOn, "a later statement is spared");
    await t.rejects(ask("session end", { id: idle }), movedOn, "so is a session that was listed as idle");
    await ask("session cancel", { id: ofSecond });
    t.equal(await second, "57014");

    await client.query("rollback");
    await client.query("begin");
    await client.query("select 1");
    const ofNext = await listed("idle in transaction");
    await t.rejects(ask("session end", { id: ofSecond }), movedOn, "a later transaction is spared");
    t.equal(await client.begin("select 2"), "ok");
    await ask("session end", { id: ofNext });
    t.not(await client.begin("select 3"), "ok", "a later statement of the same transaction is not");
  });
}
