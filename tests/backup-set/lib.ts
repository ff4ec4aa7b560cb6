/** What the tests of `backup set` and `branch` share. */
import { chmodSync, existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import type { Test } from "tap";

/** It must succeed. Returns what it prints. */
export async function must(...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await quorate(...words);
  if (code !== 0) {
    throw new Error(`quorate ${words.join(" ")} ended with ${code}:\n${stdout}${stderr}`);
  }
  return stdout;
}

export async function valuesAt(url: string, text: string): Promise<unknown[]> {
  return (await withClient(url, (client) => client.query({ text, rowMode: "array" }))).rows.flat();
}

/** Names for repositories and copies, in a directory where Postgres's user can make them. Call it before the cluster starts, so that it is removed after. */
export function placesFor(t: Test): (name: string) => string {
  const root = mkdtempSync(path.join(tmpdir(), "quorate-"));
  chmodSync(root, 0o777);
  const given = new Set<string>();
  t.teardown(async () => {
    for (const dir of [...given].filter((each) => existsSync(path.join(each, "cluster.json")))) {
      await quorate("down", "--dir", dir);
    }
    if (process.env["QUORATE_KEEP"] === undefined) {
      rmSync(root, { recursive: true, force: true });
    }
  });
  return (name) => {
    given.add(path.join(root, name));
    return path.join(root, name);
  };
}

export const marksSql = "select string_agg(what, ' ' order by what) from marks";
