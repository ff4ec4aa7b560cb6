// needs: postgres, release-0.2
// timeout: 30 minutes
/** The programs on a cluster of release 0.2, before and after an upgrade with a stop. */
process.env["QUORATE_ONLY_RELEASE"] ??= "0.2.0";
await import("./upgrade-programs.test.ts");
