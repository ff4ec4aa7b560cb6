// needs: postgres, earlier-release, alone
/** The upgrade of shards is killed in its pause, and then run again. */
process.env["QUORATE_KILLS"] ??= "1";
await import("./upgrade-shards.test.ts");
