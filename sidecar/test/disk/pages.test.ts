// needs: postgres
/** Bad pages on the disk, in the log, and in the sidecar's watch. The pages are those that initdb writes. */
import {
  appendFileSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import path from "node:path";
import { createLogger, makePostgresTempDirectory, poll, runAsPostgres } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { flipBytes } from "@quorate/lab/clusters/spoil.ts";
import t from "tap";
import { ensurePostgres } from "../../../scripts/build-postgres.ts";
import { checkAllPages } from "../../src/pages/page-check.ts";
import { firstBadBlock, isSoundPage, pageBytes, pagesPerFile } from "../../src/pages/page-file.ts";
import { suspectIn } from "../../src/pages/page-signs.ts";
import { PageWatch } from "../../src/pages/page-watch.ts";
import { dayMs, rebuildHindrance } from "../../src/pages/rebuild-hindrance.ts";

const root = await makePostgresTempDirectory("quorate-pages-");
t.teardown(() => rmSync(root, { recursive: true, force: true }));
const paths = nodePaths(root);
const { data } = paths;
const initdb = path.join((await ensurePostgres()).bin, "initdb");
await runAsPostgres(initdb, ["-D", data, "-U", "postgres", "-A", "trust", "--no-sync", "--data-checksums"]);
const at = (file: string): string => path.join(data, file);
/** pg_proc, and its first block. */
const file = "base/1/1255";
const page = () => Buffer.from(readFileSync(at(file)).subarray(0, pageBytes));

async function allBad(): Promise<string[]> {
  const found: string[] = [];
  await checkAllPages(
    data,
    async (name, block) => found.push(`${name} ${block}`) > 0,
    new AbortController().signal,
  );
  return found;
}

t.test("which pages are sound", async (t) => {
  t.same(await allBad(), []);
  t.ok(isSoundPage(page(), 0));
  t.notOk(isSoundPage(page(), 1), "a page in another place");
  t.ok(isSoundPage(Buffer.alloc(pageBytes), 7), "one that was never written");
  t.notOk(isSoundPage(page().fill(0, 0, 512), 0), "one whose first sector is lost");
  flipBytes(at(file), 3 * pageBytes);
  t.same(await allBad(), [`${file} 3`], "also if its LSN is what is wrong");
  t.equal(await firstBadBlock(data, file, { first: 4, last: 9 }), null);
  writeFileSync(at(`${file}_init`), "");
  t.same(await allBad(), [], "an unlogged table can't be healed");
  rmSync(at(`${file}_init`));
  flipBytes(at(file), 3 * pageBytes);
  copyFileSync(at(file), at(`${file}.1`));
  t.same(await allBad(), [`${file}.1 ${pagesPerFile}`], "blocks count from the relation's beginning");
  rmSync(at(`${file}.1`));
  t.equal(
    await firstBadBlock(data, "base/1/../../postgresql.conf"),
    null,
    "only files of relations are read",
  );
  symlinkSync(path.join(root, "not mounted"), at("pg_tblspc/99"));
  await t.rejects(allBad(), { code: "ENOENT" }, "a copy that lacks a tablespace isn't sound");
  rmSync(at("pg_tblspc/99"));
});

t.test("what the log says", async (t) => {
  const one = (name: string, first: number, last = first) => ({ file: name, blocks: { first, last } });
  for (const [line, suspect] of [
    ['ERROR:  invalid page in block 3 of relation "base/5/16384"', one("base/5/16384", 3)],
    ["ERROR:  invalid page in block 131073 of relation global/1260", one("global/1260.1", 131_073)],
    ['LOG:  2 invalid pages among blocks 4..9 of relation "base/5/7_vm"', one("base/5/7_vm", 4, 9)],
    ['checksum verification failed in file "./base/5/7.2", block 1: calculated', one("base/5/7.2", 262_145)],
    [
      'ignoring checksum failure in block 0 of relation "pg_tblspc/9/PG_18_202506291/5/7"',
      one("pg_tblspc/9/PG_18_202506291/5/7", 0),
    ],
    ['ERROR:  invalid page in block 3 of relation "../../etc/passwd"', null],
    ['ERROR:  invalid page in block 3 of relation "base/5/t3_16384"', null],
  ] as const) {
    t.same(suspectIn(line), suspect, line);
  }
});

t.test("what hinders a rebuild", async (t) => {
  t.equal(await rebuildHindrance(paths, [0, 1, 2], dayMs), null);
  t.match(await rebuildHindrance(paths, [1, 2, 3], dayMs), /3 rebuilds within a day/);
  const elsewhere = t.testdir();
  symlinkSync(elsewhere, at("pg_tblspc/99"));
  t.match(await rebuildHindrance(paths, [], 0), /is outside the node's directory/);
  rmSync(at("pg_tblspc/99"));
});

t.test("the watch believes only the disk, and remembers", async (t) => {
  mkdirSync(paths.state);
  mkdirSync(paths.log);
  const node = { incarnation: "old", isComplete: false, removed: [] as string[] };
  const storedWhenReported: boolean[] = [];
  const open = async (): Promise<PageWatch> => {
    const watch: PageWatch = new PageWatch({
      paths,
      postgres: { socketDirectory: root, port: 1 },
      incarnation: () => node.incarnation,
      isRunning: () => true,
      hasChecksums: async () => true,
      hold: () => undefined,
      isComplete: () => node.isComplete,
      removeAside: async (incarnation) => void node.removed.push(incarnation),
      changed: () => {
        const stored = existsSync(paths.pages) ? readFileSync(paths.pages, "utf8") : "";
        storedWhenReported.push(...watch.report.bad.map((page) => stored.includes(page.file)));
      },
      logger: createLogger({ name: "test", level: "silent" }),
    });
    await watch.load();
    t.teardown(() => watch.stop());
    return watch;
  };
  const until = (what: string, isSo: () => boolean) => poll(isSo, { what, timeoutMs: 60_000 });
  const watch = await open();
  watch.start();
  flipBytes(at(file), 2 * pageBytes + 100);
  for (const relation of ["base/1/1259", "base/1/99999", file]) {
    appendFileSync(paths.postgresLog, `ERROR:  invalid page in block 2 of relation "${relation}"\n`);
  }
  await until("the alarm", () => watch.report.bad.length > 0);
  t.same(watch.report.bad, [{ file, block: 2, database: null, table: null }]);
  t.equal(await watch.whyNoRebuild(), null);
  await watch.beginRebuild();
  watch.stop();

  const next = await open();
  t.same(next.report.bad, watch.report.bad, "after a restart");
  t.equal(next.report.foundAt, watch.report.foundAt);
  flipBytes(at(file), 2 * pageBytes + 100);
  t.match(await next.whyNoRebuild(), /no bad page any more/, "it was written anew");

  flipBytes(at("base/1/1259"), 100);
  Object.assign(node, { incarnation: "new", isComplete: true });
  next.start();
  await until("the check of the new copy", () => next.report.bad.length > 0 && !next.report.checking);
  t.same(node.removed, [], "the old data stays while the new copy has a bad page");
  flipBytes(at("base/1/1259"), 100);
  await until("the old data to go", () => node.removed.length > 0);
  t.same(node.removed, ["old"]);
  t.same([...new Set(storedWhenReported)], [true], "a kill can't take back an alarm: it is stored first");

  rmSync(paths.state, { recursive: true });
  writeFileSync(paths.state, "");
  flipBytes(at(file), 100);
  next.suspect({ file });
  await until("the alarm", () => next.report.bad.length > 0);
  t.match(next.report.bad, [{ file, block: 0 }], "an alarm that can't be stored is raised all the same");
});
