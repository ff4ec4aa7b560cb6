/**
 * The cluster's record on one node. The leader changes it in its database, so a change is as safe as any commit. Every
 * node keeps a copy in a file, because it needs the settings and the other nodes' addresses before Postgres runs.
 */
import { isDeepStrictEqual } from "node:util";
import {
  type Condition,
  checkFormat,
  formats,
  hostPort,
  type Logger,
  readStored,
  stamped,
  withCondition,
  writeCheckedJson,
} from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import {
  type ClusterRecord,
  clusterRecordSchema,
  emptyRecord,
  recordTable,
} from "@quorate/config/cluster-record.ts";
import { invitationSchema } from "@quorate/config/joining.ts";
import { type NodeStatus, protoErrors } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { z } from "zod";
import { type PeerAddress, peerAddresses } from "../backup/peers.ts";
import { withRevocationsOf } from "../recovery/given-up.ts";
import { isNewer } from "../recovery/recorded-era.ts";
import { leadsWithQuorum } from "../roles.ts";
import { askingOperator, auditChange } from "./record-audit.ts";

/** Invitations stay in the database and on the leader. */
const storedSchema = z.object({ record: clusterRecordSchema, invitations: z.array(invitationSchema) });
export type Stored = z.infer<typeof storedSchema>;

export type RecordStoreOptions = {
  readonly file: string;
  readonly postgres: LocalServer;
  readonly status: () => NodeStatus;
  /** Is called when a newer record is on disk. */
  readonly changed: () => void;
  /** Stores a line of the audit trail on this node. */
  readonly keepEvent?: (line: string) => Promise<void>;
  readonly logger: Logger;
};

const askTimeoutMs = 2_000;
/** An exchange takes longer than a question, because the other node asks back meanwhile. */
const exchangeTimeoutMs = 8_000;
const ask = (address: string) => manage(address, "record", {}, askTimeoutMs).catch(() => undefined);

/**
 * Whoever can write the row can invite a machine. Row security keeps pg_read_all_data and pg_write_all_data out, and the
 * check also a writer with BYPASSRLS.
 */
const createSql = `do $$ begin if to_regclass('${recordTable}') is null then
  create schema if not exists quorate_cluster;
  create table ${recordTable} (one boolean primary key check (one and current_user = 'postgres'), record jsonb, invitations jsonb);
  alter table ${recordTable} enable row level security;
end if; end $$`;

export const refuse = (message: string, condition?: Condition): Error =>
  protoErrors.error("operation_refused", message, withCondition(condition));

const besidesJobs = (record: ClusterRecord): object => ({ ...record, version: 0, format: 0, jobs: [] });

export class RecordStore {
  readonly #options: RecordStoreOptions;
  #record = emptyRecord;
  #revision = 0;
  /** Caches what the database has, for as long as this node leads that term. */
  #read: { readonly term: number; readonly stored: Promise<Stored> } | undefined;
  #changes: Promise<unknown> = Promise.resolve();
  #copies: Promise<unknown> = Promise.resolve();

  constructor(options: RecordStoreOptions) {
    this.#options = options;
  }

  get record(): ClusterRecord {
    return this.#record;
  }

  /** Returns the last version that has changed more than jobs. The steps of jobs give a node nothing to do. */
  get revision(): number {
    return this.#revision;
  }

  async load(): Promise<void> {
    const { file, logger } = this.#options;
    const read = await readStored(formats.record, clusterRecordSchema, file);
    if (read.kind === "ok") {
      this.#record = read.value;
      this.#revision = read.value.version;
    } else if (read.kind !== "absent") {
      logger.warn(`${file} can't be used: the other nodes will provide a new copy`);
    }
  }

