/** Three servers without sidecars, and two gateways in this process. It starts quickly enough for every run of CI. */
import { mkdir } from "node:fs/promises";
import path from "node:path";
import { parseLsn } from "@quorate/consensus";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { expectOk } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import pg from "pg";
import { SettableLeaderSource, type View } from "../../../src/route/leader-source.ts";
import { startTestGateway } from "../gateway.ts";
import { database } from "./login.ts";
import { Relay } from "./relay.ts";
import { poolOverrides, type Stage } from "./stage.ts";

type Teardown = { teardown(clean: () => Promise<void>): void };

const socketName = ".s.PGSQL.5432";
const nobody: View = { leader: undefined, holding: false, followers: [] };

export async function startRawStage(t: Teardown): Promise<Stage> {
  const cluster = await threeNodes(t, majority, ["fsync = off", "max_prepared_transactions = 100"]);
  const relay = new Relay();
  const relayOf = ({ socketDirectory }: Server): string => path.join(socketDirectory, "relay");
  const admins = new Map<Server, pg.Pool>();
  for (const server of cluster.servers) {
    await mkdir(relayOf(server));
    await relay.listen(path.join(relayOf(server), socketName), path.join(server.socketDirectory, socketName));
    const admin = new pg.Pool({
      host: server.socketDirectory,
      port: 5432,
      user: "postgres",
      database,
      max: 3,
    });
    admins.set(
      server,
      admin.on("error", () => {}).on("connect", (client) => client.on("error", () => {})),
    );
  }
  let leader = cluster.node("n1");
  let term = 2;
  const view = (): View => ({
    ...nobody,
    leader: { node: leader.id, term, host: relayOf(leader), port: 5432 },
  });
  const sql = async (text: string) =>
    (await (admins.get(leader) as pg.Pool).query({ text, rowMode: "array" })).rows;
  await leader.sql(`create database ${database}`);
  await sql("create extension quorate");
  const sources = [new SettableLeaderSource(view()), new SettableLeaderSource(view())];
  const gateways = await Promise.all(
    sources.map((source) =>
      startTestGateway({ host: "127.0.0.1", port: 1 }, { overrides: poolOverrides }, source),
    ),
  );
  t.teardown(async () => {
    await Promise.all([
      ...gateways.map((each) => each.close()),
      ...[...admins.values()].map((each) => each.end()),
    ]);
    relay.close();
  });
  const announce = (next: View) => {
    for (const source of sources) {
      source.set(next);
    }
  };
  return {
    gateways: gateways.map(({ port }) => ({ port })),
    relay,
    relayed: () => 0,
    sql,
    async changeLeader(ready) {
      const old = leader;
      await ready();
      await old.kill9();
      announce(nobody);
      term++;
      const others = cluster.servers.filter((each) => each !== old);
      const ends: bigint[] = [];
      for (const each of others) {
        const answer = await each.ask({ cmd: "fence", term });
        expectOk(answer);
        ends.push(parseLsn(answer.position?.lsn ?? "") ?? 0n);
      }
      const [next, follower] = ((ends[0] ?? 0n) >= (ends[1] ?? 0n) ? others : others.toReversed()) as [
        Server,
        Server,
      ];
      await cluster.lead(next.id, term, majority, [follower.id]);
      leader = next;
      announce(view());
      await old.start();
      await cluster.follow(old.id, next.id, term);
      await next.untilValue("select count(*) from pg_stat_replication where state = 'streaming'", "2");
      return "kill";
    },
  };
}
