/**
 * One connection of a server that has no rows. It keeps PostgreSQL's rules for transaction blocks, errors and Sync, and
 * knows the answers to the gateway's own questions.
 */
import {
  authenticationOk,
  backendKeyData,
  closeCompleteBytes,
  commandComplete,
  dataRow,
  int32Bytes,
  message,
  parameterStatus,
  parseCompleteBytes,
  readyForQuery,
  rowDescription,
} from "@quorate/wire/build.ts";
import { be, fe, int32, txFailed, txIdle, txOpen } from "@quorate/wire/codec.ts";
import { errorBytes } from "@quorate/wire/errors.ts";
import { commitNotice } from "../../src/backend/extension-protocol.ts";
import { bindComplete, noData } from "../../src/shards/connections/messages.ts";

/** A code fails the statement with it. A notice comes before its answer. */
export type Interference = string | Buffer | undefined;

export type FakeShard = {
  readonly map: { readonly schemaVersion: number };
  /** The statements that came together. Each has "!" in front if it ran outside of a transaction block. */
  heard(statements: readonly string[]): void;
  interfere(sql: string): Interference;
  tellsBegun(): boolean;
};

export const notice = (routine: string, text: string): Buffer =>
  errorBytes({ severity: "NOTICE", code: "QR014", message: text, routine });

const reported = {
  server_version: "18.6",
  client_encoding: "UTF8",
  standard_conforming_strings: "on",
  search_path: "public",
  "quorate.settings_changes": "0",
  "quorate.sequence_values": "off",
};

const int8 = 20;

let transactions = 0;

export class FakeServer {
  readonly #shard: FakeShard;
  readonly #statements = new Map<string, string>();
  #database: string | undefined;
  #status: number = txIdle;
  #portal = "";
  #skips = false;
  #hasTold = false;
  #ran: string[] = [];
  #out: Buffer[] = [];

  constructor(shard: FakeShard) {
    this.#shard = shard;
  }

