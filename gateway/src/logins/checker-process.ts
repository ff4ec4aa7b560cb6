/**
 * Checks passwords and tokens in a child process (checker-main.ts). The libraries for that read what strangers and other
 * servers send. If one of them crashes or loops, only the logins that are being checked fail, and no session ends.
 */
import { type ChildProcess, fork } from "node:child_process";
import path from "node:path";
import type { LdapConfig, OauthConfig } from "@quorate/config/logins-config.ts";
import type { Checker, Verdict } from "./company-dialogues.ts";

export type CheckerSettings =
  { readonly ldap: LdapConfig; readonly password: string | undefined } | { readonly oauth: OauthConfig };

/** After an upgrade in place the child may be of a later release than its gateway, so fields can only be added. */
export type ToChecker =
  | { readonly settings: CheckerSettings }
  | { readonly id: number; readonly user: string; readonly secret: string };
export type FromChecker =
  { readonly id: number; readonly verdict: Verdict } | { readonly warning: string; readonly reason: string };

const main = new URL(`./checker-main${path.extname(import.meta.filename)}`, import.meta.url);

/** Beyond the checker's own time limits. On a busy machine the process needs some of this to start. */
const graceMs = 30_000;
const maxPending = 5_000;

const unavailable = (reason: string): Verdict => ({ kind: "unavailable", reason });

/** One child, from its start to its end. */
type Running = { readonly child: ChildProcess; readonly pending: Map<number, (verdict: Verdict) => void> };

export class CheckerProcess implements Checker {
  readonly settings: CheckerSettings;
  readonly #warn: (text: string, reason: string) => void;
  #running: Running | undefined;
  #lastId = 0;
  #isRetired = false;

  constructor(settings: CheckerSettings, warn: (text: string, reason: string) => void) {
    this.settings = settings;
    this.#warn = warn;
  }

  /** The first login starts the process, and so does the first one after a crash. */
  async check(user: string, secret: string): Promise<Verdict> {
    this.#running ??= this.#start();
    const running = this.#running;
    if (running.pending.size >= maxPending) {
      return unavailable("too many logins wait to be checked");
    }
    const id = ++this.#lastId;
    const { promise, resolve } = Promise.withResolvers<Verdict>();
    // A login may wait for its turn, and then for each server.
    const ldap = "ldap" in this.settings ? this.settings.ldap : undefined;
    const limitMs = graceMs + (ldap === undefined ? 0 : ldap.timeoutMs * (ldap.urls.length + 1));
    const timer = setTimeout(() => this.#end(running, `has given no answer within ${limitMs} ms`), limitMs);
    running.pending.set(id, resolve);
    send(running.child, { id, user, secret });
    const verdict = await promise;
    clearTimeout(timer);
    running.pending.delete(id);
    this.#endIfRetired();
    return verdict;
  }

  /** The settings have changed. The process ends when the logins that it is checking have their answers. */
  retire(): void {
    this.#isRetired = true;
    this.#endIfRetired();
  }

  #endIfRetired(): void {
    if (this.#isRetired && this.#running?.pending.size === 0) {
      this.#running.child.kill("SIGKILL");
      this.#running = undefined;
    }
  }

  #start(): Running {
    const child = fork(main, { execArgv: [], cwd: "/", stdio: ["ignore", "ignore", "inherit", "ipc"] });
    const running: Running = { child, pending: new Map() };
    child.on("message", (message: FromChecker) => {
      if ("id" in message) {
        running.pending.get(message.id)?.(message.verdict);
      } else {
        this.#warn(message.warning, message.reason);
      }
    });
    child.on("error", (error) => this.#end(running, `has failed (${error.message})`));
    child.on("exit", (code, signal) => this.#end(running, `has ended (${signal ?? `exit code ${code}`})`));
    // It doesn't keep the gateway running, and ends by itself when the gateway has gone.
    child.unref();
    child.channel?.unref();
    send(child, { settings: this.settings });
    return running;
  }

  #end(running: Running, what: string): void {
    if (this.#running !== running) {
      return;
    }
    this.#running = undefined;
    running.child.kill("SIGKILL");
    const reason = `the process that checks logins ${what}`;
    this.#warn("the next login starts a new process to check logins", reason);
    for (const answer of running.pending.values()) {
      answer(unavailable(reason));
    }
  }
}

/** A child that couldn't be started has no channel. Its event "error" follows. */
function send(child: ChildProcess, message: ToChecker): void {
  if (child.connected) {
    child.send(message);
  }
}
