/** `npm run lab:kubernetes`: keeps a laboratory running, for people. */
import { spawnSync } from "node:child_process";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { Command } from "commander";
import { attach, down, up } from "./kubernetes.ts";
import { directoryOf } from "./programs.ts";

const directory = path.resolve(process.env["QUORATE_KUBERNETES"] || `${tmpdir()}/quorate-kubernetes`);
const program = new Command("lab:kubernetes")
  .description(`a real Kubernetes with four machines, in $QUORATE_KUBERNETES (${directory})`)
  .enablePositionalOptions();

program
  .command("up")
  .description("start it, and print the variables that lead to it")
  .action(async () => {
    const { kubeconfig } = await up(directory, "until down");
    console.log(
      `export QUORATE_KUBERNETES=${directory} KUBECONFIG=${kubeconfig} PATH=${directoryOf("kubectl")}:$PATH`,
    );
  });
program
  .command("down")
  .description("end it, and remove its files")
  .action(() => down(directory));
program
  .command("image [tag]")
  .description("load this checkout as an image (quorate:lab)")
  .option("--version <number>", "stamp another release")
  .action((tag, options) => attach(directory).loadImage(tag, options));
program
  .command("kill <machine>")
  .description("kill all processes of m1, m2, m3 or m4")
  .action((name) => attach(directory).killMachine(name));
program
  .command("start <machine>")
  .description("start it again")
  .action((name) => attach(directory).startMachine(name));
program
  .command("wipe <namespace> <claim>")
  .description("remove all files of a volume")
  .action((namespace, claim) => attach(directory).wipeVolume(namespace, claim));
program
  .command("bucket <name>")
  .description(
    "make an S3 bucket, and print the manifest of a secret for it: pipe that into kubectl apply -f -",
  )
  .option("--secret <name>", "the secret's name", "bucket")
  .action(async (name, { secret }) => {
    const { authority, variables } = await attach(directory).bucket(name);
    const stringData = { ...variables, "ca.crt": authority };
    console.log(JSON.stringify({ apiVersion: "v1", kind: "Secret", metadata: { name: secret }, stringData }));
  });
const api = program.command("api").description("stop or start the API server");
api.command("stop").action(() => attach(directory).stopApi());
api.command("start").action(() => attach(directory).startApi());
program
  .command("enter <command...>")
  .description("run a command in its network, with its DNS, kubectl and helm")
  .passThroughOptions()
  .action((command: string[]) => {
    const { enter, env } = attach(directory);
    const [first = "", ...args] = [...enter, ...command];
    process.exitCode =
      spawnSync(first, args, {
        stdio: "inherit",
        env: { ...process.env, ...env, QUORATE_KUBERNETES: directory },
      }).status ?? 1;
  });

await program.parseAsync().catch((error: unknown) => {
  console.error(`lab:kubernetes: ${messageOf(error)}`);
  process.exitCode = 1;
});
