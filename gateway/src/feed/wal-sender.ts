/** A replication connection to one shard's leader, with the client's role. It ends when another node leads. */
import type { ShardName } from "@quorate/sharding";
import { query, startup } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { errorBytes } from "@quorate/wire/errors.ts";
import type { Secret } from "@quorate/wire/scram.ts";
import { ServerLogin } from "../backend/server-login.ts";
import type { Clients } from "../cluster/clients.ts";
import { type Endpoint, sameEndpoint } from "../route/endpoint.ts";
import { MessageQueue } from "../shards/connections/message-queue.ts";
import { Failure, failure } from "../shards/connections/messages.ts";
import type { Hear, Row } from "../shards/connections/shard-session.ts";
import type { Link } from "../transport/transport.ts";

export type Way = {
  readonly shard: ShardName;
  /** Those of that shard. */
  readonly clients: Clients;
  readonly endpoint: Endpoint;
  readonly parameters: ReadonlyMap<string, string>;
  readonly keys: Secret | undefined;
};

type Pending = PromiseWithResolvers<void> & { readonly hear: Hear | undefined; error?: Failure };

/** The client's own connection goes on. */
const asError = (bytes: Buffer): Failure => new Failure(bytes).with({ S: "ERROR", V: "ERROR" });

export class WalSender {
  readonly shard: ShardName;
  /** Until it has logged in. */
  readonly opened: Promise<void>;
  readonly #way: Way;
  readonly #link: Link;
  readonly #login: ServerLogin;
  readonly #queue = new MessageQueue();
  readonly #unsubscribe: () => void;
  #pending: Pending | undefined;
  #state: "login" | "open" | "paused" | Failure = "login";

  constructor(way: Way) {
    const { shard, clients, endpoint } = way;
    const { transport, leaders } = clients.shared.options;
    this.shard = shard;
    this.#way = way;
    this.#login = new ServerLogin(way.keys, "leader");
    this.#pending = { ...Promise.withResolvers<void>(), hear: undefined };
    this.opened = this.#pending.promise;
    this.#unsubscribe = leaders.subscribe(({ leader }) => {
      if (!sameEndpoint(leader, endpoint)) {
        this.close(failure({ code: "57P01", message: `another node leads shard ${shard} now` }));
      }
    });
    let link: Link | undefined;
    transport.turn(() => {
      link = transport.connect(clients.shared.wayTo(endpoint), {
        connected: () => this.send(startup(way.parameters)),
        data: (bytes, start, end) => this.#data(bytes, start, end),
        drained() {},
        closed: (reason) =>
          this.#end(
            failure({ code: "08006", message: `the connection to shard ${shard} has ended: ${reason}` }),
          ),
      });
    });
    this.#link = link as Link;
  }

  get isOver(): boolean {
    return this.#state instanceof Failure;
  }

  #turn(action: () => void): void {
    void (!this.isOver && this.#way.clients.shared.options.transport.turn(action));
  }

  send(bytes: Buffer): void {
    this.#turn(() => this.#link.send(bytes, 0, bytes.length));
  }

  /** `hear` gets all but errors and ReadyForQuery, and may keep it. Throws the error. */
  request(bytes: Buffer, hear?: Hear): Promise<void> {
    if (this.#state instanceof Failure) {
      return Promise.reject(this.#state);
    }
    this.#pending = { ...Promise.withResolvers<void>(), hear };
    const { promise } = this.#pending;
    this.send(bytes);
    return promise;
  }

  async ask(text: string): Promise<Row[]> {
    const rows: Row[] = [];
    await this.request(query(text), (each) => void (each[0] === be.dataRow && rows.push(readRow(each, 0))));
    return rows;
  }

  /** True: the server's messages stay in its socket. */
  holdBack(isFull: boolean): void {
    if (this.#state === (isFull ? "open" : "paused")) {
      this.#state = isFull ? "paused" : "open";
      this.#turn(() => (isFull ? this.#link.pause() : this.#link.resume()));
    }
  }

  cancel(): void {
    const { clients, endpoint } = this.#way;
    const { cancelKey } = this.#login;
    if (this.#pending !== undefined && cancelKey !== undefined) {
      this.#turn(() => clients.sendCancel(endpoint, cancelKey, () => {}));
    }
  }

  close(why = failure({ code: "08006", message: `the connection to shard ${this.shard} was closed` })): void {
    if (!this.isOver) {
      this.#end(why);
      this.#way.clients.shared.options.transport.turn(() => this.#link.destroy());
    }
  }

  #end(why: Failure): void {
    if (!this.isOver) {
      this.#state = this.#pending?.error ?? why;
      this.#unsubscribe();
      this.#finish(this.#state);
    }
  }

  #finish(error: Failure | undefined): void {
    const pending = this.#pending;
    this.#pending = undefined;
    this.#way.clients.shared.options.transport.began();
    void (error === undefined ? pending?.resolve() : pending?.reject(error));
  }

  #data(bytes: Buffer, start: number, end: number): void {
    this.#queue.add(bytes, start, end);
    for (let next = this.#queue.take(); next !== undefined && !this.isOver; next = this.#queue.take()) {
      const pending = this.#pending;
      if (this.#state === "login") {
        this.#logIn(next);
      } else if (next[0] === be.readyForQuery) {
        this.#finish(pending?.error);
      } else if (next[0] !== be.error) {
        pending?.hear?.(next);
      } else if (pending !== undefined) {
        pending.error ??= asError(next);
      }
    }
  }

  #logIn(message: Buffer): void {
    const step = this.#login.message(message, 0, message.length);
    if (step.kind === "send") {
      this.send(step.bytes);
    } else if (step.kind === "failed") {
      this.close(asError(step.raw ?? errorBytes(step.error)).with({ W: `on shard ${this.shard}` }));
    } else if (step.kind === "ready") {
      this.#state = "open";
      this.#finish(undefined);
    }
  }
}