  /** Whole messages. */
  hear(bytes: Buffer): Buffer {
    if (this.#database === undefined) {
      this.#database = /\0database\0(\w+)/.exec(bytes.toString())?.[1] ?? "";
      const statuses = Object.entries(reported).map(([name, value]) => parameterStatus(name, value));
      const key = backendKeyData(7, Buffer.alloc(4));
      return Buffer.concat([authenticationOk, ...statuses, key, readyForQuery(txIdle)]);
    }
    for (let at = 0; at < bytes.length; at += int32(bytes, at + 1) + 1) {
      const type = bytes[at] as number;
      this.#skips &&= type !== fe.sync;
      void (this.#skips || this.#handle(type, bytes.subarray(at + 5, at + 1 + int32(bytes, at + 1))));
    }
    this.#shard.heard(this.#ran.splice(0));
    return Buffer.concat(this.#out.splice(0));
  }

  #handle(type: number, body: Buffer): void {
    const [first = "", second = ""] = body.toString().split("\0");
    const out = this.#out;
    if (type === fe.query) {
      const texts = first.split(";").map((each) => each.trim());
      texts.every((sql) => sql === "" || this.#execute(sql, true));
    } else if (type === fe.parse) {
      this.#statements.set(first, second);
      out.push(parseCompleteBytes);
    } else if (type === fe.bind) {
      this.#portal = this.#statements.get(second) as string;
      out.push(bindComplete);
    } else if (type === fe.describe) {
      const sql = first === "P" ? this.#portal : (this.#statements.get(first.slice(1)) as string);
      const types = [...new Set(sql.match(/\$\d+/g))].map(() => int32Bytes(int8));
      void (
        first !== "P" && out.push(message(be.parameterDescription, Buffer.of(0, types.length), ...types))
      );
      out.push(sql.startsWith("SELECT") ? rowDescription(["n"]) : noData);
    } else if (type === fe.execute) {
      this.#skips = !this.#execute(this.#portal, false);
    } else if (type === fe.functionCall) {
      const [, routine = ""] = /KEY.{4}([a-z_]+)/s.exec(body.toString()) ?? [];
      const [[text] = []] = this.#rowsOf(`quorate.${routine}(`);
      const result = message(be.functionResult, int32Bytes(text?.length ?? 0), text ?? "");
      void (this.#execute(`FUNCTION ${routine}`, false) && out.splice(-1, 1, result));
    } else if (type === fe.close) {
      out.push(closeCompleteBytes);
    }
    if (type === fe.query || type === fe.sync || type === fe.functionCall) {
      out.push(readyForQuery(this.#status));
    }
  }

  /** False: it has failed. */
  #execute(sql: string, describes: boolean): boolean {
    const [tag = ""] = /^(PREPARE TRANSACTION|(COMMIT|ROLLBACK) PREPARED|\w+)/.exec(sql) ?? [];
    const ends = /^(COMMIT|ROLLBACK|PREPARE TRANSACTION)$/.test(tag);
    const hasFailed = this.#status === txFailed;
    const interference = hasFailed && !ends ? "25P02" : this.#shard.interfere(sql);
    this.#ran.push(this.#status === txIdle && /^(INSERT|UPDATE)$/.test(tag) ? `!${sql}` : sql);
    if (typeof interference === "string") {
      this.#out.push(
        errorBytes({ severity: "ERROR", code: interference, message: "wanted", routine: "fake" }),
      );
      this.#status = this.#status === txIdle || ends ? txIdle : txFailed;
      return false;
    }
    void (interference && this.#out.push(interference));
    if (
      tag === "PREPARE TRANSACTION" ||
      (tag === "COMMIT" && this.#ran.some((each) => /'decide /.test(each)))
    ) {
      this.#out.push(notice("tell_stamps", "clock 5"));
    }
    if (
      /^(SELECT|UPDATE)$/.test(tag) &&
      this.#status === txOpen &&
      !this.#hasTold &&
      this.#shard.tellsBegun()
    ) {
      this.#out.push(commitNotice(`begun 0 0 0 ${++transactions}.000001 on s1: 7`));
    }
    this.#hasTold = tag !== "BEGIN";
    if (tag === "SELECT") {
      const rows = this.#rowsOf(sql);
      this.#out.push(...(describes ? [rowDescription(["n"])] : []), ...rows.map(dataRow));
    }
    this.#status = ends ? txIdle : tag === "BEGIN" ? txOpen : this.#status;
    const count = { SELECT: " 1", UPDATE: " 1", INSERT: " 0 1" }[tag] ?? "";
    this.#out.push(commandComplete(hasFailed ? "ROLLBACK" : tag + count));
    return true;
  }

  #rowsOf(sql: string): (string | null)[][] {
    const answers: readonly (readonly [RegExp, ...(string | null)[][]])[] = [
      [/DISTINCT proname/, ["now"], ["current_setting"]],
      [/dathasloginevt/, ["t", "false", "10 20", null]],
      [/^SELECT d\.oid/, ...(this.#database === "sharded" ? [["20"]] : [])],
      [/map_version/, [`1.${this.#shard.map.schemaVersion}`]],
      [/'earlier'/],
      [/extversion|pg_foreign_/, ["f"]],
      [/quorate\.map_since\(/, [Buffer.from(JSON.stringify(this.#shard.map)).toString("base64")]],
      [/current_schemas/, ["public"]],
      [/'transaction_isolation'/, ["read committed", "0", "1700000000.000001", "off", "shared", "0"]],
      [/pg_current_xact_id/, [null, null]],
      [/open_line/, ["99 KEY"]],
      [/quorate\.probe\(/, ["an answer"]],
      [/quorate\.answer_probes\(/, ["t"]],
    ];
    const [, ...rows] = answers.find(([pattern]) => pattern.test(sql)) ?? [/./, ["1"]];
    return rows;
  }
}
