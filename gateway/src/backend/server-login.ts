/** Logging in to a server: its messages in, ours out. Pure but for the nonce. */

import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import { delegateParameter, delegateUser } from "@quorate/config/login-roles.ts";
import { saslInitialResponse, saslResponse, startup } from "@quorate/wire/build.ts";
import { be, int32 } from "@quorate/wire/codec.ts";
import { readError, type WireError, wireError } from "@quorate/wire/errors.ts";
import { ScramClient, type Secret } from "@quorate/wire/scram.ts";
import type { Endpoint } from "../route/endpoint.ts";
import type { Account } from "./account.ts";
import { defaultsParameter, placeholdersParameter, readBaseline } from "./baseline.ts";
import { isDelegated } from "./delegation.ts";
import type { PoolHost } from "./pool-host.ts";
import { readTicket, type Ticket, ticketParameter } from "./receipts.ts";
import { noSettings, nothingReported, type Reported, type Settings } from "./settings.ts";

export type LoginStep =
  | { readonly kind: "wait" }
  | { readonly kind: "send"; readonly bytes: Buffer }
  | { readonly kind: "ready" }
  | { readonly kind: "failed"; readonly error: WireError; readonly raw?: Buffer };

const maxNotices = 100;
const wait: LoginStep = { kind: "wait" };

/** What the extension on the server tells of its session, as bits. */
const reports = { settings: 1, draws: 2 } as const;

/** Codes of errors that no other attempt can heal. QR011 and QR012 come from a login trigger that needs another shard. */
export const hopelessLogin = /^(28|3D|42|0A|08P01|P0|QR01[12])/;

/** Codes with which a server refuses a startup parameter. */
export const refusesParameter = /^(22|42|55P02|0A)/;

/** The login of this session holds no longer, or its database is gone. Only a new login can help. */
export const endsSession = ({ severity, code }: WireError): boolean =>
  severity === "FATAL" && /^(28|3D|57P01)/.test(code);

/** As its sidecar has said. A leader may have restarted as a standby since. */
type ServerRole = "leader" | "follower" | "any";

export class ServerLogin {
  #reported: Reported = nothingReported;
  #cancelKey: Buffer | undefined;
  #reports = 0;
  #ticket: Ticket | undefined;
  #defaults: Settings | undefined;
  /** What the server said meanwhile, as messages. */
  readonly notices: Buffer[] = [];
  readonly #keys: Secret | undefined;
  readonly #secret: Secret | undefined;
  readonly #role: ServerRole;
  readonly #refusal: string | undefined;
  #scram: ScramClient | undefined;
  #verified = false;
  #outdated = false;

  /** `secret`: what the keys stand for now, if they are delegated. `refusal`: that of the endpoint. */
  constructor(keys: Secret | undefined, role: ServerRole = "any", secret?: Secret, refusal?: string) {
    this.#secret = isDelegated(keys) ? secret : keys;
    this.#keys = keys;
    this.#role = role;
    this.#refusal = refusal;
  }

  get keys(): Secret | undefined {
    return this.#keys;
  }

  /** On a follower, for reads. */
  get reader(): boolean {
    return this.#role === "follower";
  }

  get reported(): Reported {
    return this.#reported;
  }

  /** BackendKeyData's body: process id and secret. */
  get cancelKey(): Buffer | undefined {
    return this.#cancelKey;
  }

