/**
 * The services of quorate.proto, for gRPC. Its own loader also makes descriptors of all messages at each start of a
 * program, and nothing here reads them.
 */
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { type MethodDefinition, makeClientConstructor, type ServiceClientConstructor } from "@grpc/grpc-js";
import protobuf from "protobufjs";

export const protoFile: string = fileURLToPath(new URL("../quorate.proto", import.meta.url));

const { root } = protobuf.parse(readFileSync(protoFile, "utf8"));
// A text that was cut inside a character is sent as invalid UTF-8. That must not make a whole status unreadable.
for (const each of (root.lookup("quorate.v1") as protobuf.Namespace).nestedArray) {
  each.setOption("features", { utf8_validation: "NONE" });
}
root.resolveAll();

const conversion: protobuf.IConversionOptions = { longs: Number, defaults: true, arrays: true };

/** A message that is sent several times may be given as its bytes. */
const serializer =
  (type: protobuf.Type) =>
  (value: object): Buffer =>
    Buffer.isBuffer(value) ? value : (type.encode(type.fromObject(value)).finish() as Buffer);

export const serializeStatus: (wire: object) => Buffer = serializer(root.lookupType("quorate.v1.NodeStatus"));

const deserializer =
  (type: protobuf.Type) =>
  (bytes: Buffer): object =>
    type.toObject(type.decode(bytes), conversion);

function definitionOf(service: string, method: protobuf.Method): MethodDefinition<object, object> {
  const request = method.resolvedRequestType as protobuf.Type;
  const response = method.resolvedResponseType as protobuf.Type;
  return {
    path: `/${service}/${method.name}`,
    originalName: method.name.replace(/^./, (first) => first.toLowerCase()),
    requestStream: method.requestStream === true,
    responseStream: method.responseStream === true,
    requestSerialize: serializer(request),
    requestDeserialize: deserializer(request),
    responseSerialize: serializer(response),
    responseDeserialize: deserializer(response),
  };
}

export function loadService(name: string): ServiceClientConstructor {
  const service = `quorate.v1.${name}`;
  const { methodsArray } = root.lookupService(service);
  const methods = methodsArray.map((method) => [method.name, definitionOf(service, method)]);
  return makeClientConstructor(Object.fromEntries(methods), name);
}
