/** One worker's logins of roles that have opted in to a company's means (docs/security.md). */

import { isDeepStrictEqual } from "node:util";
import type { Logger } from "@quorate/common";
import { messageOf } from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import type { LoginMethod } from "@quorate/config/login-roles.ts";
import { wireError } from "@quorate/wire/errors.ts";
import { delegatedKeys } from "../backend/delegation.ts";
import { hostOf } from "../config/address.ts";
import type { Config } from "../config/config.ts";
import type { Tls } from "../config/config-files.ts";
import type { ServerSideLink, Transport } from "../transport/transport.ts";
import { CheckerProcess, type CheckerSettings } from "./checker-process.ts";
import {
  bearerDialogue,
  decided,
  type Judge,
  judgeCertificate,
  passwordDialogue,
  type Verdict,
  wrong,
} from "./company-dialogues.ts";
import { type Dialogue, refused, type Step } from "./dialogue.ts";
import type { Startup } from "./startup.ts";

const failed: Readonly<Record<LoginMethod, readonly [code: string, what: string]>> = {
  certificate: ["28000", "certificate"],
  ldap: ["28P01", "LDAP"],
  oauth: ["28000", "OAuth bearer"],
  token: ["28P01", "token"],
};

const seeLog = "The gateway's log says why.";

/** What company logins need of their worker. */
export type CompanyLoginsHost = {
  readonly config: Config;
  readonly options: {
    readonly log: Logger;
    readonly transport: Transport;
    readonly tls: () => Tls | undefined;
    readonly bindPassword?: () => string | undefined;
  };
  log(level: "info", text: string, fields: Record<string, unknown>): void;
};

export class CompanyLogins {
  readonly #shared: CompanyLoginsHost;
  #ldap: CheckerProcess | undefined;
  #oauth: CheckerProcess | undefined;

  constructor(shared: CompanyLoginsHost) {
    this.#shared = shared;
  }

  reconfigure(): void {
    const { config, options } = this.#shared;
    const { ldap, oauth } = config.logins ?? {};
    this.#ldap = this.#checkerFor(this.#ldap, ldap && { ldap, password: options.bindPassword?.() });
    this.#oauth = this.#checkerFor(this.#oauth, oauth && { oauth });
  }

  /** A reload keeps a checker whose settings are the same, and so the keys that it has fetched. */
  #checkerFor(
    before: CheckerProcess | undefined,
    settings: CheckerSettings | undefined,
  ): CheckerProcess | undefined {
    if (isDeepStrictEqual(before?.settings, settings)) {
      return before;
    }
    before?.retire();
    const { log } = this.#shared.options;
    return settings && new CheckerProcess(settings, (text, reason) => log.warn({ reason }, text));
  }

  dialogue(method: LoginMethod, { user, replication }: Startup, link: ServerSideLink): Dialogue {
    const { config, options } = this.#shared;
    const refuse = (text: string, hint: string): Dialogue =>
      decided(refused(wireError("FATAL", "28000", `role "${user}" logs in by ${method}, ${text}`, { hint })));
    const { peer } = link;
    const hasTls = options.tls() !== undefined;
    // Passwords and tokens travel as they are.
    if (link.alpn === null && (hasTls || method === "certificate" || !isLoopback(hostOf(peer)))) {
      return refuse(
        "which needs TLS",
        hasTls ? "Connect with sslmode=verify-full." : "Give the gateway a certificate.",
      );
    }
    if (replication !== undefined) {
      return refuse("which is not for replication", "Use a role with a password.");
    }
    const last = (verdict: Verdict): Step => this.#last(method, user, peer, verdict);
    const { certificate, oauth } = config.logins ?? {};
    const checker = { certificate: undefined, ldap: this.#ldap, oauth: this.#oauth, token: this.#oauth }[
      method
    ];
    if (method === "certificate" && certificate !== undefined) {
      return decided(last(judgeCertificate(user, link.peerCertificate?.())));
    }
    if (checker === undefined) {
      return refuse("for which this gateway has no settings", 'See "quorate login show".');
    }
    const judge: Judge = (secret, next) => {
      // To a directory, a name without a password is an anonymous login, which succeeds.
      if (secret === "") {
        next(last(wrong("the client has sent nothing to check")));
        return;
      }
      options.transport.began();
      void checker
        .check(user, secret)
        .catch((error: unknown): Verdict => ({ kind: "unavailable", reason: messageOf(error) }))
        .then((verdict) => options.transport.turn(() => next(last(verdict))));
    };
    return method === "oauth" && oauth !== undefined
      ? bearerDialogue(judge, oauth.issuer, oauth.scope)
      : passwordDialogue(judge);
  }

  #last(method: LoginMethod, user: string, peer: string, verdict: Verdict): Step {
    if (verdict.kind === "good") {
      // The server sees only the role.
      this.#shared.log("info", "a company login was proved", {
        user,
        method,
        identity: verdict.identity,
        peer,
      });
      return { kind: "proved", keys: delegatedKeys() };
    }
    const [code, what] = failed[method];
    const silent = method === "ldap" ? "the LDAP directory" : "the issuer of tokens";
    const error =
      verdict.kind === "wrong"
        ? wireError("FATAL", code, `${what} authentication failed for user "${user}"`, { hint: seeLog })
        : wireError("FATAL", "57P03", `the gateway can't ask ${silent} about user "${user}"`, {
            hint: seeLog,
          });
    return refused({ ...error, reason: `${error.message}: ${verdict.reason}` });
  }
}
