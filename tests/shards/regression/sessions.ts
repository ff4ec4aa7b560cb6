/** A session on shards and one on a plain server, which stay in step: what fails only on shards is undone on both. */
import { type Answer, BareSession } from "../lib/bare-session.ts";
import type { Databases } from "../lib/compare.ts";
import { type Both, settings } from "../suites/regress.ts";
import { run } from "../suites/trio.ts";

const options = `${settings} -c statement_timeout=100s`;

/** These would mean something else inside a transaction or savepoint of ours. */
const controlsTransaction =
  /(^|;\s*)(begin|start|commit|end|abort|rollback|savepoint|release|prepare transaction|set|reset)\b|^copy\b.*\bfreeze\b/is;

const canBeUndone = (sql: string): boolean =>
  !controlsTransaction.test(sql.replaceAll(/(\$\w*\$).*?\1|'[^']*'|\bbegin atomic\b.*/gis, ""));

/** The statement needs a transaction block, or refuses one. */
const mindsBlock = ({ error }: Answer): boolean => /^(25001|25P01|2D000)$/.test(error?.code ?? "");

export const isLost = ({ status }: Answer): boolean => status.length !== 1;

export class Sessions {
  readonly sharded: BareSession;
  readonly plain: BareSession;
  /** Of both transactions, as in ReadyForQuery. */
  status = "I";

  private constructor(sharded: BareSession, plain: BareSession) {
    this.sharded = sharded;
    this.plain = plain;
  }

  static async open({ sharded, plain }: Databases): Promise<Sessions> {
    return new Sessions(
      await BareSession.open({ ...sharded, options }),
      await BareSession.open({ ...plain, options }),
    );
  }

  close(): void {
    this.sharded.close();
    this.plain.close();
  }

  async onBoth(sql: string): Promise<void> {
    await Promise.all([run(this.sharded, sql), run(this.plain, sql)]);
  }

  /** Runs a statement of our own on one side. If it fails, the open transaction goes on. */
  async attempt(side: keyof Databases, sql: string): Promise<Answer> {
    if (this.status === "I") {
      return run(this[side], sql);
    }
    const answer = await run(this[side], `SAVEPOINT attempt; ${sql}; RELEASE attempt`);
    await (answer.error && run(this[side], "ROLLBACK TO attempt; RELEASE attempt"));
    return answer;
  }

  /** The plain server's answer, without the statement's effects. */
  async #rehearse(sql: string, data?: Buffer): Promise<Answer> {
    await run(this.plain, "BEGIN");
    const answer = await run(this.plain, sql, data);
    const deferred = answer.error ? undefined : await run(this.plain, "SET CONSTRAINTS ALL IMMEDIATE");
    await run(this.plain, "ROLLBACK");
    const notices = [...answer.notices, ...(deferred?.notices ?? [])];
    return { ...(deferred?.error ? deferred : answer), notices, status: "I" };
  }

  async #outsideBlock(sql: Both<string>, data?: Buffer): Promise<Both<Answer>> {
    const sharded = await run(this.sharded, sql.sharded, data);
    const rehearsed =
      sharded.error && !mindsBlock(sharded) ? await this.#rehearse(sql.plain, data) : undefined;
    const counts =
      rehearsed !== undefined &&
      (!mindsBlock(rehearsed) || /sharded database/.test(sharded.error?.message ?? ""));
    return { sharded, plain: counts ? rehearsed : await run(this.plain, sql.plain, data) };
  }

  /** If the shards refuse to commit, the plain server must not commit either. */
  async #commit(sql: string): Promise<Both<Answer>> {
    const sharded = await run(this.sharded, sql);
    const isRefused = /^(0A000|42P16|QR01\d) .*(shard|PREPARE)/.test(
      `${sharded.error?.code} ${sharded.error?.message}`,
    );
    return { sharded, plain: await run(this.plain, isRefused ? "ROLLBACK" : sql) };
  }

  async #together(sql: Both<string>, data?: Buffer): Promise<Both<Answer>> {
    if (/^(commit|end|prepare transaction)\b/i.test(sql.plain)) {
      return this.#commit(sql.plain);
    }
    const [sharded, plain] = await Promise.all([
      run(this.sharded, sql.sharded, data),
      run(this.plain, sql.plain, data),
    ]);
    return { sharded, plain };
  }

  async run(sql: Both<string>, data?: Buffer): Promise<Both<Answer>> {
    const way = canBeUndone(sql.plain) ? this.status : "as it is";
    await (way === "T" && this.onBoth("SAVEPOINT step"));
    const answers = await (way === "I" ? this.#outsideBlock(sql, data) : this.#together(sql, data));
    const { sharded, plain } = answers;
    if (way === "T" && sharded.status !== plain.status) {
      await this.onBoth("ROLLBACK TO step; RELEASE step");
    } else if (sharded.status !== plain.status) {
      await this.onBoth("ROLLBACK");
      this.status = "I";
    } else {
      await (way === "T" && plain.status === "T" && this.onBoth("RELEASE step"));
      this.status = plain.status;
    }
    return answers;
  }
}
