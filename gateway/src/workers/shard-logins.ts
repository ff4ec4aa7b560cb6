/** While home is down, a login to a sharded database is checked at another shard. logins/home-roles.ts has the rules. */
import type { ShardName } from "@quorate/sharding";
import type { Pool } from "../backend/pool.ts";
import { identityOf, type UserEntry } from "../logins/access.ts";
import { HomeRoles, type Opinion, OtherDirectory } from "../logins/home-roles.ts";
import type { Startup } from "../logins/startup.ts";
import type { Shards } from "../shards/shards.ts";
import type { Told } from "./ask-followers.ts";

type Names = Pick<Startup, "user" | "database">;

const logEveryMs = 10_000;

export class ShardLogins {
  readonly #shards: Shards;
  readonly #homeRoles = new HomeRoles();
  readonly #directories = new Map<ShardName, OtherDirectory>();
  #loggedAtMs = Number.NEGATIVE_INFINITY;

  constructor(shards: Shards) {
    this.#shards = shards;
  }

  /** The gateway's own pool on that shard. Once the shard is removed, questions that are left go to home. */
  poolAt(shard: ShardName): Pool {
    const { others, home } = this.#shards;
    return (others.find(({ name }) => name === shard) ?? home).pools.ofGateway();
  }

  /** No role changes while the cluster is suspended, and the question would wake it. */
  sweep(): void {
    if (this.#shards.home.shared.options.leaders.view.suspended !== true) {
      this.#readRoles();
    }
  }

  #readRoles(): void {
    const { home, others, outages } = this.#shards;
    const { authentication, upgrade } = home.shared.config;
    const isNeeded = others.length > 0 && authentication.method === "scram" && upgrade === undefined;
    // PAUSE closes the gateway's own connections too.
    if (isNeeded && this.#homeRoles.isDue && !home.pools.pauses.has(authentication.database)) {
      outages.homeIsAsked();
      this.#homeRoles.read(home.pools.ofGateway(), (error) => outages.homeAnswers(error?.code));
    }
  }

  /** Calls `done` with the first answer. `ask` gets undefined for home. */
  ask<Found>(
    database: string,
    ask: (shard: ShardName | undefined, told: Told<Found>) => void,
    done: Told<Found>,
  ): void {
    let isAnswered = false;
    const answer: Told<Found> = (found, error) => {
      if (!isAnswered) {
        isAnswered = true;
        done(found, error);
      }
    };
    this.#readRoles(); // home's roles are needed from its first answer on
    ask(undefined, answer);
    this.#shards.outages.askOthers(
      () => isAnswered,
      (shard) => {
        if (this.#shards.mayBeMember(shard, database)) {
          // A refusal by a rule is an answer. That shard's failure is none.
          ask(shard, (found, error) => void ((error?.code ?? "28000") === "28000" && answer(found, error)));
        }
      },
    );
  }

  /** `done` isn't called if that shard's answer doesn't count. */
  find(shard: ShardName, request: Names, done: Told<UserEntry>, withMethod: boolean): void {
    const directory = this.#directories.get(shard) ?? new OtherDirectory(() => this.poolAt(shard));
    this.#directories.set(shard, directory);
    const judge = (opinion: Opinion | undefined): void => {
      const confirmed = opinion && this.#confirm(shard, request, opinion);
      if (confirmed !== undefined) {
        done(confirmed.entry, undefined);
      } else if (opinion !== undefined) {
        this.#logDoubt(shard, request);
      }
    };
    directory.find(request.user, request.database, judge, withMethod);
  }

  #confirm(
    shard: ShardName,
    { user, database }: Names,
    opinion: Opinion,
  ): Pick<Opinion, "entry"> | undefined {
    const { others, outages } = this.#shards;
    const pool = others.find(({ name }) => name === shard)?.pools.get(`${database}\0${user}`);
    // The connections there belong to an earlier role with this name.
    const isReplaced = opinion.entry !== undefined && pool?.account.has(identityOf(opinion.entry)) === false;
    const lacksRoles = outages.hasHomeEverAnswered && !this.#homeRoles.areKnown;
    return isReplaced || lacksRoles ? undefined : this.#homeRoles.confirm(user, database, opinion);
  }

  #logDoubt(shard: ShardName, { user, database }: Names): void {
    const { shared } = this.#shards.home;
    if (shared.nowMs() - this.#loggedAtMs > logEveryMs) {
      this.#loggedAtMs = shared.nowMs();
      const text = "a login waits for home, because the role may not be the same on the other shard";
      shared.log("warn", text, { user, database, shard });
    }
  }
}
