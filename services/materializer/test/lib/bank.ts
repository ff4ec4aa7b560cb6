/** Clients of a gateway that use it in many ways, repeat nothing, and note each error and each wrong answer. */
import { messageOf, poll, sleep } from "@quorate/common";
import { isFullLoad } from "@quorate/lab/load/pace.ts";
import { Random } from "@quorate/lab/random.ts";
import pg from "pg";
import { firstValue, type Shards } from "./shards.ts";

const accounts = 200;
const days = 20;

/** The owner's function must never run as a superuser. */
const schema = `
  create function own(n int) returns int immutable language plpgsql
    as $$ begin assert current_user = 'app', 'it runs as ' || current_user; return n; end $$;
  create table accounts (id int primary key, balance int not null default 0, story text);
  alter table accounts alter story set storage external;
  create table entries (account int not null references accounts, transfer uuid, amount int not null, primary key (account, transfer));
  create index on entries (own(amount + own(0)));
  alter table entries add check (own(amount) <> own(0));
  create table visits (account int not null, day date not null, seen int default 0, twice int generated always as (own(2) * account) stored);
  create table days (day date primary key, opened int not null default 0);
  create function total() returns bigint language plpgsql as 'begin return (select sum(balance) from accounts); end'`;

const rows = `
  insert into accounts select n, 0, repeat(md5(n::text), 100) from generate_series(1, ${accounts}) n;
  insert into days select date '2026-01-01' + n from generate_series(1, ${days}) n`;

const beginnings = [
  "begin",
  "begin; select now()",
  "begin; savepoint s",
  "begin; select set_config('app.user', 'x', true)",
];

type Use = (client: pg.Client, random: Random) => Promise<void>;

const anyDay = (random: Random): string => `2026-01-${String(1 + random.whole(1, days)).padStart(2, "0")}`;

type CopyConnection = { sendCopyFromChunk(bytes: Buffer): void; endCopyFrom(): void };

export function copyIn(client: pg.Client, sql: string, text: string | Buffer): Promise<void> {
  return new Promise((resolve, reject) => {
    const handleCopyInResponse = (connection: CopyConnection): void => {
      connection.sendCopyFromChunk(Buffer.from(text));
      connection.endCopyFrom();
    };
    const query = new pg.Query(sql, (error) => (error ? reject(error) : resolve()));
    client.query(Object.assign(query, { handleCopyInResponse }));
  });
}

export class Bank {
  readonly faults: string[] = [];
  readonly #shards: Shards;
  readonly #done = { transfers: 0, visits: 0, openings: 0, all: 0 };
  #running: Promise<void>[] = [];
  #isOpen = false;
  #isAwaited = false;

  private constructor(shards: Shards) {
    this.#shards = shards;
  }

  static async open(shards: Shards): Promise<Bank> {
    const client = await shards.client();
    await client.query(schema);
    await client.query(rows);
    const bank = new Bank(shards);
    bank.#start();
    return bank;
  }

  /** Accounts are locked in their order, so the bank has no deadlocks of its own. */
  readonly #transfer: Use = async (client, random) => {
    const [first, id] = [random.whole(1, accounts - 10), crypto.randomUUID()];
    await client.query(random.pick(beginnings));
    for (const [account, amount] of [
      [first, -7],
      [first + random.whole(1, 10), 7],
    ]) {
      const text = "update accounts set balance = balance + $2 where id = $1";
      this.#expect(
        "rows updated",
        (await client.query({ name: "book", text, values: [account, amount] })).rowCount,
        1,
      );
      await client.query("insert into entries values ($1, $2, $3)", [account, id, amount]);
    }
    await client.query("commit");
    this.#done.transfers++;
  };

  readonly #visit: Use = async (client, random) => {
    const text = "insert into visits (account, day) values ($1, $2)";
    await client.query({ name: "visit", text, values: [random.whole(1, accounts), anyDay(random)] });
    this.#done.visits++;
    await client.query(`update visits set seen = seen + 1 where account = ${random.whole(1, accounts)}`);
    await client.query(`update days set opened = opened + 1 where day = '${anyDay(random)}'`);
    this.#done.openings++;
  };

  readonly #load: Use = async (client, random) => {
    const lines = Array.from({ length: 3 }, () => `${random.whole(1, accounts)}\t${anyDay(random)}\n`);
    await copyIn(client, "copy visits (account, day) from stdin", lines.join(""));
    this.#done.visits += lines.length;
  };

  readonly #read: Use = async (client, random) => {
    const least = this.#done.visits;
    const inSnapshot = random.chance(0.5);
    await (inSnapshot && client.query("begin isolation level repeatable read read only; select 1"));
    this.#expect(
      "the sum",
      await firstValue(client, `select (sum(balance), count(*))::text from accounts`),
      `(0,${accounts})`,
    );
    this.#expect(
      "visits are kept",
      await firstValue(client, `select count(*) >= ${least} from visits`),
      true,
    );
    this.#expect("a function's sum", await firstValue(client, "select total()"), "0");
    await (inSnapshot && client.query("commit"));
  };

  #expect(what: string, found: unknown, wanted: unknown): void {
    if (found !== wanted) {
      this.faults.push(`${what}: ${found} instead of ${wanted}`);
    }
  }

  #start(): void {
    this.#isOpen = true;
    this.#running = [this.#transfer, this.#transfer, this.#visit, this.#load, this.#read].map(
      async (use, at) => {
        const [client, random] = [await this.#shards.client(), new Random(this.#done.all + at)];
        while (this.#isOpen) {
          await use(client, random).catch(async (error: unknown) => {
            this.faults.push(messageOf(error));
            await client.query("rollback");
          });
          this.#done.all++;
          await sleep(random.below(isFullLoad || this.#isAwaited ? 10 : 60));
        }
      },
    );
  }

  async untilMore(uses: number): Promise<void> {
    const wanted = this.#done.all + uses;
    this.#isAwaited = true;
    await poll(() => this.#done.all >= wanted, { what: "the bank's clients", timeoutMs: 60_000 });
    this.#isAwaited = false;
  }

  async close(): Promise<void> {
    this.#isOpen = false;
    await Promise.all(this.#running);
  }

  /** All faults so far, after a look at the books. */
  async audit(): Promise<readonly string[]> {
    await this.close();
    const client = await this.#shards.client();
    const wanted = {
      "select count(*) from entries": 2 * this.#done.transfers,
      "select count(*) from visits where twice = 2 * account": this.#done.visits,
      "select sum(opened) from days": this.#done.openings,
      "select count(*) from accounts where story = repeat(md5(id::text), 100)": accounts,
      "select count(*) from accounts a where balance <> (select coalesce(sum(amount), 0) from entries where account = a.id)": 0,
    };
    for (const [sql, number] of Object.entries(wanted)) {
      this.#expect(sql, Number(await firstValue(client, sql)), number);
    }
    this.#start();
    return this.faults;
  }
}
