/** The schema as requests see it. While they come, a digest of the catalogs shows whether it has changed. */

import { setTimeout as sleep } from "node:timers/promises";
import { catalogStatement, readSchema, type Schema } from "@quorate/rest";
import { isShardedSql } from "@quorate/sharding/sql/sharding-extension.ts";
import pg from "pg";
import type { Counts } from "./counts.ts";
import { Line, plain } from "./line.ts";
import { refusals } from "./refusals.ts";
import type { Setup, Warn } from "./setup.ts";

export type Known = {
  readonly digest: string;
  readonly schema: Schema;
  readonly sharded: boolean;
  readonly roleSettings: ReadonlyMap<string, ReadonlyMap<string, string>>;
};

const checkEveryMs = 1_000;
/** After a quiet time, requests wait for the check, but not for long: followers may answer while no node leads. */
const quietMs = 2_000;
const waitMs = 300;
/** Between two checks, in their own durations. So requests for unknown tables can't keep a server busy. */
const pauseFactor = 10;

const lasting = "select oid from pg_class where oid >= 16384 and relpersistence <> 't'";
const notTemporary = "not in (select oid from pg_namespace where nspname ~ '^pg_')";
const versions = [
  "pg_namespace where nspname !~ '^pg_'",
  "pg_class where oid >= 16384 and relpersistence <> 't'",
  `pg_attribute where attrelid >= 16384 and attnum > 0 and attrelid in (${lasting})`,
  `pg_attrdef where adrelid in (${lasting})`,
  `pg_constraint where oid >= 16384 and connamespace ${notTemporary}`,
  `pg_type where oid >= 16384 and typnamespace ${notTemporary}`,
  ...["pg_proc", "pg_rewrite", "pg_cast", "pg_enum"].map((name) => `${name} where oid >= 16384`),
  "pg_description where objoid >= 16384 or objoid = 2200",
  "pg_db_role_setting",
  "pg_parameter_acl",
].map((from) => `(select count(*) || ':' || coalesce(sum(xmin::text::bigint), 0) from ${from})`);

const digestStatement = plain(`select ${versions.join(" || ' ' || ")},
  (select rolsuper from pg_roles where rolname = session_user),
  exists (${isShardedSql})`);

/** Those that the authenticator may set. A database's come last, and win. */
const settingsStatement = plain(`select r.rolname, lower(split_part(c, '=', 1)), substr(c, strpos(c, '=') + 1)
  from pg_db_role_setting d join pg_roles r on r.oid = d.setrole cross join unnest(d.setconfig) c
  left join pg_settings s on lower(s.name) = lower(split_part(c, '=', 1))
  where d.setdatabase in (0, (select oid from pg_database where datname = current_database()))
  and c !~ '^quorate[.]read=|^client_encoding=|^standard_conforming_strings='
  and (s.context = 'user' or s.name is null and split_part(c, '=', 1) like '%.%'
    or s.context = 'superuser' and has_parameter_privilege(s.name, 'set'))
  order by d.setdatabase`);

export class SchemaCache {
  readonly #setup: Setup;
  readonly #counts: Counts;
  readonly #warn: Warn;
  #line: Line | undefined;
  #known: Known | undefined;
  #askedAtMs = 0;
  #notBeforeMs = 0;
  #last: Promise<void> = Promise.resolve();
  /** A check that hasn't begun. */
  #next: Promise<void> | undefined;
  #afterQuiet: Promise<void> | undefined;

  constructor(setup: Setup, counts: Counts, warn: Warn) {
    this.#setup = setup;
    this.#counts = counts;
    this.#warn = warn;
    void this.#check();
  }

  async current(): Promise<Known> {
    const ageMs = performance.now() - this.#askedAtMs;
    if (ageMs > quietMs) {
      this.#afterQuiet = Promise.race([this.#check(), sleep(waitMs)]);
    } else if (ageMs > checkEveryMs) {
      void this.#check();
    }
    await (this.#known === undefined ? this.#last : this.#afterQuiet);
    return this.#known ?? this.fresh();
  }

  /** With all that was committed before this call, if the leader answers. */
  async fresh(): Promise<Known> {
    await this.#check();
    if (this.#known === undefined) {
      throw refusals.unavailable();
    }
    return this.#known;
  }

  #check(): Promise<void> {
    this.#askedAtMs = performance.now();
    this.#next ??= this.#last.then(async () => {
      await sleep(Math.max(0, this.#notBeforeMs - performance.now()));
      this.#next = undefined;
      const timer = setTimeout(() => this.#line?.close(), Math.max(this.#setup.config.requestMs, 60_000));
      await this.#read().catch((error) => {
        this.#line?.close();
        this.#notBeforeMs = performance.now() + waitMs;
        this.#warn("REST can't read the schema", error);
      });
      clearTimeout(timer);
    });
    this.#last = this.#next;
    return this.#next;
  }

  async #connect(): Promise<Line> {
    const line = await new Line(this.#setup, "leader").open();
    this.#line = line;
    const { channel } = this.#setup.config;
    if (channel !== undefined) {
      line.client.on("notification", () => void this.#check());
      await line.run([plain(`LISTEN ${pg.escapeIdentifier(channel)}`)]);
    }
    return line;
  }

  async #read(): Promise<void> {
    const line = this.#line?.usable ? this.#line : await this.#connect();
    const sinceMs = performance.now();
    const [digest, isSuperuser, sharded] = (await line.run([digestStatement]))[0]?.[0] ?? [];
    this.#notBeforeMs = sinceMs + Math.min(pauseFactor * (performance.now() - sinceMs), checkEveryMs);
    const { user, schemas } = this.#setup.config;
    if (isSuperuser !== "f") {
      this.#known = undefined;
      throw new Error(`${user} is a superuser, so a token could name any role: choose another rest.user`);
    }
    if (digest === this.#known?.digest) {
      return;
    }
    const [, catalog = [], settings = []] = await line.run([
      plain("select set_config('jit', 'off', true), set_config('search_path', '', true)"),
      catalogStatement(schemas),
      settingsStatement,
    ]);
    const roleSettings = new Map<string, Map<string, string>>();
    for (const [role, name, value] of settings as [string, string, string][]) {
      roleSettings.set(role, (roleSettings.get(role) ?? new Map()).set(name, value));
    }
    this.#known = {
      digest: digest ?? "",
      schema: readSchema(catalog),
      sharded: sharded === "t",
      roleSettings,
    };
    this.#counts.add("schema_loads");
  }
}
