// needs: postgres, other-majors
// timeout: 40 minutes
/** Small extensions that are laid out like real ones, which differ from those of the catalogue. */
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { defaultMajor } from "@quorate/config/majors.ts";
import { postgresPrograms } from "@quorate/control/upgrades/installation.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { ask } from "../lib/in-place.ts";

t.setTimeout(0);
const root = mkdtempSync(path.join(tmpdir(), "quorate-"));
chmodSync(root, 0o755);
t.teardown(() => rmSync(root, { recursive: true, force: true }));
const pgConfig = path.join(await postgresPrograms(), "pg_config");
const headers = (await run(pgConfig, ["--includedir-server"])).stdout.trim();
const share = `/usr/share/postgresql/${defaultMajor}/extension`;
const server = `postgresql-${defaultMajor}`;

const includes = [
  "postgres",
  "fmgr",
  "miscadmin",
  "access/xact",
  "commands/extension",
  "parser/analyze",
  "storage/fd",
];

/** A file NAME.so is given as its C source. */
async function deb(
  name: string,
  version: string,
  files: Record<string, string>,
  depends = server,
): Promise<string> {
  const directory = path.join(root, `${name}_${version}`);
  const lib = path.join(directory, `usr/lib/postgresql/${defaultMajor}/lib`);
  for (const each of [lib, path.join(directory, share), path.join(directory, "DEBIAN")]) {
    mkdirSync(each, { recursive: true });
  }
  for (const [file, text] of Object.entries(files)) {
    if (file.endsWith(".so")) {
      const input = `${includes.map((each) => `#include "${each}.h"\n`).join("")}PG_MODULE_MAGIC;\n${text}`;
      await run("cc", ["-shared", "-fPIC", `-I${headers}`, "-o", path.join(lib, file), "-xc", "-"], {
        input,
      });
    } else {
      writeFileSync(path.join(directory, share, file), text);
    }
  }
  const control = `Package: ${name}\nVersion: ${version}-1\nArchitecture: all\nMaintainer: Quorate\nDepends: ${depends}\nDescription: test\n`;
  writeFileSync(path.join(directory, "DEBIAN/control"), control);
  await run("dpkg-deb", ["-Znone", "--build", directory, `${directory}.deb`]);
  return `${directory}.deb`;
}

const simple = (name: string, script: string, more: Record<string, string> = {}): Promise<string> =>
  deb(`${server}-${name.replace("_", "-")}`, "1", {
    [`${name}.control`]: "default_version = '1'\n",
    [`${name}--1.sql`]: script,
    ...more,
  });

const cluster = await TestCluster.start(t, { nodes: 1 });
const add = (source: string) => quorate("extension", "add", source, "--dir", cluster.dir);

/** As TimescaleDB's does, it loads the library of the database's version, and then refuses to update. */
const loader = `#include "executor/spi.h"
#include "utils/snapmgr.h"
static post_parse_analyze_hook_type next;
static bool has_looked, has_loaded;
static void load(ParseState *state, Query *query, JumbleState *jumble)
{
  bool is_update = query->utilityStmt != NULL && IsA(query->utilityStmt, AlterExtensionStmt);
  if (next) next(state, query, jumble);
  if (is_update && has_loaded) elog(ERROR, "the old version has already been loaded");
  if (has_looked || !IsTransactionState() || !OidIsValid(get_extension_oid("series", true))) return;
  has_looked = true;
  if (is_update || creating_extension) return;
  PushActiveSnapshot(GetTransactionSnapshot());
  SPI_connect();
  SPI_execute("select '$libdir/series-' || extversion from pg_extension where extname = 'series'", false, 0);
  load_file(SPI_getvalue(SPI_tuptable->vals[0], SPI_tuptable->tupdesc, 1), false);
  SPI_finish();
  PopActiveSnapshot();
  has_loaded = true;
}
void _PG_init(void) { next = post_parse_analyze_hook; post_parse_analyze_hook = load; }`;

