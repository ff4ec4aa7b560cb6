/** Workflows in words. Pure. */
import { formatBytes, saysServerIsAway } from "@quorate/common";
import type { OrderKind } from "@quorate/sharding/workflow.ts";
import { counted } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import type { Workflow } from "./records.ts";

const count = (number: number): string => number.toLocaleString("en-US");

function size(bytes: number): string {
  const power = Math.max(1, Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3)));
  const value = bytes / 1000 ** power;
  return `${value.toFixed(value < 10 && power > 1 ? 1 : 0)} ${" kMGT"[power]}B`;
}

function time(seconds: number): string {
  if (seconds < 100) {
    return `${seconds} s`;
  }
  return seconds < 6_000 ? `${Math.round(seconds / 60)} min` : `${(seconds / 3_600).toFixed(1)} h`;
}

export function progressLine(workflow: Workflow): string {
  const { state, doing, copied_bytes: copied, total_bytes: total, bytes_per_second: rate } = workflow;
  const { seconds_left: left, lag_seconds: lag, changes_per_second: changes } = workflow;
  const isCopying = state === "copying" && copied !== null && total !== null && total > 0;
  return [
    isCopying && `${Math.floor((100 * copied) / total)} % of ${size(total)}`,
    isCopying && rate !== null && `${size(rate)}/s`,
    isCopying && left !== null && `${time(left)} left`,
    lag !== null && (lag === 0 ? "up to date" : `${time(lag)} behind`),
    changes !== null && changes > 0 && `${count(changes)} changes/s`,
    doing,
  ]
    .filter(Boolean)
    .join(", ");
}

export function comparisonLines({ comparison, compared }: Workflow): string[] {
  if (comparison === null || compared === null) {
    return [];
  }
  const { tables, rows, differences, obstacle } = comparison;
  const result = differences.length === 0 ? "no differences" : "THE SIDES DIFFER";
  return [
    `compared ${counted(rows, "row")} in ${counted(tables, "table")}: ${result}`,
    ...differences.flatMap(({ table, target, sourceRows, targetRows, examples }) => [
      `  ${table} on ${target} has ${count(targetRows)} rows; its source has ${count(sourceRows)}`,
      ...examples.map(({ key, is }) => `    ${is}: ${key}`),
    ]),
    ...(obstacle === undefined ? [] : [`BUT A SWITCH WOULD HAVE BEEN REFUSED THEN: ${obstacle}`]),
  ];
}

/** It is never switched or completed. */
export const isForEver = ({ kind }: Workflow): boolean => kind === "materialize";

export const hasCopyAhead = ({ state }: Workflow): boolean => state === "preparing" || state === "copying";

/** As far as its record tells. */
export function obstacleOf(
  { problem, compared, comparison }: Workflow,
  uncompared: boolean,
): string | undefined {
  const differs =
    compared === "different" && !uncompared ? "the last comparison found differences" : undefined;
  // Each refusal that the flag overrides advises it (services/materializer/src/uncompared.ts).
  const obstacle =
    uncompared && comparison?.obstacle?.includes("--uncompared") ? undefined : comparison?.obstacle;
  const found = obstacle && `the last comparison found that ${obstacle}`;
  return problem ?? differs ?? found;
}

/** Before a forced switch. */
export function forceWarnings({ lag_seconds: lag, comparison }: Workflow): string[] {
  return [
    `If the old server doesn't answer, the copy serves as it is${lag ? `, up to ${time(lag)} behind` : ""}, and there is no way back.`,
    ...(comparison?.obstacle === undefined ? [] : [`The last comparison found that ${comparison.obstacle}`]),
  ];
}

