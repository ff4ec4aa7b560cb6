/** The API behind a real door, with the cluster faked. */
import { EventEmitter, once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, type IncomingMessage, request } from "node:http";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { text } from "node:stream/consumers";
import { createLogger, poll, startGuardedHttp } from "@quorate/common";
import type { Revocation } from "@quorate/config/cluster-record.ts";
import { type Login, tokenOf } from "@quorate/control/access/web-token.ts";
import type { Call } from "@quorate/control/operations/index.ts";
import { webDoor } from "@quorate/orchestrator/web-door.ts";
import type { Job } from "@quorate/web/api.ts";
import t from "tap";
import { verbsOf } from "../src/actions.ts";
import { makeGuard } from "../src/guard.ts";
import { Insight, questions } from "../src/insight.ts";
import { routes, topics } from "../src/routes.ts";
import { storiesOf } from "../src/stories.ts";

const dir = mkdtempSync(`${tmpdir()}/quorate-`);
const log = createLogger({ name: "test", level: "silent" });
const news = new EventEmitter();
const job: Job = { id: "1", by: "a.b@c", command: "", startedAt: "", state: "done", lines: ["invitation"] };
const workflows = [
  {
    name: "w",
    kind: "",
    state: "",
    percent: null,
    progress: "",
    hasProblem: false,
    lines: ["select salary"],
  },
];
const jobs = [{ ...job, id: "2", command: "quorate cluster set a=payroll b='it'\\''s payroll' --wait 5" }];
const event = { at: "2027-01-10T12:00:00Z", by: "alice", row: "", reason: "", ok: true, durationMs: 0 };
const stories = storiesOf("main", [
  { ...event, id: "1", kind: "change", outcome: 'settings.a: from unset to "payroll"' },
  { ...event, id: "2", kind: "backup", outcome: "a backup was made" },
]);
let revoked: Revocation[] = [];
let warning = "host=a password=hunter2";
const calls: Call[] = [];
const insight = new Insight(async (call) => ({ number: calls.push(call) }));
const server = createServer(
  routes({
    server: "n1",
    news,
    log,
    insight,
    guard: makeGuard(
      async () => "key",
      async () => revoked,
    ),
    look: () => ({
      stories,
      details: [
        {
          name: "main",
          at: "",
          leading: null,
          sessions: {},
          warnings: [warning],
          opinions: [],
          workflows,
          jobs,
        },
      ],
    }),
    jobs: {
      all: [job],
      start: async () => job,
      preview: async () => ({ command: "", steps: [], warnings: [], fingerprint: "" }),
    },
  }),
);
await once(server.listen(`${dir}/web.sock`).unref(), "listening");
const door = await startGuardedHttp({
  host: "127.0.0.1",
  port: 0,
  routes: {},
  token: () => "monitoring",
  page: webDoor({ dir, id: "n1", log }),
});
t.teardown(() => {
  door.close();
  server.close();
  rmSync(dir, { recursive: true });
});

const token = (login: Partial<Login> = {}, key = "key"): string =>
  tokenOf({ name: job.by, role: "operate", expiresAtMs: Date.now() + 600_000, generation: 0, ...login }, key);

async function ask(path: string, bearer = token(), action?: object, headers = {}): Promise<IncomingMessage> {
  const asked = request({
    host: "127.0.0.1",
    port: door.port,
    agent: false,
    path: path.startsWith("/") ? path : `/api/v1/${path}`,
    method: action ? "POST" : "GET",
    headers: { authorization: `Bearer ${bearer}`, ...headers },
  });
  asked
    .on("error", () => undefined)
    .end(action && JSON.stringify({ action: { shard: "main", ...action }, fingerprint: "" }));
  return (await once(asked, "response"))[0];
}
const status = async (...asked: Parameters<typeof ask>) => (await ask(...asked)).resume().statusCode;
const restart = { verb: "restart" };
const look = token({ role: "look" });

