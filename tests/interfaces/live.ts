/** The interfaces that only a running cluster shows: JSON fields, exit codes, HTTP routes, metrics and SQL objects. */
import path from "node:path";
import { poll, run, sendSignal } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { sourcesOf } from "./static.ts";
import { fieldsOf, type Surface } from "./surface.ts";

export type Programs = {
  readonly root: string;
  readonly node: string;
  readonly launcher: string;
  readonly bin?: string;
};

/** Each gets --json. Those that a release lacks or refuses are not in its snapshot. */
const changes = [
  "cluster set --value work_mem=9MB",
  "role create shop",
  "role password shop",
  "database create shop --owner shop",
  "tracing off",
  "rest off",
  "switchover --to n2",
  "node stop n3",
  "node start n3",
  "node restart n3",
];

const looks = [
  "status",
  "url",
  "url --all",
  "explain",
  "events",
  "logs",
  "policy list",
  "policy explain",
  "backup list",
  "backup verify",
  "cluster settings",
  "role list",
  "database list",
  "node lives",
  "secret app",
  "shard list",
  "workflow list",
  "rest show",
  "tracing show",
  "switchover --dry-run",
  "failover --dry-run",
  "node add --dry-run",
  "node remove n3 --dry-run",
  "node replace n3 --dry-run",
  "policy set two-zones --dry-run",
  "cluster restart --dry-run",
  "cluster upgrade --dry-run",
  "restore latest --dry-run --into RESTORED",
];

/** Only their exit codes count. */
const failures = ["switchover --to n9", "status --no-such-flag", "psql -- -c nonsense"];

/** The ids of nodes are keys in some objects. */
const jsonFields = (value: unknown): string[] =>
  fieldsOf(value).map((field) => field.replace(/\.n\d\b/g, ".*"));

/** Of one JSON value; or, for a line each, the fields that all lines have. */
function outputFields(text: string): string[] {
  try {
    return jsonFields(JSON.parse(text));
  } catch {
    const lines = text.split("\n").filter((line) => line.startsWith("{"));
    const [first = [], ...others] = lines.map((line) => jsonFields(JSON.parse(line)));
    return first.filter((field) => others.every((each) => each.includes(field)));
  }
}

