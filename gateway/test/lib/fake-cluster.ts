/**
 * A worker in front of a fake leader and follower, all in memory. They know LISTEN, NOTIFY and positions in the log. As
 * real backends do, each connection reads the queue of notifications in its own time.
 */
import { createLogger } from "@quorate/common";
import type { Random } from "@quorate/lab/random.ts";
import {
  authenticationOk,
  backendKeyData,
  commandComplete,
  dataRow,
  int32Bytes,
  message,
  parameterStatus,
  readyForQuery,
  rowDescription,
  startup,
} from "@quorate/wire/build.ts";
import { be, fe, int32, txIdle } from "@quorate/wire/codec.ts";
import { errorBytes } from "@quorate/wire/errors.ts";
import { Counters } from "../../src/budget/counters.ts";
import { NodeLimits } from "../../src/budget/node-limits.ts";
import { parseConfig } from "../../src/config/config.ts";
import { Facts } from "../../src/facts/facts.ts";
import { SettableLeaderSource } from "../../src/route/leader-source.ts";
import { Worker } from "../../src/workers/worker.ts";
import { linesOf } from "./fake-shards.ts";
import { type MemoryLink, MemoryTransport } from "./memory-transport.ts";
import { wire } from "./raw-client.ts";

const [leaderPort, followerPort] = [1, 2];
const facts = await Facts.load();

export type Backend = {
  readonly port: number;
  readonly link: () => MemoryLink;
  readonly channels: Set<string>;
  /** How much of the queue it has read. */
  read: number;
  level: string;
  hasLock: boolean;
};

export type FakeClient = {
  /** All that it has got, as `readable` writes it. */
  readonly lines: string[];
  readonly link: MemoryLink;
  /** It doesn't wait for the answer. */
  send(...queries: string[]): void;
  /** The first column of each row, and errors. */
  ask(...queries: string[]): Promise<string[]>;
};

export class FakeCluster {
  readonly backends = new Set<Backend>();
  readonly queue: { readonly channel: string; readonly payload: string }[] = [];
  readonly transport = new MemoryTransport((port, link) => this.#serve(port, link));
  readonly worker: Worker;
  readonly #random: Random;
  nowMs = 1_000_000;
  committed = 1;
  replayed = 1;
  /** What the follower replays while it is waited for. */
  isReplaying = true;
  /** Statements that fail. */
  fails: RegExp | undefined;

  constructor(random: Random, config: object = {}) {
    this.#random = random;
    this.transport.nowMs = () => this.nowMs;
    const limits = new NodeLimits(NodeLimits.bufferFor(1), 0);
    limits.register(["n1", "n2"]);
    limits.unleased = Number.POSITIVE_INFINITY;
    const at = (node: string, port: number) => ({ node, term: 1, host: "127.0.0.1", port });
    const follower = { ...at("n2", followerPort), zone: "b", appliedLsn: 1n, lagBytes: 0, seenAtMs: 0 };
    const server = { host: "127.0.0.1", port: leaderPort };
    this.worker = new Worker({
      leaders: new SettableLeaderSource({
        leader: at("n1", leaderPort),
        holding: false,
        followers: [follower],
      }),
      limits,
      counters: new Counters(Counters.bufferFor(1), 0),
      wantMore() {},
      shards: [],
      config: parseConfig({
        listen: { ...server, port: 0 },
        server,
        authentication: { method: "trust" },
        ...config,
      }),
      workerId: 0,
      generation: 0,
      transport: this.transport,
      facts,
      log: createLogger({ name: "gateway", level: "warn" }),
      mockSecret: Buffer.alloc(32),
      tls: () => undefined,
      serverTls: () => undefined,
      ownPassword: () => undefined,
      makeRoom() {},
      forwardCancel: (_, done) => done(),
      everywhere: () => Promise.reject(new Error("there is no console")),
    });
  }

  /** Time passes, and some backends read some of the queue. */
  async step(ms = 0): Promise<void> {
    this.nowMs += ms;
    if (ms > 0) {
      this.worker.sweep();
    }
    for (const backend of this.backends) {
      const bytes = this.#readQueue(backend);
      void (bytes.length > 0 && backend.link().receive(bytes));
    }
    await this.transport.run();
  }

  async until(what: string, isDone: () => boolean): Promise<void> {
    for (let round = 0; !isDone(); round++) {
      if (round > 1_000) {
        throw new Error(`in vain: ${what}`);
      }
      await this.step(round % 4 === 3 ? 250 : 0);
    }
  }

  async login(more: Record<string, string> = {}): Promise<FakeClient> {
    const lines: string[] = [];
    const link = this.transport.open((bytes) => void lines.push(...linesOf(bytes)));
    const ready = (): number => lines.filter((line) => /^Z |^E SFATAL/.test(line)).length;
    let owed = 1;
    link.receive(startup(Object.entries({ user: "app", database: "app", ...more })));
    await this.until("a login", () => ready() >= owed);
    const send = (...queries: string[]): void => {
      owed += queries.length;
      link.receive(Buffer.concat(queries.map(wire.query)));
    };
    const ask = async (...queries: string[]): Promise<string[]> => {
      const from = lines.length;
      send(...queries);
      await this.until(`${queries} after ${lines.slice(-3)}`, () => ready() >= owed);
      return lines
        .slice(from)
        .flatMap((line) => /^D .*=(.*)|^E .*\|C(\w+)/s.exec(line)?.slice(1).join("") ?? []);
    };
    return { lines, link, send, ask };
  }

  #readQueue(backend: Backend): Buffer {
    const from = backend.read;
    backend.read += this.#random.chance(0.5) ? this.#random.below(this.queue.length - from + 1) : 0;
    const heard = this.queue.slice(from, backend.read).filter(({ channel }) => backend.channels.has(channel));
    return Buffer.concat(
      heard.map(({ channel, payload }) =>
        message(be.notification, int32Bytes(7), `${channel}\0${payload}\0`),
      ),
    );
  }

