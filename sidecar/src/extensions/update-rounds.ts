/** What a leader knows of its databases' extensions, and one round of looking at them and updating them. */
import { codeOf, type Logger, messageOf } from "@quorate/common";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import { compareSqlVersions, isTooNew, ownExtensions, type Versions } from "@quorate/config/sql-versions.ts";
import type { RoleStep } from "./built-in-roles.ts";
import type { Catalog, Database } from "./catalog-session.ts";

/**
 * `version` is that of the node's running library. It is null if that doesn't run, and
 * undefined if the node didn't answer.
 */
export type PeerLibrary = { readonly id: string; readonly version: string | null | undefined };

export type RoundsOptions = {
  readonly roles: () => readonly RoleStep[];
  readonly peers: () => Promise<readonly PeerLibrary[]>;
  readonly letHomeSkipIds: (home: string, database: string, below: bigint) => Promise<void>;
  readonly nowMs: () => number;
  readonly logger: Pick<Logger, "info" | "warn">;
};

type Finding =
  | { readonly kind: "current" }
  | { readonly kind: "newer"; readonly what: string; readonly isTooNew: boolean }
  | { readonly kind: "outdated"; readonly extensions: readonly string[] }
  | { readonly kind: "failing"; readonly why: string; readonly isBusy: boolean; readonly isClosed: boolean };

type Known = {
  readonly database: Database;
  readonly finding: Finding;
  readonly atMs: number;
  readonly looks: number;
};

/** A database that has been looked at in this round, and serves its clients. */
type Visit = { readonly database: Database; readonly finding: Finding; readonly isShard: boolean };

type MayUpdate = () => Promise<boolean>;

const isStillClosed = ({ finding }: Known): boolean => finding.kind === "failing" && finding.isClosed;

/**
 * `waits` means waiting for other nodes, and `busy` for a lock or a worker. With `fails`, a person must probably act.
 * `closed` means that a sharded database serves nobody until its update has worked.
 */
export type Outcome = "done" | "waits" | "busy" | "fails" | "closed";

/**
 * In a database that is being written, somebody may install an old version by name. That is rare, so the checks
 * become rarer over time.
 */
const lookAgainMs = (looks: number): number => Math.min(10_000 * 2 ** (looks - 1), 3_600_000);
/** These errors are temporary: a lock, a deadlock, no free worker, or a database that is just being dropped. */
const passing = new Set(["55P03", "40P01", "53400", "3D000"]);
const maxNamed = 3;
/** The update to this version notes a shard's own transaction ids, see extension/src/sharding/numbers/own_ids.c. */
const notesIds = "1.3";

function findingOf(versions: Versions, library: string): Finding {
  const whose = (sign: number): string[] =>
    ownExtensions.filter(
      (name) => Math.sign(compareSqlVersions(versions[name] ?? library, library)) === sign,
    );
  const [newer, extensions] = [whose(1), whose(-1)];
  if (newer.length > 0) {
    return {
      kind: "newer",
      what: newer.map((name) => `${name} ${versions[name]}`).join(", "),
      isTooNew: newer.some((name) => isTooNew(versions[name] ?? library, library)),
    };
  }
  return extensions.length > 0 ? { kind: "outdated", extensions } : { kind: "current" };
}

/** A follower replays an update whatever its library is, and may be the next leader. */
function obstaclesAmong(peers: readonly PeerLibrary[], library: string): string[] {
  return peers.flatMap(({ id, version }) => {
    if (version === undefined) {
      return [`${id} doesn't answer`];
    }
    return version === null || compareSqlVersions(version, library) < 0 ? [`${id} doesn't run it`] : [];
  });
}

function named(all: readonly Known[]): string {
  const names = all.slice(0, maxNamed).map(({ database }) => JSON.stringify(database.name));
  const more = all.length > maxNamed ? ` and ${all.length - maxNamed} more` : "";
  return `${all.length === 1 ? "database" : "databases"} ${names.join(", ")}${more}`;
}

/** This state lives only as long as one leadership, because another leader may change anything in between. */
export class UpdateRounds {
  readonly #options: RoundsOptions;
  readonly #known = new Map<number, Known>();
  #library = "";
  #obstacles: readonly string[] = [];
  #roles: { readonly problem?: string } | undefined;
  #hasUnseenWrites = false;

