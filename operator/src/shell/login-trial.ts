/** Home's leader tries the directory and the issuer of `spec.logins`, with the code that the gateways use. */
import { messageOf } from "@quorate/common";
import { maxTrialRoles, trialTimeoutMs } from "@quorate/config/logins-config.ts";
import {
  type Service,
  type TrialOutcome,
  type UsableLogins,
  usableLogins,
} from "../decide/login-services.ts";
import type { Roster } from "../roster.ts";
import type { Database } from "./database.ts";
import type { OwnedObjects, Texts } from "./owned-objects.ts";
import { bindPasswordOf, givenBindPassword, passwordPrint } from "./secrets.ts";
import { Trials } from "./trials.ts";

const retryMs = { works: Number.POSITIVE_INFINITY, fails: 30_000, unsupported: 30_000, unknown: 5_000 };

export class LoginTrial {
  readonly #owned: OwnedObjects;
  readonly #database: Database;
  readonly #trials: Trials<TrialOutcome>;

  constructor(owned: OwnedObjects, database: Database, ended: () => void) {
    this.#owned = owned;
    this.#database = database;
    this.#trials = new Trials<TrialOutcome>({ kind: "unknown" }, ({ kind }) => retryMs[kind], ended);
  }

  /** Returns what can be used of `roster` now. Without the keys, no node can be asked. */
  async usable(roster: Roster, before: Roster | undefined, keys: Texts | undefined): Promise<UsableLogins> {
    const { ldapPasswordSecret, roles = [] } = roster.spec.logins ?? {};
    const unreadable: string[] = [];
    const wanted =
      ldapPasswordSecret &&
      (await givenBindPassword(this.#owned, ldapPasswordSecret).catch((error: unknown) => {
        unreadable.push(`Can't read the password for LDAP: ${messageOf(error)}`);
        return undefined;
      }));
    const printOf = (service: Service): string =>
      passwordPrint(keys ?? {}, "logins", JSON.stringify(service));
    const ldapRoles = roles.flatMap(({ name, method }) => (method === "ldap" ? name : []));
    const usable = usableLogins({
      roster,
      before: before?.spec.logins,
      bindPassword: { wanted, present: bindPasswordOf(this.#owned) },
      printOf,
      outcomeOf: (slot, service) =>
        keys === undefined
          ? { kind: "unknown" }
          : this.#trials.resultOf(slot, printOf(service), () =>
              this.#run(service, slot === "ldap" ? ldapRoles.slice(0, maxTrialRoles) : []),
            ),
    });
    return { ...usable, problems: [...unreadable, ...usable.problems] };
  }

  async #run(service: Service, roles: string[]): Promise<TrialOutcome> {
    try {
      const trial = { ...service, roles };
      const result = await this.#database.askLeader(undefined, "tryLogins", trial, trialTimeoutMs + 10_000);
      for (const warning of result.warnings) {
        this.#owned.tell("Warning", "Logins", warning);
      }
      return result.problem === undefined
        ? { kind: "works" }
        : { kind: "fails", problem: result.problem.replaceAll(/\s+/g, " ").slice(0, 500) };
    } catch (error) {
      return { kind: "unknown", why: messageOf(error).slice(0, 500) };
    }
  }
}
