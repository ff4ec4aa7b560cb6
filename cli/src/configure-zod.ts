/** Import this before any schema is defined. Compiling a schema pays off only in a program that uses it many times. */
import { config } from "zod";

config({ jitless: true });
