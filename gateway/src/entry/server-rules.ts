/**
 * The server's own pg_hba.conf, for the addresses of the gateway's clients (authentication.pgHba). The server is asked
 * for its lines at most once a second, however many strangers come.
 */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { Job } from "../backend/job.ts";
import type { Pool } from "../backend/pool.ts";
import { isIn, readAddress } from "../config/address.ts";
import type { Refusal } from "./access-rules.ts";
import { type FinderOptions, LineFinder } from "./line-finder.ts";
import { type Visitor, whoIs } from "./lines.ts";
import {
  type Cells,
  loopback,
  readLine,
  rulesSql,
  type ServerLine,
  wantsCertificate,
} from "./server-lines.ts";

type File = {
  readonly lines: LineFinder<ServerLine>;
  /** Where the gateway comes from, as the server sees it. */
  readonly gateway: string | undefined;
  readonly atMs: number;
};

/** The server has this time to tell its lines again. Then those that are known count. */
const answerMs = 300;
const freshMs = 1_000;

export class ServerRules {
  readonly #options: FinderOptions;
  #file: File | undefined;
  readonly #waiting: ((file: File | undefined, error: WireError | undefined) => void)[] = [];

  constructor(options: FinderOptions) {
    this.#options = options;
  }

  /** `done` gets the refusal, if there is one. */
  judge(visitor: Visitor, done: (refusal: Refusal | undefined) => void): void {
    const pool = this.#options.pool();
    const ageMs = this.#file === undefined ? Number.POSITIVE_INFINITY : pool.host.nowMs() - this.#file.atMs;
    if (this.#file !== undefined && ageMs < freshMs) {
      decide(this.#file, visitor, done);
      return;
    }
    this.#waiting.push((file, error) => (file === undefined ? done(error) : decide(file, visitor, done)));
    if (this.#waiting.length === 1) {
      this.#ask(pool, ageMs <= this.#options.keepMs ? this.#file : undefined);
    }
  }

  #ask(pool: Pool, last: File | undefined): void {
    const answer = (file: File | undefined, error?: WireError): void => {
      for (const each of this.#waiting.splice(0)) {
        each(file, error);
      }
    };
    new Job(pool, rulesSql, ({ rows, error }) => {
      if (error === undefined) {
        this.#file = this.#read(rows, pool.host.nowMs());
      }
      answer(error === undefined ? this.#file : last, error);
    });
    if (last !== undefined) {
      pool.host.later(answerMs, () => answer(last));
    }
  }

  #read(rows: readonly Cells[], atMs: number): File {
    const lines = rows.flatMap((row) => readLine(row, this.#options.own));
    const finder = new LineFinder(lines, this.#options, this.#file?.lines);
    return { lines: finder, gateway: rows[0]?.[8] ?? undefined, atMs };
  }
}

function decide(file: File, visitor: Visitor, done: (refusal: Refusal | undefined) => void): void {
  const from = { ...visitor, host: hostFor(file, visitor) };
  file.lines.find(from, (line, error) => done(error ?? refusalBy(line, visitor)));
}

/** Directly, a client on the gateway's machine would come from where the gateway comes from. */
function hostFor({ gateway }: File, { host }: Visitor): string {
  const address = readAddress(host);
  const isLocal = address !== undefined && loopback.some((network) => isIn(address, network));
  return isLocal && gateway !== undefined ? gateway : host;
}

function refusalBy(line: ServerLine | undefined, visitor: Visitor): Refusal | undefined {
  if (line?.allows) {
    return undefined;
  }
  const refuse = (text: string): Refusal => {
    const hint = "The gateway applies the server's pg_hba.conf to its clients (authentication.pgHba).";
    const refusal = wireError("FATAL", "28000", text, { hint });
    return line === undefined ? refusal : { ...refusal, reason: `${text} (line ${line.number})` };
  };
  const who = whoIs(visitor);
  if (line === undefined) {
    return refuse(`no pg_hba.conf entry for ${who}`);
  }
  const { method, options } = line;
  if (method === undefined) {
    return refuse("pg_hba.conf has an error");
  }
  if (method === "reject") {
    return refuse(`pg_hba.conf rejects connection for ${who}`);
  }
  const wanted = wantsCertificate(options) ? "a client certificate" : `authentication method "${method}"`;
  return refuse(`pg_hba.conf wants ${wanted} for ${who}, which works only without the gateway`);
}
