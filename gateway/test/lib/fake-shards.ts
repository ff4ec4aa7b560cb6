/** A worker in front of two fake shards, all in memory. Its databases are "sharded" and "plain". */
import { setImmediate as nextTurn } from "node:timers/promises";
import { createLogger } from "@quorate/common";
import { startup } from "@quorate/wire/build.ts";
import { be, int32 } from "@quorate/wire/codec.ts";
import { Counters } from "../../src/budget/counters.ts";
import { NodeLimits } from "../../src/budget/node-limits.ts";
import { parseConfig } from "../../src/config/config.ts";
import { Facts } from "../../src/facts/facts.ts";
import { fixedServer } from "../../src/route/leader-source.ts";
import { Worker } from "../../src/workers/worker.ts";
import { FakeServer, type Interference } from "./fake-server.ts";
import { type MemoryLink, MemoryTransport, type Peer } from "./memory-transport.ts";
import { type Received, readable } from "./raw-client.ts";

const columns = [{ name: "id", type: "integer" }, { name: "n" }];
const names = ["s1", "s2"];

/** Key 1 is on s1, and key 2 on s2. */
const firstMap = {
  version: 1,
  schemaVersion: 1,
  home: "s1",
  shards: names.map((name, at) => ({ name, identifier: String(at + 1) })),
  groups: [{ name: "g", type: "integer", ranges: names.map((shard, at) => ({ low: at * 2 ** 31, shard })) }],
  schemas: ["public"],
  relations: [
    { schema: "public", name: "t", kind: "sharded", group: "g", key: "id", columns },
    { schema: "public", name: "item", kind: "reference", columns },
  ],
};

/** Sends one request, and gives its answer. */
export type FakeClient = (...messages: readonly Buffer[]) => Promise<Buffer>;

export type FakeShards = {
  readonly transport: MemoryTransport;
  readonly worker: Worker;
  readonly map: { schemaVersion: number };
  /** For each time that a shard was woken: its name, and the statements that it has run. */
  readonly trips: string[];
  /** "lost": the connection ends in the place of all answers. "ended": it ends after that of BEGIN. */
  interfere: (sql: string, shard: string) => Interference;
  /** False: the gateway has to ask for a transaction's time and level. */
  tellsBegun: boolean;
  login(database: "sharded" | "plain"): Promise<FakeClient>;
  close(): void;
};

/** As `readable` writes them. */
export function linesOf(bytes: Buffer): string[] {
  const received: Received[] = [];
  for (let at = 0; at < bytes.length; at += int32(bytes, at + 1) + 1) {
    const body = bytes.subarray(at + 5, at + 1 + int32(bytes, at + 1));
    received.push({ type: String.fromCharCode(bytes[at] as number), body });
  }
  return readable(received).map((line) => line.replaceAll("\0", "").trim());
}

function clusterAt(port: number) {
  const limits = new NodeLimits(NodeLimits.bufferFor(1), 0);
  limits.register(["server"]);
  limits.unleased = Number.POSITIVE_INFINITY;
  const counters = new Counters(Counters.bufferFor(1), 0);
  return { leaders: fixedServer("127.0.0.1", port), limits, counters, wantMore() {} };
}

/** `intercept`: for each connection, who may answer in the server's place. */
export async function startFakeShards(
  intercept?: (shard: string, link: () => MemoryLink) => Peer,
): Promise<FakeShards> {
  const map = { ...firstMap };
  const transport = new MemoryTransport((port, link) => {
    const shard = `s${port}`;
    let loss: Interference;
    const server = new FakeServer({
      map,
      heard: (statements) => void shards.trips.push(`${shard}: ${statements.join("; ")}`),
      tellsBegun: () => shards.tellsBegun,
      interfere(sql) {
        const found = shards.interfere(sql, shard);
        loss ??= found === "lost" || found === "ended" ? found : undefined;
        return loss === undefined ? found : undefined;
      },
    });
    const first = intercept?.(shard, link);
    return (bytes) => {
      const answer = first?.(bytes) ?? server.hear(bytes);
      if (loss === undefined) {
        return answer;
      }
      void (loss === "ended" && link().receive(answer.subarray(0, answer.indexOf("BEGIN") + 6)));
      return void link().close();
    };
  });
  const [server, other] = [1, 2].map((port) => ({ host: "127.0.0.1", port }));
  const worker = new Worker({
    ...clusterAt(1),
    shards: [{ name: "s2", ...clusterAt(2) }],
    config: parseConfig({
      listen: { host: "127.0.0.1", port: 0 },
      server,
      shards: [{ name: "s2", server: other }],
      authentication: { method: "trust" },
    }),
    workerId: 0,
    generation: 0,
    transport,
    facts: await Facts.load(),
    log: createLogger({ name: "gateway", level: "warn" }),
    mockSecret: Buffer.alloc(32),
    tls: () => undefined,
    serverTls: () => undefined,
    ownPassword: () => undefined,
    makeRoom() {},
    forwardCancel: (_, done) => done(),
    everywhere: () => Promise.reject(new Error("there is no console")),
  });
  await worker.open([]);

  async function login(database: string): Promise<FakeClient> {
    const heard: Buffer[] = [];
    const link = transport.open((bytes) => void heard.push(bytes));
    const ask: FakeClient = async (...messages) => {
      link.receive(Buffer.concat(messages));
      await transport.run();
      const deadlineMs = performance.now() + 60_000;
      while (heard.at(-1)?.at(-6) !== be.readyForQuery) {
        if (performance.now() > deadlineMs) {
          throw new Error(`no answer after ${linesOf(Buffer.concat(heard))} and ${shards.trips.slice(-5)}`);
        }
        await nextTurn();
        await transport.run();
      }
      return Buffer.concat(heard.splice(0));
    };
    await ask(startup(Object.entries({ user: "app", database })));
    return ask;
  }

  const shards: FakeShards = {
    transport,
    worker,
    map,
    trips: [],
    interfere: () => undefined,
    tellsBegun: true,
    login,
    close: () => worker.close(),
  };
  return shards;
}
