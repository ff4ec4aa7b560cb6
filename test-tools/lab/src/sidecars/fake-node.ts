/** One node of the cluster in memory (fake-cluster.ts): its promise, its log, and the status that it reports. */
import { lsn, nodeId, noTerm } from "@quorate/consensus";
import type {
  CoordinatorId,
  ExtensionState,
  Lsn,
  NodeId,
  NodeStatus,
  Position,
  PostgresState,
  RulesetText,
  SidecarServer,
  Subscription,
  Term,
} from "@quorate/proto";
import { member } from "../samples/statuses.ts";

export type Entry = {
  readonly term: Term;
  readonly what: "data" | "term" | "ruleset";
  readonly ruleset?: RulesetText;
};

export const firstLsn = 0x1000;
export const entryBytes = 16;

export class FakeNode {
  diskStuckMs = 0;
  readonly id: NodeId;
  readonly zone: string;
  region = "local";
  readonly calls: string[] = [];
  readonly events: string[] = [];
  /** So many watches hear nothing at first: the machine is busy. */
  silentWatches = 0;
  promise: { term: Term; coordinator: CoordinatorId } | undefined;
  postgres: PostgresState = "absent";
  state: ExtensionState = "fenced";
  log: Entry[] = [];
  committed = 0;
  following: NodeId | undefined;
  grantTerm: Term = noTerm;
  rule: string | null = null;
  pendingRuleset: RulesetText | undefined;
  joint: readonly string[] = [];
  quiesced = false;
  wasLeader = false;
  operatorStopped = false;
  clones = 0;
  streaming = true;
  /** It never streams, whatever it is told. */
  deaf = false;
  diskFull: string | null = null;
  server: SidecarServer | undefined;
  readonly watchers = new Set<Subscription>();
  /** Who streams from it. */
  followers: () => readonly FakeNode[] = () => [];
  grpcPort = 0;
  pgPort: number | undefined;
  seq = 0;
  pid = 1000;

  constructor(id: string, zone: string) {
    this.id = nodeId(id);
    this.zone = zone;
  }

  get running(): boolean {
    return this.postgres === "running";
  }

  get endLsn(): Lsn {
    return lsn(firstLsn + this.log.length * entryBytes);
  }

  get position(): Position {
    return { term: this.log.at(-1)?.term ?? noTerm, lsn: this.endLsn };
  }

  rulesets(from: number, to: number): RulesetText[] {
    return this.log.slice(from, to).flatMap(({ ruleset }) => (ruleset === undefined ? [] : [ruleset]));
  }

  status(): NodeStatus {
    const { running } = this;
    const leading = running && (this.state === "leader" || this.state === "elected");
    return {
      node: this.id,
      zone: this.zone,
      region: this.region,
      cluster: "main",
      host: "127.0.0.1",
      pgPort: this.pgPort ?? 10_000 + this.grpcPort,
      grpcPort: this.grpcPort,
      httpPort: 0,
      postgres: this.postgres,
      state: running ? this.state : null,
      term: leading || this.state === "follower" ? this.grantTerm : this.position.term,
      promisedTerm: this.promise?.term ?? noTerm,
      promisedTo: this.promise?.coordinator ?? null,
      fenceTerm: this.grantTerm,
      pid: running ? this.pid : null,
      inRecovery: this.state !== "leader",
      consistent: running,
      position: this.postgres === "absent" ? null : this.position,
      termStartLsn: null,
      oldestLsn: null,
      commitLsn: lsn(firstLsn + this.committed * entryBytes),
      receivedLsn: this.endLsn,
      flushedLsn: this.endLsn,
      appliedLsn: lsn(firstLsn + this.committed * entryBytes),
      rule: leading ? this.rule : null,
      joint: leading ? this.joint : [],
      ruleset: this.rulesets(0, this.committed).at(-1) ?? null,
      leader: leading ? this.id : (this.following ?? null),
      receiver:
        this.following === undefined || !running
          ? null
          : {
              state: this.streaming && !this.deaf ? "streaming" : "connecting",
              timeline: this.grantTerm,
              lastMessageAgeMs: 1,
            },
      followers: leading ? this.followers().map(({ id }) => member(id)) : [],
      quiesced: this.quiesced,
      waiting: 0,
      systemIdentifier: "7000",
      seq: ++this.seq,
      lastExit: this.postgres === "crashed" ? "killed by SIGKILL" : null,
      operatorStopped: this.operatorStopped,
      sidecarVersion: "fake",
      wasLeader: this.wasLeader,
      clone: null,
      controlAgeMs: 0,
      diskStuckMs: this.diskStuckMs,
      diskFull: this.diskFull,
      damage: null,
      refused: [],
      aside: [],
      incarnation: null,
      pending: null,
    };
  }

  push(): void {
    for (const watcher of this.watchers) {
      watcher.send(this.status());
    }
  }
}
