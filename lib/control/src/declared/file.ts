/** Reads the file of `quorate apply`, and the secrets that it names. No error quotes a value that could be a secret. */
import path from "node:path";
import { parseEnv } from "node:util";
import {
  codeOf,
  isJsonObject,
  isPassword,
  passwordRule,
  readPasswordFile,
  readTextFile,
} from "@quorate/common";
import { tracingSchema } from "@quorate/config/gateway-config.ts";
import { absolutePolicy } from "@quorate/config/policy-module.ts";
import { type Document, isMap, isNode, isScalar, isSeq, LineCounter, parseDocument, visit } from "yaml";
import { z } from "zod";
import { bad } from "../error-codes.ts";
import * as shared from "./schema.ts";

const text = z.string().min(1).optional();
const url = z
  .string()
  .regex(
    /^((s3|gs|azure):\/\/[^@]+|([^/@]+:)?\/(?!\/).*)$/,
    "write s3://bucket/path, gs://bucket/path, azure://account/container/path, or an absolute path",
  );
/** A bucket has several variables. They are lines of the file, or are taken from the environment by their names. */
const bucket = { secretFile: text, secretEnv: z.array(z.string()).optional() };

const fileSchema = shared.declarationSchema.extend({
  backup: shared.backup
    .extend({
      url: url.optional(),
      ...bucket,
      second: shared.secondBackup.extend({ url, ...bucket }).optional(),
    })
    .optional(),
  roles: z.array(shared.role.extend({ passwordFile: text, passwordEnv: text })).default([]),
  logins: shared.logins.extend({ ldapPasswordFile: text, ldapPasswordEnv: text, hbaFile: text }).optional(),
  rest: shared.rest.extend({ jwtSecretFile: text, jwtSecretEnv: text }).optional(),
  tls: shared.tls
    .extend({ certificate: text, certificateFile: text, keyFile: text, keyEnv: text })
    .optional(),
  tracing: tracingSchema.required({ endpoint: true }).optional(),
});

export type FileInput = z.input<typeof fileSchema>;
type Variables = Readonly<Record<string, string | undefined>>;

export type DeclaredFile = {
  readonly declared: z.infer<typeof fileSchema>;
  readonly secrets: {
    /** By role. */
    readonly passwords: ReadonlyMap<string, string>;
    readonly ldapPassword: string | undefined;
    readonly jwtSecret: string | undefined;
    readonly key: string | undefined;
    readonly buckets: Readonly<Record<"first" | "second", Variables | undefined>>;
  };
  /** Returns the error for a mistake, with its line. */
  readonly refusal: (mistake: shared.Mistake) => Error;
};

/** Returns where the deepest part of the path that the file has begins. */
function offsetOf(node: unknown, [key, ...rest]: shared.Path): number | undefined {
  const pair = isMap(node) ? node.items.find((each) => String(each.key) === String(key)) : undefined;
  const [start, inner] = isSeq(node) ? Array(2).fill(node.items[Number(key)]) : [pair?.key, pair?.value];
  return isNode(start) ? (offsetOf(inner, rest) ?? start.range?.[0]) : undefined;
}

/** PostgreSQL ignores the case of names, and reads values itself: to YAML, 0640 would be six hundred and forty. */
function keepSettingsAsWritten(document: Document): void {
  const settings = document.getIn(["postgres", "settings"], true);
  for (const { key, value } of isMap(settings) ? settings.items : []) {
    if (isScalar(key) && typeof key.value === "string") {
      key.value = key.value.toLowerCase();
    }
    if (isScalar(value) && typeof value.value === "number") {
      value.value = value.source;
    }
  }
}

/** A section whose entries are all commented out counts as absent. */
const withoutEmpty = (section: Record<string, unknown>) =>
  Object.fromEntries(Object.entries(section).filter(([, value]) => value !== null));

/** The schemas drop the keys that they don't know, as Kubernetes requires. */
function unknownKeys(given: unknown, parsed: unknown): shared.Path[] {
  return typeof given !== "object" || given === null
    ? []
    : Object.entries(given).flatMap(([key, value]) => {
        const step = Array.isArray(given) ? Number(key) : key;
        return Object.hasOwn(Object(parsed), key)
          ? unknownKeys(value, Object(parsed)[key]).map((rest) => [step, ...rest])
          : [[step]];
      });
}

function whyUnknown(path: shared.Path): string {
  const [, secret] =
    /^(password|ldapPassword|jwtSecret|key|secret)(Secret)?$/.exec(String(path.at(-1))) ?? [];
  return secret === undefined
    ? "there is no such field"
    : `the file must not hold a secret. Name it with ${secret}File or ${secret}Env`;
}

