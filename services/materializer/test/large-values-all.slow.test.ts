// needs: postgres
/** Values of 270 and 540 MB in a stream. */
process.env["QUORATE_LARGE_VALUES"] ??= "1";
await import("./large-values.slow.test.ts");
