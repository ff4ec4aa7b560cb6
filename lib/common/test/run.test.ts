// needs: time
import { statSync } from "node:fs";
import { rmdir } from "node:fs/promises";
import { getPriority } from "node:os";
import { test } from "tap";
import {
  asPostgres,
  findOsUser,
  makePostgresTempDirectory,
  poll,
  postgresUser,
  run,
  runAsPostgres,
  spawnAsPostgres,
} from "../src/index.ts";

test("run gives output and exit code", async (t) => {
  const result = await run("sh", ["-c", "cat; echo $A; echo err >&2; exit 3"], {
    input: "in\n",
    env: { A: "b" },
    okCodes: [0, 3],
  });
  t.same(result, { code: 3, stdout: "in\nb\n", stderr: "err\n" });
});

test("a failure tells the command and the last lines of its output", async (t) => {
  await t.rejects(run("sh", ["-c", "seq 100 >&2; exit 1"]), {
    code: "command_failed",
    message: /^sh -c .*: exit code 1\n86\n[\s\S]*\n100$/,
  });
  await t.rejects(run("/no/such/program", []), { code: "command_failed", message: /could not start/ });
});

test("run keeps its bounds", async (t) => {
  await t.rejects(run("sleep", ["60"], { timeoutMs: 50 }), { message: /not done after 50 ms/ });
  const reason = new Error("enough");
  const controller = new AbortController();
  const running = run("sleep", ["60"], { signal: controller.signal });
  controller.abort(reason);
  await t.rejects(running, reason);
  const { stdout } = await run("seq", ["100000"], { maxOutputBytes: 100 });
  t.equal(stdout.length, 100);
  t.match(stdout, /100000\n$/);
});

test("output is whole, or the call fails", async (t) => {
  const { stdout } = await run("seq", ["2000000"]);
  t.ok(stdout.length > 8 << 20 && stdout.startsWith("1\n2\n") && stdout.endsWith("\n2000000\n"));
  const flood = ["-c", String(257 << 20), "/dev/zero"];
  const failure = await run("head", flood).then(
    () => "it passed",
    (error: Error) => error.message.slice(0, 100),
  );
  t.match(failure, /its output is longer than/);
  let bytes = 0;
  const onStdout = (chunk: Buffer): void => {
    bytes += chunk.length;
  };
  await run("head", flood, { onStdout });
  t.equal(bytes, 257 << 20, "a stream has no limit");
});

test("a deadline follows progress", async (t) => {
  const steps = "for i in $(seq 30); do echo $i; sleep 0.1; done";
  t.match((await run("sh", ["-c", steps], { idleTimeoutMs: 2_500 })).stdout, /30\n$/);
  const quiet = "for i in $(seq 60); do read -r x < /proc/uptime; sleep 0.1; done";
  await t.resolves(run("sh", ["-c", quiet], { idleTimeoutMs: 2_500 }), "reading is progress, too");
  await t.rejects(run("sleep", ["60"], { idleTimeoutMs: 50 }), { message: /50 ms without progress/ });
});

test("a time-out doesn't wait for children that keep the pipes open", async (t) => {
  let pid = 0;
  const onOutput = (chunk: string): void => {
    pid = Number(chunk);
  };
  await t.rejects(run("sh", ["-c", "sleep 600 & echo $!; wait"], { timeoutMs: 3_000, onOutput }), {
    message: /not done after/,
  });
  t.ok(pid > 0 && process.kill(pid), "the child was still there");
});

test("a program of low priority hands it on to what it starts", async (t) => {
  const { stdout } = await run("sh", ["-c", "read line; nice; sh -c nice"], { input: "\n", niceness: 7 });
  const expected = Math.max(getPriority(), 7);
  t.equal(stdout, `${expected}\n${expected}\n`);
});

test("the passwd database", async (t) => {
  const passwd =
    "root:x:0:0:root:/root:/bin/bash\npostgres:x:101:104:PostgreSQL:/var/lib/postgresql:/bin/bash\n";
  t.same(findOsUser("postgres", passwd), {
    name: "postgres",
    uid: 101,
    gid: 104,
    home: "/var/lib/postgresql",
  });
  t.equal(findOsUser("nobody", passwd), undefined);
});

test("programs for Postgres never run as root", async (t) => {
  const { stdout } = await runAsPostgres("id", ["-u"]);
  const expected = postgresUser()?.uid ?? process.getuid?.();
  t.not(stdout.trim(), "0");
  t.equal(stdout.trim(), String(expected));

  const directory = await makePostgresTempDirectory();
  t.equal(statSync(directory).uid, expected);
  await rmdir(directory);

  const child = spawnAsPostgres("sh", ["-c", 'echo "$(id -u) $HOME"']);
  let output = "";
  child.stdout?.on("data", (chunk) => {
    output += chunk;
  });
  await poll(() => output.includes("\n"), { what: "the output", timeoutMs: 5000 });
  t.match(output, new RegExp(`^${expected} `));
});

test("for root an unknown or a privileged user is refused with what to do", async (t) => {
  if (process.getuid?.() === 0) {
    t.throws(() => asPostgres({}, "no-such-user"), { code: "no_such_os_user", message: /useradd/ });
    t.throws(() => asPostgres({}, "root"), { code: "no_such_os_user" });
  } else {
    t.same(asPostgres({ cwd: "/" }, "no-such-user"), { cwd: "/" }, "others stay who they are");
  }
});
