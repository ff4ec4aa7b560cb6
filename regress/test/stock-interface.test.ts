// needs: postgres
/**
 * Our code against the stock source: the patches keep its binary interface, the fixes among them apply alone, and it has
 * what the sharding code relies on.
 */
import { existsSync, readFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { cacheRoot } from "@quorate/config/programs/cache.ts";
import { patchOptions } from "@quorate/config/programs/postgres/build.ts";
import { readChanges } from "@quorate/config/programs/postgres/plan.ts";
import { newestRelease, pinnedRelease, tarballName } from "@quorate/config/programs/postgres/release.ts";
import { ensureSource } from "@quorate/config/programs/postgres/source.ts";
import { silent } from "@quorate/config/programs/progress.ts";
import { t as all, test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { readFixes } from "../../scripts/lib/postgres/fixes.ts";
import { headerDifferences, interfaceDifferences } from "../../scripts/lib/postgres/interface.ts";
import { brokenReliances, reliances } from "../../scripts/lib/postgres/reliances.ts";
import { repoRoot } from "../../scripts/lib/repo.ts";

const build = await ensurePostgres({ flavour: "patched" });
const source = await mkdtemp(path.join(tmpdir(), "quorate-stock-"));
all.teardown(() => rm(source, { recursive: true, force: true }));
const pin = pinnedRelease(build.major);
// The build of a newer minor release has left its tarball in the cache.
const tarball =
  build.version === pin.version
    ? await ensureSource(pin, silent)
    : path.join(cacheRoot(), "sources", tarballName(build));
const members = ["--wildcards", "--exclude=*.po", "*/src/include/*", "*/src/backend/*"];
await run("tar", ["-xjf", tarball, "--no-same-owner", "--strip-components=1", ...members], {
  cwd: source,
  timeoutMs: 300_000,
});

test("libraries that were compiled for stock PostgreSQL find what they expect", async (t) => {
  const { patches } = readChanges(repoRoot, build.major, build.version);
  t.same(await interfaceDifferences(source, build.bin, patches), []);

  const control = "+++ b/src/include/catalog/pg_proc.dat\n-pgwin32_signal_initialize(void)\n";
  t.same(await interfaceDifferences(source, build.bin, [{ name: "x", content: Buffer.from(control) }]), [
    "src/include/catalog/pg_proc.dat is the input of a generated header",
    "pgwin32_signal_initialize is not exported",
  ]);
});

test("control: each way to break a header is found, and additions pass", async (t) => {
  const stock = `#define SLOTS 3
typedef enum
{
  A = 0, /* { */
  B
} Letter;
typedef struct Slot
{
  int pid;
#ifdef USE_SSL
  int ssl;
#endif
} Slot;
extern void Forget(int xid,
                   bool warn);
static inline int
Twice(int a)
{
  return 2 * a;
}
PG_LOCK(1, First)
`;
  const after = (old: string, text: string): string[] => headerDifferences(stock, stock.replace(old, text));
  for (const [old, text] of [
    ["SLOTS 3", "SLOTS 4"],
    ["  B\n", "  Q,\n  B\n"],
    ["  B\n", "  B = 7\n"],
    ["} Slot", "  int more;\n} Slot"],
    ["bool warn", "long lsn, bool warn"],
    ["2 * a", "3 * a"],
    ["First)", "First)\nPG_LOCK(2, Second)"],
    ["extern", "#undef SLOTS\nextern"],
    ["extern", "#define SLOTS 4\nextern"],
    ["typedef struct", "#pragma pack(1)\ntypedef struct"],
  ] as const) {
    t.not(after(old, text).length, 0, text);
  }
  for (const [old, text] of [
    ["  B\n", "  B,\n  C\n"],
    ["extern", "/* More */\n#define MORE 1\nextern void More(void);\nextern"],
    ["/* { */", "/* another comment */"],
  ] as const) {
    t.same(after(old, text), [], text);
  }
});

if (build.major === newestRelease.major) {
  test("each fix of a fault of PostgreSQL applies alone, and needs nothing of the quorum", async (t) => {
    const fixes = readFixes(repoRoot);
    t.ok(fixes.length >= 16);
    for (const { name, content } of fixes) {
      const input = Buffer.from(content).toString("utf8");
      await t.resolves(run("patch", [...patchOptions, "--dry-run", "--batch"], { cwd: source, input }), name);
      t.notMatch(input, /quor(um|ate)(?! engineers|\.invalid)/i, name);
    }
  });
}

test("PostgreSQL works as the sharding code assumes", async (t) => {
  const read = (file: string): string | undefined => {
    const place = path.join(source, "src/backend", file);
    return existsSync(place) ? readFileSync(place, "utf8") : undefined;
  };
  t.same(brokenReliances(read), [], "otherwise see docs/internals/porting.md");
  t.same(
    reliances.filter(({ user }) => !existsSync(path.join(repoRoot, "extension/src/sharding", user))),
    [],
    "each reliance names a file of ours",
  );

  const after = (old: string, changed: string): string[] =>
    brokenReliances((file) => read(file)?.replaceAll(old, changed));
  t.same(
    after("node->ExecProcNode = node->ExecProcNodeReal", "node->ExecProcNode = first"),
    ["state/wrappers.c: a node runs the function that has been set last"],
    "control: code that is gone",
  );
  t.same(
    after("newsnap->copied = true;", "newsnap->speculativeToken = 0;"),
    ["transaction/stamps.h: the management of snapshots leaves speculativeToken alone"],
    "control: a token that is cleared",
  );
  t.equal(brokenReliances(() => undefined).length, reliances.length, "control: files that are gone");
});
