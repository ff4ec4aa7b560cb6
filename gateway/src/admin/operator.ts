/** What an operator orders on the console: checked, written into the log, and carried out everywhere. */

import { completeBan } from "../backend/bans.ts";
import { Job } from "../backend/job.ts";
import type { Answered } from "../stats/table.ts";
import { done } from "../stats/table.ts";
import type { AdminHost } from "./host.ts";

export type Operator = {
  readonly name: string;
  readonly address: string;
  /** Nobody waits for an answer any more. */
  gone(): boolean;
};

/** While PAUSE waits for clients to return their connections. */
const lookAgainMs = 20;
/** For the answer to SHUTDOWN. */
const farewellMs = 100;
/** A server that takes longer can't say which databases there are. */
const answerMs = 1_000;

export async function carryOut(
  worker: AdminHost,
  words: readonly string[],
  operator: Operator,
): Promise<Answered> {
  const { options, shared } = worker;
  if (words[0]?.toUpperCase() === "SHOW") {
    return options.everywhere(words);
  }
  const fields = { command: words.join(" "), operator: operator.name, address: operator.address };
  shared.log("info", "an operator's command", fields);
  const answer = await order(worker, words, operator);
  if ("error" in answer) {
    shared.log("info", "an operator's command was refused", { ...fields, reason: answer.error });
  }
  return answer;
}

async function order(worker: AdminHost, words: readonly string[], operator: Operator): Promise<Answered> {
  const { everywhere } = worker.options;
  const [verb = "", database] = words;
  switch (verb.toUpperCase()) {
    case "PAUSE":
    case "RESUME":
    case "RECONNECT":
      if (database !== undefined && (await isUnknown(worker, database))) {
        const hint = "SHOW DATABASES lists those that clients use.";
        return { error: `database "${database}" does not exist`, code: "3D000", hint };
      }
      return verb.toUpperCase() === "PAUSE" ? pause(worker, database, operator) : everywhere(words);
    case "TAKE":
      return { error: `unknown command "${words.join(" ")}"` }; // a report is for sidecars, which would miss it
    case "BAN":
      return ban(worker, words, operator);
    case "SHUTDOWN":
      worker.shared.later(farewellMs, () => void everywhere(words));
      return done("SHUTDOWN");
    default:
      return everywhere(words);
  }
}

/** Neither its clients nor a PAUSE have named it, and the server doesn't know it. */
async function isUnknown({ pools, shared }: AdminHost, database: string): Promise<boolean> {
  const isUsed = [...pools.values()].some(({ account }) => account.database === database);
  if (isUsed || pools.pauses.has(database) !== pools.pauses.has(undefined)) {
    return false;
  }
  return new Promise((resolve) => {
    new Job(pools.ofGateway(), "SELECT datname FROM pg_catalog.pg_database", ({ rows, error }) =>
      resolve(error === undefined && !rows.some(([name]) => name === database)),
    );
    shared.later(answerMs, () => resolve(false));
  });
}

/** Answers when no connection is left: then the server may be restarted, or the database renamed. */
async function pause(worker: AdminHost, database: string | undefined, operator: Operator): Promise<Answered> {
  const { everywhere } = worker.options;
  const of = database === undefined ? [] : [database];
  const result = await everywhere(["PAUSE", ...of]);
  while (!("error" in result) && !operator.gone()) {
    const left = await everywhere(["PAUSED", ...of]);
    if ("error" in left) {
      return left;
    }
    if (left.rows.some(([paused]) => paused === "f")) {
      return { error: "RESUME came before the last connection had ended" };
    }
    if (left.rows.every(([, servers]) => servers === 0)) {
      break;
    }
    await new Promise<void>((resolve) => worker.shared.later(lookAgainMs, resolve));
  }
  if ("error" in result || database === undefined) {
    return result;
  }
  const used = await everywhere(["SHOW", "DATABASES"]);
  const isUsed = "error" in used || used.rows.some(([name]) => name === database);
  const notice = `No client has used database "${database}" yet. Those who come will wait.`;
  return isUsed ? result : { ...result, notice };
}

async function ban(worker: AdminHost, words: readonly string[], { name }: Operator): Promise<Answered> {
  const { everywhere } = worker.options;
  let complete: string[];
  try {
    complete = completeBan(words, name);
  } catch (error) {
    return { error: (error as Error).message };
  }
  const result = await everywhere(complete);
  const bans = await everywhere(["SHOW", "BANS"]);
  if ("error" in result || "error" in bans) {
    return result;
  }
  const [, , fingerprint] = complete;
  const text = bans.columns.indexOf("query");
  if (bans.rows.some((row) => row[0] === fingerprint && row[text] !== "")) {
    return result;
  }
  const notice = `This gateway doesn't know a query ${fingerprint}. If it comes, it will be refused.`;
  return { ...result, notice };
}
