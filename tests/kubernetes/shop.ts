/** A Cluster as its user sees it: through kubectl, and through an application that counts its errors. */
import path from "node:path";
import { checkServerIdentity } from "node:tls";
import { messageOf, poll, run, sleep } from "@quorate/common";
import type { Kubernetes } from "@quorate/lab/kubernetes/kubernetes.ts";
import pg from "pg";
import type { Test } from "tap";

export const deployed = path.resolve(import.meta.dirname, "../../deploy/kubernetes");

export type Status = {
  observedGeneration: number;
  writes: string;
  leader: string;
  nodes: string;
  message: string;
  lastBackup?: string;
  conditions: { type: string; status: string; message: string }[];
};

export const until = <T>(
  what: string,
  probe: () => Promise<T | false | undefined>,
  seen = () => "",
): Promise<T> =>
  poll(probe, {
    what,
    seen,
    timeoutMs: Number(process.env["QUORATE_PATIENCE_MS"] ?? 900_000),
    intervalMs: 2_000,
  });

/** As the manual installs and upgrades. `from`: deploy/kubernetes of some release. */
export async function install(lab: Kubernetes, image = "quorate:lab", from = deployed): Promise<string> {
  await lab.kubectl("apply", `--filename=${from}/chart/crds/`);
  const options = [
    "--namespace=quorate",
    "--create-namespace",
    "--reuse-values",
    "--wait",
    `--set=image=${image}`,
  ];
  return lab.helm("upgrade", "--install", "quorate", `${from}/chart`, ...options);
}

export const putSecret = (lab: Kubernetes, name: string, stringData: object): Promise<string> =>
  lab.kubectl("apply", "--filename=-", {
    input: JSON.stringify({ apiVersion: "v1", kind: "Secret", metadata: { name }, stringData }),
  });

/** The bucket s3://NAME, and the secret that opens it. */
export async function addBucket(lab: Kubernetes, name = "backups", secret = "bucket"): Promise<void> {
  const { authority, variables } = await lab.bucket(name);
  await putSecret(lab, secret, { ...variables, "ca.crt": authority });
}

export const small = {
  nodes: 1,
  noBackup: true,
  storage: { size: "2Gi" },
  gateways: { replicas: 1, lingerSeconds: 0 },
};

export class Shop {
  readonly lab: Kubernetes;
  readonly name: string;

  constructor(lab: Kubernetes, name: string) {
    this.lab = lab;
    this.name = name;
  }

  kubectl = (line: string): Promise<string> => this.lab.kubectl(...line.split(" "));
  field = (object: string, jsonPath: string): Promise<string> =>
    this.lab.kubectl("get", ...object.split(" "), "--ignore-not-found", `--output=jsonpath={${jsonPath}}`);

  apply(kind: string, spec: object, name = this.name): Promise<string> {
    const input = JSON.stringify({ apiVersion: "quorate.dev/v1alpha1", kind, metadata: { name }, spec });
    return this.lab.kubectl("apply", "--filename=-", { input });
  }

  patch = (spec: object): Promise<string> =>
    this.lab.kubectl("patch", "cluster", this.name, "--type=merge", `--patch=${JSON.stringify({ spec })}`);

  change = (spec: object): Promise<Status> => this.patch(spec).then(() => this.ready());

  when(what: string, holds: (status: Status) => boolean): Promise<Status> {
    let last = "";
    const probe = async () => {
      const { metadata, status } = JSON.parse(await this.kubectl(`get cluster ${this.name} --output=json`));
      last = status?.message;
      return status?.observedGeneration === metadata.generation && holds(status) && (status as Status);
    };
    return until(`${this.name} ${what}`, probe, () => last);
  }

  ready = (): Promise<Status> =>
    this.when("to be ready", ({ conditions }) =>
      conditions.some(({ type, status }) => type === "Ready" && status === "True"),
    );
  says = (words: RegExp): Promise<Status> =>
    this.when(`to say ${words}`, ({ message }) => words.test(message));

  /** Applies a Backup or a Restore of this cluster, which must succeed. */
  async finish(kind: "Backup" | "Restore", spec: object = {}, name = this.name): Promise<void> {
    await this.apply(kind, { cluster: this.name, ...spec }, name);
    const job = `${kind.toLowerCase()} ${name}`;
    let status = "";
    const hasEnded = async (): Promise<boolean> => {
      status = await this.field(job, ".status");
      return /"(Done|Failed)"/.test(status);
    };
    await until(job, hasEnded, () => status);
    if (!status.includes('"Done"')) {
      throw new Error(`${job}: ${status}`);
    }
  }

