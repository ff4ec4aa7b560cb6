// needs: time
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { closeSync, constants, openSync, readFileSync, readSync } from "node:fs";
import { Socket } from "node:net";
import path from "node:path";
import { text } from "node:stream/consumers";
import { type Test, test } from "tap";
import { assertWithin } from "../../../scripts/lib/time-bound.ts";
import { createLogger, createLoggerTo, poll, QuorateError, redactText } from "../src/index.ts";
import { LogDestination } from "../src/log-destination.ts";

function capture() {
  const lines: Record<string, unknown>[] = [];
  const text: string[] = [];
  const write = (line: string) => {
    text.push(line);
    lines.push(JSON.parse(line));
  };
  return { destination: { write }, lines, text };
}

test("a line is JSON with level, component and the child's fields", async (t) => {
  const { destination, lines } = capture();
  const log = createLoggerTo(destination, { name: "sidecar", fields: { node: "n1" } });
  log.child({ term: 7 }).info({ lsn: 42n }, "promoted");
  log.debug("not shown");
  t.equal(lines.length, 1);
  t.match(lines[0], {
    level: "info",
    component: "sidecar",
    node: "n1",
    term: 7,
    lsn: "42",
    msg: "promoted",
  });
  t.match(lines[0]?.["time"], /^\d{4}-\d\d-\d\dT/);
});

test("no secret gets into a line, wherever it stands", async (t) => {
  const { destination, text, lines } = capture();
  const log = createLoggerTo(destination, { name: "x", fields: { password: "hunter2" } });
  log.child({ token: "hunter2" }).info(
    {
      replication: { password: "hunter2", passwordFile: "/etc/p" },
      list: [{ clientSecret: "hunter2" }],
      conninfo: "host=a password=hunter2 port=1",
      url: "postgres://app:hunter2@host/db",
    },
    "connecting to postgres://app:hunter2@host/db with %s",
    "password='hunter2'",
  );
  const cause = new Error("password=hunter2");
  log.error({ err: new QuorateError("command_failed", "ALTER ROLE a PASSWORD 'hunter2'", { cause }) }, "no");
  t.notMatch(text.join(""), /hunter2/);
  t.match(lines[0], { replication: { passwordFile: "/etc/p" } }, "the place of a secret is no secret");
  t.match(lines[1], { err: { code: "command_failed", stack: /logging\.test/ } });
});

test("timeouts and broken connections have no stack", async (t) => {
  const { destination, lines } = capture();
  const log = createLoggerTo(destination, { name: "test" });
  const reset = Object.assign(new Error("read ECONNRESET"), { code: "ECONNRESET" });
  for (const err of [new Error("timeout expired"), new QuorateError("rpc_timeout", "late"), reset]) {
    log.warn({ err }, "no");
    t.match(lines.at(-1), { err: { message: err.message } });
    t.notMatch(JSON.stringify(lines.at(-1)), /"stack"/);
  }
});

test("an error logged alone keeps its message and code", async (t) => {
  const { destination, lines } = capture();
  createLoggerTo(destination, { name: "x" }).error(new QuorateError("timed_out", "too late"));
  t.match(lines[0], { err: { message: "too late", code: "timed_out" }, msg: "too late" });
});

test("a file gets each line at once", async (t) => {
  const file = path.join(t.testdir(), "log/sidecar.log");
  createLogger({ name: "sidecar", file }).warn({ a: 1 }, "one");
  createLogger({ name: "sidecar", file }).warn("two");
  const lines = readFileSync(file, "utf8").trimEnd().split("\n");
  t.same(
    lines.map((line) => JSON.parse(line).msg),
    ["one", "two"],
  );
});

test("redactText changes nothing but secrets", async (t) => {
  t.equal(redactText("host=a port=1 user=b"), "host=a port=1 user=b");
  t.equal(redactText("postgres://app@host:5432/db"), "postgres://app@host:5432/db");
  t.equal(redactText("pgpassword=abc x=1"), "pgpassword=[redacted] x=1");
});

/** Says something twice where there is no room, with a moment between. Returns how the program ended. */
function logsOnFullDisk(logger: string): number | null {
  const program = `${logger} log.info("one"); setTimeout(() => log.info("two"), 10);`;
  const run = spawnSync(process.execPath, ["--input-type=module", "--eval", program], {
    cwd: import.meta.dirname,
    encoding: "utf8",
  });
  return run.status;
}

test("no program ends because its log can't be written", async (t) => {
  const ours = `import { createLogger } from "../src/index.ts";
    const log = createLogger({ name: "x", file: "/dev/full" });`;
  t.equal(logsOnFullDisk(ours), 0);
  const plain = `import pino from "pino";
    const log = pino(pino.destination({ dest: "/dev/full", sync: true }));`;
  t.not(logsOnFullDisk(plain), 0, "control: with pino's own destination it does");
});

