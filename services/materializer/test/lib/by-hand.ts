/** A mover inside a sharded database, and the runner's part in its work, without streams. */
import { randomBytes } from "node:crypto";
import { Socket } from "node:net";
import { createLogger } from "@quorate/common";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import type { Turn } from "../../src/mover.ts";
import { moverOf } from "../../src/movers.ts";
import { type Server, withSession } from "../../src/server.ts";
import { sqlName } from "../../src/stream/plan.ts";
import { firstValue, type Shards } from "./shards.ts";

/** `onWrite` hears of each message to a shard. */
export function workflowByHand(shards: Shards, kind: string, wish: object, onWrite = (): void => {}) {
  const id = randomBytes(6).toString("hex");
  const stream = (): Socket => {
    const socket = new Socket();
    socket.once("connect", () => {
      const write = socket.write.bind(socket);
      socket.write = (bytes: Uint8Array): boolean => [write(bytes), onWrite()][0] as boolean;
    });
    return socket;
  };
  const shard = (name: string, at: string): Server => {
    const server = shards.shard(name, at);
    return { ...server, address: async () => ({ ...(await server.address()), stream }) };
  };
  const logger = createLogger({ name: "test", level: "silent" });
  const mover = moverOf(kind, wish, { id, own: (at) => shard("s1", at), shard, binDir: "", logger });
  let [number, life] = [0, new AbortController()];
  const next = (): Turn => {
    life = new AbortController();
    return { number: ++number, signal: life.signal, doing() {}, pacing: (server) => server };
  };
  const begin = async (): Promise<{ turn: Turn; side: Side }> => {
    const turn = next();
    const { side } = await mover.settle(turn);
    await mover.open(side, turn);
    return { turn, side };
  };
  /** Fills the shadows. Nobody writes meanwhile. */
  const copy = async (): Promise<void> => {
    const { turn, side } = await begin();
    const plans = (await mover.streams(side, turn)).flatMap(({ source, lanes }) =>
      lanes.flatMap((lane) => lane.tables.map((table) => ({ from: source, to: lane.target, ...table }))),
    );
    for (const { to, target } of plans) {
      await withSession(to, turn.signal, (session) => session.query(`truncate ${sqlName(target)}`));
    }
    for (const { from, to, source, target, filter } of plans) {
      const sql = `select array_agg(r)::text from only ${sqlName(source)} r where ${filter?.sql ?? true}`;
      const rows = await withSession(from, turn.signal, (session) => firstValue(session, sql));
      const insert = `insert into ${sqlName(target)} select * from unnest($1::${sqlName(target)}[])`;
      await withSession(to, turn.signal, (session) => session.query(insert, [rows]));
    }
    await mover.finishCopy(turn, async () => {});
  };
  const fence = async () => {
    const { turn, side } = await begin();
    await mover.ready(otherSide(side), {}, turn);
    const fenced = await mover.fence(side, {}, turn);
    await fenced.carry?.();
    return fenced;
  };
  return {
    id,
    mover,
    next,
    begin,
    copy,
    fence,
    die: () => life.abort(new Error("the runner has died")),
    switch: async () => (await fence()).decide(),
    async start() {
      await mover.prepare(next());
      await copy();
    },
    end: () => mover.cleanUp("old", false, next()),
  };
}