  /** Of all nodes' pods, or of their claims. */
  async each(kind: "pods" | "pvc", jsonPath: string): Promise<string[]> {
    const selector = `--selector=quorate.dev/cluster=${this.name},quorate.dev/node`;
    return (await this.field(`${kind} ${selector}`, `.items[*]${jsonPath}`)).split(" ");
  }

  async leader(): Promise<{ id: string; pod: string; machine: string }> {
    const { leader: id } = await this.ready();
    const pod = `${this.name}-${id}`;
    return { id, pod, machine: await this.field(`pod ${pod}`, ".spec.nodeName") };
  }

  /** kubectl quorate */
  async quorate(...words: string[]): Promise<string> {
    const env = { ...this.lab.env, PATH: `${deployed}:${this.lab.env.PATH}` };
    return (await run("kubectl", ["quorate", `--cluster=${this.name}`, ...words], { env })).stdout.trim();
  }

  async secret(suffix: string): Promise<Record<string, string>> {
    const data: Record<string, string> = JSON.parse(
      await this.field(`secret ${this.name}-${suffix}`, ".data"),
    );
    return Object.fromEntries(Object.entries(data).map(([key, value]) => [key, atob(value)]));
  }

  /** From nothing but the secret. It verifies the gateway's certificate. */
  async pool(suffix = "app"): Promise<pg.Pool> {
    const {
      host = "",
      port,
      username: user,
      password,
      dbname: database,
      "ca.crt": ca,
    } = await this.secret(suffix);
    const pool = new pg.Pool({
      ...{
        host: "127.0.0.1",
        port: await this.lab.forward(`${host}.cluster.local`, Number(port)),
        user,
        password,
        database,
      },
      ssl: { ca, checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate) },
      // Shorter than gateways.lingerSeconds, as docs/kubernetes.md advises.
      maxLifetimeSeconds: 10,
      connectionTimeoutMillis: 30_000,
      query_timeout: 40_000,
    });
    return pool.on("error", () => undefined);
  }

  async value(sql: string, suffix?: string): Promise<unknown> {
    const pool = await this.pool(suffix);
    const { rows = [] } = await pool.query({ text: sql, rowMode: "array" }).finally(() => pool.end());
    return rows[0]?.[0];
  }

  /** Two clients write while `work` runs, and never repeat a request. No acknowledged row may be missing afterwards. */
  async underLoad(t: Test, work: () => Promise<unknown>, mostErrors = 0): Promise<void> {
    const pool = await this.pool();
    await pool.query("create table if not exists orders (id uuid primary key)");
    const [acknowledged, errors]: [string[], string[]] = [[], []];
    const startMs = performance.now();
    let [isOver, longestMs] = [false, 0];
    const client = async (): Promise<void> => {
      while (!isOver) {
        const [id, sentMs] = [crypto.randomUUID(), performance.now()];
        await pool.query("insert into orders values ($1)", [id]).then(
          () => acknowledged.push(id),
          (error: unknown) => errors.push(`${new Date().toISOString()} ${messageOf(error)}`),
        );
        longestMs = Math.max(longestMs, performance.now() - sentMs);
        await sleep(100); // the pace of the load
      }
    };
    const clients = Promise.all([client(), client()]);
    try {
      await work();
      const before = acknowledged.length;
      await until("more writes", async () => acknowledged.length > before + 4);
    } finally {
      isOver = true;
      await clients;
      await pool.end();
    }
    const seconds = (ms: number): string => (ms / 1_000).toFixed(1);
    t.comment(
      `${seconds(performance.now() - startMs)} s, ${acknowledged.length} writes, ${errors.length} errors, the longest took ${seconds(longestMs)} s`,
    );
    t.ok(errors.length <= mostErrors, `at most ${mostErrors} client errors`, { errors: errors.slice(0, 10) });
    const found = await this.value(`select count(*)::int from orders where id = any('{${acknowledged}}')`);
    t.equal(found, acknowledged.length, "every acknowledged row is there");
  }

  async remove(): Promise<void> {
    await this.kubectl(`delete cluster ${this.name} --ignore-not-found`);
    await this.kubectl(
      `delete pvc,service,secret,configmap --selector=quorate.dev/cluster=${this.name} --ignore-not-found`,
    );
  }
}
