// needs: postgres, other-majors, earlier-release
// timeout: 60 minutes
/** The same test with all its steps. */
process.env["QUORATE_EVERY_STEP"] ??= "1";
await import("./upgrade.test.ts");