t.test("only a valid login gets an answer, and only at its own site", async (t) => {
  for (const wrong of [
    "",
    "monitoring",
    token({}, "other"),
    token({ expiresAtMs: 1 }),
    look.replace("look", "operate"),
  ]) {
    for (const path of [...topics, "stream", "insight/locks"]) {
      t.equal(await status(path, wrong), 401);
    }
  }
  t.equal(await status("jobs", token(), restart), 202, "control");
  t.equal(await status("jobs", token(), restart, { "sec-fetch-site": "same-site" }), 403);
  t.equal(await status("/", "", undefined, { host: "127.0.0.1.example.com" }), 403, "DNS rebinding");
  t.match((await ask("/", "")).resume().headers["content-security-policy"], "script-src 'self';");
  t.equal(await status("/web/page/../files.ts"), 404);
  t.equal(await status("/status"), 401, "a login opens nothing else");
});

t.test("roles", async (t) => {
  t.equal(await status("jobs", look, restart), 403);
  t.equal(await status("previews", look, restart), 403);
  t.notMatch(await text(await ask("details", look)), /salary|hunter2/);
  t.match(await text(await ask("details")), "salary", "control");
  t.notMatch(await text(await ask("jobs", look)), "invitation");
  t.notMatch(await text(await ask("jobs", token({ name: "other" }))), "invitation");
  t.match(await text(await ask("jobs")), "invitation", "control");
  t.same(verbsOf("operate", true), ["switchover", "restart", "start"], "in a pod");
});

t.test("a viewer sees no values of settings in jobs or in the audit trail", async (t) => {
  for (const topic of ["stories", "jobs", "details"]) {
    t.notMatch(await text(await ask(topic, look)), "payroll", topic);
    t.match(await text(await ask(topic)), "payroll", "control");
  }
  t.match(await text(await ask("jobs", look)), "quorate cluster set a=… b=… --wait 5");
  t.match(await text(await ask("stories", look)), "a backup was made");
});

t.test("a viewer sees no values, and ends nothing", async (t) => {
  for (const question of questions) {
    t.equal(await status(`insight/${question}`, look), 200);
  }
  const hiding = calls.splice(0).filter(({ input }) => /"hide\w+":true/.test(JSON.stringify(input)));
  t.same(hiding.map(({ name }) => name).sort(), [
    "doctor",
    "history",
    "locks",
    "sessions",
    "tenants",
    "vacuum",
  ]);
  await status("insight/tenants");
  t.match(calls.splice(0), [{ input: { hideKeys: false } }], "an operator doesn't share a viewer's answer");
  for (const wrong of ["tenants?hideKeys=false", "queries?sort=x", "locks?x=1"]) {
    t.equal(await status(`insight/${wrong}`, look), 400, wrong);
  }
  const post = async (bearer: string, signal: string) => {
    const asked = { method: "POST", headers: { authorization: `Bearer ${bearer}` }, body: '{"id": "abc"}' };
    return (await fetch(`http://127.0.0.1:${door.port}/api/v1/sessions/${signal}`, asked)).status;
  };
  t.same([await post(look, "cancel"), await post(look, "end"), calls], [403, 403, []]);
  t.same([await post(look, "end-all"), calls], [404, []], "only the command line has it");
  t.equal(await post(token(), "end"), 200, "control");
  t.same(calls, [{ name: "session end", input: { id: "abc", by: job.by } }]);
});

t.test("viewers share one question to the nodes, and a slow question holds up no other", async (t) => {
  const asked: string[] = [];
  const slow = Promise.withResolvers<object>();
  const shared = new Insight(async ({ name }) => {
    asked.push(name);
    return name === "history" ? slow.promise : {};
  });
  const moments = Array.from({ length: 6 }, (_, at) =>
    shared.answer("history", { moment: `${at}h` }, "look"),
  );
  await t.rejects(shared.answer("history", {}, "look"), { code: "web_busy" });
  await Promise.all(Array.from({ length: 50 }, () => shared.answer("locks", {}, "look")));
  t.same(asked, ["history", "locks"]);
  await shared.signal("end", { id: "abc" }, "alice");
  await shared.answer("locks", {}, "look");
  t.same(asked.slice(2), ["session end", "locks"], "an answer from before the signal isn't given again");
  slow.resolve({});
  t.equal((await Promise.all(moments)).length, 6);
});

