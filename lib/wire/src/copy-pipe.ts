/** Passes the rows of one COPY to another, as they are. CopyData has the same form in both directions. */
import type { Duplex } from "node:stream";
import { promisify } from "node:util";
import pg from "pg";

type CopyConnection = pg.Connection & { endCopyFrom(): void };
type Sink = (bytes: Buffer) => void;

const blockBytes = 128 << 10;
const headerBytes = 5;
const copyData = "d".charCodeAt(0);

/** Sorts what a server sends into runs of CopyData, and all other messages. A piece may end anywhere. */
export function rowSieve(rows: Sink, others: Sink): Sink {
  let header: Buffer = Buffer.alloc(0);
  let sink = others;
  /** So many bytes are missing from the message in which the last piece ended. */
  let missingBytes = 0;
  return (piece) => {
    const bytes = header.length === 0 ? piece : Buffer.concat([header, piece]);
    let [from, at] = [0, missingBytes];
    for (; at + headerBytes <= bytes.length; at += 1 + bytes.readUInt32BE(at + 1)) {
      const its = bytes[at] === copyData ? rows : others;
      if (its !== sink) {
        sink(bytes.subarray(from, at));
        [from, sink] = [at, its];
      }
    }
    header = Buffer.from(bytes.subarray(at));
    missingBytes = Math.max(0, at - bytes.length);
    sink(bytes.subarray(from, at));
  };
}

/**
 * pg would make objects and an event for each row. Its session must be idle now, and when the result is called.
 * `spent` gets the memory of each piece that has gone to `rows` alone.
 */
function divertRows(socket: Duplex, rows: Sink, spent: (memory: ArrayBuffer) => void): () => void {
  const [parse] = socket.listeners("data") as [Sink];
  let isParsed = false;
  const sort = rowSieve(rows, (bytes) => {
    isParsed = true;
    parse(bytes);
  });
  const sieve: Sink = (piece) => {
    isParsed = false;
    sort(piece);
    // Otherwise it shares its memory with other buffers.
    if (!isParsed && piece.length === piece.buffer.byteLength) {
      spent(piece.buffer as ArrayBuffer);
    }
  };
  socket.on("data", sieve).off("data", parse);
  return () => void socket.on("data", parse).off("data", sieve);
}

/** Each read of a socket takes new memory. Left to the garbage collector, that costs more than all else in a copy. */
const free = (memory: ArrayBuffer): void => void memory.transfer(0);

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
  const block: Buffer[] = [];
  /** These are the buffers of pieces whose rows are in `block`, or were written before it. */
  const spent: ArrayBuffer[] = [];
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
  const send = (): void => {
    target.stream.cork();
    const [pieces, memories] = [block.splice(0), spent.splice(0)];
    const afterAll = (error?: Error | null): void => void (error ?? memories.forEach(free));
    for (const [at, bytes] of pieces.entries()) {
      target.stream.write(bytes, at === pieces.length - 1 ? afterAll : undefined);
    }
    target.stream.uncork();
    const restMs = sent(used);
    used = 0;
    clearTimeout(resting);
    resting = restMs > 0 ? setTimeout(wake, restMs) : undefined;
    adjust();
  };
  const take: Sink = (bytes) => {
    block.push(bytes);
    used += bytes.length;
    if (used >= blockBytes) {
      send();
    }
  };
  const restore = divertRows(source.stream, take, (memory) => spent.push(memory));
  const read = async (): Promise<number> => {
    await ready.promise;
    const { rowCount } = await from.client.query(from.sql);
    // No byte of the source may follow one of ours: after half a row, the target would take it for a command.
    restore();
    send();
    target.endCopyFrom();
    return rowCount ?? 0;
  };
  target.stream.on("drain", adjust);
  try {
    const [rows] = await Promise.all([read(), written]);
    source.stream.resume();
    return rows;
  } catch (error) {
    // Either may be in the middle of a message.
    source.stream.destroy();
    target.stream.destroy();
    throw error;
  } finally {
    target.stream.off("drain", adjust);
    clearTimeout(resting);
  }
}
