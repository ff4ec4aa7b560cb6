// needs: postgres
/** Where a seccomp profile forbids io_uring, the native transport uses epoll by itself. */
import { execFileSync } from "node:child_process";
import { constants } from "node:os";
import path from "node:path";
import t from "tap";

const program = path.join(t.testdir(), "no-uring");
execFileSync("cc", ["-o", program, path.join(import.meta.dirname, "no-uring.c")]);

const oneAnswer = `
  import { once } from "node:events";
  import net from "node:net";
  import { Worker } from "node:worker_threads";
  const relay = new Worker("./lib/relay.ts", { workerData: { uring: true }, execArgv: [] });
  const [port] = await once(relay, "message");
  const socket = net.connect(port, "127.0.0.1");
  socket.write("x");
  const [answer] = await once(socket, "data");
  relay.postMessage("report");
  const [{ uring }] = await once(relay, "message");
  console.log(JSON.stringify({ uring, answer: String(answer)[0] }));
  socket.destroy();
  await relay.terminate();
`;

for (const error of ["EPERM", "ENOSYS"] as const) {
  t.test(error, async (t) => {
    const args = [String(constants.errno[error]), process.execPath, "--input-type=module", "-e", oneAnswer];
    const said = execFileSync(program, args, {
      cwd: import.meta.dirname,
      encoding: "utf8",
      timeout: 120_000,
    });
    t.same(JSON.parse(said), { uring: false, answer: "a" });
  });
}