/** The loader and the control file are in a package of their own. */
async function series(number: number): Promise<string> {
  const version = `1.${number}`;
  const script = `create or replace function answer() returns int as '$libdir/series-${version}' language c;`;
  const companion = `series-2-loader-${server}`;
  await deb(companion, version, { "series.so": loader, "series.control": `default_version = '${version}'` });
  const files = {
    [`series-${version}.so`]: `PG_FUNCTION_INFO_V1(answer); Datum answer(PG_FUNCTION_ARGS) { return ${number}; }`,
    [`series--${version}.sql`]: script,
    [`series--1.${number - 1}--${version}.sql`]: script,
  };
  return deb(`series-2-oss-${server}`, version, files, `${server}, ${companion} (>= ${version}~)`);
}

await t.test("two packages, with a loader and a library for each version", async (test) => {
  const extension = (...args: string[]) => done(test, cluster, "extension", ...args);
  await extension("add", await series(1), "--preload", "series");
  await ask(cluster, "create extension series");
  test.match(
    await extension("update", await series(2)),
    /still use: series-1\.1\n.*updated series from 1\.1 to 1\.2/s,
  );
  test.equal(await ask(cluster, "select answer()"), 2);
  test.match(await extension("update", await series(3)), /still use: series-1\.2\n/, "the oldest one goes");
  test.equal(await ask(cluster, "select answer()"), 3);
});

await t.test(
  "data files, a byte-order mark, a library for sessions, and a name like PostgreSQL's own",
  async (test) => {
    const name = "plpgsql_units";
    const source = await simple(
      name,
      `\ufeff\\echo Use CREATE EXTENSION\r\ncreate table units (name text); copy units from '${share}/units.data';\r
     create function first_byte() returns int as '/usr/lib/postgresql/${defaultMajor}/lib/${name}' language c;\r\n`,
      {
        [`${name}.control`]: "\ufeff# Units\r\ndefault_version = '1'\r\n",
        "units.data": "metre\n",
        [`${name}.so`]: `void _PG_init(void) { if (process_shared_preload_libraries_in_progress) elog(FATAL, "only for sessions"); }
        PG_FUNCTION_INFO_V1(first_byte);
        Datum first_byte(PG_FUNCTION_ARGS) { FILE *file = fopen("${share}/units.data", "r"); return file ? fgetc(file) : 0; }`,
      },
    );
    test.match(await add(source), { code: 0, stderr: /^$/ });
    await ask(cluster, `create extension ${name}`);
    test.equal(await ask(cluster, "select name || chr(first_byte()) from units"), "metrem");
  },
);

await t.test("what PostgreSQL can't read or create is refused", async (test) => {
  const before = await done(test, cluster, "extension", "list");
  for (const [source, stderr] of [
    [
      await simple("garbled", "", { "garbled.control": "default_version = '1'\nnot a setting\n" }),
      /syntax error in file "garbled.control"/,
    ],
    [
      await simple("lacking", "create function f() returns int as '$libdir/lacking' language c;"),
      /could not access file/,
    ],
    [
      await simple("symbol", "create function f() returns int as '$libdir/symbol' language c;", {
        "symbol.so": "",
      }),
      /could not find function "f"/,
    ],
    [await deb(`${server}-half`, "1", { "half--1.sql": "", "half-1.0.so": "" }), /no control file/],
  ] as const) {
    test.match(await add(source), { code: 1, stderr });
  }
  test.equal(await done(test, cluster, "extension", "list"), before);
});

await t.test("what may work in the real database gets a warning", async (test) => {
  test.match(await add(await simple("granting", "grant usage on schema public to visitor;")), {
    code: 0,
    stderr: /CREATE EXTENSION granting fails in an empty database: role "visitor" does not exist/,
  });
  const early = `void _PG_init(void) { if (!process_shared_preload_libraries_in_progress) elog(ERROR, "too late"); }`;
  test.match(await add(await simple("early", "load 'early';", { "early.so": early })), {
    code: 0,
    stderr: /only if it is preloaded.*--preload early/,
  });
});
