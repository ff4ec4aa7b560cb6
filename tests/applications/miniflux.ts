/** Miniflux is a feed reader in Go with hand-written SQL. Its tenants are users, and its workers fetch their feeds. */
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import path from "node:path";
import { freePort, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import {
  type Api,
  type Application,
  apiAt,
  type Driver,
  Service,
  type Site,
  type Step,
  timeoutMs,
  without,
} from "./application.ts";

type Row = { readonly id: number };
type Entries = { readonly total: number; readonly entries: readonly Row[] };
type User = Row & { readonly name: string; readonly api: Api; readonly feed: number };

const versions = { earlier: "2.3.5", later: "2.3.6" };
const testedPackages = ["storage"];
const password = "test123";
const varying = /^(id|token|hash|.*_id|(created|changed|checked|next_check|last_login|last_used)_at)$/;

/** A feed gets three more items in each round. */
function feedText(base: string, round: number): string {
  const items = Array.from(
    { length: 3 * round },
    (
      _,
      at,
    ) => `<item><guid isPermaLink="false">${at}</guid><title>Item ${at}</title><link>${base}/${at}</link>
      <pubDate>${new Date(Date.UTC(2025, 0, at + 1)).toUTCString()}</pubDate>
      <description>About ${at % 2 === 0 ? "apples" : "pears"}</description>
      <enclosure url="${base}/${at}.mp3" length="1" type="audio/mpeg"/></item>`,
  );
  return `<rss version="2.0"><channel><title>News</title><link>${base}/</link>
    <image><url>${base}/icon.svg</url></image>${items.slice(-5).join("")}</channel></rss>`;
}

class Miniflux implements Driver {
  readonly #site: Site;
  readonly #users: User[] = [];
  readonly #publisher = http.createServer(({ url }, response) => {
    const isIcon = url === "/icon.svg";
    response.setHeader("content-type", isIcon ? "image/svg+xml" : "application/rss+xml");
    response.end(isIcon ? '<svg width="1" height="1"></svg>' : feedText(this.#feeds, this.#round));
  });
  #round = 0;
  #port = 0;
  #program = "";
  #service: Service | undefined;

  constructor(site: Site) {
    this.#site = site;
  }

  get #feeds(): string {
    return `http://127.0.0.1:${(this.#publisher.address() as AddressInfo).port}`;
  }

  /** The proxy keeps any request for another host on this machine. */
  get #env(): Record<string, string> {
    const proxies = { HTTP_PROXY: this.#feeds, HTTPS_PROXY: this.#feeds };
    return { ...proxies, DATABASE_URL: this.#site.url, FETCHER_ALLOW_PRIVATE_NETWORKS: "1" };
  }

  readonly #base = (): string => `http://127.0.0.1:${this.#port}`;

  #login(name: string): Api {
    return apiAt(this.#base, { authorization: `Basic ${btoa(`${name}:${password}`)}` });
  }

  async start(release: string): Promise<void> {
    await (this.#publisher.listening || once(this.#publisher.listen(0, "127.0.0.1").unref(), "listening"));
    this.#port = await freePort();
    this.#program = path.join(release, "miniflux.app");
    this.#service = new Service(this.#site, this.#program, [], {
      ...this.#env,
      LISTEN_ADDR: `127.0.0.1:${this.#port}`,
      RUN_MIGRATIONS: "1",
      CREATE_ADMIN: "1",
      ADMIN_USERNAME: "admin",
      ADMIN_PASSWORD: password,
      METRICS_COLLECTOR: "1",
    });
    await this.#service.waitUntilServing(`${this.#base()}/healthcheck`);
  }

  async #signUp(name: string): Promise<User> {
    const { id } = await this.#login("admin")<Row>("POST /v1/users", { username: name, password });
    const { token } = await this.#login(name)<{ token: string }>("POST /v1/api-keys", {
      description: "trial",
    });
    const api = apiAt(this.#base, { "x-auth-token": token });
    const category = await api<Row>("POST /v1/categories", { title: "Fruit" });
    const feed = { feed_url: `${this.#feeds}/feed.xml`, category_id: category.id };
    return { id, name, api, feed: (await api<{ feed_id: number }>("POST /v1/feeds", feed)).feed_id };
  }

  async play(round: number): Promise<Step[]> {
    const steps: Step[] = [];
    const read = async ({ name, api }: Pick<User, "name" | "api">, target: string) => {
      const answer = JSON.stringify(without(varying, await api(`GET /v1/${target}`)));
      const result = JSON.parse(answer.replaceAll(this.#feeds, "").replace(/<dateCreated>[^<]*/, ""));
      steps.push({ name: `${name}: ${target.replace(/\/\d+/, "/ID")}`, result });
    };
    for (let at = 0; at < (round === 1 ? 6 : 2); at++) {
      this.#users.push(await this.#signUp(`user${round}x${at}`));
    }
    this.#round = round;
    // The scheduler keeps its hourly default, because it would race with these refreshes, also on one server.
    await run(this.#program, ["-reset-feed-next-check-at"], { env: this.#env, timeoutMs });
    for (const { api } of this.#users) {
      await api("PUT /v1/feeds/refresh");
    }
    await this.#service?.waitForNoRows(
      "the workers to fetch all feeds",
      "select from feeds where next_check_at <= now()",
    );

    const sorted = "entries?order=published_at&direction=desc";
    for (const user of this.#users) {
      const [first, second] = (await user.api<Entries>(`GET /v1/${sorted}`)).entries;
      await user.api("PUT /v1/entries", { entry_ids: [first?.id, second?.id], status: "read" });
      await user.api(`PUT /v1/entries/${first?.id}/bookmark`);
      await user.api(`PUT /v1/feeds/${user.feed}`, { title: `News ${round}` });
      for (const target of [
        `${sorted}&search=pears`,
        `entries/${first?.id}`,
        "feeds",
        "categories?counts=true",
        "export",
      ]) {
        await read(user, target);
      }
    }
    // The clean-up only takes entries that are weeks old.
    const age = "update entries set created_at = created_at - interval '100 days' where status = 'read'";
    await withClient(this.#site.url, (client) => client.query(age));
    await run(this.#program, ["-run-cleanup-tasks"], { env: this.#env, timeoutMs });
    for (const user of this.#users) {
      await read(user, sorted);
    }
    const admin = { name: "admin", api: this.#login("admin") };
    await admin.api("POST /v1/users", { username: this.#users[1]?.name, password }, 400);
    const leaver = this.#users.pop()?.id;
    await admin.api(`DELETE /v1/users/${leaver}`);
    await this.#service?.waitForNoRows("the deletion of a user", `select from users where id = ${leaver}`);
    await read(admin, "users");
    return steps;
  }

  async stop(): Promise<void> {
    await this.#service?.stop();
  }

  async runOwnTests(release: string): Promise<Step[]> {
    const env = { ...this.#env, TEST_DATABASE_URL: this.#site.url };
    const steps: Step[] = [];
    for (const name of testedPackages) {
      const program = path.join(release, `${name}.test`);
      const { stdout } = await run(program, ["-test.v", "-test.parallel=2"], {
        env,
        timeoutMs,
        okCodes: [0, 1],
      });
      for (const [, word, test] of stdout.matchAll(/^--- (PASS|FAIL|SKIP): (\S+)/gm)) {
        steps.push({
          name: `${name} ${test}`,
          result: word === "PASS" ? "ok" : word === "SKIP" ? "skipped" : "failed",
        });
      }
    }
    return steps.sort((a, b) => a.name.localeCompare(b.name));
  }
}

export const miniflux: Application = {
  name: "miniflux",
  versions,
  isImported: false,
  migrations: { count: "select version from schema_version", atLeast: 2 },
  plan: { options: [], tenants: "users", tables: { entries: { key: "user_id" }, feeds: { key: "user_id" } } },
  spreadTables: ["entries", "entry_tombstones", "api_keys"],
  async install(version, dir) {
    const module = `miniflux.app/v2@v${version}`;
    const go = (cwd: string, ...args: string[]) =>
      run("go", args, { cwd, env: { GOBIN: dir, CGO_ENABLED: "0" }, timeoutMs });
    await go(dir, "install", module);
    if (version === versions.later) {
      const source = JSON.parse((await go(dir, "mod", "download", "-json", module)).stdout).Dir;
      await go(
        source,
        "test",
        "-c",
        "-vet=off",
        "-o",
        `${dir}/`,
        ...testedPackages.map((name) => `./internal/${name}`),
      );
    }
  },
  driverAt: (site) => new Miniflux(site),
};
