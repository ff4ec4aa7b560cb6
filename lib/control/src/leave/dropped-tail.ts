/**
 * A former leader may have traces of WAL that no quorum had, and the next leader has used the same file numbers and
 * transaction ids again. Our server removes such traces while it replays (patches 0007 and 0023), but stock PostgreSQL
 * doesn't. So they are removed from the copy beforehand. Replay writes again whatever counts.
 *
 * The tail's own WAL files may stay. PostgreSQL takes each segment from the newest timeline of the history that has it,
 * which is the file that readLogEnd() has read, and never goes back to an older timeline.
 */
import { readdir, readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import type { StockDirectory } from "./stock-directory.ts";

const ownTablespaces: Readonly<Record<string, string>> = { base: "1663", global: "1664" };
/** pg_xact has two bits for each transaction. */
const idsPerByte = 4;
const idsPerPage = 8_192 * idsPerByte;
const idsPerFile = 32 * idsPerPage;

/** An init fork of the tail would make PostgreSQL empty the table that has its number now. */
async function removeRelations(stock: StockDirectory, relations: ReadonlySet<string>): Promise<void> {
  const places = Object.entries(ownTablespaces).map(([name, id]) => ({ directory: stock.file(name), id }));
  for (const id of await readdir(stock.file("pg_tblspc"))) {
    const versions = await readdir(stock.file(`pg_tblspc/${id}`));
    places.push(...versions.map((name) => ({ directory: stock.file(`pg_tblspc/${id}/${name}`), id })));
  }
  for (const { directory, id } of places.filter((each) => /(base|global|\/PG_\w+)$/.test(each.directory))) {
    for (const name of await readdir(directory, { recursive: true })) {
      const [, database = "0", number] = /^(?:(\d+)\/)?(\d+)(?:_[a-z]+)?(?:\.\d+)?$/.exec(name) ?? [];
      if (relations.has(`${id}/${database}/${number}`)) {
        await rm(path.join(directory, name));
      }
    }
  }
}

/** An abort of the tail would make PostgreSQL discard the prepared transaction that has its id now. */
async function clearStatuses(stock: StockDirectory): Promise<void> {
  const control = await stock.run("pg_controldata", ["-D", stock.data]);
  const next = Number(/^Latest checkpoint's NextXID: +\d+:(\d+)/m.exec(control)?.[1]);
  const number = Math.floor(next / idsPerFile);
  const name = `pg_xact/${number.toString(16).toUpperCase().padStart(4, "0")}`;
  const at = Math.floor((next % idsPerFile) / idsPerByte);
  const statuses = stock.has(name) ? await readFile(stock.file(name)) : Buffer.alloc(0);
  // Replay begins each later page with zeros.
  if (next % idsPerPage !== 0 && at < statuses.length) {
    statuses.writeUInt8(statuses.readUInt8(at) & ((1 << (2 * (next % idsPerByte))) - 1), at);
    statuses.fill(0, at + 1, at + Math.ceil((idsPerPage - (next % idsPerPage)) / idsPerByte));
    await writeFile(stock.file(name), statuses);
  }
}

/** `newRelations` are those that the replay will create. */
export async function removeTailLeftovers(
  stock: StockDirectory,
  newRelations: readonly string[],
): Promise<void> {
  await removeRelations(stock, new Set(newRelations));
  await clearStatuses(stock);
}
