/**
 * Holds requests on a server until the test lets them go. They read the table `barrier`, which has one row. A short
 * `pg_sleep()` can't do that: on a busy machine it is over before the test has seen it.
 */
import { poll } from "@quorate/common";
import { RawClient } from "./raw-client.ts";

export interface Barrier {
  /** Resolves when so many requests wait. */
  reached(count?: number): Promise<void>;
  open(): Promise<void>;
}

export async function closeBarrier({ port }: { readonly port: number }): Promise<Barrier> {
  const keeper = await RawClient.login(port, { user: "postgres", database: "postgres" });
  await keeper.query("create table if not exists barrier as select");
  await keeper.query("begin; lock barrier");
  const waiting = async (): Promise<number> => {
    const answer = await keeper.query(
      "select from pg_locks where relation = 'barrier'::regclass and not granted",
    );
    return answer.filter(({ type }) => type === "D").length;
  };
  return {
    async reached(count = 1) {
      await poll(async () => (await waiting()) === count, {
        what: `${count} at the barrier`,
        timeoutMs: 60_000,
      });
    },
    async open() {
      await keeper.query("commit");
      keeper.close();
    },
  };
}
