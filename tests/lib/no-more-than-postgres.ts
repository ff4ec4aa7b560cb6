/** Who a process is: where root starts it, it becomes the user that Postgres runs as. */
import { readFileSync } from "node:fs";
import { postgresUser } from "@quorate/common";
import type { Test } from "tap";

export async function isNoMoreThanPostgres(test: Test, pid: number | undefined): Promise<void> {
  const own = process.getuid?.() ?? -1;
  const wanted = postgresUser()?.uid ?? own;
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  const uids = /^Uid:(.*)$/m.exec(status)?.[1]?.trim().split(/\s+/).map(Number) ?? [];
  test.same(new Set(uids), new Set([wanted]));
  if (wanted !== own) {
    test.match(status, /^CapEff:\s*0+$/m);
  }
}
