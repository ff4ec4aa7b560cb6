/** The first release's place of the command line. */
import "../../../cli/src/main.ts";
