// needs: postgres
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { SettableLeaderSource } from "../src/route/leader-source.ts";
import { emptyTable, statusSeen, viewOf } from "../src/route/leader-table.ts";
import { startTestGateway } from "./lib/gateway.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create role staff; create role boss login password 'secret' in role staff");

const server = { host: "127.0.0.1", port: postgres.port };
const followers = [{ ...server, node: "n2", term: 1, zone: "", appliedLsn: 0n, lagBytes: 0, seenAtMs: 0 }];

for (const leader of [undefined, { ...server, node: "n1", term: 1, port: 1 }]) {
  t.test(`a follower checks a console login: ${leader ? "the leader is dead" : "none leads"}`, async (t) => {
    const settings = {
      authentication: { method: "scram", user: "postgres" },
      admin: { users: ["boss"] },
      access: [{ user: "+staff", action: "allow" }],
    };
    const leaders = new SettableLeaderSource({ leader, holding: false, followers });
    const gateway = await startTestGateway(server, settings, leaders);
    t.teardown(() => gateway.close());
    const boss = { database: "quorate", user: "boss", password: "secret" };
    for (const command of ["pause", "resume"]) {
      const operator = await gateway.client(boss);
      await t.resolves(operator.query(command));
      await operator.end();
    }
    await t.rejects(gateway.client({ ...boss, password: "wrong" }), { code: "28P01" });
    await t.rejects(gateway.client({ ...boss, user: "postgres" }), { code: "28000" });
  });
}

function viewWith(sidecarVersion: string) {
  const node = { sidecarVersion, host: server.host, pgPort: server.port };
  return viewOf(
    statusSeen(statusSeen(emptyTable, leaderStatus("n1", node)), followerStatus("n2", "n1", node)),
  );
}

for (const authentication of [{ method: "trust" }, { method: "scram", user: "postgres" }]) {
  t.test(
    `nodes that are too old get no clients until they are upgraded: ${authentication.method}`,
    async (t) => {
      const leaders = new SettableLeaderSource(viewWith("0.2.0"));
      t.same(leaders.view.followers, []);
      const gateway = await startTestGateway(server, { authentication }, leaders);
      t.teardown(() => gateway.close());
      const ask = async () => {
        const client = await gateway.client(
          authentication.method === "trust" ? {} : { user: "boss", password: "secret" },
        );
        await client.query("select").finally(() => client.end());
      };
      await t.rejects(ask(), {
        code: "0A000",
        message: /Quorate 0.2.0 runs on n1, but this release runs only/,
      });
      leaders.set(viewWith("0.4.0"));
      t.equal(leaders.view.followers.length, 1);
      await t.resolves(ask());
    },
  );
}
