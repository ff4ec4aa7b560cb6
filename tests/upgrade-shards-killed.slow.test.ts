// needs: postgres, other-majors, earlier-release, alone
/** The upgrade of shards is killed before its pause, at its beginning, and in its elections. */
process.env["QUORATE_KILLS"] ??= "1";
await import("./upgrade-shards.test.ts");