test("a log says how many of its lines are missing, as soon as it can be written again", async (t) => {
  const pipe = path.join(t.testdir(), "pipe");
  t.equal(spawnSync("mkfifo", [pipe]).status, 0);
  const fd = openSync(pipe, constants.O_RDWR | constants.O_NONBLOCK);
  t.teardown(() => closeSync(fd));
  const destination = new LogDestination({ to: fd, account: (lines) => `${lines} lost\n` });
  const read = (): string => {
    const room = Buffer.alloc(1 << 20);
    try {
      return room.toString("utf8", 0, readSync(fd, room));
    } catch {
      return ""; // there is nothing
    }
  };
  const long = "x".repeat(50_000);
  for (let each = 0; each < 40; each++) {
    destination.write(`${each} ${long}\n`);
  }
  let text = "";
  await poll(
    () => {
      text += read();
      return text.endsWith(`39 ${long}\n`);
    },
    { what: "the last line", timeoutMs: 20_000 },
  );
  const lines = text.trimEnd().split("\n");
  const account = lines.findIndex((line) => line.endsWith("lost"));
  const lost = 40 - (lines.length - 1);
  t.ok(lost > 10 && lost < 25, `about a megabyte is kept: ${lost} are lost`);
  const [first, last] = [lines.slice(0, account), lines.slice(account + 1)];
  t.equal(lines[account], `${lost} lost`);
  t.same(
    [...first, ...last],
    [...first.keys(), ...Array.from(last, (_, at) => 40 - last.length + at)].map((each) => `${each} ${long}`),
    "the latest are kept, all of them whole and in their order",
  );
});

/** Logs 3 MB while nobody reads, and tells how long it once stood still over it. */
const chatter = (logger: string): string => `${logger}
  let last = performance.now();
  let longest = 0;
  let said = 0;
  const timer = setInterval(() => {
    longest = Math.max(longest, performance.now() - last);
    last = performance.now();
    if (said++ < 100) {
      for (let line = 0; line < 30; line++) log.info("x".repeat(1_000));
    } else {
      clearInterval(timer);
      process.once("message", () => {
        log.info("last words");
        process.exit();
      });
      process.send(longest);
    }
  }, 1);`;

/** The reader of its output stands still for this time. */
const stillMs = 2_000;

/** Child processes of Node get sockets, as services of systemd do. Shells and containers use pipes. */
type Kind = "socket" | "pipe";

async function pausesOf(
  t: Test,
  kind: Kind,
  logger: string,
): Promise<{ readonly longestMs: number; readonly output: string }> {
  const pipe = path.join(t.testdir(), "pipe");
  t.equal(spawnSync("mkfifo", [pipe]).status, 0);
  const reader = new Socket({ fd: openSync(pipe, constants.O_RDONLY | constants.O_NONBLOCK) });
  const writer = openSync(pipe, constants.O_WRONLY);
  const child = spawn(process.execPath, ["--input-type=module", "--eval", chatter(logger)], {
    cwd: import.meta.dirname,
    stdio: ["ignore", kind === "pipe" ? writer : "pipe", "inherit", "ipc"],
  });
  closeSync(writer);
  const stdout = child.stdout ?? reader;
  const told = once(child, "message");
  await once(stdout, "readable"); // it has begun
  // Ours must say everything without a reader, however long that takes on a busy machine.
  await Promise.all([new Promise((resolve) => setTimeout(resolve, stillMs)), logger === ours && told]);
  const output = text(stdout);
  const [longestMs] = await told;
  child.send("end");
  const all = await output;
  reader.destroy();
  return { longestMs, output: all };
}

const ours = 'import { createLogger } from "../src/index.ts"; const log = createLogger({ name: "x" });';
const plain = 'import pino from "pino"; const log = pino(pino.destination({ dest: 1, sync: true }));';

for (const kind of ["pipe", "socket"] as const) {
  test(`a program goes on while nobody reads its log, a ${kind}, and its last words come out`, async (t) => {
    const { longestMs, output } = await pausesOf(t, kind, ours);
    assertWithin(t, longestMs, stillMs / 2, "its longest standstill");
    t.match(/"lostLines":\d+/.exec(output)?.[0], /./, "it says what is missing");
    t.match(output.slice(-20), /last words"\}\n$/);
    const control = await pausesOf(t, kind, plain);
    t.ok(
      control.longestMs > stillMs / 2,
      `control: with pino's own destination ${Math.round(control.longestMs)} ms`,
    );
  });
}

test("a log whose file can't be opened is a mistake in the configuration", async (t) => {
  t.throws(() => createLogger({ name: "x", file: t.testdir() }), { code: "EISDIR" });
});
