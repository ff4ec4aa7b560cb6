/** What a session adds to the notes on a request: its waits, statements and commits. */
import type { Phase } from "./phase.ts";
import type { RequestTrace } from "./request-trace.ts";
import type { Session } from "./session.ts";

type Wait = { readonly name: string; readonly startMs: number; readonly term: number | undefined };

const held = "held for a leader";

export class SessionTrace {
  readonly request: RequestTrace;
  /** The same, unless this session is a shard session: then the sharded session begins and ends requests. */
  readonly own: RequestTrace | undefined;
  readonly #session: Session;
  readonly #shard: string | undefined;
  #wait: Wait | undefined;

  constructor(session: Session, request: RequestTrace) {
    this.#session = session;
    this.#shard = session.link.shard;
    this.request = request;
    this.own = session.link.whole === undefined ? request : undefined;
  }

  enters({ kind }: Phase): void {
    this.#endWait();
    const { endpoint, gate } = this.#session.branch.from;
    if (kind === "gone") {
      this.own?.clientLeft();
    } else if (kind === "waiting" || kind === "catching up") {
      const forServer = endpoint === undefined || gate.holding ? held : "wait for a connection";
      const name = kind === "waiting" ? forServer : "wait for replay";
      this.#wait = { name, startMs: this.#session.host.nowMs(), term: endpoint?.term };
    }
  }

  #endWait(): void {
    if (this.#wait === undefined) {
      return;
    }
    const { startMs, term } = this.#wait;
    const { branch, host } = this.#session;
    const name = branch.from.endpoint?.term === term ? this.#wait.name : held;
    this.#wait = undefined;
    this.request.add({ name, startMs, endMs: host.nowMs(), shard: this.#shard });
  }

  ran(fingerprint: number, ms: number): void {
    const { branch, host } = this.#session;
    const endMs = host.nowMs();
    const text = branch.pool.host.queries.get(fingerprint)?.text;
    const server = branch.server?.endpoint;
    this.request.add({ name: "execute", startMs: endMs - ms, endMs, shard: this.#shard, server, text });
  }

  /** The value of quorate.commit_times has arrived. Its last number is when it was sent. */
  committed(times: string): void {
    const [lsn = "", began, ended, sent] = times.split(" ");
    const { branch, host } = this.#session;
    const server = branch.server?.endpoint;
    if (sent === undefined || server === undefined) {
      return;
    }
    const offsetMs = host.nowMs() - Number(sent) / 1000;
    const beganUs = Number(began);
    this.request.add({
      name: "commit",
      startMs: offsetMs + beganUs / 1000,
      endMs: offsetMs + Number(ended) / 1000,
      shard: this.#shard,
      server,
      commit: /^[1-9]\d*$/.test(lsn) ? { lsn, beganUs, server, host: branch.pool.host } : undefined,
    });
  }

  /** The gateway answers in a server's place. */
  tells(message: Buffer): void {
    this.#endWait();
    this.own?.tells(message);
  }

  /** `ms`: what the latency histogram got, if the transaction is over. */
  answered(inTransaction: boolean, ms: number): void {
    if (this.request.notes !== undefined && !inTransaction) {
      this.request.notes.countedMs = ms;
    }
    this.own?.ends(inTransaction);
  }
}
