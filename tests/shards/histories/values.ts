/** Unique values and whole rows pass from tenant to tenant while others list them, and sessions race to insert new ones. */
import { sleep } from "@quorate/common";
import type pg from "pg";
import { type Told, toldBy } from "../lib/books.ts";
import { repeatable, rowsOf, type Sessions, serializable, tenants, unless, within } from "./sessions.ts";

export const valuesSql = `
  create table leases (tenant int not null, name text unique);
  create table tags (tenant int not null, name text unique);
  create table carts (id int primary key, tenant int not null, visits int not null default 0);
  create table items (cart int not null references carts);
  select quorate.shard_table('leases', 'tenant'), quorate.shard_table('tags', 'tenant'),
    quorate.shard_table('carts', 'tenant'), quorate.shard_table('items', 'cart');
  insert into carts select n, n from generate_series(1, 3) n;
  insert into items select id from carts`;

const listSql = "select name from leases";

const lists: Readonly<Record<string, (client: pg.Client) => Promise<unknown[]>>> = {
  "a list": (client) => rowsOf(client, listSql),
  "a sorted list": (client) => rowsOf(client, `${listSql} order by name`),
  "a list in READ COMMITTED": (client) => within(client, "", () => rowsOf(client, listSql)),
  "a list as pg_dump takes it": (client) =>
    within(client, `${repeatable} read only`, () => rowsOf(client, listSql)),
};

/** `first`: the query that takes the snapshot. `canRead`: the transaction may then read all shards. */
type Level = { readonly modes: string; readonly first: string; readonly canRead: boolean };

const [ofAll, ofOne] = ["select from leases where tenant + 0 = $1", "select from leases where tenant = $1"];

const levels: Readonly<Record<string, Level>> = {
  "DO NOTHING in READ COMMITTED": { modes: "", first: ofOne, canRead: true },
  "DO NOTHING in REPEATABLE READ on all shards": { modes: repeatable, first: ofAll, canRead: true },
  "DO NOTHING in REPEATABLE READ for one key": { modes: repeatable, first: ofOne, canRead: false },
  "DO NOTHING in SERIALIZABLE": { modes: serializable, first: ofOne, canRead: false },
};

export const valueWays: readonly string[] = [...Object.keys(lists), ...Object.keys(levels), "a handover"];
export const cartWays: readonly string[] = ["a new key", "a use of a moving row"];

function startLeases(sessions: Sessions): void {
  const { random } = sessions;
  const names = ["a", "b", "c", "d"];
  /** As far as the writers know. They name the key, so that most of their transactions are on one shard. */
  const owners = new Map<string, number>();
  sessions.start("a handover", 3, 5, async (client) => {
    const [name, tenant] = [random.pick(names), random.pick(tenants)];
    const owner = owners.get(name);
    const handOver = async (): Promise<void> => {
      await (owner === undefined
        ? rowsOf(client, "delete from leases where name = $1", name)
        : rowsOf(client, "delete from leases where name = $1 and tenant = $2", name, owner));
      await rowsOf(client, "insert into leases values ($1, $2)", tenant, name);
    };
    const done = (random.chance(0.05) ? within(client, "", handOver) : handOver()).then(() => true);
    if (await unless(client, /^(23505|40P01)$/, done)) {
      owners.set(name, tenant);
      sessions.count("a handover");
    } else if (owners.get(name) === owner) {
      owners.delete(name);
    }
  });
  sessions.start("a lister", 3, 20, async (client) => {
    const [way, began] = [random.pick(Object.keys(lists)), sessions.tick()];
    const values = (await lists[way]?.(client)) as string[];
    sessions.record({ kind: "list", began, ended: sessions.tick(), way, values }, way);
  });
}

/** Each of these must count one row, however often its cart changes the shard. */
const usesOfCart = [
  "select from carts where id = $1",
  "select from carts c join items i on i.cart = c.id where c.id + 0 = $1",
  "select from carts where id = $1 for share",
  "update carts set visits = visits + 1 where id = $1",
];

export function startCarts(sessions: Sessions): void {
  const { random } = sessions;
  const use = async (client: pg.Client, name: string, sql: string, ...values: unknown[]): Promise<void> => {
    const began = sessions.tick();
    const mayWait = !sql.startsWith("select") || sql.endsWith("share");
    const pending = client.query(sql, [random.whole(1, 3), ...values]);
    const result = await (mayWait ? unless(client, /^40001$/, pending) : pending);
    if (result !== undefined) {
      sessions.record(
        { kind: "count", began, ended: sessions.tick(), way: sql, rows: result.rowCount ?? 0 },
        name,
      );
    }
  };
  sessions.start("a new key", 2, 40, (client) =>
    use(client, "a new key", "update carts set tenant = $2 where id = $1", random.pick(tenants)),
  );
  sessions.start("a use of a moving row", 2, 20, (client) =>
    use(client, "a use of a moving row", random.pick(usesOfCart)),
  );
}

function startClaims(sessions: Sessions): void {
  const { random } = sessions;
  let newest = 0;
  const claim = async (client: pg.Client, way: string): Promise<void> => {
    const { modes, first, canRead } = levels[way] as Level;
    const [tenant, begun] = [random.pick(tenants), sessions.tick()];
    await client.query(`begin ${modes}`);
    await rowsOf(client, first, tenant);
    const snapshotAt = sessions.tick();
    await sleep(random.between(0, 60));
    const [value, began] = [`tag ${random.chance(0.5) ? ++newest : newest}`, sessions.tick()];
    const insert = "insert into tags values ($1, $2) on conflict do nothing returning name";
    if ((await rowsOf(client, insert, tenant, value)).length === 0) {
      const ended = modes === "" ? sessions.tick() : snapshotAt;
      const found = canRead && {
        found: (await rowsOf(client, "select from tags where name = $1", value)).length > 0,
      };
      sessions.history.push({ kind: "skip", began: begun, ended, value, way, ...found });
      await client.query("commit");
      return;
    }
    let told: Told = "committed";
    try {
      await client.query("commit");
    } catch (error) {
      told = toldBy(error);
      throw error;
    } finally {
      sessions.history.push({ kind: "claim", began, ended: sessions.tick(), value, told });
    }
  };
  // In READ COMMITTED, too, the loser of a race between two shards may have to repeat its transaction.
  sessions.start("a claim", 3, 10, async (client) => {
    const way = random.pick(Object.keys(levels));
    await unless(client, /^40001$/, claim(client, way));
    sessions.count(way);
  });
}

export function startValues(sessions: Sessions): void {
  startLeases(sessions);
  startClaims(sessions);
}
