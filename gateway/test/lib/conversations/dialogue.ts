/** A client's connection that assigns each answer to the message that it belongs to. */
import { since18 } from "@quorate/lab/version.ts";
import { type RawClient, type Received, readable } from "../raw-client.ts";
import { endsRequest, type Message } from "./messages.ts";

export type Exchange = {
  readonly message: Message;
  /** Messages with the same number were sent at once. */
  readonly batch: number;
  /** As `readable()` writes them. */
  readonly answers: string[];
  /** "skipped": it came after an error and before Sync. "ignored": it is a Sync in the middle of COPY. */
  state: "waiting" | "answered" | "skipped" | "ignored";
  /** The reported settings, as the client knows them at this message's ReadyForQuery. */
  parameters?: string;
};

/** The types of the answers that complete a message. An error also does, unless ReadyForQuery must follow. */
const lastAnswers: Partial<Record<Message["type"], string>> = {
  Q: "Z",
  S: "Z",
  P: "1",
  B: "2",
  C: "3",
  D: "Tn",
  E: "CIs",
};
/** On 17, only a server with the extension reports the search path. */
const reported = ["application_name", "DateStyle", "TimeZone", ...since18("search_path")];
const endsCopy = ({ message }: Exchange): boolean => message.type === "c" || message.type === "f";
/** A client that has ignored an error may begin a COPY by mistake, and go on with other messages. */
const breaksCopy = ({ message }: Exchange): boolean => "QPBDEC".includes(message.type);

export class Dialogue {
  readonly client: RawClient;
  /** The FATAL error with which the session ended, or "" if there was none. */
  ending: string | undefined;
  readonly #parameters = new Map<string, string>();
  #waiting: Exchange[] = [];
  #batches = 0;
  #skipping = false;
  #copying = false;

  /** `greeting`: the answers to the login. */
  constructor(client: RawClient, greeting: readonly Received[]) {
    this.client = client;
    for (const each of greeting.filter(({ type }) => type === "S")) {
      this.#take(each);
    }
  }

  get isWaiting(): boolean {
    return this.#waiting.length > 0;
  }

  /** The result is filled in by `settle()`. */
  send(messages: readonly Message[]): Exchange[] {
    const batch = this.#batches++;
    const exchanges = messages.map(
      (message): Exchange => ({ message, batch, answers: [], state: "waiting" }),
    );
    this.#waiting.push(...exchanges);
    this.client.send(...messages.map(({ bytes }) => bytes));
    return exchanges;
  }

  /** Reads until all is answered, the server waits for the data of a COPY, or the session has ended. */
  async settle(timeoutMs = 90_000): Promise<void> {
    while (this.ending === undefined && this.#expectsAnswer()) {
      try {
        this.#take(await this.client.next(timeoutMs));
      } catch (error) {
        if (!this.client.closed) {
          throw error;
        }
        this.ending = "";
      }
    }
  }

  /** Drops the first messages that get no answer. */
  #expectsAnswer(): boolean {
    for (let first = this.#waiting[0]; first !== undefined; first = this.#waiting[0]) {
      const { type } = first.message;
      if (this.#skipping && type !== "S") {
        first.state = "skipped";
      } else if (lastAnswers[type] === undefined) {
        first.state = "answered";
      } else {
        return !this.#copying || this.#waiting.slice(1).some((each) => endsCopy(each) || breaksCopy(each));
      }
      this.#waiting.shift();
    }
    return false;
  }

  #take(received: Received): void {
    const { type, body } = received;
    if (type === "S") {
      const [name = "", value = ""] = body.toString().split("\0");
      this.#parameters.set(name, value);
      return;
    }
    const line = readable([received])[0] as string;
    if (type === "E" && line.startsWith("E SFATAL")) {
      this.ending = line;
      return;
    }
    const first = this.#waiting[0] as Exchange;
    first.answers.push(line);
    this.#copying = type === "G";
    if (type === "G") {
      this.#ignoreSyncs();
    }
    if (type === "Z") {
      if (!endsRequest(first.message)) {
        throw new Error(`ReadyForQuery came as the answer to ${first.message.text}`);
      }
      first.parameters = reported.map((name) => this.#parameters.get(name)).join("|");
    }
    const fails = type === "E" && !endsRequest(first.message);
    if (fails || lastAnswers[first.message.type]?.includes(type)) {
      first.state = "answered";
      this.#skipping = fails;
      this.#waiting.shift();
    }
  }

  #ignoreSyncs(): void {
    const end = this.#waiting.findIndex(endsCopy);
    for (const each of end < 0 ? this.#waiting : this.#waiting.slice(0, end)) {
      if (each.message.type === "S") {
        each.state = "ignored";
      }
    }
    this.#waiting = this.#waiting.filter(({ state }) => state !== "ignored");
  }
}

export const errorOf = ({ answers }: Exchange): string | undefined =>
  answers.find((line) => line.startsWith("E "));

export const codeOf = (error: string | undefined): string | undefined => error?.match(/\|C(\w{5})/)?.[1];

/** That of ReadyForQuery: I, T or E. */
export const statusOf = ({ answers }: Exchange): string | undefined => answers.at(-1)?.match(/^Z (.)$/)?.[1];
