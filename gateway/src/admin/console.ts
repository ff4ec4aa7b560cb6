/** The console: a database of its own name, simple queries only, in the manner of PgBouncer's. */

import { createHash, timingSafeEqual } from "node:crypto";
import {
  backendKeyData,
  commandComplete,
  dataRow,
  parameterStatus,
  readyForQuery,
  rowDescription,
} from "@quorate/wire/build.ts";
import { fe, txIdle } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError, wireError } from "@quorate/wire/errors.ts";
import { isValidLength, messageAt } from "@quorate/wire/frontend.ts";
import type { Startup } from "../logins/startup.ts";
import type { Answered } from "../stats/table.ts";
import { type Link, type LinkOwner, queueHighBytes, type ServerSideLink } from "../transport/transport.ts";
import type { AdminHost } from "./host.ts";
import { carryOut, type Operator } from "./operator.ts";

const longestCommand = 10_000;
/** Commands that wait for their turn, in bytes: then no more are read. */
const maxWaiting = 64 * 1024;

export class AdminSession implements LinkOwner {
  readonly #worker: AdminHost;
  readonly #link: Link;
  #buffer: Buffer = Buffer.alloc(0);
  /** A command is being answered. */
  #busy = false;
  /** What comes when the client has read what it got. */
  #whenRead: (() => void) | undefined;
  /** Nothing that comes counts any more: it may have come together with the login. */
  #over = false;
  readonly #operator: Operator;
  readonly #onlyLooks: boolean;

  constructor(worker: AdminHost, link: ServerSideLink, request: Startup) {
    this.#worker = worker;
    this.#link = link;
    this.#operator = { name: request.user, address: link.peer, gone: () => this.#over };
    const { users, viewers } = worker.config.admin;
    this.#onlyLooks = !users.some((each) => same(each, request.user));
    if (this.#onlyLooks && !viewers.some((each) => same(each, request.user))) {
      this.#fatal(wireError("FATAL", "42501", `user "${request.user}" may not use the console`));
      return;
    }
    for (const [name, value] of [
      ["server_version", "18.0 (quorate gateway)"],
      ["client_encoding", "UTF8"],
      ["server_encoding", "UTF8"],
      ["DateStyle", "ISO"],
      ["standard_conforming_strings", "on"],
      ["integer_datetimes", "on"],
    ] as const) {
      this.#send(parameterStatus(name, value));
    }
    this.#send(backendKeyData(0, Buffer.alloc(4)));
    this.#send(readyForQuery(txIdle));
  }

  get over(): boolean {
    return this.#over;
  }

  end(reason: string): void {
    if (!this.#over) {
      this.#fatal(wireError("FATAL", "57P01", reason));
    }
  }

