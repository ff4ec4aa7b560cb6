/** The first release's cli/program.ts. package.json leads its path here. */
export * from "../../../cli/src/program.ts";
