// The messages of the gRPC services, read from their .proto files, as JSON Schema and as TypeScript. The HTTP API sends them as serde
// writes them: every field is present, and an unset one is null.

import protobuf from "protobufjs";

export type Schema = Record<string, unknown>;

const FILES = ["control", "coordinators", "fleet", "insight", "models", "results", "access"].map(
  (name) => `../../proto/proto/${name}.proto`,
);

/** The messages with these names, and all that they contain. */
export function messages(names: string[]): protobuf.Type[] {
  const root = new protobuf.Root().loadSync(FILES, { keepCase: true, alternateCommentMode: true });
  root.resolveAll();
  const found = new Set(names.map((name) => root.lookupType(name)));
  for (const message of found) {
    for (const field of message.fieldsArray) {
      if (field.resolvedType instanceof protobuf.Type) found.add(field.resolvedType);
    }
  }
  return [...found].sort((a, b) => (a.name < b.name ? -1 : 1));
}

export function reference(name: string): Schema {
  return { $ref: `#/components/schemas/${name}` };
}

function element(field: protobuf.Field): [Schema, string] {
  if (field.resolvedType) return [reference(field.resolvedType.name), field.resolvedType.name];
  if (field.type === "string") return [{ type: "string" }, "string"];
  if (field.type === "bool") return [{ type: "boolean" }, "boolean"];
  if (field.type === "bytes") return [{ type: "array", items: { type: "integer" } }, "number[]"];
  return [{ type: field.type === "double" ? "number" : "integer" }, "number"];
}

function typeOf(field: protobuf.Field): [Schema, string] {
  const [schema, type] = element(field);
  if (field.map) return [{ type: "object", additionalProperties: schema }, `Record<string, ${type}>`];
  if (field.repeated) return [{ type: "array", items: schema }, `${type}[]`];
  if (field.resolvedType || field.partOf) return [{ oneOf: [schema, { type: "null" }] }, `${type} | null`];
  return [schema, type];
}

function described(schema: Schema, comment: string | null): Schema {
  return comment ? { ...schema, description: comment.replaceAll("\n", " ") } : schema;
}

export function schemaOf(message: protobuf.Type): Schema {
  const properties = message.fieldsArray.map((field) => [field.name, described(typeOf(field)[0], field.comment)]);
  return described({ type: "object", properties: Object.fromEntries(properties) }, message.comment);
}

export function interfaceOf(message: protobuf.Type): string {
  const fields = message.fieldsArray.map((field) => `  ${field.name}: ${typeOf(field)[1]};\n`);
  return `export interface ${message.name} {\n${fields.join("")}}\n`;
}
