/** Imports a database from any PostgreSQL while it is used (docs/import.md). Our side's record says which side serves. */
import { codeOf, messageOf } from "@quorate/common";
import { importSpecSchema } from "@quorate/config/import-spec.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Fence, Forced, Mover, Settled, SwitchOptions, Turn } from "../mover.ts";
import { useOwnSettings } from "../own-settings.ts";
import { connect, type Server, withSession } from "../server.ts";
import type { StreamPlan } from "../stream/plan.ts";
import { hashesOf, readAccounts } from "./account-changes.ts";
import { hasAccounts } from "./accounts.ts";
import { checkAgreement, checkBehindGate, checkCatalogs, checkReadiness } from "./agreement.ts";
import { hasDatabase, hasSchema } from "./catalog.ts";
import { cancel, complete } from "./clean-up.ts";
import { keyTitle } from "./dump.ts";
import { readLineage } from "./facts.ts";
import { forceSwitch } from "./force.ts";
import { awaitGateways, Hold } from "./hold.ts";
import { prepare } from "./prepare.ts";
import { publish } from "./publication.ts";
import { changeRecordSql, type ImportRecord, readRecord, runSteps } from "./record.ts";
import { closingSql, openedSql, routeSql } from "./route.ts";
import { checkUndrawn, handOverSequences, SequenceFollower } from "./sequences.ts";
import { type Import, type ImportSurroundings, importOf, type Sessions } from "./sides.ts";
import { readColumnsStamp } from "./stamps.ts";
import {
  checkRefreshes,
  checkUnstreamed,
  copyUnlogged,
  readRefreshes,
  repeatRefreshes,
} from "./unstreamed.ts";

/** While indexes are made, the old server keeps WAL for us. */
const catchUpEveryMs = 5_000;

export class ImportMover implements Mover {
  #it: Import;
  /** Of the last switch. */
  #hold: Hold | undefined;
  /** The stamp of the catalogs when they last agreed. */
  #agreed: string | undefined;
  /** Of the last turn. */
  #sequences: SequenceFollower | undefined;
  /** An upgrade's old cluster gets a new leader by itself. */
  readonly force?: (turn: Turn) => Promise<Forced>;

