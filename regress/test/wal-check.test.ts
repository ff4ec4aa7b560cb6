// needs: postgres
/** The archiver checks the records of each segment: extension/src/backup/archive.c and wal_check.c. */
import { existsSync } from "node:fs";
import { open, readdir, readFile, rm, truncate, writeFile } from "node:fs/promises";
import path from "node:path";
import { poll, runAsPostgres, sendSignal } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { t as all, test } from "tap";

const notes = "archive_status/damaged";
const segmentBytes = 16 * 1024 ** 2;
const cluster = await makeCluster({ nodes: 1, settings: ["archive_mode = on", "checkpoint_timeout = 1h"] });
all.teardown(() => cluster.dispose());
const n1 = cluster.node("n1");
const archive = path.join(cluster.dir, "archive");
const gate = path.join(cluster.dir, "closed");
const inWal = (...names: string[]): string => path.join(n1.data, "pg_wal", ...names);
await runAsPostgres("mkdir", [archive]);
// It keeps what a command that reads ahead would have seen.
const command = `while [ -e ${gate} ]; do touch ${gate}.waits; sleep 0.02; done; ls pg_wal/archive_status/checked/archive_status >> ${archive}/seen; cp pg_wal/archive_status/checked/%f ${archive}/%f`;
await n1.configure(`archive_command = '${command}'`);
await n1.start();
await cluster.lead("n1", 2, "1(n1)");

async function current(): Promise<{ name: string; offset: number }> {
  const [row] = await n1.sql("select * from pg_walfile_name_offset(pg_current_wal_insert_lsn())");
  return { name: row?.[0] ?? "", offset: Number(row?.[1]) };
}

/** One record of about this size. Returns where it begins. */
async function write(bytes: number): Promise<{ name: string; offset: number }> {
  const start = await current();
  await n1.sql(`select pg_logical_emit_message(true, 'test', repeat('z', ${bytes}))`);
  return start;
}

async function close(): Promise<string> {
  const { name } = await write(10);
  await n1.sql("select pg_switch_wal()");
  return name;
}

async function overwrite(
  name: string,
  offset: number,
  bytes: Buffer = Buffer.from("DAMAGED!"),
): Promise<void> {
  await using file = await open(inWal(name), "r+");
  await file.write(bytes, 0, bytes.length, offset);
}

async function untilNoneWaits(): Promise<void> {
  sendSignal(await n1.untilChild(/archiver/), "SIGUSR1");
  const isEmpty = async () =>
    (await readdir(inWal("archive_status"))).every((name) => !name.endsWith(".ready"));
  await poll(isEmpty, { what: "the archiver", timeoutMs: 60_000 });
}

/** The archiver sees what `work` has written only afterwards, in one batch. Returns the segments that it left out. */
async function leftOutAfter(work: () => Promise<unknown>): Promise<string[]> {
  await untilNoneWaits();
  await rm(`${gate}.waits`, { force: true });
  await writeFile(gate, "");
  const first = await close();
  await poll(() => existsSync(`${gate}.waits`), { what: "the archiver to be held", timeoutMs: 60_000 });
  const last = await work()
    .then(close)
    .finally(() => rm(gate));
  await untilNoneWaits();
  const written = (await readdir(inWal())).filter(
    (name) => /^\w{24}$/.test(name) && name > first && name <= last,
  );
  return written.filter((name) => !existsSync(path.join(archive, name))).sort();
}

const after = (name: string, count = 1): string =>
  name.slice(0, 16) +
  (Number.parseInt(name.slice(16), 16) + count).toString(16).toUpperCase().padStart(8, "0");

test("damage within a segment keeps only that segment out", async (t) => {
  const damages: Record<string, (name: string) => Promise<void>> = {
    "wrong checksum": (name) => overwrite(name, 20_000),
    "wrong page header": (name) => overwrite(name, 16_384 + 8),
    "wrong page header at [0-9A-F/]+000000": (name) => overwrite(name, 24), // the system identifier
    "wrong continuation": (name) => overwrite(name, 8192 + 16, Buffer.from([1, 0, 0, 0])),
    "wrong length": (name) => overwrite(name, 40, Buffer.alloc(8000)),
    "file of wrong size": (name) => truncate(inWal(name), 1024 ** 2),
  };
  const damaged = new Map<string, string>();
  const leftOut = await leftOutAfter(async () => {
    for (const [words, damage] of Object.entries(damages)) {
      await write(50_000);
      const name = await close();
      await damage(name);
      damaged.set(name, words);
    }
    await overwrite(await close(), 100_000); // behind the last record, where nobody reads
  });
  t.same(leftOut, [...damaged.keys()]);
  const seen = await readFile(path.join(archive, "seen"), "utf8");
  for (const [name, words] of damaged) {
    t.match(await readFile(inWal(notes, name), "utf8"), new RegExp(words));
    t.notMatch(seen, name, "a command that reads ahead doesn't see it");
    t.ok(existsSync(inWal("archive_status", `${name}.done`)), "it may be removed");
  }
});

