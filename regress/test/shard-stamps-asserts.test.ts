// needs: postgres, extension-asserts
/** The same test with the assertions of the extension switched on. */
process.env["QUORATE_EXTENSION_ASSERTS"] ??= "1";
await import("./shard-stamps.test.ts");
