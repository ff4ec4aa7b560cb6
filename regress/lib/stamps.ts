/**
 * The test is the gateway: it gives the orders of extension/src/sharding/transaction/stamps.c to one shard, and hears
 * its answers.
 */

import type { Server } from "@quorate/lab/servers/cluster.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { Session } from "./shards.ts";

export type Told = { readonly late: boolean; readonly clock: bigint };

export class Branch extends Session {
  #told: Told | undefined;
  #server: Server | undefined;
  #pid = "";

  static async open(server: Server, options = "", database = "s1"): Promise<Branch> {
    const branch = new Branch(await server.connect(`${oneShard} ${options}`, database));
    branch.client.on("notice", ({ routine, message }) => {
      const [word, clock = ""] = (message ?? "").split(" ");
      if (routine === "tell_stamps" && word !== "wish") {
        branch.#told = { late: word === "late", clock: BigInt(clock) };
      }
    });
    branch.#server = server;
    branch.#pid = (await branch.value("select pg_backend_pid()")) ?? "";
    return branch;
  }

  async tell(text: string): Promise<Told> {
    this.#told = undefined;
    await this.run(text);
    return this.#told ?? Promise.reject(new Error(`no clock was told after: ${text}`));
  }

  async clock(): Promise<bigint> {
    return BigInt((await this.value("select quorate.read_clock()")) ?? "");
  }

  /** Gives the bound. */
  async prepare(name: string, text: string): Promise<bigint> {
    return (await this.tell(`begin; ${text}; prepare transaction 'quorate:${name}'`)).clock;
  }

  /** Gives the stamp. */
  async decide(bound: bigint, text: string): Promise<bigint> {
    return (await this.tell(`begin; ${text}; set local quorate.stamp = 'decide ${bound}'; commit`)).clock;
  }

  /** Begins a REPEATABLE READ transaction. False: it is late. */
  async openAt(stamp: bigint): Promise<boolean> {
    await this.run("rollback; begin isolation level repeatable read");
    return !(await this.tell(`set local quorate.stamp = 'open ${stamp}'`)).late;
  }

  async untilWaiting(event = "transactionid"): Promise<void> {
    await this.#server?.untilValue(`select wait_event from pg_stat_activity where pid = ${this.#pid}`, event);
  }

  /** Opens it, and does this while it waits for a transaction in flight. */
  async openDuring(stamp: bigint, meanwhile: () => Promise<unknown>): Promise<boolean> {
    const opened = this.openAt(stamp);
    await this.untilWaiting();
    await meanwhile();
    return opened;
  }

  /** The values of the table "t" that it sees. */
  async sees(): Promise<string> {
    return (await this.value("select coalesce(string_agg(distinct v, ' ' order by v), '') from t")) ?? "";
  }
}

export const put = (value: string): string => `insert into t values ('${value}')`;

/** Each row in a subtransaction of its own. */
export const putInParts = (value: string, count: number): string =>
  `do $$ begin for i in 1..${count} loop begin ${put(value)}; exception when others then raise; end; end loop; end $$`;
