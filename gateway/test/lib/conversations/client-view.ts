/** What a client can conclude about its session from the answers that it has got. */
import { type Exchange, errorOf, statusOf } from "./dialogue.ts";
import { type Control, controlOf, type Message, statementsOf } from "./messages.ts";

export class ClientView {
  /** As in ReadyForQuery, but also known in the middle of a request. */
  status = "I";
  /** The texts of the prepared statements and of the portals, by their names. */
  readonly statements: Map<string, string>;
  readonly #portals: Map<string, string>;

  constructor(like?: ClientView) {
    this.status = like?.status ?? "I";
    this.statements = new Map(like?.statements);
    this.#portals = new Map(like === undefined ? [] : like.#portals);
  }

  /** The text that a message is about, if the session has it. */
  sqlOf({ sql, statement, portal }: Message): string | undefined {
    return (
      sql ?? (statement === undefined ? this.#portals.get(portal ?? "") : this.statements.get(statement))
    );
  }

  /** The statements that a message runs. */
  executedBy(message: Message): string[] {
    return message.type === "Q" || message.type === "E" ? statementsOf(this.sqlOf(message) ?? "") : [];
  }

  /** Continues as if the message had succeeded, or the first `count` of its statements. */
  suppose(message: Message, count?: number): void {
    const { type, statement, portal = "" } = message;
    const sql = this.sqlOf(message);
    for (const each of this.executedBy(message).slice(0, count)) {
      this.#control(controlOf(each));
      if (each === "deallocate all" || each === "discard all") {
        for (const name of [...this.statements.keys()].filter((each) => each !== "")) {
          this.statements.delete(name);
        }
      }
    }
    if (type === "Q") {
      this.statements.delete("");
    } else if (type === "P") {
      this.statements.set(statement ?? "", sql ?? "");
    } else if (type === "B") {
      this.#portals.set(portal, sql ?? "");
    } else if (type === "C") {
      (statement === undefined ? this.#portals : this.statements).delete(statement ?? portal);
    }
  }

  learn(exchange: Exchange): void {
    const { message, answers, state } = exchange;
    if (state !== "answered") {
      return;
    }
    if (message.type === "Q" || errorOf(exchange) === undefined) {
      this.suppose(message, answers.filter((line) => line.startsWith("C ")).length);
    } else if (this.status === "T") {
      this.status = "E";
    }
    if (message.type === "P" && message.statement === "" && errorOf(exchange) !== undefined) {
      this.statements.delete("");
    }
    this.status = statusOf(exchange) ?? this.status;
    if (statusOf(exchange) === "I") {
      this.#portals.clear();
    }
  }

  /** An error of the gateway has left the session with this status. */
  lose(status: string): void {
    this.status = status;
    if (status === "I") {
      this.#portals.clear();
    }
  }

  #control(control: Control | undefined): void {
    if (control === "commits" || control === "rolls back") {
      this.status = "I";
      this.#portals.clear();
    } else if (control === "begins" ? this.status === "I" : control !== undefined && this.status !== "I") {
      this.status = "T";
    }
  }
}
