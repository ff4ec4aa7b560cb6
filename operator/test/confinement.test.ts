import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { run } from "@quorate/common";
import t from "tap";
import { confinedTo } from "../src/shell/database.ts";

t.test("a command starts no program, writes only into its directory, and has a small heap", async (t) => {
  const dir = t.testdir({ own: {}, other: {} });
  const probe = `
    const works = (deed) => { try { deed(); return true; } catch { return false; } };
    JSON.stringify({
      starts: works(() => child_process.execFileSync("true")),
      writesOwn: works(() => fs.writeFileSync("own/file", "")),
      writesOther: works(() => fs.writeFileSync("other/file", "")),
      grows: v8.getHeapStatistics().heap_size_limit > 2 ** 29,
    })`;
  const options = { cwd: dir, env: { NODE_OPTIONS: undefined, NODE_V8_COVERAGE: "" } };
  const under = async (flags: string[]) =>
    JSON.parse((await run(process.execPath, [...flags, "--print", probe], options)).stdout);
  t.same(await under(confinedTo(`${dir}/own`)), {
    starts: false,
    writesOwn: true,
    writesOther: false,
    grows: false,
  });
  t.same(await under([]), { starts: true, writesOwn: true, writesOther: true, grows: true }, "the control");
});

t.test("a command can reach a node, and prints no warning about that", async (t) => {
  const server = createServer((socket) => socket.end("hello")).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.teardown(() => void server.close());
  const probe = `net.connect(${(server.address() as AddressInfo).port}, "127.0.0.1").pipe(process.stdout)`;
  const options = { env: { NODE_OPTIONS: undefined, NODE_V8_COVERAGE: "" }, okCodes: [0, 1] };
  const answer = await run(process.execPath, [...confinedTo(t.testdir()), "--eval", probe], options);
  t.has(answer, { stdout: "hello", stderr: "" });
});
