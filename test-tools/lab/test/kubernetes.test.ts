import { readFileSync } from "node:fs";
import { test } from "tap";
import { repoRoot } from "../../../scripts/lib/repo.ts";
import { productConfig } from "../src/kubernetes/images.ts";
import { bytesOf } from "../src/kubernetes/storage.ts";

test("the laboratory's image starts as the real one does", async (t) => {
  const stage = readFileSync(`${repoRoot}/Dockerfile.postgres`, "utf8")
    .replaceAll("\\\n", "")
    .split("\nFROM ")
    .at(-1);
  const said = (word: string) => new RegExp(`^${word} (.*)$`, "m").exec(stage ?? "")?.[1] ?? "";
  t.strictSame(productConfig, {
    Env: said("ENV").split(/ +/),
    User: said("USER"),
    WorkingDir: said("WORKDIR"),
    Volumes: { [said("VOLUME")]: {} },
    Entrypoint: JSON.parse(said("ENTRYPOINT")),
    Cmd: JSON.parse(said("CMD")),
  });
});

test("the sizes of claims", async (t) => {
  t.strictSame(["7", "2k", "2Ki", "3M", "1536Mi", "1e9", "1500m"].map(bytesOf), [
    7,
    2000,
    2048,
    3e6,
    1536 << 20,
    1e9,
    2,
  ]);
});