  constructor(options: RoundsOptions) {
    this.#options = options;
  }

  /** Some database was written after the last look at it. */
  get hasUnseenWrites(): boolean {
    return this.#hasUnseenWrites;
  }

  /** `goesOn` returns false when this node no longer leads. */
  async run(catalog: Catalog, goesOn: () => boolean): Promise<Outcome> {
    await this.#completeRoles(catalog);
    const library = await catalog.libraryVersion();
    this.#library = library;
    let obstacles: Promise<string[]> | undefined;
    const mayUpdate = async (): Promise<boolean> => {
      obstacles ??= this.#options.peers().then((peers) => obstaclesAmong(peers, library));
      this.#obstacles = await obstacles;
      return this.#obstacles.length === 0 && goesOn();
    };
    // A copy of a template may have appeared before the template was updated.
    const visited = new Set<number>();
    for (let pass = 0; pass < 2; pass += 1) {
      // Clients wait for closed databases, so all of those are opened before anything else is done.
      const visits: (Visit | undefined)[] = [];
      for (const database of await this.#list(catalog)) {
        if (goesOn() && !visited.has(database.oid)) {
          visited.add(database.oid);
          visits.push(await this.#open(catalog, database, mayUpdate));
        }
      }
      for (const visit of visits) {
        if (visit !== undefined && goesOn()) {
          await this.#finish(catalog, visit, mayUpdate, goesOn);
        }
      }
    }
    return this.#outcome();
  }

  async #completeRoles(catalog: Catalog): Promise<void> {
    try {
      const added = await catalog.complete(this.#options.roles());
      this.#roles = {};
      if (added > 0) {
        this.#options.logger.info({ added }, "missing built-in roles and rights were added");
      }
    } catch (error) {
      this.#roles = { problem: messageOf(error) };
    }
  }

  async #list(catalog: Catalog): Promise<Database[]> {
    const databases = await catalog.databases();
    const present = new Map(databases.map((database) => [database.oid, database]));
    this.#hasUnseenWrites = false;
    for (const [oid, known] of this.#known) {
      if (!present.has(oid)) {
        this.#known.delete(oid);
      } else if (present.get(oid)?.writes !== known.database.writes) {
        this.#hasUnseenWrites = true;
      }
    }
    return databases;
  }

  /** Looks at a database if that is due, and updates it if it is closed. Returns what is left to do. */
  async #open(catalog: Catalog, database: Database, mayUpdate: MayUpdate): Promise<Visit | undefined> {
    const known = this.#known.get(database.oid);
    const isSettled = known?.finding.kind === "current" || known?.finding.kind === "newer";
    const isStale =
      known === undefined ||
      (known.database.writes !== database.writes &&
        this.#options.nowMs() - known.atMs >= lookAgainMs(known.looks));
    if (!isStale && (isSettled || (known.finding.kind === "outdated" && !(await mayUpdate())))) {
      return undefined;
    }
    let isClosed = false;
    try {
      const versions = await catalog.versionsIn(database);
      const shard = versions.quorate_sharding;
      let finding = findingOf(versions, this.#library);
      if (shard !== undefined && compareSqlVersions(shard, sqlVersion) < 0) {
        isClosed = shard !== this.#library;
        await this.#prepareShard(catalog, database, versions);
      }
      // A shard serves nobody before its update, so that can't wait for nodes that are down.
      if (finding.kind === "outdated" && isClosed) {
        finding = await this.#update(catalog, database, finding.extensions);
      }
      if (known !== undefined && isStillClosed(known)) {
        this.#known.delete(database.oid);
      }
      return { database, finding, isShard: shard !== undefined };
    } catch (error) {
      this.#noteFailure(database, error, isClosed);
      return undefined;
    }
  }

  /** Does the work for which no client waits. If it is interrupted, the next round repeats it. */
  async #finish(catalog: Catalog, visit: Visit, mayUpdate: MayUpdate, goesOn: () => boolean): Promise<void> {
    const { database, isShard } = visit;
    let { finding } = visit;
    try {
      if (finding.kind === "outdated" && (await mayUpdate())) {
        finding = await this.#update(catalog, database, finding.extensions);
      }
      if (finding.kind === "current" && isShard) {
        // A conversion can take long, and would put off the next attempt to open another database.
        if (this.#known.values().some(isStillClosed)) {
          this.#known.delete(database.oid);
          return;
        }
        await catalog.convertTables(database, goesOn);
        if (!goesOn()) {
          return;
        }
      }
      this.#note(database, finding);
    } catch (error) {
      this.#noteFailure(database, error, false);
    }
  }

