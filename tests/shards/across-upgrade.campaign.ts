// needs: postgres, earlier-release
// timeout: 1440 minutes
/** 40,000 random statements and all regression tests, before and after an upgrade. */
process.env["QUORATE_STATEMENTS"] ??= "40000";
process.env["QUORATE_REGRESSION_FILES"] ??= "all";
await import("./across-upgrade.slow.test.ts");
