/** Bytes that change on a node's disk while Postgres runs, and a directory that stops answering. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, existsSync, openSync, readSync, writeSync } from "node:fs";
import path from "node:path";
import { poll, run } from "@quorate/common";
import type { ClientConfig } from "pg";
import { withClient } from "../checkers/contents.ts";

/** Inverts eight bytes. The same call puts them right again. */
export function flipBytes(file: string, position: number): void {
  const handle = openSync(file, "r+");
  try {
    const bytes = Buffer.alloc(8);
    readSync(handle, bytes, 0, bytes.length, position);
    writeSync(
      handle,
      bytes.map((byte) => ~byte),
      0,
      bytes.length,
      position,
    );
  } finally {
    closeSync(handle);
  }
}

/** On the leader: a table that nothing writes to again, not even hints. */
export async function makeColdTable(superuser: ClientConfig, table: string): Promise<void> {
  await withClient(superuser, async (client) => {
    await client.query("create extension if not exists pg_buffercache");
    await client.query(`create table ${table} as select n, md5(n::text) from generate_series(1, 2000) n`);
    await client.query(`vacuum (freeze, analyze) ${table}`);
    // Or a replay of the WAL would write its pages anew.
    await client.query("checkpoint");
    await client.query(`grant select on ${table} to public`);
  });
}

/** Spoils block 1 of a cold table on this node, so that the next read meets it. Returns what puts it right. */
export async function spoilPage(superuser: ClientConfig, table: string): Promise<() => void> {
  const file = await withClient(superuser, async (client) => {
    // The last statement of makeColdTable().
    const granted = "select from pg_class where oid = to_regclass($1) and relacl is not null";
    await poll(async () => (await client.query(granted, [table])).rowCount === 1, {
      what: `${table} to be replayed`,
      timeoutMs: 60_000,
    });
    await client.query("checkpoint");
    const evict = `select pg_buffercache_evict(bufferid) from pg_buffercache
      where relfilenode = pg_relation_filenode($1::regclass)`;
    await poll(async () => (await client.query(evict, [table])).rowCount === 0, {
      what: `${table} to leave the buffers`,
      timeoutMs: 60_000,
    });
    const sql =
      "select current_setting('data_directory') as data, pg_relation_filepath($1::regclass) as file";
    const [row] = (await client.query<{ data: string; file: string }>(sql, [table])).rows;
    return path.join(row?.data ?? "", row?.file ?? "");
  });
  const flip = (): void => flipBytes(file, 8192 + 8000);
  flip();
  return flip;
}

export const whyNoHangingDirectory: string | undefined =
  process.getuid?.() === 0 && existsSync("/dev/fuse") ? undefined : "needs root and /dev/fuse";

/**
 * Every call on this directory waits, as on a hard NFS mount whose server is gone: it is covered with a FUSE file
 * system that nobody serves. Returns what uncovers it. The waiting also ends with this process.
 */
export async function hangDirectory(directory: string): Promise<() => Promise<void>> {
  const device = openSync("/dev/fuse", "r+");
  const options = "fd=3,rootmode=40000,user_id=0,group_id=0,allow_other";
  const plain = ["--internal-only", "--no-canonicalize"];
  const mount = spawn("mount", [...plain, "-t", "fuse", "-o", options, "hanging", directory], {
    stdio: ["ignore", "ignore", "inherit", device],
  });
  if ((await once(mount, "exit"))[0] !== 0) {
    closeSync(device);
    throw new Error(`can't mount a file system on ${directory}`);
  }
  let isCovered = true;
  return async () => {
    if (isCovered) {
      isCovered = false;
      closeSync(device);
      await run("umount", [...plain, "--lazy", directory]);
    }
  };
}
