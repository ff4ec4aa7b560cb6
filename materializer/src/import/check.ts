/** Says beforehand what won't work. It changes nothing, on either side. */
import { messageOf } from "@quorate/common";
import type { ImportReport, ImportWish } from "@quorate/config/import-wish.ts";
import type { Surroundings } from "../mover.ts";
import { connect, scoped } from "../server.ts";
import { type OldFacts, type OurFacts, readOldFacts, readOurFacts, readVersion } from "./facts.ts";
import { blocks, judge, judgeVersion } from "./findings.ts";
import { oldServer } from "./source.ts";

export type Checked = {
  readonly report: ImportReport;
  readonly facts?: { readonly old: OldFacts; readonly ours: OurFacts };
};

export function checkImport(
  wish: ImportWish,
  own: Surroundings["own"],
  outer: AbortSignal,
): Promise<Checked> {
  return scoped(outer, async (signal) => {
    const server = oldServer(wish);
    const here = await connect(own("postgres"), signal);
    const there = await connect(server, signal).catch(messageOf);
    if (typeof there === "string") {
      const mend =
        "Check the URL. Every node must be able to reach the old server, because any of them may lead.";
      return { report: { source: null, findings: [blocks("connection", `The leader ${there}`, mend)] } };
    }
    const wrongVersion = judgeVersion(await readVersion(there), await readVersion(here));
    if (wrongVersion !== undefined) {
      return { report: { source: null, findings: [wrongVersion] } };
    }
    await there.query("set default_transaction_read_only = on");
    const old = await readOldFacts(there, server, signal);
    const ours = await readOurFacts(here, { name: wish.database, server: own(wish.database) }, old, signal);
    const source = { version: old.version.text, tables: old.lists.tables.length, size: old.size };
    return { report: { source, findings: judge(old, ours, wish) }, facts: { old, ours } };
  });
}
