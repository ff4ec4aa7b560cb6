/** The supervisor's entry point. It is separate from program.ts, because Node resolves a file's imports before it runs the file. */
import { quickly } from "@quorate/common/quick-imports.ts";

await quickly(() => import("./program.ts"));
