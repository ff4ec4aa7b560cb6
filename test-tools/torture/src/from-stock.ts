/** Restores a run's archive with nothing but pgBackRest and stock PostgreSQL: to its end, and to a moment. */
import { amcheck, withClient } from "@quorate/lab/checkers/contents.ts";
import { type Final, type History, isPrefix, judge, type Verdict } from "@quorate/lab/checkers/lists.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { expectedSum } from "@quorate/lab/load/lists.ts";
import { type StockRestore, StockServer } from "@quorate/lab/servers/stock-server.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import type { ClientConfig } from "pg";

export type StockCheck = {
  /** The directory of the cluster, which is only read. */
  readonly dir: string;
  /** The programs of the stock server. */
  readonly bin: string;
  /** A library for the replay, such as quorate_old_wal for the archive of an earlier release. */
  readonly preload?: string | undefined;
  readonly history: History;
  /** Further checks of the copy that has the whole archive. */
  readonly examine?: (name: string, superuser: ClientConfig) => Promise<void>;
  readonly say: (line: string) => void;
};

/** These lists, or all. */
export function finalOf(node: string, superuser: ClientConfig, lists?: readonly number[]): Promise<Final> {
  return withClient(superuser, async (client) => {
    const text = `select id, items from lists${lists === undefined ? "" : ` where id = any('{${lists}}')`}`;
    const { rows } = await client.query<{ id: number; items: number[] }>(text);
    return { node, lists: new Map(rows.map(({ id, items }) => [id, items])) };
  });
}

const summary = ({ node, lists }: Final, { log }: StockServer): string =>
  `${node}: ${[...lists.values()].flat().length} appends, from WAL of ${new Set(log.match(/(?<=restored log file ")[0-9A-F]{8}(?=[0-9A-F])/g)).size} timelines`;

/**
 * A run ends with a commit of its own, after the last append. The moment is just before the archive's last commit, so
 * that copy must have every acknowledged append, too.
 */
export async function judgeWithStock(test: Teardown, check: StockCheck): Promise<Verdict> {
  const { dir, bin, preload, history, say } = check;
  const printed = await quorate("backup", "config", "--json", "--dir", dir);
  if (printed.code !== 0) {
    throw new Error(printed.stderr || printed.stdout);
  }
  const conf: StockRestore["conf"] = JSON.parse(printed.stdout);
  const restored = async (how: Omit<StockRestore, "conf">): Promise<StockServer> => {
    const server = await StockServer.prepare(test, bin);
    await server.restore({ conf, ...how });
    await server.start(
      "fsync=off",
      ...(preload === undefined ? [] : [`shared_preload_libraries=${preload}`]),
    );
    await server.untilPrimary();
    return server;
  };

  // A scheduled backup may have begun after the last commit. From that one, no commit would be replayed to give the moment.
  const whole = await restored({ skipsNewest: true });
  const atEnd = await finalOf("stock PostgreSQL at the archive's end", whole.superuser());
  const other = (await amcheck(whole.superuser())).map((problem) => `${atEnd.node}: ${problem}`);
  await check.examine?.(atEnd.node, whole.superuser());
  const [last = "", moment = ""] = await whole.column(
    "select unnest(array[at, at - interval '1 microsecond'])::text from pg_last_xact_replay_timestamp() as at",
  );
  say(summary(atEnd, whole));
  await whole.remove();

  const earlier = await restored({
    options: ["--type=time", `--target=${moment}`, "--target-action=promote"],
  });
  const atMoment = await finalOf(`stock PostgreSQL at ${moment}`, earlier.superuser());
  const stoppedAt = /recovery stopping before \w+ of transaction \d+, time (.*)/.exec(earlier.log)?.[1];
  say(summary(atMoment, earlier));
  await earlier.remove();

  // PostgreSQL stops at the first commit that is dated later, and a leader's clock may have been an hour ahead.
  const isEarly = stoppedAt !== undefined && stoppedAt !== last;
  if (stoppedAt === undefined) {
    other.push(`${atMoment.node}: the replay has not stopped at that moment`);
  } else if (isEarly) {
    say(
      `A leader with a wrong clock has dated a commit ${stoppedAt}, so that copy only has to be a beginning of the other.`,
    );
    const differing = [...atMoment.lists].filter(
      ([id, items]) => !isPrefix(items, atEnd.lists.get(id) ?? []),
    );
    other.push(
      ...differing.map(([id]) => `list ${id} of ${atMoment.node} is no beginning of the final list`),
    );
  }
  const verdict = judge(history, isEarly ? [atEnd] : [atEnd, atMoment], expectedSum);
  return { ...verdict, other: [...verdict.other, ...other] };
}
