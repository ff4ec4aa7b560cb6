/** Switches the gateways' counting and the sidecars' sampling off and on in a running cluster. */
import {
  chmodSync,
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { poll } from "@quorate/common";
import type { Teardown } from "@quorate/lab/told.ts";

export class InsightSwitch {
  /** The cluster must be started with these variables. */
  readonly env: NodeJS.ProcessEnv;
  readonly #directory = mkdtempSync(path.join(tmpdir(), "quorate-switch-"));
  #wishes = 0;

  constructor(test: Teardown) {
    test.teardown(() => rmSync(this.#directory, { recursive: true, force: true }));
    // The nodes run as another user, who may not be able to read the repository.
    const preload = path.join(this.#directory, "preload.mts");
    copyFileSync(path.join(import.meta.dirname, "insight-preload.ts"), preload);
    writeFileSync(path.join(this.#directory, "wish"), "on 0");
    mkdirSync(path.join(this.#directory, "obeyed"));
    chmodSync(path.join(this.#directory, "obeyed"), 0o777);
    chmodSync(this.#directory, 0o755);
    this.env = { NODE_OPTIONS: `--import=${pathToFileURL(preload)}` };
  }

  /** Waits until the sidecars and the gateways of that many nodes have obeyed. */
  async set(isOn: boolean, nodes: number): Promise<void> {
    const wish = `${isOn ? "on" : "off"} ${++this.#wishes}`;
    writeFileSync(path.join(this.#directory, "wish"), wish);
    const obeyed = path.join(this.#directory, "obeyed");
    const haveAll = async (): Promise<boolean> => {
      const answers = readdirSync(obeyed).map((pid) => readFileSync(path.join(obeyed, pid), "utf8"));
      const current = answers.filter((answer) => answer.startsWith(`${wish} `));
      return ["Queries", "Sampler", "UsageCollector"].every(
        (owner) => current.filter((answer) => answer.includes(owner)).length >= nodes,
      );
    };
    await poll(haveAll, { what: "all sidecars and gateways to switch", timeoutMs: 30_000, intervalMs: 5 });
  }
}
