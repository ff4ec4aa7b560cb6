/** What is known of a client's transaction: from its first statement to the ReadyForQuery outside of it. */
import type { MemoryEstimate } from "../backend/memory-estimate.ts";
import type { Change } from "../backend/settings.ts";
import type { Statement } from "../backend/statements.ts";
import { type TenantSettings, withValues } from "../backend/tenants.ts";
import type { Effect, StatementFacts } from "../facts/statement-facts.ts";
import type { SettingValues } from "../facts/tenant-settings.ts";
import { PendingSettings } from "./pending-settings.ts";

/** What its statements do, as bits. */
const does = {
  /** Something else than effects that are known. */
  other: 1,
  /** It changes definitions of any kind. */
  definitions: 2,
  /** It changes what sessions begin with. */
  defaults: 4,
  /** It may leave something in the session that its text doesn't show. */
  hidden: 8,
} as const;

/** Each savepoint has a map of its own. */
const entriesOfSavepoint = 4;

/** Settings may go back to earlier values with it. */
const undoes = ({ kind }: Effect): boolean =>
  kind === "rollback-to" || kind === "rollback" || kind === "commit";

/** A client may send the next transaction before this one has ended: then both are one of these. */
export class Transaction {
  #does = 0;
  #parsingChanges = 0;
  #pending: PendingSettings | undefined;
  /** Settings that went back to their defaults since the last ReadyForQuery; "*": all. */
  #resets: Set<string> | undefined;
  #portals: Map<string, Statement> | undefined;
  #unnamedPortal: Statement | undefined;
  /** What the last Bind of a statement that names a tenant has given it. */
  #boundTenant: SettingValues | undefined;
  /** For the statistics: the session's settings, with the tenant that the transaction has named. */
  #tenant: TenantSettings | undefined;
  /** The statement that is being answered has ended the transaction, but still belongs to its tenant. */
  #isTenantsLast = false;

  /** A statement is sent. */
  note(facts: StatementFacts): void {
    if (facts.changesParsing || (this.#parsingChanges > 0 && facts.effects?.some(undoes))) {
      this.#parsingChanges++;
    }
    if (facts.probe) {
      this.#does |= does.hidden;
    }
    if (facts.ddl) {
      this.#does |= does.definitions;
    }
    if (facts.changesDefaults) {
      this.#does |= does.defaults;
    }
  }

  noteOther(): void {
    this.#does |= does.other;
  }

  get doesOther(): boolean {
    return (this.#does & does.other) !== 0;
  }

  /** How many of its statements may have changed settings that texts depend on. */
  get parsingChanges(): number {
    return this.#parsingChanges;
  }

  get changesDefinitions(): boolean {
    return (this.#does & does.definitions) !== 0;
  }

  get changesDefaults(): boolean {
    return (this.#does & does.defaults) !== 0;
  }

  /** What it has run so far may change the session if it commits. */
  get mayChangeSession(): boolean {
    return (this.#does & does.hidden) !== 0 || this.changes.length > 0;
  }

  // --- portals

  bind(portal: string, statement: Statement | undefined): void {
    if (portal === "") {
      this.#unnamedPortal = statement;
    } else if (statement !== undefined) {
      this.#portals ??= new Map();
      this.#portals.set(portal, statement);
    }
  }

  /** The server has refused or skipped the Bind of this statement, so no Execute can have its effects. */
  notBound(statement: Statement): void {
    if (this.#unnamedPortal === statement) {
      this.#unnamedPortal = undefined;
    }
    for (const [name, each] of this.#portals ?? []) {
      if (each === statement) {
        this.#portals?.delete(name);
      }
    }
  }

  /** The server may skip the Close, so a statement whose effects we must follow stays known. */
  closePortal(name: string): void {
    if (this.#portals?.get(name)?.facts.effects === null) {
      this.#portals.delete(name);
    }
  }

  /** What the portal was made of. */
  portal(name: string): Statement | undefined {
    return name === "" ? this.#unnamedPortal : this.#portals?.get(name);
  }

  get boundTenant(): SettingValues | undefined {
    return this.#boundTenant;
  }

  bindTenant(values: SettingValues | undefined): void {
    this.#boundTenant = values;
  }

  /** A statement has run, and has set `named`. Returns the settings that say for which tenant it counts. */
  tenantOfStatement(ofSession: TenantSettings, named: SettingValues | undefined): TenantSettings {
    const tenant = named === undefined ? this.#tenant : withValues(this.#tenant ?? ofSession, named);
    if (tenant === undefined) {
      return ofSession;
    }
    this.#tenant = this.#isTenantsLast && named === undefined ? undefined : tenant;
    this.#isTenantsLast = false;
    return tenant;
  }

  // --- settings: they are the session's when it commits

  /** A statement with an effect has completed. Returns changes that have become the session's. */
  completed(effect: Effect, rolledBack: boolean): readonly Change[] | undefined {
    this.#isTenantsLast ||= effect.kind === "commit" || effect.kind === "rollback";
    if (this.#pending === undefined) {
      if (effect.kind !== "set" && effect.kind !== "reset-all") {
        return undefined;
      }
      this.#pending = new PendingSettings();
    }
    if (effect.kind === "reset-all" || (effect.kind === "set" && effect.value === null)) {
      this.#resets ??= new Set();
      this.#resets.add(effect.kind === "set" ? effect.name : "*");
    }
    return this.#pending.completed(effect, rolledBack);
  }

  /** What has changed, in order, if it commits. */
  get changes(): readonly Change[] {
    return this.#pending?.changes ?? [];
  }

  /** What went back to its default since this was asked last. */
  takeResets(): ReadonlySet<string> | undefined {
    const resets = this.#resets;
    this.#resets = undefined;
    return resets;
  }

  /** It has ended, or one of several: its changes aren't pending any more. */
  takeChanges(): readonly Change[] | undefined {
    const changes = this.#pending?.changes;
    this.#pending = undefined;
    this.#tenant = undefined;
    this.#resets = undefined;
    return changes;
  }

  estimateMemory(estimate: MemoryEstimate): void {
    estimate.named(this.#portals);
    estimate.statements([this.#unnamedPortal]);
    estimate.add(0, entriesOfSavepoint * (this.#pending?.savepoints ?? 0));
    for (const change of this.changes) {
      estimate.add(change === "reset-all" ? 0 : change.name.length + (change.value?.length ?? 0), 1);
    }
  }
}
