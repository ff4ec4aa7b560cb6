/** Says beforehand what won't work. It changes nothing, on either side. */
import { codeOf, messageOf } from "@quorate/common";
import type { Finding, ImportNeeds, ImportReport, ImportSpec } from "@quorate/config/import-spec.ts";
import type pg from "pg";
import type { Surroundings } from "../mover.ts";
import { connect, scoped } from "../server.ts";
import { type OldFacts, type OurFacts, readOldFacts, readOurFacts, readVersion } from "./facts.ts";
import { blocks } from "./finding.ts";
import { judge, judgeVersion } from "./findings.ts";
import { oldServer } from "./source.ts";

export type Checked = {
  readonly report: ImportReport;
  readonly facts?: { readonly old: OldFacts; readonly ours: OurFacts };
  /** The sidecar asks the other nodes for them. */
  readonly needs?: ImportNeeds;
};

function notConnected({ source }: ImportSpec, error: Error): Finding {
  const mend =
    codeOf(error.cause) === "28P01"
      ? `Check the name and the password of the role ${source.user}. The password comes from --password-file, or else from the URL, or else from PGPASSWORD.`
      : "Check the URL. Every node must be able to reach the old server, because any of them may lead.";
  return blocks("connection", `The leader ${messageOf(error)}`, mend);
}

/** What the leader lacks is reported already. */
async function readNeeds(here: pg.Client, { locale, lists }: OldFacts, ours: OurFacts): Promise<ImportNeeds> {
  const { rows } = await here.query<{ name: string }>(
    "select collcollate as name from pg_collation where collprovider = 'c' and collname = any ($1)",
    [lists.collations],
  );
  const { collate, ctype } = ours.target?.locale ?? locale;
  const locales = new Set([collate, ctype, ...lists.collationLocales, ...rows.map(({ name }) => name)]);
  return {
    locales: [...locales].filter((name) => !ours.missingLocales.includes(name)),
    extensions: lists.extensions.filter((name) => ours.extensions.includes(name)),
  };
}

export function checkImport(
  spec: ImportSpec,
  own: Surroundings["own"],
  outer: AbortSignal,
  server = oldServer(spec),
): Promise<Checked> {
  return scoped(outer, async (signal) => {
    const here = await connect(own("postgres"), signal);
    const there = await connect(server, signal).catch((error: Error) => notConnected(spec, error));
    if ("topic" in there) {
      return { report: { source: null, findings: [there] } };
    }
    const wrongVersion = judgeVersion(await readVersion(there), await readVersion(here));
    if (wrongVersion !== undefined) {
      return { report: { source: null, findings: [wrongVersion] } };
    }
    await there.query("set default_transaction_read_only = on");
    const old = await readOldFacts(there, server, spec, signal);
    const ours = await readOurFacts(here, { name: spec.database, server: own(spec.database) }, old, signal);
    const source = { version: old.version.text, tables: old.lists.tables.length, size: old.size };
    const needs = await readNeeds(here, old, ours);
    return { report: { source, findings: judge(old, ours, spec) }, facts: { old, ours }, needs };
  });
}