t.test("an action can't smuggle options or code", async (t) => {
  for (const action of [
    { verb: "remove", node: "--purge" },
    { verb: "add", zone: "--at=x" },
    { verb: "secret" },
    { verb: "policy", policy: "/tmp/x.ts" },
    { verb: "policy", policy: "majority/../x.ts" },
    { verb: "add", zone: "a".repeat(9_000) },
  ]) {
    t.equal(await status("jobs", token(), action), 400);
  }
  t.equal(await status("jobs", token(), { verb: "policy", policy: "any-n:n=2" }), 202, "control");
});

t.test("a revocation stops actions at once, ends streams, and is not forgotten", async (t) => {
  const eve = token({ name: "eve" });
  const stream = await ask("stream", eve);
  revoked = [{ name: "eve", generation: 1 }];
  t.equal(await status("jobs", eve, restart), 401);
  t.match(await text(stream), /^event: session\ndata: /);
  revoked = [];
  t.equal(await status("jobs", token({ name: "eve", generation: 1 }), restart), 202, "a later login");
  t.equal(await status("jobs", eve, restart), 401);
});

t.test("streams are bounded, in number and in what waits for a reader", async (t) => {
  const [slow, ...others] = await Promise.all(Array.from({ length: 16 }, () => ask("stream")));
  t.equal(await status("stream"), 429);
  others.map((each) => each.destroy());
  await poll(() => news.listenerCount("change") === 1, { what: "closed streams to go", timeoutMs: 30_000 });
  await poll(
    () => {
      warning = `${performance.now()}${" ".repeat(500_000)}`;
      return !news.emit("change");
    },
    { what: "the slow reader to be dropped", timeoutMs: 60_000, intervalMs: 5 },
  );
  slow?.destroy();
});

t.test("pipelined requests that are abandoned don't use up the door", async (t) => {
  const one = `GET /api/v1/stream HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer ${token()}\r\n\r\n`;
  for (let round = 0; round < 40; round++) {
    const socket = connect(door.port, "127.0.0.1");
    socket.write(one.repeat(4));
    await once(socket, "data");
    socket.destroy();
  }
  await poll(() => news.listenerCount("change") === 0, { what: "their streams to end", timeoutMs: 20_000 });
  t.same(new Set(await Promise.all(Array.from({ length: 20 }, () => status("jobs")))), new Set([200]));
});

function raw(requests: string): Promise<string> {
  const socket = connect(door.port, "127.0.0.1");
  socket.write(requests);
  return text(socket).catch(() => "");
}

t.test("a flood of pipelined requests ends its connection", async (t) => {
  for (const header of ["Accept", "Expect"]) {
    const one = `GET /status HTTP/1.1\r\nHost: localhost\r\n${header}: x\r\n`;
    const answers = await raw(`${`${one}\r\n`.repeat(500)}${one}Connection: close\r\n\r\n`);
    t.ok(answers.split("HTTP/1.1 ").length < 10, header);
  }
});

t.test("a body in chunks is not read", async (t) => {
  const head = "POST /api/v1/jobs HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";
  t.match(await raw(`${head}1\r\na\r\n`), /^HTTP\/1.1 411/);
});

t.test("requests whose body never comes don't use up the door", async (t) => {
  const head =
    "POST /api/v1/jobs HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n";
  const sockets = Array.from({ length: 100 }, () => connect(door.port, "127.0.0.1"));
  await Promise.all(sockets.map((socket) => socket.write(head) && once(socket, "data")));
  t.equal(await status("jobs"), 200);
  sockets.map((socket) => socket.destroy());
});

t.test("headers about the connection don't pass the door", async (t) => {
  t.match(
    await raw("GET / HTTP/1.0\r\nHost: localhost\r\n\r\n"),
    /\r\n\r\n<!doctype/i,
    "HTTP/1.0 has no chunks",
  );
  t.match(await raw("GET / HTTP/1.1\r\nHost: localhost\r\nTrailer: x\r\n\r\n"), /^HTTP\/1.1 200/);
});

t.test("docs/api.md has each topic and verb", async (t) => {
  const page = readFileSync(new URL("../../../docs/api.md", import.meta.url), "utf8");
  const names = [
    ...topics.map((topic) => `GET /api/v1/${topic}`),
    ...questions,
    ...verbsOf("operate", false),
  ];
  t.same(
    names.filter((name) => !page.includes(`\`${name}\``)),
    [],
  );
});
