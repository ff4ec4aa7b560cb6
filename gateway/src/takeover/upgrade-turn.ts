/**
 * A gateway serves only shards of its own release. So one that follows a process of another release leaves the clients
 * there until "quorate cluster upgrade" is about to switch all shards over (lib/control/src/upgrades/together.ts).
 */
import { setTimeout as sleep } from "node:timers/promises";
import { isAlive } from "@quorate/common";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import { noUsage } from "@quorate/proto/query-usage.ts";
import { type Answered, done, show } from "../stats/table.ts";

const lookAgainMs = 100;

export class UpgradeTurn {
  readonly #called = Promise.withResolvers<true>();
  /** The process that keeps the clients meanwhile. */
  #waitsFor: number | undefined;

  /** Returns false if that process has ended in the meantime. */
  async wait(pid: number): Promise<boolean> {
    this.#waitsFor = pid;
    const hadParent = process.connected;
    let isCalled = false;
    while (!isCalled && isAlive(pid)) {
      if (hadParent && !process.connected) {
        throw new Error("the sidecar has ended, and the next one starts another gateway");
      }
      isCalled = await Promise.race([this.#called.promise, sleep(lookAgainMs, false)]);
    }
    this.#waitsFor = undefined;
    return isCalled;
  }

  /** Undefined: the sidecar's command is another one. */
  answer(words: readonly string[]): Answered | undefined {
    if (this.#waitsFor !== undefined && words[0] === "TAKE") {
      // Its sidecar would take silence for a fault.
      return show(["report"], [[JSON.stringify({ usage: noUsage, running: [] })]]);
    }
    switch (words.join(" ")) {
      case "SHOW UPGRADE":
        return show(["version", "waits_for"], [[sqlVersion, this.#waitsFor ?? null]]);
      case "TAKEOVER":
        this.#called.resolve(true);
        return done("TAKEOVER");
      default:
        return undefined;
    }
  }
}