  #send(bytes: Buffer): void {
    this.#link.send(bytes, 0, bytes.length);
  }

  #fatal(error: WireError): void {
    this.#over = true;
    this.#send(errorBytes(error));
    this.#link.close();
  }

  data(bytes: Buffer, start: number, end: number): void {
    if (this.#over) {
      return;
    }
    this.#buffer = Buffer.concat([this.#buffer, bytes.subarray(start, end)]);
    this.#advance();
    if (this.#buffer.length > maxWaiting) {
      this.#link.pause();
    }
  }

  #advance(): void {
    while (this.#buffer.length >= 5 && !this.#busy) {
      if (this.#link.queued > queueHighBytes) {
        this.#whenRead = () => this.#advance();
        return;
      }
      const { type, length, rest, next, isPartial } = messageAt(this.#buffer);
      if (!isValidLength(type, length) || length > longestCommand) {
        this.#fatal(wireError("FATAL", "08P01", "invalid message length"));
        return;
      }
      if (isPartial) {
        return;
      }
      const text = type === fe.query ? this.#buffer.toString("utf8", rest, next - 1) : "";
      this.#buffer = this.#buffer.subarray(next);
      if (this.#buffer.length <= maxWaiting) {
        this.#link.resume();
      }
      if (type === fe.terminate) {
        this.#link.close();
      } else if (type === fe.query) {
        this.#commands(commandsIn(text));
      } else if (type === fe.sync) {
        this.#send(readyForQuery(txIdle));
      } else if (type === fe.parse) {
        this.#send(errorBytes(wireError("ERROR", "0A000", "the console accepts only simple queries")));
      }
    }
  }

  #commands(commands: readonly (readonly string[])[]): void {
    for (const [at, words] of commands.entries()) {
      if (words.length === 0) {
        continue;
      }
      const [verb = "", what = ""] = words;
      // The configuration names other roles, and the addresses that they may come from.
      if (this.#onlyLooks && (verb.toUpperCase() !== "SHOW" || what.toUpperCase() === "CONFIG")) {
        const hint =
          this.#worker.config.home === undefined
            ? "Log in as a role in admin.users. To add one, edit the gateway's configuration and send it SIGHUP."
            : 'Log in as a role in admin.users. To add one, run "quorate cluster set gateway.admin.users=…".';
        this.#send(
          errorBytes(
            wireError("ERROR", "42501", "this user may only use SHOW, and not SHOW CONFIG", { hint }),
          ),
        );
        break;
      }
      this.#busy = true;
      const command = this.#onlyLooks ? [verb, what, "FOR", this.#operator.name] : words;
      void carryOut(this.#worker, command, this.#operator).then((result) =>
        this.#nextTurn(() => {
          this.#busy = false;
          if (this.#answer(result)) {
            this.#commands(commands.slice(at + 1));
          } else {
            this.#send(readyForQuery(txIdle));
          }
          this.#advance();
        }),
      );
      return;
    }
    this.#send(readyForQuery(txIdle));
  }

  /** Whoever asks much takes turns with the others, and gets no more than it reads. */
  #nextTurn(action: () => void): void {
    setImmediate(() =>
      this.#worker.options.transport.turn(() => {
        if (this.#over) {
          return;
        }
        if (this.#link.queued > queueHighBytes) {
          this.#whenRead = action;
        } else {
          action();
        }
      }),
    );
  }

  /** False after an error: what follows in the same query is not done. */
  #answer(result: Answered): boolean {
    if ("error" in result) {
      const { error, code = "42601", hint = "SHOW HELP lists the commands." } = result;
      this.#send(errorBytes(wireError("ERROR", code, error, { hint })));
      return false;
    }
    if (result.notice !== undefined) {
      this.#send(errorBytes(wireError("NOTICE", "00000", result.notice)));
    }
    if (result.columns.length > 0) {
      this.#send(rowDescription(result.columns));
      for (const row of result.rows) {
        this.#send(dataRow(row));
      }
    }
    this.#send(commandComplete(result.tag));
    return true;
  }

  drained(): void {
    const action = this.#whenRead;
    this.#whenRead = undefined;
    action?.();
  }

  closed(): void {
    this.#over = true;
  }
}

/** The words of each command. A word in double quotes may have spaces, semicolons and doubled quotes. */
function commandsIn(text: string): string[][] {
  const commands: string[][] = [[]];
  let word = "";
  let quoted = false;
  for (const sign of `${text} `) {
    quoted = quoted !== (sign === '"');
    if (quoted || !/[\s;]/.test(sign)) {
      word += sign;
      continue;
    }
    if (word !== "") {
      const isName = word.length > 2 && word.startsWith('"') && word.endsWith('"');
      commands.at(-1)?.push(isName ? word.slice(1, -1).replaceAll('""', '"') : word);
    }
    word = "";
    if (sign === ";") {
      commands.push([]);
    }
  }
  if (quoted) {
    commands.at(-1)?.push(word.trimEnd()); // without it, PAUSE would mean all databases
  }
  return commands;
}

function same(left: string, right: string): boolean {
  const hash = (text: string) => createHash("sha256").update(text).digest();
  return timingSafeEqual(hash(left), hash(right));
}