function parse(source: string, file: string): Omit<DeclaredFile, "secrets"> {
  const lineCounter = new LineCounter();
  const errorAt = (offset: number, message: string): Error =>
    bad(`${file}:${lineCounter.linePos(offset).line}: ${message}`);
  const document = parseDocument(source.replaceAll(/\r\n?/g, "\n"), {
    lineCounter,
    merge: true,
    uniqueKeys: (a, b) => String(a).toLowerCase() === String(b).toLowerCase(),
  });
  const [problem] = [...document.errors, ...document.warnings];
  if (problem !== undefined) {
    // The library's message may quote the text.
    throw errorAt(
      problem.pos[0],
      `this is not valid YAML (${problem.code.toLowerCase().replaceAll("_", " ")})`,
    );
  }
  const refusal = (mistake: shared.Mistake): Error =>
    errorAt(offsetOf(document.contents, mistake.path) ?? 0, shared.mistakeText(mistake));
  keepSettingsAsWritten(document);
  visit(document, {
    Alias(_, alias) {
      if (alias.resolve(document) === undefined) {
        throw errorAt(alias.range?.[0] ?? 0, "a value that begins with * needs quotes");
      }
    },
  });
  const root: unknown = document.toJS();
  if (!isJsonObject(root)) {
    throw errorAt(0, 'the file has no sections. "quorate export" prints one to begin with');
  }
  const given = withoutEmpty(root);
  if (isJsonObject(given["postgres"])) {
    given["postgres"] = withoutEmpty(given["postgres"]);
  }
  const mistake = shared.firstMistake(fileSchema, given);
  if (mistake !== undefined) {
    throw refusal(mistake);
  }
  const declared = fileSchema.parse(given);
  const [unknown] = unknownKeys(given, declared);
  if (unknown !== undefined) {
    throw refusal({ path: unknown, message: whyUnknown(unknown) });
  }
  return { declared, refusal };
}

/** The files that it names are relative to it. */
export function readDeclaredFile(file: string, env: Variables): DeclaredFile {
  const { declared, refusal } = parse(readTextFile(file), file);
  const directory = path.dirname(path.resolve(file));
  const variable = (at: shared.Path, name: string): string => {
    const value = Object.hasOwn(env, name) ? env[name] : undefined;
    if (!value) {
      throw refusal({ path: at, message: "the variable that it names is empty or not set" });
    }
    return value;
  };
  /** Reads what the section at this path names in its field STEMFile or STEMEnv. */
  const secret = (at: shared.Path, stem: string): string | undefined => {
    const { [`${stem}File`]: name, [`${stem}Env`]: from } = Object(
      at.reduce<unknown>((section, key) => Object(section)[key], declared),
    );
    const where = [...at, `${stem}${from === undefined ? "File" : "Env"}`];
    if (name !== undefined && from !== undefined) {
      throw refusal({ path: where, message: `give either this or ${stem}File` });
    }
    if (name === undefined) {
      return typeof from === "string" ? variable(where, from) : undefined;
    }
    let value: string;
    try {
      value = readPasswordFile(path.resolve(directory, name));
    } catch (error) {
      throw refusal({ path: where, message: `the file that it names can't be read (${codeOf(error)})` });
    }
    if (value === "") {
      throw refusal({ path: where, message: "the file that it names is empty" });
    }
    return value;
  };
  const variables = (at: shared.Path, names: readonly string[] | undefined): Variables | undefined => {
    const lines = secret(at, "secret");
    const named = names?.map((name, index) => [name, variable([...at, "secretEnv", index], name)]);
    return lines === undefined ? named && Object.fromEntries(named) : parseEnv(lines);
  };
  const { policy, backup, roles, logins, tls } = declared;
  const passwords = roles.flatMap(({ name }, at) => {
    const password = secret(["roles", at], "password");
    if (password !== undefined && !isPassword(password)) {
      throw refusal({ path: ["roles", at], message: `the password of ${name} ${passwordRule}` });
    }
    return password === undefined ? [] : [[name, password] as const];
  });
  if (logins?.hba !== undefined && (logins.hbaFile !== undefined || /ldapbindpasswd/i.test(logins.hba))) {
    const message =
      "the file must not hold a secret. Put all these lines into a file, and name it with hbaFile";
    throw refusal({ path: ["logins", "hba"], message });
  }
  if (
    tls?.certificate !== undefined &&
    (tls.certificateFile !== undefined || tls.certificate.includes("PRIVATE KEY"))
  ) {
    const message =
      "give either this or certificateFile. The file must not hold the key, so name that with keyFile or keyEnv";
    throw refusal({ path: ["tls", "certificate"], message });
  }
  return {
    declared: {
      ...declared,
      policy: policy && absolutePolicy(policy, directory),
      tls: tls && { ...tls, certificate: tls.certificate ?? secret(["tls"], "certificate") },
      logins: logins && { ...logins, hba: logins.hba ?? secret(["logins"], "hba") },
    },
    secrets: {
      passwords: new Map(passwords),
      ldapPassword: secret(["logins"], "ldapPassword"),
      jwtSecret: secret(["rest"], "jwtSecret")?.trim(),
      key: secret(["tls"], "key"),
      buckets: {
        first: variables(["backup"], backup?.secretEnv),
        second: variables(["backup", "second"], backup?.second?.secretEnv),
      },
    },
    refusal,
  };
}
