/** An application on PostgreSQL 17 that never connects again and never repeats a request, while its cluster is upgraded. */

import { messageOf, poll, sleep } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import type { Test } from "tap";

export async function sql(config: pg.ClientConfig | string, text: string): Promise<unknown[][]> {
  const client = new pg.Client(config).on("error", () => undefined);
  await client.connect();
  try {
    return [await client.query({ text, rowMode: "array" })].flat().at(-1)?.rows ?? [];
  } finally {
    await client.end();
  }
}

export async function makeShop(cluster: TestCluster): Promise<void> {
  const leader = await cluster.leader();
  await sql(
    cluster.superuser(leader),
    `create role staff; create role web login password 'secret' in role staff, pg_read_all_data;
     create role boss superuser; create role clerk login password 'first'; alter role web set work_mem = '7MB'`,
  );
  await sql(cluster.superuser(leader), "create database shop owner web connection limit 90");
  await sql(
    cluster.superuser(leader, "shop"),
    `create extension citext; create table notes (text citext primary key); insert into notes values ('Ours');
     revoke execute on function pg_sleep_for from public;
     alter database shop set search_path = public, "odd one";
     set role web; create type state as enum ('open', 'paid');
     create table orders (id bigserial primary key, state state not null)`,
  );
}

export function shopUrl(cluster: TestCluster, port?: number): string {
  const url = new URL(gatewayUrl(cluster.open) ?? "");
  return Object.assign(url, {
    username: "web",
    password: "secret",
    pathname: "/shop",
    port: port ?? url.port,
  }).href;
}

/** All that must be the same afterwards, besides the orders. */
export const factsSql = `select current_setting('work_mem'), current_setting('search_path'), current_setting('random_page_cost'),
  has_function_privilege('pg_sleep_for(interval)', 'execute'), has_parameter_privilege('log_statement', 'set'),
  pg_has_role('staff', 'member'), (select rolsuper from pg_roles where rolname = 'boss'),
  (select tableowner from pg_tables where tablename = 'notes'), (select text from notes where text = 'OURS'),
  array(select concat_ws(' ', datname, datdba::regrole, datconnlimit) from pg_database order by 1),
  array(select rolname::text from pg_roles where rolname ~ '^quorate' order by 1),
  array(select nspname::text from pg_namespace where nspname !~ '^pg_' order by 1),
  (select count(*) from pg_trigger), (select count(*) from pg_replication_slots where slot_type = 'logical')`;

/** While the old cluster serves behind the new one's gateways. A pooled connection would let anybody in. */
export async function checkLogins(test: Test, cluster: TestCluster): Promise<void> {
  const old = cluster.superuser(await cluster.leader());
  const login = (password: string, database = "shop", text = "select 1") =>
    sql(shopUrl(cluster).replace("web:secret", `clerk:${password}`).replace("/shop", `/${database}`), text);
  await login("first");
  await sql(old, "alter role clerk password 'second'");
  await test.rejects(login("first"), { code: "28P01" }, "the former password is refused");
  await test.rejects(login("first", "postgres"), { code: "28P01" }, "also where no import leads");
  await test.resolves(login("second"), "the present one works");
  await test.resolves(login("second", "postgres", "alter role clerk password 'third'"), "also in postgres");
  await test.rejects(login("second"), { code: "28P01" }, "a change that is made there counts");
  await sql(old, "alter role clerk nologin");
  await test.rejects(login("third"), { code: "28000" }, "a locked role is refused");
  await sql(old, "drop role clerk");
  await test.rejects(login("first"), { code: "28P01" }, "a dropped role is refused");
}

export class Shop {
  readonly #test: Test;
  readonly #url: string;
  readonly #paid: string[] = [];
  readonly #errors: string[] = [];
  readonly #clients: Promise<void>[];
  #longestMs = 0;
  #isOver = false;

  constructor(
    test: Test,
    cluster: TestCluster,
    ports = cluster.open.file.nodes.map((node) => node.ports.pooler),
  ) {
    this.#test = test;
    this.#url = shopUrl(cluster);
    this.#clients = [this.#url, ...ports.map((port) => shopUrl(cluster, port))].map((url) => this.#run(url));
    test.teardown(() => this.#stop());
  }

  async #run(url: string): Promise<void> {
    const client = new pg.Client(url).on("error", (error) => this.#errors.push(messageOf(error)));
    await client.connect();
    for (; !this.#isOver && this.#errors.length < 100; await sleep(100)) {
      const sinceMs = performance.now();
      await this.#order(client).catch(async (error: pg.DatabaseError) => {
        this.#errors.push(`${error.code} ${error.message}`);
        await client.query("rollback").catch(() => undefined);
      });
      this.#longestMs = Math.max(this.#longestMs, performance.now() - sinceMs);
    }
    await client.end();
  }

  async #order(client: pg.Client): Promise<void> {
    await client.query("begin");
    const text = "insert into orders (state) values ($1) returning id, state";
    const { id } = (await client.query({ name: "add", text, values: ["open"] })).rows[0];
    await client.query("commit");
    await client.query({ name: "pay", text: "update orders set state = 'paid' where id = $1", values: [id] });
    this.#paid.push(id);
  }

  /** Of an order in the last step. */
  get longestMs(): number {
    return Math.round(this.#longestMs);
  }

  #more(): Promise<unknown> {
    const wanted = this.#paid.length + 20;
    return poll(() => this.#paid.length > wanted, {
      what: "orders",
      timeoutMs: 60_000,
      seen: () => [...new Set(this.#errors)].join("; "),
    });
  }

  /** After `act` this major version serves. `excused`: what a client gets if the leader that serves it is killed. */
  async step(title: string, major: number, act: () => Promise<unknown>, excused = /^$/): Promise<void> {
    await this.#more();
    this.#longestMs = 0;
    const sinceMs = performance.now();
    await act();
    const seconds = ((performance.now() - sinceMs) / 1_000).toFixed(1);
    await this.#more();
    const errors = this.#errors.splice(0);
    this.#test.same(
      errors.filter((each) => !excused.test(each)),
      [],
      `${title}: no client error`,
    );
    this.#test.same(
      await sql(this.#url, "select current_setting('server_version_num')::int / 10000"),
      [[major]],
      `${major} serves`,
    );
    this.#test.comment(
      `${title}: ${seconds} s, ${errors.length} errors, the longest order took ${this.longestMs} ms`,
    );
  }

  async #stop(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#clients);
  }

  async end(): Promise<void> {
    await this.#stop();
    const found = new Set((await sql(this.#url, "select id from orders where state = 'paid'")).flat());
    const lost = this.#paid.filter((id) => !found.delete(id));
    this.#test.same([...lost, ...this.#errors], [], `all ${this.#paid.length} acknowledged orders are there`);
  }
}
