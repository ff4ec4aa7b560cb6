// needs: postgres, alone
// timeout: 30 minutes
/** Two minutes of stalled disks and oversubscribed processors. */
process.env["QUORATE_BUSY_SECONDS"] ??= "120";
await import("./busy-host.slow.test.ts");
