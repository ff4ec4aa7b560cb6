/** Pure: the advisor's answer, for people. */
import {
  type Advice,
  percent,
  sizeText,
  smallnessOf,
  someOf,
  type Tenant,
  type Way,
} from "@quorate/sharding/advisor/index.ts";
import { counted } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";

const wayTexts: Readonly<Record<Way, string>> = {
  oneShard: "stay on one shard",
  byId: "look up an id, and ask other shards only if the most likely shard doesn't have it",
  allShards: "ask all shards",
  refused: "are refused",
  unread: "could not be read",
};

/** Of the refused statements, and of those that ask all shards. */
const maxStatementsShown = 10;

const tenantText = ({ table, column }: Tenant): string => (table === null ? column : `${table} (${column})`);

function tenantLines({ tenant, candidates, tenantTables, largestTenant }: Advice): string[] {
  if (tenant === null) {
    return [];
  }
  const others = candidates.filter((each) => tenantText(each) !== tenantText(tenant));
  return [
    // Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
    `Tenants: ${tenantText(tenant)}. ${tenantTables.sharded} of their ${counted(tenantTables.all, "table")} can be sharded.` +
      (largestTenant === null ? "" : ` The largest tenant has ${percent(largestTenant)} of the rows.`),
    ...others.map((each) => `  or ${tenantText(each)}, with ${counted(each.tables, "table")}`),
  ];
}

function callLines({ calls }: Advice): string[] {
  if ("problem" in calls) {
    return [`No prediction for the application's calls: ${calls.problem}.`];
  }
  const shares = Object.entries(calls.shares).filter(([way, share]) => way === "oneShard" || share > 0);
  const shown = [...Map.groupBy(calls.statements, ({ way }) => way).values()].flatMap((own) =>
    own.slice(0, maxStatementsShown),
  );
  const more = calls.statements.length - shown.length;
  return [
    `Of ${counted(calls.calls, "call")} in pg_stat_statements:`,
    ...shares.map(([way, share]) => `  ${percent(share).padStart(8)} ${wayTexts[way as Way]}`),
    ...shown.flatMap(({ way, calls: count, summary, why }) => [
      `  ${way === "refused" ? "refused" : "all shards"}, ${counted(count, "call")}: ${summary}`,
      ...(why === undefined ? [] : [`    ${why}`]),
    ]),
    ...(more === 0 ? [] : [`  --json lists ${counted(more, "more statement")}.`]),
  ];
}

/** Neighbours share their advice. */
const obstacleLines = ({ obstacles }: Advice): string[] =>
  obstacles.flatMap(({ level, text, mend }, at) => [
    `${level.padEnd(7)} ${text}`,
    ...(obstacles[at + 1]?.mend === mend ? [] : [`          ${mend}`]),
  ]);

function sequenceLines({ sequences, ordered }: Advice): string[] {
  const others = [...new Set(sequences.map(({ sequence }) => sequence))].filter(
    (name) => !ordered.includes(name),
  );
  return others.length === 0
    ? []
    : [
        `The ids of these sequences will rise only within each tenant: ${someOf(others)}.`,
        'If a program polls for "id > $last" over all tenants, add its sequence to "ordered" in the plan. Each insert then takes a round trip to home.',
      ];
}

function verdictLines(advice: Advice): string[] {
  const { verdict, reasons, obstacles, tables, tenant } = advice;
  const blocking = counted(obstacles.filter(({ level }) => level === "blocks").length, "obstacle");
  const next =
    Object.keys(tables).length === 0
      ? "All tables are already placed like this."
      : 'Save the plan with --json, and give it to "quorate move --plan FILE --dry-run".';
  const other = `${tenant === null ? "If there are tenants" : "For other tenants"}, name them with --tenant-table or --key.`;
  const lines = {
    "don't shard": ["Don't shard this database:", ...reasons.map((reason) => `  ${reason}`), other],
    "mend first": [`Fix the ${blocking} marked "blocks", and plan again.`],
    shard: [`This database can be sharded. ${next}`],
  }[verdict];
  return [...lines, ...(verdict === "don't shard" ? [] : [smallnessOf(advice) ?? []].flat())];
}

export function describeAdvice(advice: Advice): string {
  const rows = advice.details.map(({ table, place, bytes, writesPerSecond }) => [
    table,
    sizeText(bytes),
    writesPerSecond.toFixed(writesPerSecond < 10 ? 1 : 0),
    place,
  ]);
  return [
    tenantLines(advice),
    rows.length === 0 ? [] : formatTable([["TABLE", "SIZE", "WRITES/S", "PLACE"], ...rows]),
    obstacleLines(advice),
    sequenceLines(advice),
    advice.tenant === null ? [] : callLines(advice),
    verdictLines(advice),
  ]
    .filter((lines) => lines.length > 0)
    .map((lines) => lines.map((line) => line.replace(/\p{Cc}/gu, " ")).join("\n"))
    .join("\n\n");
}