  /** The server tells when a transaction may have left something behind in its session. */
  get reportsSettings(): boolean {
    return (this.#reports & reports.settings) !== 0;
  }

  /** The server tells when there are values of sequences that the next client must not see. */
  get reportsDraws(): boolean {
    return (this.#reports & reports.draws) !== 0;
  }

  /** Those of ALTER ROLE and ALTER DATABASE. Undefined: the server knows nothing of baselines. */
  get defaults(): Settings | undefined {
    return this.#defaults;
  }

  /** Undefined: the server writes no receipts. */
  get ticket(): Ticket | undefined {
    return this.#ticket;
  }

  /** Of the process at the other end. */
  get processId(): number {
    return this.#cancelKey === undefined ? 0 : int32(this.#cancelKey, 0);
  }

  /** A new login would have other options. The connection ends when its client gives it back. */
  get outdated(): boolean {
    return this.#outdated;
  }

  outdate(): void {
    this.#outdated = true;
  }

  static startup(parameters: ReadonlyMap<string, string>): Buffer {
    return startup(parameters);
  }

  /** One whole message, [start, end). */
  message(bytes: Buffer, start: number, end: number): LoginStep {
    if (this.#refusal !== undefined) {
      return failed("0A000", this.#refusal);
    }
    switch (bytes[start]) {
      case be.authentication:
        return this.#authentication(bytes, start, end);
      case be.parameterStatus: {
        const stop = bytes.indexOf(0, start + 5);
        const name = bytes.utf8Slice(start + 5, stop);
        if (name === "quorate.settings_changes") {
          this.#reports |= reports.settings;
        } else if (name === "quorate.sequence_values") {
          this.#reports |= reports.draws;
        } else if (name === ticketParameter) {
          this.#ticket = this.reader ? undefined : readTicket(bytes.latin1Slice(stop + 1, end - 1));
        } else if (name === defaultsParameter) {
          this.#defaults = readBaseline(bytes.latin1Slice(stop + 1, end - 1));
        } else if (!/^quorate\.last_/.test(name) && name !== placeholdersParameter) {
          // A session is the same wherever its reads are answered.
          const value = name === "in_hot_standby" && this.reader ? "off" : bytes.utf8Slice(stop + 1, end - 1);
          if (name === "in_hot_standby" && value === "on" && this.#role === "leader") {
            return failed("57P03", "the node no longer leads");
          }
          this.#reported = this.#reported.with(name, value);
        }
        return wait;
      }
      case be.backendKeyData:
        this.#cancelKey = Buffer.from(bytes.subarray(start + 5, end));
        return wait;
      case be.readyForQuery:
        return { kind: "ready" };
      case be.error:
        return {
          kind: "failed",
          error: readError(bytes, start, end),
          raw: Buffer.from(bytes.subarray(start, end)),
        };
      case be.notice:
        if (this.notices.length < maxNotices) {
          this.notices.push(Buffer.from(bytes.subarray(start, end)));
        }
        return wait;
      case be.negotiateVersion:
        return wait;
      default:
        return failed("08P01", `unexpected message ${bytes[start]} from the server during login`);
    }
  }

  #authentication(bytes: Buffer, start: number, end: number): LoginStep {
    if (end - start < 9) {
      return failed("08P01", "short authentication message from the server");
    }
    const text = bytes.utf8Slice(start + 9, end);
    switch (int32(bytes, start + 5)) {
      case 0:
        // A server that asks for SCRAM and then skips its proof isn't the one that has the verifier.
        if (this.#scram !== undefined && !this.#verified) {
          return failed("08P01", "the server did not prove its identity");
        }
        return wait;
      case 10: {
        if (!text.split("\0").includes("SCRAM-SHA-256")) {
          return failed("08P01", "the server doesn't offer SCRAM-SHA-256");
        }
        if (this.#secret === undefined) {
          return failed("28000", "the server asks for a password, and the gateway has no key for this user", {
            hint: "Let the gateway authenticate clients with SCRAM-SHA-256, or let the server accept the gateway without a password.",
          });
        }
        this.#scram = new ScramClient(this.#secret);
        return { kind: "send", bytes: saslInitialResponse("SCRAM-SHA-256", this.#scram.first()) };
      }
      case 11: {
        const final = this.#scram?.final(text);
        if (final === undefined) {
          return failed(
            "28P01",
            "the server no longer accepts the password with which this session logged in",
            {
              hint:
                "The role's password has been changed, or has expired (VALID UNTIL). Log in again. " +
                "With shards, a password that was set on each shard separately fails too: set it once, through a gateway.",
            },
          );
        }
        return { kind: "send", bytes: saslResponse(final) };
      }
      case 12:
        this.#verified = this.#scram?.verify(text) ?? false;
        return this.#verified ? wait : failed("08P01", "the server's SCRAM signature is wrong");
      default:
        return failed(
          "28000",
          `the server asks for an authentication method that the gateway doesn't support`,
          {
            hint: "In the server's pg_hba.conf, use scram-sha-256 (or trust, or peer) for the gateway's address.",
          },
        );
    }
  }
}

/** The first message of a pool's connection. `given`: the startup parameters of the clients that it is for. */
export function poolStartup(
  host: Pick<PoolHost, "gatewayKey" | "traces">,
  account: Account,
  endpoint: Endpoint | undefined,
  keys?: Secret,
  given: Settings = noSettings,
): Buffer {
  const { user } = account;
  const foreign = endpoint?.foreign;
  const database = foreign?.database ?? account.database;
  // The old cluster of a major upgrade is ours, too.
  const isQuorate = foreign?.database === undefined;
  const key = isQuorate ? host.gatewayKey() : undefined;
  const timed = host.traces ? " -c quorate_trace.commits=on" : "";
  const version = isQuorate ? ` -c quorate_sharding.gateway=${sqlVersion}` : "";
  const receipts = foreign === undefined ? " -c quorate_own.receipts=on" : "";
  // As options, they can't pass for another part of the packet, such as the user.
  const own = [...given.values].map((each) => `-c ${each.join("=").replace(/[\s\\]/g, "\\$&")} `).join("");
  const options = `${own}-c quorate.report_settings=on${receipts}${timed}${version}${key === undefined ? "" : ` -c quorate.gateway_key=${key}`}`;
  const who = isDelegated(keys) ? { user: delegateUser, [delegateParameter]: user } : { user };
  return startup(new Map(Object.entries({ ...who, database, options })));
}

function failed(code: string, text: string, more: { hint?: string } = {}): LoginStep {
  return { kind: "failed", error: wireError("FATAL", code, text, more) };
}