test("records that cross segments", async (t) => {
  t.same(await leftOutAfter(() => write(2.25 * segmentBytes)), [], "sound ones pass");

  let first = "";
  let sound = Buffer.alloc(0);
  const leftOut = await leftOutAfter(async () => {
    first = (await write(2.25 * segmentBytes)).name;
    await close();
    sound = await readFile(inWal(after(first)));
    await overwrite(after(first), 5_000_000);
  });
  t.same(leftOut, [first, after(first), after(first, 2)], "nothing tells which part of the record is wrong");

  const offer = async (name: string, copy: Buffer): Promise<boolean> => {
    await runAsPostgres("mkdir", [inWal(notes, `${name}.copy`)]);
    await runAsPostgres("tee", [inWal(notes, `${name}.copy`, after(first))], { input: "" });
    await writeFile(inWal(notes, `${name}.copy`, after(first)), copy);
    await runAsPostgres(
      "mv",
      [".done", ".ready"].map((mark) => inWal("archive_status", name + mark)),
    );
    await untilNoneWaits();
    return existsSync(path.join(archive, name));
  };
  t.notOk(await offer(first, await readFile(inWal(after(first)))), "a damaged copy is refused");
  t.ok(await offer(first, sound), "a sound copy of the neighbour clears a segment");
  t.notOk(existsSync(inWal(notes, first)));
  t.ok(await offer(after(first), sound));
  t.ok(sound.equals(await readFile(path.join(archive, after(first)))), "the archive gets the copy");
  t.ok(sound.equals(await readFile(inWal(after(first)))), "and so does the server");
});

test("a record whose beginning is gone, and a neighbour without a header", async (t) => {
  const gone = await leftOutAfter(async () => {
    const { name } = await write(segmentBytes);
    await rm(inWal(name));
  });
  t.same(gone, [], "what can be checked is sound");

  let first = "";
  const headless = await leftOutAfter(async () => {
    first = (await write(segmentBytes)).name;
    await overwrite(await close(), 8);
  });
  t.same(headless, [first, after(first)], "the segment before doesn't wait for ever");
});

test("control: without the check damage gets into the archive", async (t) => {
  const check = async (value: string): Promise<void> => {
    await n1.configure(`quorate.debug_wal_check = ${value}`);
    await n1.sql("select pg_reload_conf()");
    await n1.untilValue("show quorate.debug_wal_check", value);
  };
  await check("off");
  t.same(await leftOutAfter(async () => overwrite(await close(), 48)), []);
  await check("on");
});

test("a timeline's first segment, and a partial one", async (t) => {
  const nextTerm = async (term: number): Promise<{ old: string; name: string; offset: number }> => {
    await n1.sql("checkpoint");
    const { name: old, offset } = await write(20_000);
    await n1.kill9();
    await n1.start();
    await cluster.lead("n1", term, "1(n1)");
    return { old, name: (await current()).name, offset };
  };
  const isArchived = async (name: string): Promise<boolean> => {
    await untilNoneWaits();
    return existsSync(path.join(archive, name));
  };
  const asPartial = async (name: string): Promise<string> => {
    await runAsPostgres("cp", [inWal(name), inWal(`${name}.partial`)]);
    await runAsPostgres("touch", [inWal("archive_status", `${name}.partial.ready`)]);
    return `${name}.partial`;
  };

  await write(segmentBytes); // so that the segment begins within a record of the old timeline
  const third = await nextTerm(3);
  await close();
  t.ok(await isArchived(third.name));
  t.ok(await isArchived(await asPartial(third.old)));

  const fourth = await nextTerm(4);
  await overwrite(fourth.name, fourth.offset + 1000);
  await overwrite(fourth.old, fourth.offset + 1000);
  await close();
  t.notOk(await isArchived(fourth.name), "the part that was copied from the old timeline is checked, too");
  t.notOk(await isArchived(await asPartial(fourth.old)));
});
