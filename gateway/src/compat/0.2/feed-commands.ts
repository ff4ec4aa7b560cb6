/** The names that release 0.2 exported from feed/commands.ts. */
