// needs: postgres, alone
// timeout: 30 minutes
/** Ten minutes of stalled disks and oversubscribed processors. */
process.env["QUORATE_BUSY_SECONDS"] ??= "600";
await import("./busy-host.slow.test.ts");
