/** A library that registers a WAL resource manager with PostgreSQL's experimental id, as some extensions do. */
import path from "node:path";
import { run } from "@quorate/common";

const source = `
#include "postgres.h"
#include "access/xlog_internal.h"
#include "fmgr.h"
PG_MODULE_MAGIC;
static const RmgrData rmgr = {.rm_name = "other"};
void _PG_init(void) { RegisterCustomRmgr(RM_EXPERIMENTAL_ID, &rmgr); }
`;

/** Returns its path, for shared_preload_libraries. */
export async function compileOtherExtension(bin: string, directory: string): Promise<string> {
  const include = (await run(path.join(bin, "pg_config"), ["--includedir-server"])).stdout.trim();
  const library = path.join(directory, "other.so");
  await run("gcc", ["-shared", "-fPIC", "-I", include, "-o", library, "-x", "c", "-"], { input: source });
  return library;
}
