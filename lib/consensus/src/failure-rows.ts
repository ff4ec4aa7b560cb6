/** The failure table as a whole, for people and diagrams: every row, once. */

import type { Row } from "./detector-types.ts";
import { leaderHeard } from "./heard-row.ts";
import { changeImpossible, leaderRows, rulesetRows } from "./leader-rows.ts";
import { nodeRows, outOfReach } from "./node-rows.ts";
import { failoverPaused } from "./pause-row.ts";
import { sleepRows } from "./sleep-rows.ts";

export type TableRow = Pick<Row, "name" | "situation" | "decision" | "patience">;

const all: readonly TableRow[] = [
  ...leaderRows,
  changeImpossible,
  failoverPaused,
  leaderHeard,
  ...rulesetRows,
  outOfReach,
  ...nodeRows,
  ...sleepRows,
];

/** What a promise above the leader's asks for stands with the leader. */
export const failureTable: readonly TableRow[] = all
  .filter(({ name }, at) => all.findIndex((row) => row.name === name) === at)
  .map(({ name, situation, decision, patience }) => ({ name, situation, decision, patience }));