  constructor(it: Import) {
    this.#it = it;
    if (it.spec.upgradeOf === undefined) {
      this.force = (turn) => forceSwitch(this.#it, turn);
    }
  }

  #on<T>(side: Side, turn: Turn, work: (session: pg.Client) => Promise<T>): Promise<T> {
    return withSession(this.#it[side].server, turn.signal, work);
  }

  prepare(turn: Turn): Promise<void> {
    return prepare(this.#it, turn);
  }

  /** Undefined: somebody has dropped or renamed our database, and the record is gone with it. */
  #serving(turn: Turn): Promise<ImportRecord["serving"] | undefined> {
    return this.#on("new", turn, async (here) => {
      if (!(await hasSchema(here, this.#it.schema))) {
        return undefined;
      }
      await this.#it.new.gate.inTurn(here, turn);
      return (await readRecord(this.#it, here, "serving")).serving;
    }).catch((error: Error) => (codeOf(error.cause) === "3D000" ? undefined : Promise.reject(error)));
  }

  /** Without the record only the old side is left. It opens only by a cancellation then. */
  async settle(turn: Turn): Promise<Settled> {
    const { forced, ...serving } = (await this.#serving(turn)) ?? { side: "old", since: 0 };
    if (forced !== undefined) {
      this.renew({ ...this.#it.spec, oneWay: true });
      return { ...serving, isFinal: true, notes: forced };
    }
    return serving.side === "new" && this.#it.spec.oneWay ? { ...serving, isFinal: true } : serving;
  }

  /** The other side was closed before `serving` was decided, so our side opens without the old server. */
  async open(serving: Side, turn: Turn): Promise<void> {
    const it = this.#it;
    if (serving === "old" && (await this.#serving(turn)) === undefined) {
      throw materializerErrors.error(
        "sides_disagree",
        `the database ${it.spec.database} here, or its schema ${it.schema}, is gone. If it was renamed, give it its name again. ` +
          `Otherwise cancel the workflow: ${it.old.server.name} then serves with what it has`,
      );
    }
    const { forced } = await this.#on("new", turn, async (here) => {
      const open = (session: pg.Client): Promise<void> => it[serving].gate.open(session, turn);
      await (serving === "new" ? open(here) : this.#on("old", turn, open));
      await it.new.gate.inTurn(here, turn, openedSql);
      return (await readRecord(it, here, "serving")).serving;
    });
    this.#hold?.end();
    if (serving === "new" && forced === undefined) {
      this.#keepOldClosed(turn).catch((error: unknown) => {
        if (!turn.signal.aborted) {
          it.logger.warn(`can't see whether ${it.old.server.name} is still closed: ${messageOf(error)}`);
        }
      });
    }
  }

  /** A failover of the old server can lose the commits that have closed it. After a forced switch it has never had them. */
  #keepOldClosed(turn: Turn): Promise<void> {
    const { old, logger } = this.#it;
    return this.#on("old", turn, async (there) => {
      if (await old.gate.isOpen(there)) {
        await old.gate.guardTables(there, turn);
        await old.gate.close(there, turn);
        logger.error(`${old.server.name} was open for writes after the switch, and is closed now`);
      }
    });
  }

  async accompany(from: Side, turn: Turn): Promise<void> {
    if (from === "old" || !this.#it.spec.oneWay) {
      this.#sequences = new SequenceFollower(this.#it, from, turn);
      await this.#sequences.run();
    }
  }

  async streams(from: Side, turn: Turn): Promise<readonly StreamPlan[]> {
    const it = this.#it;
    const { tables, serving } = await this.#on("new", turn, (here) =>
      readRecord(it, here, "tables", "serving"),
    );
    if (serving.forced !== undefined) {
      // It is the workflow's problem, and so it is tried again and again.
      await this.#keepOldClosed(turn).catch((cause: unknown) => {
        const text = `the old server isn't closed, and would take writes if it came back. If it is gone for good, complete with --force`;
        throw materializerErrors.error("old_server_away", text, { cause });
      });
    }
    if (from === "new" && it.spec.oneWay) {
      return [];
    }
    const lane = {
      target: it[otherSide(from)].server,
      ledger: { schema: it.schema, name: "ledger" },
      tables: tables.map((table) => ({ source: table, target: table })),
      needsSameTypes: true,
      comparesGenerated: true,
    };
    return [{ source: it[from].server, publication: it.schema, lanes: [lane] }];
  }

  /** The old server is never emptied: it is the way back. */
  copiesAgain(to: Side): boolean {
    return to === "new";
  }

  addKeys(turn: Turn): Promise<void> {
    const until = (title: string): boolean => !title.startsWith(keyTitle);
    return this.#on("new", turn, (here) => runSteps(this.#it, here, { isBeforeCopy: false, until }, turn));
  }

  /** Materialized views come last, and need the rows. */
  indexEmpty(turn: Turn): Promise<void> {
    const until = (title: string): boolean => title.startsWith("MATERIALIZED VIEW DATA ");
    return this.#on("new", turn, (here) => runSteps(this.#it, here, { isBeforeCopy: false, until }, turn));
  }

  async finishCopy(turn: Turn, catchUp: () => Promise<void>): Promise<void> {
    const it = this.#it;
    let caughtUpMs = Number.NEGATIVE_INFINITY;
    const between = async (): Promise<void> => {
      if (performance.now() - caughtUpMs > catchUpEveryMs) {
        await catchUp();
        caughtUpMs = performance.now();
      }
    };
    await this.#on("new", turn, (here) => runSteps(it, here, { isBeforeCopy: false, between }, turn));
    await this.#on("new", turn, async (here) => {
      const record = await readRecord(it, here, "new_definitions", "lineage");
      const new_definitions = record.new_definitions ?? (await this.#readNewSide(here));
      // A comparison follows, so a failover until now does no harm.
      const lineage = {
        ...(await readLineage(it.old.server, turn.signal)),
        systemid: record.lineage.systemid,
      };
      await it.new.gate.inTurn(here, turn, changeRecordSql(it, { new_definitions, lineage }));
      turn.doing("analyzing the tables");
      await useOwnSettings(here);
      await here.query("analyze");
    });
  }

  /** Without the schema: only a comparison can tell that it agrees with the old server's. */
  async #readNewSide(here: pg.Client): Promise<ImportRecord["new_definitions"]> {
    return {
      accounts: hashesOf(await readAccounts(this.#it, "new", here)),
      refreshes: await readRefreshes(here),
    };
  }

  /** Our publication is left out, because `ready` makes it. */
  async stamp(turn: Turn): Promise<string> {
    const stamps = await Promise.all([
      this.#it.old.server.isOurs ||
        readLineage(this.#it.old.server, turn.signal).then(({ timeline }) => timeline),
      this.#on("old", turn, (there) => readColumnsStamp(there, this.#it.schema)),
      this.#on("new", turn, (here) => readColumnsStamp(here)),
    ]);
    return stamps.join(" ");
  }

  obstacle(from: Side, turn: Turn): Promise<string | undefined> {
    return this.#on("new", turn, (here) =>
      this.#on("old", turn, async (there) => {
        await checkReadiness(this.#it, { old: there, new: here }, { from }, turn);
        await checkUnstreamed(this.#it, { old: there, new: here }, from, {});
        await (from === "new" && checkUndrawn(this.#it, there, {}));
      }),
    ).then(
      () => undefined,
      (error: unknown) => (codeOf(error) === "sides_disagree" ? messageOf(error) : Promise.reject(error)),
    );
  }

  renew(spec: unknown): void {
    this.#it = importOf(importSpecSchema.parse(spec), this.#it);
  }

  async ready(to: Side, options: SwitchOptions, turn: Turn, catchUp?: () => Promise<void>): Promise<void> {
    const it = this.#it;
    const from = otherSide(to);
    if (to === "old" && it.spec.oneWay) {
      const text =
        "the import was started with --one-way, so the old server lacks all writes since the switch";
      throw materializerErrors.error("sides_disagree", text);
    }
    await this.#on("new", turn, (here) =>
      this.#on("old", turn, async (there) => {
        const sessions = { old: there, new: here };
        turn.doing("comparing the definitions");
        await checkAgreement(it, sessions, { from, accept: options.accept }, turn);
        await checkUnstreamed(it, sessions, from, options);
        await repeatRefreshes(it, sessions, from, turn, catchUp);
        if (to === "new" && !it.spec.oneWay) {
          await publish(here, it.schema, (await readRecord(it, here, "tables")).tables, turn);
        }
        turn.doing("putting triggers on the tables");
        await it[to].gate.guardTables(sessions[to], turn, options);
        await it[from].gate.guardTables(sessions[from], turn, options);
        await it[to].gate.emptyUnlogged(sessions[to], turn, options);
        await awaitGateways(it, sessions[from], turn, options);
        await it[from].gate.awaitWriters(sessions[from], turn, options);
        this.#agreed = await checkCatalogs(it, sessions, from, turn);
      }),
    );
    await this.#sequences?.stop();
  }

  async fence(from: Side, options: SwitchOptions, turn: Turn): Promise<Fence> {
    const sessions = await this.sessionsOfPause(turn);
    await this.hold(sessions, from, options, turn);
    await this.#it[from].gate.close(sessions[from], turn, options);
    return {
      decide: async () => {
        await this.handOver(sessions, from, options, turn);
        await this.record(sessions, otherSide(from), turn);
      },
    };
  }

  /** They are made before it, and end with the turn. */
  async sessionsOfPause(turn: Turn): Promise<Sessions> {
    const it = this.#it;
    const [there, here] = await Promise.all([
      connect(it.old.server, turn.signal),
      connect(it.new.server, turn.signal),
    ]);
    await it.new.gate.inTurn(here, turn); // a late turn must not make anybody wait
    return { old: there, new: here };
  }

  /** Gateways wait until a side is opened. */
  async hold(sessions: Sessions, from: Side, options: SwitchOptions, turn: Turn): Promise<void> {
    this.#hold?.end();
    this.#hold = new Hold();
    await this.#hold.begin(this.#it, sessions[from], turn, options);
    await this.#it.new.gate.inTurn(sessions.new, turn, closingSql);
  }

  /** No rollback undoes setval(). So it comes behind the claim, or a late turn would set back the sequences that serve. */
  async handOver(sessions: Sessions, from: Side, options: SwitchOptions, turn: Turn): Promise<void> {
    const it = this.#it;
    await checkRefreshes(it, sessions, from, options);
    await (from === "old" || checkUndrawn(it, sessions.old, options));
    await checkBehindGate(it, sessions, { from, agreed: this.#agreed }, turn);
    await copyUnlogged(it, sessions, { from, accept: options.accept }, turn);
    await handOverSequences(it, sessions, from, turn);
  }

  /** This commit is the switch. */
  record(sessions: Sessions, to: Side, turn: Turn): Promise<void> {
    const it = this.#it;
    const sql = `${changeRecordSql(it, { serving: { side: to, since: turn.number } })}; ${routeSql(it, to)}`;
    return it.new.gate.inTurn(sessions.new, turn, sql);
  }

  /** Slots are made only after `prepare`, and a cancellation may have dropped our database. */
  sources(turn: Turn): Promise<readonly Server[]> {
    const it = this.#it;
    return withSession(it.own("postgres"), turn.signal, async (postgres) => {
      if (!(await hasAccounts(it, postgres))) {
        return [];
      }
      return (await hasDatabase(postgres, it.spec.database))
        ? [it.old.server, it.new.server]
        : [it.old.server];
    });
  }

  cleanUp(keep: Side, force: boolean, turn: Turn): Promise<readonly string[]> {
    return (keep === "new" ? complete : cancel)(this.#it, force, turn).finally(() => this.#hold?.end());
  }
}

export const importMover = (spec: unknown, surroundings: ImportSurroundings): Mover =>
  new ImportMover(importOf(importSpecSchema.parse(spec), surroundings));
