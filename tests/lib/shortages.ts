/** Lets a machine of a test's own cluster run out of inodes or memory, and a server out of transaction ids. */
import { existsSync, mkdirSync, readFileSync, statfsSync, writeFileSync } from "node:fs";
import path from "node:path";
import { run } from "@quorate/common";
import { cgroupsOf, removeCgroups } from "@quorate/lab/kubernetes/cgroups.ts";
import type { Test } from "tap";
import { mb, type Sql } from "./filling.ts";

const makeFiles = `mkdir $ARGV[0]; chdir $ARGV[0] or die; for $n (1..$ARGV[1]) { open(my $f, ">", "$$-$n") or last }`;

/**
 * Another program takes the free inodes of the disk, except for `left`. It counts them first, because otherwise chance
 * would decide whether it also takes the reserve that the node gives up meanwhile.
 */
export async function useUpInodes(disk: string, left = 0): Promise<void> {
  // The first step takes seconds, in which the node makes and removes files too.
  for (const target of [left + 2_000, left]) {
    const count = Math.max(0, statfsSync(disk).ffree - target);
    await run("perl", ["-e", makeFiles, `${disk}/ballast-files`, String(count)], { timeoutMs: 300_000 });
  }
}

/** The other programs remove their files. */
export async function removeBallast(disk: string): Promise<void> {
  await run("sh", ["-c", 'rm -rf "$0"/ballast*', disk], { timeoutMs: 300_000 });
}

const groupName = `quorate-memory-${process.pid}`;
const group = cgroupsOf(groupName).find(({ controllers }) => controllers === "memory")?.directory ?? "";

export const whyNoMemoryLimit = group === "" || process.getuid?.() !== 0 ? "needs root and cgroup v1" : false;

/** Call this before the cluster starts, so that the limit is removed after the cluster's processes have ended. */
export function prepareMemoryLimit(test: Test): void {
  test.teardown(() => removeCgroups(groupName));
  mkdirSync(group);
  for (const file of ["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]) {
    if (existsSync(`${group}/${file}`)) {
      writeFileSync(`${group}/${file}`, String(400 * mb));
    }
  }
}

/** The processes get the limit, and a statement on their server needs more than that. */
export async function exhaustMemory(test: Test, pids: readonly number[], sql: Sql): Promise<void> {
  for (const pid of pids) {
    try {
      writeFileSync(`${group}/cgroup.procs`, String(pid));
    } catch {
      // A session has ended meanwhile.
    }
  }
  await test.rejects(sql("select length(repeat('x', 900000000))"));
  test.match(readFileSync(`${group}/memory.oom_control`, "utf8"), /oom_kill [1-9]/);
}

const skipper = `#include "postgres.h"
#include "access/multixact.h"
#include "access/transam.h"
#include "fmgr.h"
#include "storage/lwlock.h"
PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(skip_xids);
Datum skip_xids(PG_FUNCTION_ARGS) {
  LWLockAcquire(XidGenLock, LW_EXCLUSIVE);
  TransamVariables->nextXid = FullTransactionIdFromU64(PG_GETARG_INT64(0));
  LWLockRelease(XidGenLock);
  PG_RETURN_VOID();
}
PG_FUNCTION_INFO_V1(skip_multixacts);
Datum skip_multixacts(PG_FUNCTION_ARGS) {
  MultiXactAdvanceNextMXact(PG_GETARG_INT64(0), 0);
  PG_RETURN_VOID();
}`;

/**
 * Creates the functions skip_xids() and skip_multixacts(), because using two billion ids would take hours. A follower
 * would have to note each skipped id, so none may stream meanwhile.
 */
export async function createSkippers(bin: string, directory: string, asSuperuser: Sql): Promise<void> {
  const [source, library] = [path.join(directory, "skip.c"), path.join(directory, "skip.so")];
  writeFileSync(source, skipper);
  const headers = (await run(path.join(bin, "pg_config"), ["--includedir-server"])).stdout.trim();
  await run("cc", ["-shared", "-fPIC", `-I${headers}`, "-o", library, source]);
  for (const name of ["skip_xids", "skip_multixacts"]) {
    await asSuperuser(`create function ${name}(bigint) returns void language c as '${library}'`);
  }
}