export function adviceOf(workflow: Workflow): string[] {
  const { name, state, compared, problem } = workflow;
  const verb = (kind: OrderKind, options = ""): string => `"quorate workflow ${kind} ${name}${options}"`;
  if (problem !== null && workflow.kind === "import" && (state === "completing" || state === "cancelling")) {
    return [
      `if the old server is permanently lost: ${verb(state === "completing" ? "complete" : "cancel", " --force")}`,
    ];
  }
  if (workflow.kind === "import" && state === "following" && saysServerIsAway(problem ?? "")) {
    return [`if the old server is permanently lost: ${verb("switch", " --force")}`];
  }
  if (problem !== null || compared === null) {
    return [];
  }
  if (state === "following" && isForEver(workflow)) {
    return [`it keeps the table up to date, until ${verb("cancel")} drops it`];
  }
  if (state === "following" && compared === "equal" && workflow.one_way) {
    return [`next: ${verb("switch")}, which can't be reversed, or ${verb("cancel")}`];
  }
  if (state === "following" && compared === "equal") {
    return [`next: ${verb("switch")}, or ${verb("cancel")}`];
  }
  const wayBack = workflow.one_way ? "" : `, or the way back: ${verb("reverse")}`;
  return state === "switched" ? [`next: ${verb("complete")}${wayBack}`] : [];
}

export function describeWorkflow(workflow: Workflow): string[] {
  const { name, summary, state, serving, asked_to: order, pause_ms: pauseMs, problem, notes } = workflow;
  const { most_bytes_per_second: most, copied_again: again, last_failure: failure } = workflow;
  const limit = most === null ? "" : `copies at most ${formatBytes(most)}/s`;
  const throttle = workflow.spares_sources
    ? "auto: slows down while commits on the source are delayed"
    : limit;
  const rows = [
    ["state", state + (order === null ? "" : `, asked to ${order}`)],
    ["serving", isForEver(workflow) ? "" : `the ${serving} side`],
    ["progress", progressLine(workflow)],
    ["copy", again ? `began again at ${again.at.slice(0, 16).replace("T", " ")} UTC: ${again.why}` : ""],
    ["throttle", hasCopyAhead(workflow) ? throttle : ""],
    ["last pause", pauseMs === null ? "" : `${count(pauseMs)} ms`],
    [
      `last ${failure?.command ?? "command"}`,
      failure && failure.why !== problem ? `failed: ${failure.why}` : "",
    ],
    ["PROBLEM", problem ?? ""],
  ].filter(([, value]) => value !== "");
  return [
    `${name}: ${summary}`,
    ...formatTable(rows).map((line) => `  ${line}`),
    ...comparisonLines(workflow),
    ...notes,
    ...adviceOf(workflow),
  ];
}

export function listLines(workflows: readonly Workflow[]): string[] {
  const rows = workflows.map((each) => [
    each.name,
    each.kind,
    each.state,
    each.compared ?? "",
    each.problem === null
      ? progressLine(each)
      : `${each.lag_seconds ? `${time(each.lag_seconds)} behind, ` : ""}PROBLEM: ${each.problem}`,
  ]);
  return rows.length === 0
    ? ["no workflows"]
    : formatTable([["NAME", "KIND", "STATE", "COMPARED", "PROGRESS"], ...rows]);
}

function switchSteps({ compared, one_way: isOneWay }: Workflow, from: string, to: string): string[] {
  return [
    ...(compared === "equal"
      ? []
      : ["require a comparison without differences, unless --uncompared is given"]),
    `check the ${to} side${isOneWay ? "" : ", and prepare the streams back from it"}`,
    `pause: wait for open transactions, and stop writes on the ${from} side`,
    "apply the last changes",
    `let the ${to} side serve, which ends the pause`,
    isOneWay ? `stop updating the ${from} side, so there is no way back` : `keep the ${from} side up to date`,
  ];
}

export function stepsOf(workflow: Workflow, kind: OrderKind): string[] {
  switch (kind) {
    case "compare":
      return [
        "take a snapshot of both sides at the same commit",
        "read all rows of both, while they are in use",
      ];
    case "switch":
      return switchSteps(workflow, "old", "new");
    case "reverse":
      return switchSteps(workflow, "new", "old");
    case "complete":
      return [
        "end the streams to the old side: the switch can't be reversed after that",
        "remove what the workflow has made for them",
      ];
    case "cancel":
      return isForEver(workflow)
        ? ["end the streams", "drop the materialised table, and free its source"]
        : [
            "end the streams to the new side",
            "remove what the workflow has made; the old side continues to serve",
          ];
    default:
      return kind satisfies never;
  }
}
