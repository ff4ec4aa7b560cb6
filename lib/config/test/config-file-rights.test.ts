import { chmodSync } from "node:fs";
import { join } from "node:path";
import t from "tap";
import { z } from "zod";
import { parseConfigFile } from "../src/config-file.ts";

const nobody = 65_534;

/** Root may read every file. */
function withoutRoot<T>(work: () => T): T {
  const own = process.geteuid?.() ?? nobody;
  process.seteuid?.(own === 0 ? nobody : own);
  try {
    return work();
  } finally {
    process.seteuid?.(own);
  }
}

t.test("a user who may not read a configuration file is told what to do", async (t) => {
  const file = join(t.testdir({ "cluster.json": "{}" }), "cluster.json");
  t.same(parseConfigFile(file, z.object({})), {}, "control");
  chmodSync(file, 0);
  t.throws(() => withoutRoot(() => parseConfigFile(file, z.object({}))), {
    message: `can't read ${file}, because this user may not: run the command as the file's owner, or with sudo`,
  });
});
