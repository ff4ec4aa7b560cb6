/**
 * Where a library's suite runs if shards are judged: on one plain server, or on raw shards behind a gateway. A recorder
 * stands in front of both. Libraries make and drop tables all the time, which a whole cluster would make much dearer.
 */
import { setTimeout as sleep } from "node:timers/promises";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { handOutBlocks } from "@quorate/lab/servers/blocks.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import { type Database, databaseOn, type Way, withGatewayTo, withTarget } from "../context.ts";
import { withRecorder } from "./recorder.ts";

export type Layout = {
  readonly shards: number;
  /** Each new table that has this column is sharded by it. If it is empty, all tables are single. */
  readonly key: string;
};

type Work<T> = (database: Database) => Promise<T>;

const settings = ["jit = off", "max_connections = 200", "wal_keep_size = 0", "max_wal_size = 128MB"];
const blocksEveryMs = 100;

async function onShards<T>({ shards, key }: Layout, database: string, work: Work<T>): Promise<T> {
  const cleanUps: (() => Promise<void>)[] = [];
  const owner = { teardown: (cleanUp: () => Promise<void>) => void cleanUps.unshift(cleanUp) };
  try {
    const raw = await startRawShards(owner, shards, settings, { database, asksForOneShard: false });
    const admins = await Promise.all(
      raw.servers.map(async (server) => ({ server, admin: await server.connect("", database) })),
    );
    const stopping = new AbortController();
    const blocks = (async () => {
      while (!stopping.signal.aborted) {
        await handOutBlocks(admins, database).catch(() => {});
        await sleep(blocksEveryMs);
      }
    })();
    owner.teardown(async () => {
      stopping.abort();
      await blocks;
    });
    return await withGatewayTo(raw.addresses, async (port) => {
      const config = { host: "127.0.0.1", port, user: "postgres", database };
      const sql = (text: string) => withClient(config, async (client) => void (await client.query(text)));
      await (key && sql(`alter database ${database} set quorate.shard_by = '${key}'`));
      return await work({ port, sql });
    });
  } finally {
    for (const cleanUp of cleanUps) {
      await cleanUp();
    }
  }
}

/** Each request of the suite becomes a line of the file `results`. */
export function withRecordedDatabase<T>(
  way: Way,
  layout: Layout,
  { name, results }: { readonly name: string; readonly results: string },
  work: Work<T>,
): Promise<T> {
  const recorded: Work<T> = (database) =>
    withRecorder(database.port, results, (port) => work({ ...database, port, isRecorded: true }));
  return way === "through"
    ? onShards(layout, name, recorded)
    : withTarget(way, { jit: "off" }, async (target) => recorded(await databaseOn(target, name)));
}
