/** Tables and indexes by size, growth, bloat and use, and what holds vacuum back. */
import type {
  IndexInfo,
  IndexOrder,
  RunningVacuum,
  TableInfo,
  TableOrder,
  TablesResult,
  VacuumHolder,
} from "@quorate/control/insight/live-types.ts";
import { h } from "preact";
import { useState } from "preact/hooks";
import { answered, nothing, useAnswer, type ViewProps } from "./answers.ts";
import { bytes, counted, el, number, panel, percent, sentence, span, time } from "./parts.ts";
import { sessionView, signalButtons } from "./signal-dialog.ts";
import { below, type Column, choice, inDatabase, share, table } from "./table.ts";

const growthView = ({ growth }: Pick<TableInfo, "growth">) =>
  growth === null
    ? "–"
    : [`${growth.bytes < 0 ? "−" : "+"}${bytes(Math.abs(growth.bytes))}`, below(`in ${span(growth.overMs)}`)];

const bloatView = ({ bloatBytes }: Pick<TableInfo, "bloatBytes">) =>
  bloatBytes === null ? "–" : bytes(bloatBytes);

const name: Column<TableInfo> = [
  "Table",
  "main",
  (each) => [el("b", each.name), below(inDatabase(each.database), !each.autovacuum && "autovacuum is off")],
];
const rowColumns: readonly Column<TableInfo>[] = [
  ["Rows", "number", ({ liveRows }) => number(liveRows)],
  [
    "Dead rows",
    "number",
    ({ deadRows, liveRows }) =>
      deadRows > 1_000 + liveRows / 5 ? el("span.badge.warn", number(deadRows)) : number(deadRows),
  ],
  ["Bloat", "number", bloatView],
  [
    "Vacuumed",
    "number",
    ({ vacuumedAgoMs }) => (vacuumedAgoMs === null ? "never" : `${span(vacuumedAgoMs)} ago`),
  ],
];

const tableColumns: readonly Column<TableInfo>[] = [
  name,
  [
    "Size",
    "number",
    ({ totalBytes, indexBytes }) => [bytes(totalBytes), below(`indexes ${bytes(indexBytes)}`)],
  ],
  ["Growth", "number", growthView],
  ...rowColumns,
  ["Full scans", "number", ({ sequentialScans }) => number(sequentialScans)],
  ["Index scans", "number", ({ indexScans }) => number(indexScans)],
  ["Writes", "number", ({ writes }) => number(writes)],
];

const useTones = { used: "good", unused: "warn", constraint: "unsure", unknown: "unsure", invalid: "bad" };

const indexColumns: readonly Column<IndexInfo>[] = [
  ["Index", "main", (each) => [el("b", each.name), below(inDatabase(each.database), `on ${each.table}`)]],
  ["Size", "number", (each) => bytes(each.bytes)],
  ["Growth", "number", growthView],
  ["Bloat", "number", bloatView],
  ["Scans", "number", ({ scans }) => number(scans)],
  ["On followers", "number", ({ followerScans }) => number(followerScans)],
  ["Use", "number", ({ use }) => el(`span.badge.${useTones[use]}`, use)],
];

const totals = ({ total, totalBytes, countedSince }: Omit<TablesResult, "tables">, listed: number) =>
  el(
    "p.muted",
    `${number(total)} in all, with ${bytes(totalBytes)}. `,
    listed < total && `The first ${listed} are listed. `,
    "Bloat is an estimate. ",
    countedSince && ["Scans are counted on all nodes since at least ", time(countedSince), "."],
  );

const indexOrders: Readonly<Record<IndexOrder, string>> = {
  size: "Size",
  growth: "Growth",
  bloat: "Bloat",
  scans: "Scans",
};
const tableOrders: Readonly<Record<TableOrder, string>> = {
  ...indexOrders,
  dead: "Dead rows",
  writes: "Writes",
};

export function Tables(props: ViewProps) {
  const [order, setOrder] = useState<TableOrder>("size");
  return panel(
    "Tables",
    el(".controls", choice("Order by", order, tableOrders, setOrder)),
    answered(useAnswer(props, "tables", { sort: order }), (result) => [
      totals(result, result.tables.length),
      table(result.tables, tableColumns),
    ]),
  );
}

export function Indexes(props: ViewProps) {
  const [order, setOrder] = useState<IndexOrder>("size");
  return panel(
    "Indexes",
    el(".controls", choice("Order by", order, indexOrders, setOrder)),
    answered(useAnswer(props, "indexes", { sort: order }), (result) => [
      totals(result, result.indexes.length),
      table(result.indexes, indexColumns),
    ]),
  );
}

const holderNames = {
  session: "A session",
  prepared: "The prepared transaction",
  slot: "The replication slot",
  replica: "The replica",
};

function holderView(holder: VacuumHolder, signal: ViewProps["signal"]) {
  const { kind, node, onFollower, session, xidAge, ageMs, catalogsOnly, advice, command } = holder;
  const who = `${holderNames[kind]}${kind === "session" ? "" : ` ${holder.name}`} on ${onFollower ? "the follower " : ""}${node}`;
  return h(
    "div",
    { key: `${node} ${holder.name}`, class: "culprit warn" },
    el(
      "h3",
      `${who} keeps the dead rows of ${counted(xidAge, "transaction")}`,
      catalogsOnly && ", in system catalogs only",
      ageMs !== null && `, for ${span(ageMs)}`,
    ),
    session && sessionView(session),
    el("p", sentence(advice)),
    (session && signalButtons(session, signal)) ?? el("p", el("code", command)),
  );
}

const runningColumns: readonly Column<RunningVacuum>[] = [
  ["Table", "main", (each) => [el("b", each.table), below(inDatabase(each.database), `on ${each.node}`)]],
  ["Phase", "text", ({ phase }) => phase],
  ["Scanned", "number", ({ scanned }) => share(scanned)],
  ["Running for", "number", ({ runningMs }) => span(runningMs)],
];

const maxHolders = 5;
const wraparoundAge = 2 ** 31;

export function Vacuum(props: ViewProps) {
  return answered(useAnswer(props, "vacuum"), (result) => {
    const { holders, running, tables, oldest } = result;
    return [
      panel(
        "What holds vacuum back",
        el(
          "p.muted",
          "Vacuum can't remove a row that an open transaction may still need, even if that transaction is on a follower.",
        ),
        holders.length === 0 && nothing(result, "Nothing holds vacuum back"),
        holders.slice(0, maxHolders).map((holder) => holderView(holder, props.signal)),
        holders.length > maxHolders && el("p.muted", `These are the oldest of ${holders.length}.`),
        oldest &&
          el(
            "p",
            `The database ${oldest.database}${oldest.shard ? ` on ${oldest.shard}` : ""} is nearest to wraparound. `,
            `It has used ${percent(oldest.xidAge / wraparoundAge)} of its transaction ids, and ${percent(oldest.multixactAge / wraparoundAge)} of its multixact ids.`,
          ),
      ),
      running.length > 0 && panel("Running now", table(running, runningColumns)),
      tables.length > 0 && panel("The most dead rows", table(tables, [name, ...rowColumns])),
    ];
  });
}
