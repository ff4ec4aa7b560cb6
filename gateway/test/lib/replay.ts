/**
 * The gateway's own work for one statement, without system calls: a gateway in this process first has a real client and
 * a real server. Then it is handed requests, and the server's last answer again and again, and what it sends is dropped.
 * bench/routing.ts runs it, and reads for each database the µs of each round.
 */
import { createLogger } from "@quorate/common";
import { receivesInto } from "@quorate/wire/buffer.ts";
import type { Connection } from "../../src/backend/connection.ts";
import { parseConfig } from "../../src/config/config.ts";
import type { Session } from "../../src/session/session.ts";
import type { ShardedSession } from "../../src/shards/session.ts";
import { startSingle } from "../../src/start.ts";
import type { Link, LinkOwner } from "../../src/transport/transport.ts";
import { RawClient, wire } from "./raw-client.ts";

const text = (key: string | number, alias = "a") => `SELECT balance FROM accounts ${alias} WHERE id = ${key}`;
const bound = (name: string, key: number): Buffer[] => [
  wire.bind("", name, [String(key)]),
  wire.describe("P", ""),
  wire.execute(""),
  wire.sync(),
];

/** The request with this number. */
const requests = {
  "hit, simple": (at) => [wire.query(text(at))],
  "hit, extended": (at) => [wire.parse("", text("$1")), ...bound("", at)],
  "hit, prepared": (at) => bound("get", at),
  "miss, simple": (at) => [wire.query(text(at, `a${at}`))],
} satisfies Record<string, (at: number) => Buffer[]>;

type Kind = keyof typeof requests;

type Replay = {
  /** µs of this process's processor time for each. */
  run(count: number): Promise<number>;
  close(): Promise<void>;
};

/** The transport has one buffer for all that it receives. */
const input = Buffer.allocUnsafeSlow(1024 * 1024);
const differentRequests = 1_000;
let numbers = 0;

async function startReplay(config: object, database: string, kind: Kind): Promise<Replay> {
  const log = createLogger({ name: "gateway", level: "warn" });
  const gateway = await startSingle({
    config: parseConfig({ ...config, transport: "net", pool: { size: 1 } }),
    log,
  });
  const { options, clients, pools } = gateway.worker;
  const nowMs = options.transport.nowMs();
  options.transport.nowMs = () => nowMs; // nothing else is due meanwhile
  const client = await RawClient.login(gateway.port, { user: "app", database });
  client.send(wire.parse("get", text("$1")), wire.sync());
  await client.until(1);
  const session = [...clients.values()][0] as Session;
  const whole = session.link.whole as ShardedSession | undefined;
  const server = [...pools.values()].flatMap(({ servers }) => [...servers])[0] as Connection;
  const data = server.data.bind(server);
  let answer = Buffer.alloc(0);
  server.data = (bytes, start, end) => {
    answer = Buffer.concat([answer, bytes.subarray(start, end)]);
    data(bytes, start, end);
  };
  for (let times = 0; times < 5; times++) {
    answer = Buffer.alloc(0);
    client.send(...requests[kind](++numbers % differentRequests));
    await client.until(1);
  }
  const [up, down] = [new Drain(server.link), new Drain(whole?.client.link ?? session.link)];
  const owner: LinkOwner = whole ?? session;
  return {
    async run(count) {
      receivesInto(input);
      const ends = [answer.copy(input)];
      for (let at = 0; at < Math.min(count, differentRequests); at++) {
        const start = ends[at] as number;
        ends.push(start + Buffer.concat(requests[kind](++numbers)).copy(input, start));
      }
      const before = process.cpuUsage();
      for (let at = 0; at < count; at++) {
        const which = at % differentRequests;
        owner.data(input, ends[which] as number, ends[which + 1] as number);
        for (let ticks = 0; !up.took(); ticks++) {
          await tick(ticks);
        }
        data(input, 0, answer.length);
        for (let ticks = 0; !down.took(); ticks++) {
          await tick(ticks);
        }
      }
      const { user, system } = process.cpuUsage(before);
      return (user + system) / count;
    },
    async close() {
      client.close();
      await gateway.close();
    },
  };
}

function tick(ticks: number): void {
  if (ticks > 1_000) {
    throw new Error("the gateway does something else than it did for the real client");
  }
}

/** Drops what is sent on a link. */
class Drain {
  #took = false;

  constructor(link: Link) {
    link.send = () => {
      this.#took = true;
    };
  }

  /** Since this was asked last. */
  took(): boolean {
    const took = this.#took;
    this.#took = false;
    return took;
  }
}

type Order = { config: object; databases: string[]; kind: Kind; rounds: number; count: number };
const { config, databases, kind, rounds, count }: Order = JSON.parse(process.argv[2] ?? "");
const warmUpRounds = 4;
const sides: { readonly replay: Replay; readonly results: number[] }[] = [];
for (const database of databases) {
  sides.push({ replay: await startReplay(config, database, kind), results: [] });
}
for (let round = 0; round < warmUpRounds + rounds; round++) {
  for (const { replay, results } of round % 2 === 0 ? sides : sides.toReversed()) {
    results.push(await replay.run(count));
  }
}
console.log(JSON.stringify(sides.map(({ results }) => results.slice(warmUpRounds))));
await Promise.all(sides.map(({ replay }) => replay.close()));
