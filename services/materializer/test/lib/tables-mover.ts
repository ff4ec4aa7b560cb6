/** The least that a mover can be: tables that exist on both sides, each side spread over databases by the column "k". */
import type { Serving, Side } from "@quorate/sharding/workflow.ts";
import type { Mover } from "../../src/mover.ts";
import { publicationOptions, type Server, withSession } from "../../src/server.ts";
import { ledgerColumns, type RowFilter, type StreamPlan } from "../../src/stream/plan.ts";

export type TablesMoverOptions = {
  readonly sides: Readonly<Record<Side, readonly Server[]>>;
  readonly tables: readonly string[];
  /** Holds the writers, and returns when none is left. */
  readonly hold: () => Promise<void>;
  /** Stands for the work of a switch's last commit. */
  readonly commit?: (() => Promise<void>) | undefined;
  readonly open: (serving: Side) => void;
};

export const placeOf = (k: number, places: number): number => k % places;

const filterFor = (place: number, places: number): RowFilter => ({
  column: "k",
  sql: `k % ${places} = ${place}`,
  has: (value) => placeOf(Number(value), places) === place,
});

export function tablesMover({ sides, tables, hold, commit, open }: TablesMoverOptions): Mover {
  const all = [...sides.old, ...sides.new];
  const names = tables.map((name) => ({ schema: "public", name }));
  const setUp = `create table if not exists public.ledger (${ledgerColumns}); drop publication if exists moving;
    create publication moving for table ${tables.map((name) => `public."${name}"`)}`;
  let serving: Serving = { side: "old", since: 0 };
  let highestTurn = 0;
  const streams = (from: Side, to: readonly Server[]): StreamPlan[] =>
    sides[from].map((source) => ({
      source,
      publication: "moving",
      lanes: to.map((target, place) => ({
        target,
        ledger: { schema: "public", name: "ledger" },
        tables: names.map((name) => ({
          source: name,
          target: name,
          ...(to.length > 1 && { filter: filterFor(place, to.length) }),
        })),
      })),
    }));
  return {
    async prepare({ signal }) {
      await Promise.all(
        all.map((server) =>
          withSession(server, signal, async (client) =>
            client.query(`${setUp} ${await publicationOptions(client)}`),
          ),
        ),
      );
    },
    async settle({ number }) {
      highestTurn = Math.max(highestTurn, number);
      return serving;
    },
    open: async (side) => open(side),
    streams: async (from) => streams(from, sides[from === "old" ? "new" : "old"]),
    copiesAgain: (to) => to === "new",
    finishCopy: (_, catchUp) => catchUp(),
    ready: async () => undefined,
    async fence(from, _, { number }) {
      await hold();
      return {
        async decide() {
          await commit?.();
          serving =
            number === highestTurn ? { side: from === "old" ? "new" : "old", since: number } : serving;
        },
      };
    },
    sources: async () => all,
    cleanUp: async () => [],
  };
}
