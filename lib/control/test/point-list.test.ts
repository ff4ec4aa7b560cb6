/** The list of the restore points that commands have made. */
import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { readJsonFile } from "@quorate/common";
import { pointSchema } from "@quorate/config/restore-points.ts";
import { test } from "tap";
import { backupsAt } from "../src/deployment/backups.ts";
import type { LocalShard } from "../src/deployment/deployment.ts";
import { paths } from "../src/providers/local/files.ts";

test("commands that run at once keep all their points", async (t) => {
  const home = { dir: t.testdir() } as LocalShard;
  mkdirSync(paths.shards(home.dir), { recursive: true });
  const names = ["3fa1", "3fa2", "3fa3"].map((end) => `shards-20261226-050000-${end}`);
  const backups = { s1: "20261226-040000F" };
  await Promise.all(
    names.map((name) =>
      backupsAt(home).keepRequested(
        pointSchema.parse({ name, at: "2026-12-26T05:00:00.000Z", backups, decided: [] }),
      ),
    ),
  );
  t.same((await backupsAt(home).requested()).map(({ name }) => name).sort(), names);
});

test("a point of release 0.1 is read like today's and stays as it is, and a newer format is refused", async (t) => {
  const home = { dir: t.testdir() } as LocalShard;
  mkdirSync(paths.shards(home.dir), { recursive: true });
  const file = path.join(paths.shards(home.dir), "restore-points.json");
  const old = {
    name: "shards-20261226-050000-3fa1",
    at: "2026-12-26T05:00:00.000Z",
    backups: {},
    decided: [],
  };
  writeFileSync(file, JSON.stringify([old]));
  const point = { ...old, lsns: {}, segments: {}, snapshots: {}, logs: {}, places: {} };
  t.same(await backupsAt(home).requested(), [point]);
  await backupsAt(home).keepRequested(point);
  t.same(readJsonFile(file), [old, { ...point, format: 1 }]);

  writeFileSync(file, JSON.stringify([{ ...old, format: 2 }]));
  await t.rejects(backupsAt(home).requested(), { code: "newer_format" });
  await t.rejects(backupsAt(home).keepRequested(point), { code: "newer_format" });
});
