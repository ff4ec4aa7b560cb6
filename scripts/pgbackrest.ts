/** Finds or fetches a pgBackRest of a version that Quorate knows, and prints its path. Tests import the same from here. */
import { messageOf } from "@quorate/common";
import { ensurePgbackrest } from "@quorate/config/programs/pgbackrest.ts";
import { Command } from "commander";

export * from "@quorate/config/programs/pgbackrest.ts";

async function main(): Promise<void> {
  const command = new Command("pgbackrest")
    .description(
      "find a pgBackRest of a version that Quorate knows, or fetch it into the cache; print its path",
    )
    .option("--private", "don't use the system's own")
    .option("--json", "print path, version and origin as JSON")
    .parse();
  const options = command.opts<{ private?: boolean; json?: boolean }>();
  const found = await ensurePgbackrest({ privateOnly: options.private === true });
  console.log(options.json === true ? JSON.stringify(found, null, 2) : found.command);
}

if (import.meta.main) {
  await main().catch((error: unknown) => {
    console.error(`pgbackrest: ${messageOf(error)}`);
    process.exitCode = 1;
  });
}
