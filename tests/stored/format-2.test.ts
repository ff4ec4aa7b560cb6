// needs: postgres, other-majors
/** What release 0.1 has stored opens with the same rows, and takes writes. */
import { testFormat } from "./open.ts";

testFormat(2);