function metricsIn(text: string): string[] {
  const types = [...text.matchAll(/^# TYPE (\S+) (\S+)/gm)].map(([, name, type]) => `${name} ${type}`);
  const labels = [...text.matchAll(/^(\w+)\{(.*)\}/gm)].flatMap(([, name, list = ""]) =>
    [...list.matchAll(/(\w+)="/g)].map(([, label]) => `${name}{${label}}`),
  );
  // Node has a row for a kind of request or handle only while one is open.
  return [...types, ...labels.filter((label) => !label.includes("_nodejs_active_"))];
}

const sqlObjects = `
  select 'function ' || p.pronamespace::regnamespace || '.' || p.proname, array['returns ' || p.prorettype::regtype] || array(
      select case when mode in ('o', 't') then 'out ' else '$' || n || ' ' end || coalesce(name, '') || ' ' || type::regtype
      from unnest(coalesce(p.proallargtypes, p.proargtypes::oid[]), p.proargmodes, p.proargnames) with ordinality a(type, mode, name, n))
    from pg_proc p where p.pronamespace::regnamespace::text like 'quorate%'
  union all
  select 'relation ' || c.oid::regclass, array(
      select attname || ' ' || atttypid::regtype from pg_attribute where attrelid = c.oid and attnum > 0 and not attisdropped)
    from pg_class c where c.relnamespace::regnamespace::text like 'quorate%' and c.relkind in ('r', 'p', 'v', 'c', 'S')
  union all
  select 'extensions', array(select extname::text from pg_extension where extname like 'quorate%')
  union all
  select 'roles', array(select rolname::text from pg_roles where rolname like 'quorate%')
  union all
  select 'settings', array(select name from pg_settings where name like 'quorate.%')`;

export class LiveLook {
  readonly surface: Surface = new Map();
  /** What commands have said that ended with another code than 0. */
  readonly complaints: string[] = [];
  readonly #programs: Programs;
  readonly #cluster: TestCluster;

  constructor(programs: Programs, cluster: TestCluster) {
    this.#programs = programs;
    this.#cluster = cluster;
  }

  /** Starts a cluster, uses it, and stops it. Some fields show only after a while: it looks again for those `wanted`. */
  async take(wanted: Surface = new Map()): Promise<Surface> {
    const cluster = this.#cluster;
    await this.#json("up --detach --base-port PORT");
    await cluster.waitUntilWhole();
    // The cluster's own first backup may still hold the lock.
    await poll(() => this.#json("backup now --type full"), {
      what: "a backup",
      timeoutMs: 300_000,
      intervalMs: 2_000,
    });
    for (const line of changes) {
      await this.#json(line);
    }
    await cluster.waitForPicture(
      "a backup to show",
      ({ backup }) => JSON.stringify(backup).includes('"full"'),
      {
        timeoutMs: 120_000,
      },
    );
    await cluster.waitUntilWhole();
    for (const line of looks) {
      await this.#json(line);
    }
    for (const line of failures) {
      this.#add(`exit ${line}`, [String((await this.#quorate(line)).code)]);
    }
    await this.#sql();
    await this.#statusWithSilentNode();
    const lacks = (subject: string): boolean =>
      wanted.get(subject)?.some((name) => !this.surface.get(subject)?.includes(name)) === true;
    const lookAgain = async (): Promise<boolean> => {
      for (const line of looks.filter((each) => lacks(`json ${each}`))) {
        await this.#json(line);
      }
      await this.#http();
      const again = [...wanted.keys()].filter((subject) => subject.startsWith("http "));
      return ![...again, ...looks.map((line) => `json ${line}`)].some(lacks);
    };
    // The caller says what is still missing.
    await poll(lookAgain, { what: "all fields", timeoutMs: 120_000, intervalMs: 2_000 }).catch(
      (error: unknown) => this.complaints.push(String(error)),
    );
    await this.#json("down");
    this.#add("exit status, after down", [String((await this.#quorate("status")).code)]);
    return this.surface;
  }

  #add(subject: string, names: readonly string[]): void {
    this.surface.set(subject, [...new Set([...(this.surface.get(subject) ?? []), ...names])]);
  }

  #quorate(line: string) {
    const { root, node, launcher, bin } = this.#programs;
    const { dir, basePort } = this.#cluster;
    const words = line
      .split(" ")
      .map((word) => ({ PORT: String(basePort), RESTORED: `${dir}-restored` })[word] ?? word);
    const env = { QUORATE_DIR: dir, QUORATE_BIN_DIR: bin };
    return run(node, [path.join(root, launcher), ...words], {
      env,
      okCodes: [0, 1, 2, 3],
      timeoutMs: 300_000,
    });
  }

  async #json(line: string): Promise<boolean> {
    const { code, stdout, stderr } = await this.#quorate(`${line} --json`);
    if (code === 0) {
      this.#add(`json ${line}`, outputFields(stdout));
    } else {
      this.complaints.push(`${line}: ${stderr.trim()}`);
    }
    return code === 0;
  }

  /** Some fields of a node are there only while its sidecar doesn't answer. */
  async #statusWithSilentNode(): Promise<void> {
    const cluster = this.#cluster;
    const leader = await cluster.leader();
    const pid = cluster.sidecarPid(cluster.ids.find((id) => id !== leader) ?? leader);
    sendSignal(pid, "SIGSTOP");
    try {
      await this.#json("status");
    } finally {
      sendSignal(pid, "SIGCONT");
    }
    await cluster.waitUntilWhole();
  }

  async #sql(): Promise<void> {
    const cluster = this.#cluster;
    await withClient(cluster.superuser(await cluster.leader(), "postgres"), async (client) => {
      await client.query("begin");
      const available = await client.query(
        "select name from pg_available_extensions where name like 'quorate%'",
      );
      for (const { name } of available.rows) {
        await client.query(`create extension if not exists ${client.escapeIdentifier(name)} cascade`);
      }
      for (const [subject, names] of (await client.query({ text: sqlObjects, rowMode: "array" })).rows) {
        this.#add(`sql ${subject}`, names);
      }
      await client.query("rollback");
    });
  }

  /** Asks every server for every path that the sources name. */
  async #http(): Promise<void> {
    const { nodes, orchestrators, gateways } = this.#cluster.open.file;
    const servers = [
      ...nodes.map(({ ports }) => ["sidecar", ports.http] as const),
      ...orchestrators.map(({ httpPort }) => ["orchestrator", httpPort] as const),
      ...gateways.map(({ ports }) => ["gateway", ports.http] as const),
    ];
    const routes = new Set(
      sourcesOf(this.#programs.root).flatMap(({ text }) => text.match(/(?<=")\/[a-z/]*(?=")/g) ?? []),
    );
    const headers = { authorization: `Bearer ${this.#cluster.secret("api.token")}` };
    await this.#quorate("psql -- -c select"); // so that the gateway has a pool
    for (const [program, port] of servers) {
      for (const route of routes) {
        const response = await fetch(`http://127.0.0.1:${port}${route}`, { headers });
        const text = await response.text();
        if (response.status !== 404) {
          const isJson = response.headers.get("content-type")?.includes("json") === true;
          const names = isJson ? jsonFields(JSON.parse(text)) : metricsIn(text);
          this.#add(`http ${program} ${route}`, [String(response.status), ...names]);
        }
      }
    }
  }
}
