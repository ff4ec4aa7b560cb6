/** quorate shard plan: asks a database what lib/sharding/src/advisor/ needs to know (docs/scale-out.md). */
import { setFlagsFromString } from "node:v8";
import { codeOf, formats, stamped } from "@quorate/common";
import { ownSession } from "@quorate/common/postgres/local-sql.ts";
import {
  type Advice,
  type Answer,
  adviceOf,
  Catalog,
  candidatesOf,
  placementFor,
  type Question,
  questionsOf,
  type Tenant,
  tenantsBy,
  tenantsIn,
} from "@quorate/sharding/advisor/index.ts";
import { reconsidered } from "@quorate/sharding/advisor/samples.ts";
import pg from "pg";
import { leaderNode } from "../deployment/observe.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { findWhole, type Target } from "../deployment/target.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { counted, note, say } from "../report.ts";
import { readFacts, readStatements } from "./catalogs.ts";
import { Reader } from "./reader.ts";
import { describeAdvice } from "./view.ts";

export type PlanOptions = {
  readonly url?: string;
  readonly passwordFile?: string;
  readonly database?: string;
  readonly tenantTable?: string;
  readonly key?: string;
  readonly sample?: number;
};

export type Plan = { readonly database: string } & Advice;

const defaultSampleRows = 20_000;
const sampleTimeoutMs = 5_000;
/** For all samples together. */
const maxSamplingMs = 120_000;
const tellEveryMs = 3_000;
/** A table that gets another parent may become a better parent for others, so the samples are read in rounds. */
const maxRounds = 5;

function namedTenant(catalog: Catalog, { tenantTable, key }: PlanOptions): Tenant | undefined {
  const { tables } = catalog.facts;
  if (tenantTable !== undefined) {
    const bare = (name: string): string => name.replaceAll('"', "").replace(/^public\./i, "");
    const table =
      tables.find(({ name }) => bare(name) === bare(tenantTable)) ??
      tables.find(({ name }) => bare(name).toLowerCase() === bare(tenantTable).toLowerCase());
    const tenant = table && tenantsIn(catalog, table);
    if (tenant === undefined) {
      throw bad(
        table === undefined
          ? `there is no table ${tenantTable}: name its schema, unless that is "public"`
          : `${table.name} has no unique column of an integer type, text or uuid: name the tenants' column with --key`,
      );
    }
    return { ...tenant, column: key ?? tenant.column };
  }
  const tenant = key === undefined ? undefined : tenantsBy(catalog, key);
  if (key !== undefined && tenant === undefined) {
    throw bad(`no table has a column "${key}" of a type that can be a key`);
  }
  return tenant;
}

/** A table that is slow, locked or forbidden costs only its own answer. No `earlier` question is asked again. */
async function answersTo(
  reader: Reader,
  questions: readonly Question[],
  earlier: readonly Answer[],
  sinceMs: number,
): Promise<Answer[]> {
  const answers: Answer[] = [];
  const known = new Map(earlier.map((answer) => [answer.sql, answer]));
  let toldMs = Number.NEGATIVE_INFINITY;
  for (const [at, question] of questions.entries()) {
    const answer = known.get(question.sql);
    if (answer !== undefined) {
      answers.push({ ...answer, ...question });
      continue;
    }
    if (performance.now() - toldMs > tellEveryMs) {
      toldMs = performance.now();
      say(`reading samples of rows: ${at + 1} of ${questions.length}`);
    }
    if (performance.now() - sinceMs > maxSamplingMs) {
      answers.push({ ...question, problem: "the time for samples was used up. Try a lower --sample" });
      continue;
    }
    try {
      answers.push({ ...question, rows: await reader.ask(question.sql, sampleTimeoutMs) });
    } catch (error) {
      if (!(error instanceof pg.DatabaseError)) {
        throw error;
      }
      const problems = { "42501": "this role may not read all of them", "55P03": "they are locked" };
      answers.push({ ...question, problem: problems[error.code as keyof typeof problems] ?? error.message });
    }
  }
  return answers;
}

/** The placement that the samples support, with its own samples. */
async function sampledPlacement(reader: Reader, catalog: Catalog, tenant: Tenant, rows: number) {
  const sinceMs = performance.now();
  let placement = placementFor(catalog, tenant);
  let answers: Answer[] = [];
  for (let round = 1; ; round++) {
    answers = await answersTo(
      reader,
      rows > 0 ? questionsOf(catalog, placement, rows) : [],
      answers,
      sinceMs,
    );
    const better = round < maxRounds ? reconsidered(catalog, placement, answers) : undefined;
    if (better === undefined) {
      return { placement, answers };
    }
    placement = better;
  }
}

export async function planWith(reader: Reader, options: PlanOptions): Promise<Plan> {
  const { database } = reader;
  // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
  say(`reading the catalogs of database "${database}"`);
  const catalog = new Catalog(await readFacts(reader));
  say(`looking for tenants in ${counted(catalog.tables.size, "table")}`);
  const candidates = candidatesOf(catalog);
  const [best] = candidates.map(({ table, column, type }) => ({ table, column, type }));
  const tenant = namedTenant(catalog, options) ?? best;
  const statements = await readStatements(reader);
  const { sample = defaultSampleRows } = options;
  const { placement, answers } =
    tenant === undefined
      ? { placement: undefined, answers: [] }
      : await sampledPlacement(reader, catalog, tenant, sample);
  // V8's optimizer needs over 500 MB for the grammar.
  setFlagsFromString("--no-wasm-dynamic-tiering");
  setFlagsFromString("--no-wasm-tier-up");
  const { loadModule, parseSync } = await import("libpg-query");
  await loadModule();
  const advice = adviceOf(
    catalog,
    { candidates, placement, answers, statements },
    (text) => parseSync(text).stmts,
  );
  note(`\n${describeAdvice(advice)}`);
  return stamped(formats.shardPlan, { database, ...advice });
}

export async function planShards(target: Target, options: PlanOptions): Promise<Plan> {
  const { url, passwordFile } = options;
  if (url !== undefined) {
    if (options.database !== undefined) {
      throw bad("the URL names the database: leave out --database");
    }
    await using reader = await Reader.at(url, passwordFile);
    return await planWith(reader, options);
  }
  if (passwordFile !== undefined) {
    throw bad("--password-file is for a URL: give one, or leave it out");
  }
  const cluster = await findWhole(target);
  const { database = cluster.file.app.database } = options;
  return withSocketOf(await leaderNode(cluster), async ({ socketDirectory: host, port }) => {
    const config = { host, port, database, user: "postgres", options: ownSession };
    await using reader = await Reader.open(config).catch((error: unknown) => {
      throw codeOf(error) === "3D000"
        ? cliErrors.error("refused", `there is no database "${database}": see "quorate database list"`)
        : error;
    });
    return await planWith(reader, options);
  });
}