  #serve(port: number, link: () => MemoryLink): (bytes: Buffer) => Buffer {
    const backend: Backend = { port, link, channels: new Set(), read: 0, level: "leader", hasLock: false };
    const reported = { server_version: "18.6", client_encoding: "UTF8", "quorate.read": "leader" };
    return (bytes) => {
      if (!this.backends.has(backend)) {
        this.backends.add(backend);
        const statuses = Object.entries(reported).map(([name, value]) => parameterStatus(name, value));
        return Buffer.concat([
          authenticationOk,
          ...statuses,
          backendKeyData(7, Buffer.alloc(4)),
          readyForQuery(txIdle),
        ]);
      }
      const out: Buffer[] = [];
      for (let at = 0; at < bytes.length; at += int32(bytes, at + 1) + 1) {
        if (bytes[at] === fe.query) {
          const sql = bytes.toString("utf8", at + 5, at + int32(bytes, at + 1));
          out.push(...this.#execute(backend, sql), this.#readQueue(backend), readyForQuery(txIdle));
        } else if (bytes[at] === fe.terminate) {
          backend.channels.clear();
        }
      }
      return Buffer.concat(out);
    };
  }

  #execute(backend: Backend, sql: string): Buffer[] {
    const { channels } = backend;
    const wanted = Number.parseInt(/wait_for_lsn\('0\/(\w+)'/.exec(sql)?.[1] ?? "0", 16);
    if (this.fails?.test(sql) === true || (wanted > this.replayed && !this.isReplaying)) {
      return [errorBytes({ severity: "ERROR", code: "XX000", message: "wanted" })];
    }
    this.replayed = Math.max(this.replayed, wanted);
    for (const [, verb, name = "", payload = ""] of sql.matchAll(
      /\b(LISTEN|UNLISTEN|NOTIFY|DISCARD) "?([\w*]+)"?(?:, '(\w+)')?/g,
    )) {
      if (verb === "LISTEN") {
        // What was committed before the first LISTEN may still be heard.
        backend.read =
          channels.size === 0
            ? Math.max(backend.read, this.queue.length - this.#random.below(3))
            : backend.read;
        channels.add(name);
      } else if (verb === "NOTIFY") {
        this.queue.push({ channel: name, payload });
      } else {
        void (name === "*" || name === "ALL" ? channels.clear() : channels.delete(name));
      }
    }
    backend.hasLock ||= sql.includes("pg_advisory_lock(");
    const level =
      /'quorate.read',E?'(\w+)'/.exec(sql)?.[1] ??
      (/RESET "?quorate\W+read/.test(sql) ? "leader" : undefined);
    backend.level = level ?? backend.level;
    return [
      ...(/^SELECT/i.test(sql) ? [rowDescription(["n"]), ...this.#rowsOf(backend, sql).map(dataRow)] : []),
      commandComplete("DONE"),
      ...(level === undefined ? [] : [parameterStatus("quorate.read", level)]),
    ];
  }

  #rowsOf({ port, channels, level, hasLock }: Backend, sql: string): (string | null)[][] {
    const state = [
      ...(level === "leader" ? [] : [["s", "quorate.read", level]]),
      ...(channels.size === 0 ? [] : [["l", "", ""]]),
      ...(hasLock ? [["a", "", ""]] : []),
    ];
    const answers: readonly (readonly [RegExp, ...(string | null)[][]])[] = [
      [/DISTINCT proname/, ["now"]],
      [/dathasloginevt/, ["t", "false", null, null]],
      [/^SELECT 's'/, ...state],
      [/pg_catalog.pg_listening_channels/, ...[...channels].map((name) => [name])],
      [/pg_listening_channels/, ...[...channels].map((name) => [`=${name}`])],
      [/leader_lsn/, [`0/${this.committed.toString(16)}`]],
      [/from steps/, [port === leaderPort ? `=leader ${this.committed}` : `=follower ${this.replayed}`]],
    ];
    const [, ...rows] = answers.find(([pattern]) => pattern.test(sql)) ?? [/./];
    return rows;
  }
}
