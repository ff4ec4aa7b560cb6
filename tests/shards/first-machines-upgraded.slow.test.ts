// needs: postgres, earlier-releases, alone
// timeout: 40 minutes
/** The same test on a cluster that release 0.1 has made. */
process.env["QUORATE_FROM_RELEASE"] ??= "1";
await import("./first-machines.slow.test.ts");