  async #update(catalog: Catalog, database: Database, extensions: readonly string[]): Promise<Finding> {
    const version = this.#library;
    await catalog.update(database, extensions, version);
    this.#options.logger.info({ database: database.name, version }, "the extensions were updated");
    return { kind: "current" };
  }

  #note(database: Database, finding: Finding): void {
    const looks = (this.#known.get(database.oid)?.looks ?? 0) + 1;
    this.#known.set(database.oid, { database, finding, atMs: this.#options.nowMs(), looks });
  }

  #noteFailure(database: Database, error: unknown, isClosed: boolean): void {
    const isBusy = passing.has(codeOf(error) ?? "");
    if (!isBusy && this.#known.get(database.oid)?.finding.kind !== "failing") {
      this.#options.logger.warn({ database: database.name, err: error }, "the extensions can't be updated");
    }
    this.#note(database, { kind: "failing", why: messageOf(error), isBusy, isClosed });
  }

  /** What can take long or fail. While the earlier library still runs, this is done before clients have to wait. */
  async #prepareShard(catalog: Catalog, database: Database, versions: Versions): Promise<void> {
    if (this.#library !== sqlVersion) {
      await catalog.checkTrust(database);
    }
    const earlier = ownExtensions.filter(
      (name) => compareSqlVersions(versions[name] ?? notesIds, notesIds) < 0,
    );
    if (earlier.length > 0) {
      await catalog.update(database, earlier, notesIds);
    }
    const own = await catalog.ownIdsIn(database);
    if (own !== null) {
      await this.#options.letHomeSkipIds(own.home, database.name, BigInt(own.below));
    }
  }

  #outcome(): Outcome {
    const findings = [...this.#known.values()].map(({ finding }) => finding);
    if (this.#known.values().some(isStillClosed)) {
      return "closed";
    }
    if (findings.some((each) => each.kind === "failing" && each.isBusy)) {
      return "busy";
    }
    if (this.#roles?.problem !== undefined || findings.some(({ kind }) => kind === "failing")) {
      return "fails";
    }
    return findings.some(({ kind }) => kind === "outdated") ? "waits" : "done";
  }

  /** For `quorate status`. Databases with the same trouble share a line. */
  get warnings(): string[] {
    const groups = Map.groupBy(this.#known.values(), ({ finding }) =>
      finding.kind === "outdated" ? finding.kind : JSON.stringify(finding),
    );
    const problem = this.#roles?.problem;
    return [
      ...(problem === undefined ? [] : [`built-in roles or rights can't be added: ${problem}`]),
      ...[...groups.values()].flatMap((group) => this.#lineOf(group)).slice(0, 10),
    ];
  }

  #lineOf(group: readonly Known[]): string[] {
    const finding = group[0]?.finding ?? { kind: "current" };
    const update = `the extension update to ${this.#library}`;
    switch (finding.kind) {
      case "current":
        return [];
      case "outdated":
        return [
          `${update} is pending in ${named(group)} until all nodes run this release (${this.#obstacles.join(", ")})`,
        ];
      case "failing":
        return finding.isBusy
          ? [`${update} is pending in ${named(group)}, and is tried again: ${finding.why}`]
          : [`${update} FAILS in ${named(group)}: ${finding.why}`];
      case "newer":
        return [
          `the extensions in ${named(group)} (${finding.what}) are newer than this release (${this.#library}), ` +
            (finding.isTooNew
              ? "which REFUSES to use shards and workflows with them: install the newer release again"
              : "and stay as they are"),
        ];
      default:
        return finding satisfies never;
    }
  }
}
