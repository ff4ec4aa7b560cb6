/** The source directory of a tiny extension in C, for the tests of `quorate extension`. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Test } from "tap";

type Tiny = {
  readonly name?: string;
  readonly version?: number;
  /** C statements that run when the library is loaded. */
  readonly onLoad?: string;
  /** False leaves out the script that updates the previous version. */
  readonly updates?: boolean;
  /** The owner of a database may create it. */
  readonly isTrusted?: boolean;
};

const source = (version: number, onLoad: string): string => `#include "postgres.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"

PG_MODULE_MAGIC;

static bool preloaded = false;

void
_PG_init(void)
{
	preloaded = process_shared_preload_libraries_in_progress;
	${onLoad}
}

PG_FUNCTION_INFO_V1(twice);
Datum twice(PG_FUNCTION_ARGS) { PG_RETURN_INT32(2 * PG_GETARG_INT32(0)); }

PG_FUNCTION_INFO_V1(state);
Datum state(PG_FUNCTION_ARGS) { PG_RETURN_INT32(preloaded ? ${version} : -${version}); }
`;

/** NAME_twice(n) doubles a number. NAME_state() returns the version of the code, negated unless it is preloaded. */
export function writeTiny(
  test: Test,
  { name = "tiny", version = 1, onLoad = "", updates = true, isTrusted = false }: Tiny = {},
): string {
  const root = mkdtempSync(path.join(tmpdir(), "quorate-"));
  test.teardown(() => rmSync(root, { recursive: true, force: true }));
  const directory = path.join(root, name);
  const scripts = {
    [`${name}--${version}.sql`]: `create function ${name}_twice(int) returns int immutable strict language c as 'MODULE_PATHNAME', 'twice';
create function ${name}_state() returns int language c as 'MODULE_PATHNAME', 'state';\n`,
    ...(version > 1 && updates && { [`${name}--${version - 1}--${version}.sql`]: "select;\n" }),
  };
  const files = {
    ...scripts,
    [`${name}.c`]: source(version, onLoad),
    [`${name}.control`]: `default_version = '${version}'\nmodule_pathname = '$libdir/${name}'\nrelocatable = true\ntrusted = ${isTrusted}\n`,
    Makefile: `MODULES = ${name}\nEXTENSION = ${name}\nDATA = ${Object.keys(scripts).join(" ")}
PG_CONFIG = pg_config\nPGXS := $(shell $(PG_CONFIG) --pgxs)\ninclude $(PGXS)\n`,
  };
  mkdirSync(directory);
  for (const [file, text] of Object.entries(files)) {
    writeFileSync(path.join(directory, file), text);
  }
  return directory;
}

/** The index can be checked and rebuilt only with the library. */
export const tinyTableSql = `create extension tiny; create table numbers (n int primary key);
  create index on numbers (tiny_twice(n)); insert into numbers select generate_series(1, 10)`;
/** It returns 110 times the state. */
export const tinyAnswerSql = "select (sum(tiny_twice(n)) * tiny_state())::int from numbers";

/** Waits until this node answers the query with this value. */
export async function answers(
  cluster: TestCluster,
  id: string,
  sql: string,
  value: unknown,
): Promise<boolean> {
  let seen: unknown;
  const look = async (): Promise<boolean> => {
    seen = await withClient(cluster.superuser(id), (client) =>
      client.query({ text: sql, rowMode: "array" }),
    ).then(({ rows }) => rows[0]?.[0], String);
    return seen === value;
  };
  return poll(look, {
    what: `${id} to answer ${value}`,
    timeoutMs: 180_000,
    intervalMs: 300,
    seen: () => String(seen),
  });
}
