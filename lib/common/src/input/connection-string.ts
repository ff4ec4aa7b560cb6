/** libpq's two forms of a connection string. No message repeats the text, because it may have a password. */
import { commonErrors } from "../error-codes.ts";

export const connectionStringForm =
  'write it like postgresql://USER@HOST:5432/DATABASE, with %40 for an @ in a name or a password, or like "host=HOST user=USER dbname=DATABASE"';

const bad = (problem: string): Error => commonErrors.error("bad_connection_string", problem);
const unreadable = (): Error => bad(`the connection string can't be read: ${connectionStringForm}`);

function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    throw bad("the URL has a % that begins no character: write %25 for it");
  }
}

function ofUrl(url: string): string[][] {
  const [, user = "", password = "", hosts, dbname = "", query = ""] =
    /^[a-z]+:\/\/(?:([^:@/]*)(?::([^@/]*))?@)?([^@/?]*)(?:\/([^?@]*))?(?:\?(.*))?$/s.exec(url) ?? [];
  const places = (hosts?.split(",") ?? [":bad"]).map((place) => {
    const found = /^(?:\[([^\]]+)\]|([^:]*))(?::(\d*))?$/.exec(place);
    if (found === null) {
      throw unreadable();
    }
    return { host: found[1] ?? found[2], port: found[3] };
  });
  const [host, port] = [places.map((each) => each.host).join(), places.map((each) => each.port).join()];
  const given = query.split("&").map((pair) => /^([^=]*)(?:=(.*))?$/s.exec(pair)?.slice(1) ?? []);
  return [...Object.entries({ user, password, host, port, dbname }), ...given]
    .map((pair) => pair.map((each = "") => decoded(each)))
    .map(([name = "", value = ""]) =>
      name === "ssl" && value === "true" ? ["sslmode", "require"] : [name, value],
    );
}

function ofKeywords(text: string): string[][] {
  const pairs: string[][] = [];
  let rest = text;
  do {
    const [key, name = ""] = /^(\w+)\s*=/.exec(rest) ?? [];
    rest = rest.slice(key?.length).trimStart();
    const [read, value = ""] =
      (rest.startsWith("'") ? /^'((?:[^\\']|\\.)*)'/s : /^((?:[^\\\s]|\\.)*)/s).exec(rest) ?? [];
    if (key === undefined || read === undefined) {
      throw unreadable();
    }
    pairs.push([name, value.replace(/\\(.)/gs, "$1")]);
    rest = rest.slice(read.length).trimStart();
  } while (rest !== "");
  return pairs;
}

/** By libpq's keywords; empty values are left out. Several hosts and their ports are lists with commas. */
export function parseConnectionString(text: string): Map<string, string> {
  const trimmed = text.trim();
  const pairs = /^postgres(ql)?:\/\//.test(trimmed) ? ofUrl(trimmed) : ofKeywords(trimmed);
  return new Map(pairs.flatMap(([name = "", value]) => (value ? [[name, value]] : [])));
}
