/** A repository with backups from before and after an upgrade in place. */
import { testBackup } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import type { ReplayTarget } from "../src/archive-replay.ts";
import { allBackups, parseInfo } from "../src/repository-info.ts";
import { generationFor } from "../src/restore-plan.ts";

test("backups from before don't count as backups of the present data", async (t) => {
  const database = { id: 1 };
  const stanza = {
    name: "main",
    status: { code: 0, message: "ok" },
    archive: [{ id: "17-1", database }],
    db: [17, 18].map((major, at) => ({ id: at + 1, version: String(major), "system-id": at })),
    backup: [
      {
        label: "old",
        type: "full",
        archive: { start: null, stop: null },
        timestamp: { start: 1, stop: 2 },
        database,
        info: { size: 9, repository: {} },
      },
    ],
  };
  const info = parseInfo(JSON.stringify([stanza]), "main");
  t.same(info.kind === "ok" && [info.backups, info.archiveId, info.systemIdentifier], [[], null, "1"]);
  t.match(allBackups(info), [{ label: "old", major: 17 }]);
});

test("only a label or an earlier target leads to the data from before", async (t) => {
  const generation = (label: string, day: string) => ({
    archiveId: label,
    backups: [testBackup({ label, startedAtMs: Date.parse(day) })],
  });
  const former = [generation("old", "2026-11-01")];
  const chosen = (target: ReplayTarget, label?: string) =>
    generationFor(generation("new", "2026-11-10"), former, target, label).archiveId;
  t.equal(chosen({ kind: "latest" }), "new");
  t.equal(chosen({ kind: "latest" }, "old"), "old");
  t.equal(chosen({ kind: "time", time: "2026-11-05 00:00" }), "old");
  t.equal(chosen({ kind: "time", time: "2026-11-11 00:00" }), "new");
  const empty = { archiveId: null, backups: [] };
  t.equal(
    generationFor(empty, former, { kind: "latest" }, undefined),
    empty,
    "even before the first new backup",
  );
});
