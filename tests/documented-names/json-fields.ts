/** The fields of JSON answers. Their types also have those that only a cluster in trouble shows, and need no cluster. */
import path from "node:path";
import { API, type Checker, ModuleKind, type Type, TypeFlags, type UnionType } from "typescript/sync";
import type { Entry } from "./names.ts";

/** The object types that a value may have, or that it holds as an array or a dictionary. */
function objectsIn(checker: Checker, type: Type, seen = new Set<number>()): Type[] {
  if (seen.has(type.id)) {
    return [];
  }
  seen.add(type.id);
  const inAll = (types: readonly Type[]) => types.flatMap((each) => objectsIn(checker, each, seen));
  if (type.flags & TypeFlags.Union) {
    return inAll((type as UnionType).getTypes());
  }
  // A string with a brand is an intersection, too.
  const parts = type.flags & TypeFlags.Intersection ? (type as UnionType).getTypes() : [type];
  if (!parts.every(({ flags }) => flags & TypeFlags.Object)) {
    return [];
  }
  const held = inAll(checker.getIndexInfosOfType(type).map(({ valueType }) => valueType));
  return checker.isArrayLikeType(type) ? held : [type, ...held];
}

export function jsonFields(): Entry[] {
  const file = path.join(import.meta.dirname, "printed.ts");
  const api = new API();
  try {
    const options = { strict: true, module: ModuleKind.NodeNext, types: ["node"] };
    const program = api.createProgram([file], options);
    const { checker } = program.getProject();
    const module = checker.getSymbolAtLocation(program.getSourceFile(file) as never);
    const [printed] = module === undefined ? [] : checker.getExportsOfModule(module);
    const known = new Map<number, (readonly [name: string, objects: Type[]])[]>();
    const fieldsOf = (type: Type) =>
      known.getOrInsertComputed(type.id, () =>
        checker
          .getPropertiesOfType(type)
          .map((each) => [each.name, objectsIn(checker, checker.getTypeOfSymbol(each))]),
      );
    const answers = printed === undefined ? [] : fieldsOf(checker.getDeclaredTypeOfSymbol(printed));
    return answers.flatMap(([answer, tops]) => {
      const seen = new Set<string>();
      const visit = (subject: string, type: Type): Entry[] => {
        if (seen.has(`${subject} ${type.id}`)) {
          return [];
        }
        seen.add(`${subject} ${type.id}`);
        return fieldsOf(type).flatMap(([name, objects]) => [
          [subject, [name]] as const,
          ...objects.flatMap((each) => visit(`${answer} .${name}`, each)),
        ]);
      };
      return tops.flatMap((type) => visit(answer, type));
    });
  } finally {
    api.close();
  }
}
