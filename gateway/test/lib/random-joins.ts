/** Random queries over the tables of shard-ids.slow.test.ts. Most of their equalities follow a foreign key, and some only seem to. */
import type { Random } from "@quorate/lab/random.ts";

/** By column: whose values it has. */
const tables: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  plans: { id: "plan" },
  projects: { id: "project", org: "org", plan: "plan" },
  tasks: { id: "task", org: "org", project: "project", parent: "task" },
  notes: { id: "note", org: "org", task: "task" },
};

type Column = { readonly sql: string; readonly of: string };
type Source = { readonly sql: string; readonly columns: readonly Column[] };

export function randomJoin(random: Random): string {
  let aliases = 0;
  const table = (): Source => {
    const [name, alias] = [
      random.pick(["plans", "projects", "projects", "tasks", "tasks", "tasks", "notes"]),
      `t${aliases++}`,
    ];
    const columns = Object.entries(tables[name] ?? {}).map(([column, of]) => ({
      sql: `${alias}.${column}`,
      of,
    }));
    return { sql: `${name} ${alias}`, columns };
  };
  const pair = (left: Source, right: Source): [string, string] => {
    const all = left.columns.flatMap((one) => right.columns.map((other) => [one, other] as const));
    const alike = all.filter(([one, other]) => one.of === other.of);
    const [one, other] = random.pick(alike.length > 0 && random.chance(0.85) ? alike : all);
    return [one.sql, other.sql];
  };
  const named = ({ columns }: Source): string => {
    const { sql, of } = random.pick(columns);
    return `${sql} = ${random.whole(1, 9) + (of === "task" ? random.pick([10, 20]) : 0)}`;
  };
  const source = (): Source => {
    const inner = table();
    if (random.chance(0.65)) {
      return inner;
    }
    const [{ sql, of }, alias] = [random.pick(inner.columns), `t${aliases++}`];
    const from = `from ${inner.sql}${random.chance(0.2) ? ` where ${named(inner)}` : ""}`;
    const query = random.pick([
      `select ${sql}, count(*) ${from} group by 1`,
      `select distinct ${sql}, 1 ${from}`,
      `select ${sql}, 1 ${from} order by 1 limit 4`,
      `select ${sql}, count(*) over (partition by ${sql}) ${from}`,
      `select ${sql}, count(*) over () ${from}`,
      `select ${sql}, 1 ${from} ${random.pick(["union all", "union", "except"])} select task, 1 from notes`,
    ]);
    return {
      sql: `(${query}) ${alias} (a, n)`,
      columns: [
        { sql: `${alias}.a`, of },
        { sql: `${alias}.n`, of: "count" },
      ],
    };
  };
  let from = source();
  for (let joins = random.below(3); joins > 0; joins--) {
    const [right, kind] = [source(), random.pick(["inner", "inner", "left", "left", "right", "full"])];
    const more = kind !== "full" && random.chance(0.2) ? ` and ${named(random.pick([from, right]))}` : "";
    const sql = `${from.sql} ${kind} join ${right.sql} on ${pair(from, right).join(" = ")}${more}`;
    from = { sql, columns: [...from.columns, ...right.columns] };
  }
  const inner = source();
  const [own, other] = pair(from, inner);
  const [not, filter] = [random.pick(["", "not"]), random.chance(0.3) ? named(inner) : "true"];
  const conditions = [
    named(from),
    named(from),
    `${own} ${not} in (select ${other} from ${inner.sql} where ${filter})`,
    `${not} exists (select from ${inner.sql} where ${other} = ${own} and ${filter})`,
    "true",
    "true",
  ];
  const where = `where ${random.pick(conditions)} ${random.pick(["and", "and", "or"])} ${random.pick(conditions)}`;
  const list = from.columns.map(({ sql }) => sql);
  return random.pick([
    `select ${list} from ${from.sql} ${where} order by ${list}`,
    `select ${list} from ${from.sql} ${where} order by ${list} limit 3 offset 1`,
    `select ${random.pick(list)}, count(*), count(distinct ${random.pick(list)}) from ${from.sql} ${where} group by 1 order by 1`,
    `select count(*), count(distinct ${random.pick(list)}) from ${from.sql} ${where}`,
  ]);
}
