/** A cluster on the machines of a site, made by typing the README, and an operator who has only a certificate. */
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { get } from "node:https";
import { tmpdir } from "node:os";
import path from "node:path";
import { poll } from "@quorate/common";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { startBucket } from "@quorate/lab/machines/bucket.ts";
import { containerSite } from "@quorate/lab/machines/containers.ts";
import { namespaceSite } from "@quorate/lab/machines/namespaces.ts";
import type { BuiltRelease } from "@quorate/lab/machines/releases.ts";
import type { Service, Site, Variables } from "@quorate/lab/machines/site.ts";
import { tellIfFailed } from "@quorate/lab/told.ts";
import type { Test } from "tap";
import { repoRoot } from "../../scripts/lib/repo.ts";

export type Status = ClusterPicture & {
  readonly versions: Record<string, Record<string, string | null>>;
  readonly warnings: string[];
};

const names = ["m1", "m2", "m3", "m4", "m5", "r1", "r2", "r3", "laptop"];
export const limits = { timeoutMs: 300_000, intervalMs: 500 };

export class OnMachines {
  readonly site: Site;
  readonly services = new Map<string, Service>();
  readonly #caFile = path.join(tmpdir(), `quorate-machines-${process.pid}.pem`);
  #login = "";
  #token = "";
  /** Of `node init`. */
  tokens: string[] = [];

  private constructor(site: Site) {
    this.site = site;
  }

  /**
   * On containers if QUORATE_TEST_IMAGE names an image, and QUORATE_TEST_DEB a package of the next version. Otherwise
   * with this clone, or with an `earlier` release and its README.
   */
  static async make(test: Test, earlier?: BuiltRelease): Promise<OnMachines> {
    const { QUORATE_TEST_IMAGE: image, QUORATE_TEST_DEB: deb = "" } = process.env;
    const made = new OnMachines(
      await (image ? containerSite(test, names, image, deb) : namespaceSite(test, names, earlier)),
    );
    test.teardown(async () => {
      rmSync(made.#caFile, { force: true });
      await tellIfFailed(test, async () =>
        [...made.services].map(([name, { output }]) => `${name}:\n${output.slice(-12_000)}`).join("\n"),
      );
    });
    await made.#typeReadme(test, earlier?.root ?? repoRoot);
    return made;
  }

  async #typeReadme(test: Test, root: string): Promise<void> {
    const { site } = this;
    const { authority, variables } = await startBucket(test, site.address("host"), "bucket");
    await site.type("m1", "cat > storage.pem", authority);
    const lines = [...readFileSync(path.join(root, "README.md"), "utf8").matchAll(/^(\w+)\$ (.+)$/gm)];
    let used = 0;
    for (const [, machine = "", text = ""] of lines) {
      const line = text.replace("10.0.1.1", site.address("m1"));
      if (line.includes("node init")) {
        await this.init(machine, line, { ...variables, AWS_CA_BUNDLE: "storage.pem" });
      } else if (line.includes("node join")) {
        this.boot(machine, line.replace("TOKEN", this.tokens[used++] ?? ""));
      } else {
        await this.ready("m1", "m2", "m3");
        await this.done(line, machine);
      }
      if (line.includes("certs operator")) {
        await this.copy("alice.pem", machine, "laptop");
      }
    }
    test.ok(lines.length >= 9, "the README's commands have worked");
    await this.learnLogin();
  }

  async init(machine: string, line: string, variables: Variables = {}): Promise<void> {
    this.tokens = (await this.boot(machine, line, variables).says(/--token (\w+)\n.*--token (\w+)\n/)).slice(
      1,
    );
  }

  async learnLogin(): Promise<void> {
    this.#login = `${(await this.done("quorate url")).split("@")[0]}`;
    this.#token = await this.done("quorate secret monitoring");
    writeFileSync(this.#caFile, await this.done("quorate secret authority"));
  }

  boot(machine: string, line = "quorate node run", variables: Variables = {}): Service {
    const service = this.site.boot(machine, line, variables);
    this.services.set(machine, service);
    return service;
  }

  /** Returns the exit code. */
  async end(machine: string, signal: "SIGTERM" | "SIGKILL"): Promise<number | null | undefined> {
    await this.site.signal(machine, signal);
    return this.services.get(machine)?.ended;
  }

  get running(): string[] {
    return [...this.services].filter(([, { runs }]) => runs).map(([name]) => name);
  }

  async copy(file: string, from: string, to: string): Promise<void> {
    await this.site.type(to, `cat > ${file}`, `${await this.done(`cat ${file}`, from)}\n`);
  }

  /** Returns what it has printed. */
  async done(line: string, machine = "laptop"): Promise<string> {
    const { code, stdout, stderr } = await this.site.type(machine, line);
    if (code !== 0) {
      throw new Error(`${machine}$ ${line}\n${stdout}${stderr}`);
    }
    return stdout.trim();
  }

  /** Returns its error. */
  async refused(line: string, machine = "laptop"): Promise<string> {
    const { code, stderr } = await this.site.type(machine, line);
    return code === 0 ? "it has worked" : stderr;
  }

  /** As a load balancer asks, or with the token as Prometheus does. Code 0: no answer. */
  get(machine: string, route: string, withToken = false): Promise<{ code: number; body: string }> {
    const headers = withToken ? { authorization: `Bearer ${this.#token}` } : {};
    const options = { headers, rejectUnauthorized: false, agent: false, signal: AbortSignal.timeout(20_000) };
    return new Promise<{ code: number; body: string }>((resolve, reject) => {
      get(`https://${this.site.address(machine)}:5436${route}`, options, (response) => {
        response
          .toArray()
          .then((parts) => resolve({ code: response.statusCode ?? 0, body: parts.join("") }), reject);
      }).on("error", reject);
    }).catch(() => ({ code: 0, body: "" }));
  }

  async ready(...machines: string[]): Promise<void> {
    for (const machine of machines) {
      await this.services.get(machine)?.says(/the sidecar runs/);
      await poll(async () => (await this.get(machine, "/ready")).code === 200, {
        what: `${machine} to be ready`,
        ...limits,
      });
    }
  }

  /** All running machines stream and count. */
  async whole(): Promise<Status> {
    await this.ready(...this.running);
    let text = "";
    const look = async (): Promise<Status | false> => {
      text = (await this.site.type("laptop", "quorate status --json")).stdout;
      const status: Status | null = JSON.parse(text || "null");
      const good = status?.nodes.filter(
        ({ role, streaming, counts }) => counts && (role === "leader" || (role === "follower" && streaming)),
      );
      return (
        good?.length === this.running.length &&
        status?.warnings.every((each) => !each.includes("joining")) === true &&
        status
      );
    };
    return poll(look, { what: "a whole cluster", ...limits, seen: () => text });
  }

  machineOf({ nodes }: Status, id: string | null): string {
    return (
      names.find((name) => nodes.some((node) => node.id === id && node.host === this.site.address(name))) ??
      ""
    );
  }

  /** Of the machine's gateway, or with port 5434 of its Postgres. */
  url(machine: string, port = 5432): string {
    return `${this.#login}@${this.site.address(machine)}:${port}/app?sslmode=verify-full&sslrootcert=${this.#caFile}`;
  }

  /** The first column. */
  query(machine: string, text: string, port = 5432): Promise<unknown[]> {
    return withClient({ connectionString: this.url(machine, port) }, async (client) =>
      (await client.query({ text, rowMode: "array" })).rows.map(([first]) => first),
    );
  }
}