  /** Returns every known sidecar, including those of observers. A node may occur more than once. */
  get addresses(): PeerAddress[] {
    const { nodes, recovery } = this.#record;
    return [
      ...nodes.map(({ id, host, ports }) => ({ id, grpc: hostPort(host, ports.grpc) })),
      ...peerAddresses(this.#options.status().ruleset?.text),
      ...peerAddresses(recovery?.isDone === false ? recovery.ruleset : undefined),
    ];
  }

  /** Returns the addresses of the other sidecars. */
  get peers(): string[] {
    const { host, grpcPort } = this.#options.status();
    const all = new Set(this.addresses.map(({ grpc }) => grpc));
    all.delete(hostPort(host, grpcPort));
    return [...all];
  }

  /** Takes the newest record that anybody has. Doesn't wait for silent nodes once the leader has answered. */
  async refresh(): Promise<ClusterRecord> {
    await this.fetch();
    return this.#record;
  }

  /** Fetches the newest record. Returns false if this node has a leader that didn't answer. */
  async fetch(): Promise<boolean> {
    const { state, leader, ruleset } = this.#options.status();
    if (state === "leader") {
      await this.#copy((await this.stored()).record);
      return true;
    }
    const leading = peerAddresses(ruleset?.text).find(({ id }) => id === leader);
    const first = leading && (await ask(leading.grpc));
    await (first === undefined ? this.askPeers() : this.#copy(first));
    return leader === null || first !== undefined;
  }

  /** Takes the newest record of the other nodes, even if this one believes that it leads. */
  async askPeers(): Promise<void> {
    await Promise.all(this.peers.map((address) => this.takeFrom(address)));
  }

  /** Any part of the cluster may ask for this, so the address is used only if it is that of a known node. */
  async takeFrom(address: string): Promise<ClusterRecord> {
    await this.#copy((this.peers.includes(address) ? await ask(address) : undefined) ?? emptyRecord);
    return this.#record;
  }

  /**
   * Each of the two nodes takes the other's record, if that is newer. Returns the other's record, or undefined if it
   * didn't answer.
   */
  async exchange(address: string): Promise<ClusterRecord | undefined> {
    const { host, grpcPort } = this.#options.status();
    const from = hostPort(host, grpcPort);
    try {
      const record = await manage(address, "refreshRecord", { from }, exchangeTimeoutMs);
      await this.#copy(record);
      return record;
    } catch (error) {
      this.#options.logger.debug({ err: error, address }, "can't exchange the cluster's record");
      return undefined;
    }
  }

  /** Only the leader calls this. It reads the database once in a term, because nobody else writes the row. */
  stored(): Promise<Stored> {
    const { term } = this.#options.status();
    if (this.#read?.term !== term) {
      this.#read = { term, stored: this.#select() };
      this.#read.stored.catch(() => {
        this.#read = undefined;
      });
    }
    return this.#read.stored;
  }

  /** Only the leader calls this. It returns when the change is committed. If `edit` throws, nothing is changed. */
  change(edit: (stored: Stored) => Stored): Promise<ClusterRecord> {
    const status = this.#options.status();
    if (!leadsWithQuorum(status)) {
      return Promise.reject(refuse(`${status.node} can't commit anything now: see "quorate status"`));
    }
    const operator = askingOperator();
    const done = this.#changes.then(() => this.#change(edit, operator));
    this.#changes = done.catch(() => undefined);
    return done;
  }

  /** Takes a record without asking a leader. Its version must outrank the one in the database. */
  adopt(record: ClusterRecord): Promise<void> {
    return this.#copy(record);
  }

  async #change(edit: (stored: Stored) => Stored, operator: string | undefined): Promise<ClusterRecord> {
    const before = await this.#select();
    const { node, term } = this.#options.status();
    if (term <= (before.record.recovery?.term ?? -1)) {
      throw refuse(`the cluster has gone on without ${node}: see "quorate status"`);
    }
    const edited = edit(before);
    const record = stamped(formats.record, { ...edited.record, version: before.record.version + 1 });
    await this.#sql(createSql);
    const written = await this.#sql(
      `insert into ${recordTable} as r values (true, $1, $2) on conflict (one) do update set record = $1, invitations = $2
       where r.record->'version' < excluded.record->'version' returning one`,
      [JSON.stringify(record), JSON.stringify(edited.invitations)],
    ).finally(() => {
      this.#read = undefined;
    });
    if (written.length === 0) {
      throw refuse("another leader has changed the cluster's record meanwhile: try again");
    }
    const { keepEvent: keep, status, logger } = this.#options;
    await (keep && auditChange(before.record, record, { operator, status: status(), keep }))?.catch(
      (error: unknown) =>
        logger.warn({ err: error }, "a change of the record is missing in this node's audit trail"),
    );
    const former = this.peers;
    await this.#copy(record);
    for (const address of new Set([...former, ...this.peers])) {
      manage(address, "refreshRecord", {}).catch(() => undefined); // it also asks by itself
    }
    return record;
  }

  async #select(): Promise<Stored> {
    const [table] = await this.#sql(`select to_regclass('${recordTable}') as name`);
    const [row] = table?.["name"] === null ? [] : await this.#sql(`select * from ${recordTable}`);
    checkFormat(formats.record, row?.["record"], recordTable);
    const found = storedSchema.parse(row ?? { record: emptyRecord, invitations: [] });
    const own = this.#record;
    if (!isNewer(own, found.record)) {
      return found;
    }
    // The first record of a new, restored or recovered cluster is only in the file.
    return { ...found, record: own.recovery?.isDone === false ? withRevocationsOf(own, found.record) : own };
  }

  #sql(text: string, values: readonly string[] = []): ReturnType<typeof localQuery> {
    return localQuery(this.#options.postgres, text, {
      values,
      options: `${ownSession} -c event_triggers=off`,
      applicationName: "quorate record",
    });
  }

  #copy(record: ClusterRecord): Promise<void> {
    const done = this.#copies.then(async () => {
      if (isNewer(record, this.#record)) {
        checkFormat(formats.record, record, "the cluster's record");
        await writeCheckedJson(this.#options.file, record);
        if (!isDeepStrictEqual(besidesJobs(record), besidesJobs(this.#record))) {
          this.#revision = record.version;
        }
        this.#record = record;
        this.#options.changed();
      }
    });
    this.#copies = done.catch(() => undefined);
    return done;
  }
}
