/** Passes the rows of one COPY to another, as they are. */
import { promisify } from "node:util";
import pg from "pg";

type CopyConnection = pg.Connection & { sendCopyFromChunk(bytes: Buffer): void; endCopyFrom(): void };

/** The source sends each row in a message of its own. */
const blockBytes = 128 << 10;

/** After a failure, neither session can be used. `sent` hears of each block, and says how many milliseconds to rest. Returns the number of rows. */
export async function pipeRows(
  from: { readonly client: pg.Client; readonly sql: string },
  to: { readonly client: pg.Client; readonly sql: string },
  sent: (bytes: number) => number = () => 0,
): Promise<number> {
  const [source, target] = [from.client.connection, to.client.connection as CopyConnection];
  const ready = Promise.withResolvers<void>();
  const written = promisify((done: (error: Error | undefined) => void) => {
    to.client.query(
      Object.assign(new pg.Query(to.sql, done), { handleCopyInResponse: () => ready.resolve() }),
    );
  })();
  const block = Buffer.allocUnsafe(blockBytes);
  let used = 0;
  let resting: NodeJS.Timeout | undefined;
  const adjust = (): void => {
    const waits = resting !== undefined || target.stream.writableLength > 8 * blockBytes;
    source.stream[waits ? "pause" : "resume"]();
  };
  const wake = (): void => {
    resting = undefined;
    adjust();
  };
  const send = (bytes: Buffer): void => {
    target.sendCopyFromChunk(bytes);
    const restMs = sent(bytes.length);
    clearTimeout(resting);
    resting = restMs > 0 ? setTimeout(wake, restMs) : undefined;
    adjust();
  };
  const take = ({ chunk }: { chunk: Buffer }): void => {
    if (used + chunk.length > blockBytes) {
      send(block.subarray(0, used));
      used = 0;
    }
    if (chunk.length > blockBytes) {
      send(chunk);
    } else {
      block.set(chunk, used);
      used += chunk.length;
    }
  };
  const read = async (): Promise<number> => {
    await ready.promise;
    const { rowCount } = await from.client.query(from.sql);
    send(block.subarray(0, used));
    target.endCopyFrom();
    return rowCount ?? 0;
  };
  source.on("copyData", take);
  target.stream.on("drain", adjust);
  try {
    return (await Promise.all([read(), written]))[0];
  } finally {
    source.off("copyData", take);
    target.stream.off("drain", adjust);
    clearTimeout(resting);
    source.stream.resume();
  }
}
