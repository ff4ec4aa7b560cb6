/** Two installations of an application get the same requests: ours on Quorate, and a control on one plain server. */
import { mkdir } from "node:fs/promises";
import path from "node:path";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { Test } from "tap";
import { type Application, type Driver, ensureInstalled, type Step } from "./application.ts";
import { type Failure, type Target, Witness } from "./witness.ts";

type Side = { readonly driver: Driver; readonly witness: Witness; readonly url: string };

/** `login` is a role and its password, as in a connection string. */
export type Server = Target & { readonly login: string };

async function sideOf(application: Application, dir: string, server: Server): Promise<Side> {
  await mkdir(dir, { recursive: true });
  const witness = new Witness(server, path.join(dir, "errors.jsonl"));
  const url = `postgresql://${server.login}@127.0.0.1:${await witness.listen()}/${application.name}?sslmode=disable`;
  return { driver: application.driverAt({ dir, url }), witness, url };
}

const kindOf = ({ code, message }: Failure): string => `${code} ${message}`;

function countByCode(failures: readonly Failure[]): string {
  const counts = [...Map.groupBy(failures, ({ code }) => code)].map(
    ([code, all]) => `${all.length} of ${code}`,
  );
  return counts.join(", ") || "none";
}

export class Pair {
  readonly application: Application;
  readonly ours: Side;
  readonly #control: Side;
  #rounds = 0;

  private constructor(application: Application, ours: Side, control: Side) {
    this.application = application;
    this.ours = ours;
    this.#control = control;
  }

  static async prepare(application: Application, dir: string, ours: Server, control: Server): Promise<Pair> {
    const side = (name: string, server: Server) =>
      sideOf(application, path.join(dir, application.name, name), server);
    return new Pair(application, await side("ours", ours), await side("control", control));
  }

  /** It waits for both, so that nothing is still starting when a failure ends the trial. */
  async #onBoth<Result>(act: (driver: Driver) => Promise<Result>): Promise<[Result, Result]> {
    const both = [act(this.ours.driver), act(this.#control.driver)] as const;
    await Promise.allSettled(both);
    return Promise.all(both);
  }

  async start(version: string): Promise<void> {
    const release = await ensureInstalled(this.application, version);
    await this.#onBoth((driver) => driver.start(release));
  }

  async stop(): Promise<void> {
    await this.#onBoth((driver) => driver.stop());
  }

  async countMigrations(): Promise<number> {
    const text = this.application.migrations.count;
    return Number(
      (await withClient(this.ours.url, (client) => client.query({ text, rowMode: "array" }))).rows[0],
    );
  }

  async #compare(t: Test, act: (driver: Driver) => Promise<Step[]>): Promise<Step[]> {
    const [found, wanted] = await this.#onBoth(act);
    t.ok(wanted.length > 0 && found.length === wanted.length, `${wanted.length} answers`);
    for (const [at, step] of wanted.entries()) {
      t.strictSame(found[at], step, step.name);
    }
    return wanted;
  }

  async compareRound(t: Test): Promise<void> {
    const round = ++this.#rounds;
    await this.#compare(t, (driver) => driver.play(round));
  }

  async compareOwnTests(t: Test): Promise<void> {
    const release = await ensureInstalled(this.application, this.application.versions.later);
    const results = await this.#compare(t, async (driver) => (await driver.runOwnTests?.(release)) ?? []);
    const passed = results.filter(({ result }) => result === "ok").length;
    t.ok(passed > 0.9 * results.length, `${passed} of its ${results.length} tests pass on one server`);
  }

  /** Since the last call, our side may only have had the errors of the control, and those whose code is `allowed`. */
  compareFailures(t: Test, allowed: readonly string[]): void {
    const [ours, control] = [this.ours.witness.take(), this.#control.witness.take()];
    const known = new Set(control.failures.map(kindOf));
    const own = ours.failures.filter(
      (each) =>
        !known.has(kindOf(each)) &&
        !allowed.includes(each.code) &&
        !this.application.races?.test(each.message),
    );
    const title = `${ours.statements} statements; failed: ${countByCode(ours.failures)}; on one server: ${countByCode(control.failures)}`;
    t.same([...new Map(own.map((each) => [kindOf(each) + each.sql.slice(0, 60), each])).values()], [], title);
  }
}
